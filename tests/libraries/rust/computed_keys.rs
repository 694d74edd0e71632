//! `get_or_compute` and `invalidate`.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_client::testing::TestNode;
use quorate_client::{Cause, Client, Error, Lock, Ttl};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::{HOUR, drop_when, soon, start, wait_until};

/// Half the time after which a turn passes on by itself.
const PROMPTLY: Duration = Duration::from_secs(5);

async fn computes_promptly(client: &Client, key: &'static str) {
    let value = timeout(PROMPTLY, client.get_or_compute(key, HOUR, async || Ok::<_, Error>("next"))).await;
    assert_eq!(value, Ok(Ok("next".into())));
}

#[tokio::test]
async fn a_crowd_computes_once_and_leaves_room_for_other_waits() {
    let (node, client) = start().await;
    let (runs, may_end) = (Arc::new(AtomicUsize::new(0)), Arc::new(Notify::new()));
    let mut callers = JoinSet::new();
    for client in [client.clone(), node.client().await].into_iter().cycle().take(1200) {
        let (runs, may_end) = (Arc::clone(&runs), Arc::clone(&may_end));
        let compute = async move || {
            runs.fetch_add(1, Ordering::Relaxed);
            may_end.notified().await;
            Ok::<_, Error>("value")
        };
        callers.spawn(async move { client.get_or_compute("k", HOUR, compute).await });
    }
    wait_until(async || runs.load(Ordering::Relaxed) == 1).await;
    client.get("behind the crowd").await.unwrap();
    assert!(soon(client.lock("l", Lock::default().wait(HOUR))).await.unwrap().is_some());
    may_end.notify_one();
    assert_eq!(soon(callers.join_all()).await, vec![Ok("value".into()); 1200]);
    assert_eq!(runs.load(Ordering::Relaxed), 1);
    assert!(matches!(client.ttl("k").await, Ok(Ttl::Left(left)) if left > HOUR / 2));
}

#[tokio::test]
async fn a_caller_that_is_dropped_after_any_step_passes_its_turn_on() {
    let (node, other) = start().await;
    let client = node.client().await;
    for steps in 1.. {
        let has_begun = AtomicUsize::new(0);
        let compute = || {
            has_begun.store(1, Ordering::Relaxed);
            pending::<Result<&str, Error>>()
        };
        let (mut call, mut polls) = (Box::pin(client.get_or_compute("k", HOUR, compute)), 0);
        std::future::poll_fn(|cx| {
            polls += 1;
            let goes_on = polls <= steps && call.as_mut().poll(cx).is_pending();
            if goes_on && has_begun.load(Ordering::Relaxed) == 0 {
                std::task::Poll::Pending
            } else {
                ().into()
            }
        })
        .await;
        drop(call);
        computes_promptly(&other, "k").await;
        other.del(["k"]).await.unwrap();
        if has_begun.into_inner() == 1 {
            return assert!(steps > 2);
        }
    }
}

#[tokio::test]
async fn a_dropped_waiter_leaves_the_line_and_a_panic_passes_the_turn_on() {
    let (node, client) = start().await;
    let (has_begun, may_panic) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (filler, begun, go) = (client.clone(), Arc::clone(&has_begun), Arc::clone(&may_panic));
    let compute = async move || -> Result<&str, Error> {
        begun.notify_one();
        go.notified().await;
        panic!("a deliberate panic")
    };
    let task = tokio::spawn(async move { filler.get_or_compute("k", HOUR, compute).await });
    soon(has_begun.notified()).await;
    let round_trips = async {
        for _ in 0..3 {
            client.get("other").await.unwrap();
        }
    };
    drop_when(client.get_or_compute("k", HOUR, pending::<Result<&str, Error>>), round_trips).await;
    may_panic.notify_one();
    assert!(task.await.is_err());
    computes_promptly(&node.client().await, "k").await;
}

#[tokio::test]
async fn a_value_from_before_a_deletion_is_returned_but_not_stored() {
    let node = TestNode::start_with(["--shards=4"]);
    let client = node.client().await;
    for (key, marker) in [
        ("price", Some("price{price}:invalidated")),
        ("{shop}tea", Some("{shop}tea:invalidated")),
        ("k", None),
    ] {
        let stale = async || {
            if marker.is_some() {
                client.invalidate(key).await?
            } else {
                _ = client.del([key]).await?
            }
            Ok::<_, Error>("old")
        };
        assert_eq!(client.get_or_compute(key, HOUR, stale).await, Ok("old".into()));
        assert_eq!(client.exists(marker.into_iter().chain([key])).await, Ok(marker.is_some().into()));
        computes_promptly(&client, key).await;
        assert_eq!(client.get(key).await, Ok(Some("next".into())));
    }
}

#[tokio::test]
async fn all_callers_learn_of_a_failing_loader_after_two_runs() {
    let (node, client) = start().await;
    let mut callers = JoinSet::new();
    for client in [client.clone(), node.client().await].into_iter().cycle().take(1200) {
        let loader = client.clone();
        let compute = async move || {
            // A nil after the timeout stands for a slow database.
            loader.call(["FETCH", "empty", "BLOCK", "1000"]).await?;
            Err::<&str, _>(Error::Usage("the database is down".into()))
        };
        callers.spawn(async move { client.get_or_compute("k", HOUR, compute).await.unwrap_err() });
    }
    let errors = soon(callers.join_all()).await;
    let count = |is_kind: fn(&&Error) -> bool| errors.iter().filter(is_kind).count();
    assert_eq!(count(|error| matches!(error, Error::Usage(_))), 2);
    assert_eq!(count(|error| error.has_cause(Cause::FillFailed)), 1198);
    computes_promptly(&client, "k").await;
}

#[tokio::test]
async fn no_expiry_is_none_and_never_zero() {
    let (_node, client) = start().await;
    let compute = || ready(Ok::<_, Error>("v"));
    assert!(matches!(client.get_or_compute("k", Duration::ZERO, compute).await, Err(Error::Usage(_))));
    assert_eq!(client.get_or_compute("k", None, compute).await, Ok("v".into()));
    assert_eq!(client.ttl("k").await, Ok(Ttl::Forever));
}
