//! The guard of a lock: drops, renewals, owners and nested locks.

use std::pin::pin;
use std::time::Duration;

use quorate_client::{Client, Code, Error, Job, KeptLock, Lock, Publish};
use tokio::sync::Barrier;

use crate::proxy::Proxy;
use crate::support::{HOUR, drop_when, soon, start, wait_until};

fn patient() -> Lock {
    Lock::default().ttl(HOUR).wait(HOUR)
}

async fn take(client: &Client, name: &'static str) -> KeptLock {
    soon(client.lock(name, patient())).await.unwrap().unwrap()
}

async fn until_counts(client: &Client, name: &'static str, holders: usize, waiters: usize) {
    wait_until(async || {
        let info = client.lock_info(name).await.unwrap();
        (info.holders.len(), info.waiters.len()) == (holders, waiters)
    })
    .await;
}

fn is_deadlock(result: &Result<Option<KeptLock>, Error>) -> bool {
    result.as_ref().is_err_and(|error| error.code() == Some(Code::Deadlock))
}

#[tokio::test]
async fn a_future_that_is_dropped_before_its_grant_arrives_leaves_no_lock() {
    let (node, observer) = start().await;
    for (options, is_cut) in [patient(), Lock::owned_by("me").ttl(HOUR)]
        .into_iter()
        .flat_map(|it| [(it.clone(), false), (it, true)])
    {
        let (proxy, client) = Proxy::start(&node).await;
        let replies = proxy.replies.lock().await;
        drop_when(client.lock("l", options), until_counts(&observer, "l", 1, 0)).await;
        if is_cut {
            proxy.cut.notify_waiters();
        }
        drop(replies);
        until_counts(&observer, "l", 0, 0).await;
    }
}

#[tokio::test]
async fn a_critical_section_that_is_dropped_after_any_step_leaves_no_lock() {
    let (_node, client) = start().await;
    for steps in 1.. {
        let section = async {
            let lock = take(&client, "l").await.keep(2 * HOUR).await.unwrap().unwrap();
            let _inner = lock.lock("inner", patient()).await.unwrap().unwrap();
            lock.unlock().await.unwrap();
        };
        let mut section = Box::pin(section);
        let mut polls = 0;
        let stepwise = std::future::poll_fn(|cx| {
            polls += 1;
            if polls > steps { false.into() } else { section.as_mut().poll(cx).map(|()| true) }
        });
        let has_ended = stepwise.await;
        drop(section);
        // These follow the dropped requests, and would wait for an hour behind their locks.
        for name in ["l", "inner"] {
            assert_eq!(take(&client, name).await.unlock().await, Ok(true));
        }
        if has_ended {
            return assert!(steps > 3);
        }
    }
}

#[tokio::test]
async fn a_dropped_guard_is_released_before_the_next_request_of_its_client() {
    let (_node, client) = start().await;
    for options in [Lock::default(), Lock::owned_by("me")] {
        for _ in 0..20 {
            let lock = client.lock("l", options.clone()).await.unwrap().expect("the last guard is dropped");
            assert_eq!(client.is_held("l", lock.token()).await, Ok(true));
        }
    }
}

#[tokio::test]
async fn a_guard_renews_its_lease_also_after_a_change_of_it() {
    let (_node, client) = start().await;
    let ttl = Duration::from_secs(2);
    let short = client.lock("short", Lock::default().ttl(ttl)).await.unwrap().unwrap();
    let changed = take(&client, "changed").await.keep(ttl).await.unwrap().unwrap();
    assert!(client.lock_info("changed").await.unwrap().holders[0].ttl <= Some(ttl));
    assert!(client.lock("short", Lock::default().wait(ttl * 3 / 2)).await.unwrap().is_none());
    assert_eq!((short.unlock().await, changed.unlock().await), (Ok(true), Ok(true)));
}

#[tokio::test]
async fn a_lock_without_a_guard_outlives_its_client() {
    let (node, client) = start().await;
    client.call(["LOCK", "daily", "OWNER", "me", "TTL", "3600000"]).await.unwrap();
    client.transaction().lock("weekly", Lock::default()).exec().await.unwrap();
    client.shutdown().await;
    let other = node.client().await;
    for name in ["daily", "weekly"] {
        assert!(other.lock(name, Lock::default()).await.unwrap().is_none());
    }
}

#[tokio::test]
async fn a_fenced_transaction_commits_only_under_its_lock() {
    let (_node, client) = start().await;
    let lock = take(&client, "l").await;
    let writes = client.transaction().incr("n", 1).fence("l", lock.token());
    writes.exec().await.unwrap();
    drop(lock);
    assert!(writes.exec().await.is_err());
    assert_eq!(client.get("n").await, Ok(Some("1".into())));
}

#[tokio::test]
async fn callers_with_one_owner_take_turns() {
    let (_node, client) = start().await;
    let me = || Lock::owned_by("me").wait(HOUR);
    let first = client.lock("l", me()).await.unwrap().unwrap();
    assert!(client.lock("l", Lock::owned_by("me")).await.unwrap().is_none());
    assert!(is_deadlock(&soon(first.lock("l", me())).await));
    drop_when(client.lock("l", me()), client.ping()).await;
    let mut second = pin!(client.lock("l", me()));
    drop_when(&mut second, client.ping()).await;
    let token = first.token();
    assert_eq!(first.unlock().await, Ok(true), "no other call has released it");
    assert!(soon(second).await.unwrap().unwrap().token() > token);
}

#[tokio::test]
async fn nested_locks_in_opposite_orders_report_a_deadlock() {
    let (_node, client) = start().await;
    let both_hold = Barrier::new(2);
    let nest = async |outer, middle: &'static str, inner: &'static str| {
        let outer = take(&client, outer).await;
        let middle = outer.lock(middle, patient()).await.unwrap().unwrap();
        both_hold.wait().await;
        is_deadlock(&middle.lock(inner, patient()).await)
    };
    let (one, other) = soon(async { tokio::join!(nest("a", "x", "b"), nest("b", "y", "a")) }).await;
    assert_ne!(one, other);
    let outer = take(&client, "a").await;
    assert!(is_deadlock(&soon(outer.lock("a", patient())).await));
}

#[tokio::test]
async fn parallel_tasks_under_one_guard_exclude_each_other_without_a_report() {
    let (_node, client) = start().await;
    let mut guards = vec![take(&client, "outer").await];
    for depth in 0..20 {
        guards.push(guards[depth].lock(format!("outer {depth}"), patient()).await.unwrap().unwrap());
    }
    let outer = guards.last().unwrap();
    let first = outer.lock("inner", patient()).await.unwrap().unwrap();
    let mut second = pin!(outer.lock("inner", patient()));
    drop_when(&mut second, until_counts(&client, "inner", 1, 1)).await;
    drop(first);
    assert!(soon(second).await.unwrap().is_some());
}

#[tokio::test]
async fn the_locks_of_a_job_are_outer_locks_of_its_handler() {
    let (_node, client) = start().await;
    client.publish("jobs", "", Publish::default()).await.unwrap();
    let handler = async |job: Job| {
        job.lock("l").await?;
        let is_reported = is_deadlock(&job.client().lock("l", patient()).await);
        Ok(job.transaction().incr("reports", is_reported.into()))
    };
    let is_reported = wait_until(async || client.get("reports").await == Ok(Some("1".into())));
    client.worker("jobs").run_until(is_reported, handler).await.unwrap();
}

#[tokio::test]
async fn a_restarted_member_is_listed_once_and_members_without_an_address_all_are() {
    let (_node, client) = start().await;
    let mut guards = Vec::new();
    for address in ["a:80", "b:80", "", "a:80", ""] {
        guards.push(client.join("api", address, HOUR).await.unwrap());
    }
    let members = client.follow_members("api").next().await.unwrap();
    let members = Vec::from_iter(members.iter().map(|member| (&*member.address, member.token)));
    let token = |at: usize| guards[at].token();
    assert_eq!(members, [("b:80", token(1)), ("", token(2)), ("a:80", token(3)), ("", token(4))]);
}
