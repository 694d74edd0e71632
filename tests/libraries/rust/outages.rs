//! How long calls wait without a node, and what the client logs.

use std::time::Duration;

use quorate_client::testing::TestNode;
use quorate_client::{Client, Connector, Error, Job, Lock, Options, Publish, Set};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::proxy::Proxy;
use crate::support::{HOUR, Logs, soon, start, wait_until};

/// More than the time to notice a silent node and the time for retries, and far less than 30 s.
const GIVES_UP_WITHIN: Duration = Duration::from_secs(18);

/// Returns the error of a write. The other calls have no effect.
async fn errors_of_calls(client: &Client) -> Error {
    let calls = async {
        tokio::join!(
            client.get("k"),
            client.call(["EVAL_RO", "return 1", "0"]),
            client.subscribe_channels(["news"]),
            client.get_or_compute("k", HOUR, async || Ok::<_, Error>("v")),
            client.lock("l", Lock::default()),
            client.set("k", "v", Set::default()),
        )
    };
    let (get, script, channels, computed, lock, set) =
        timeout(GIVES_UP_WITHIN, calls).await.expect("no call hangs");
    assert_eq!([get.unwrap_err(), computed.unwrap_err()], [Error::Timeout, Error::Timeout]);
    assert!(script.is_err() && channels.is_err() && lock.is_err());
    set.unwrap_err()
}

#[tokio::test]
async fn calls_give_up_on_a_dead_node_after_the_time_for_retries() {
    let logs = Logs::capture();
    let (node, client) = start().await;
    drop(node);
    logs.wait_for("no node serves this client").await;
    assert_eq!(errors_of_calls(&client).await, Error::Timeout);
    assert_eq!(logs.text().matches("WARN").count(), 2, "{}", logs.text());
}

#[tokio::test]
async fn calls_give_up_on_a_frozen_node_and_what_they_held_is_released_afterwards() {
    let (node, observer) = start().await;
    let (proxy, client) = Proxy::start(&node).await;
    let guard = client.lock("held", Lock::default().ttl(HOUR)).await.unwrap().unwrap();
    let replies = proxy.replies.lock().await;
    assert!(matches!(errors_of_calls(&client).await, Error::InDoubt(_)));
    drop(guard);
    drop(replies);
    for name in ["held", "l"] {
        let lock = observer.lock(name, Lock::default().wait(Duration::from_secs(10))).await;
        assert!(lock.unwrap().is_some());
    }
}

#[tokio::test]
async fn a_handler_outlasts_an_outage_that_fails_other_calls() {
    let (node, observer) = start().await;
    let options = Options { retry: Duration::ZERO, silence: Duration::from_secs(1), ..Options::default() };
    let (proxy, address) = Proxy::listen(&node).await;
    let client = Client::connect_with([address], options).await.unwrap();
    observer.publish("jobs", "", Publish::default()).await.unwrap();
    let (has_begun, may_call) = (std::sync::Arc::new(Notify::new()), std::sync::Arc::new(Notify::new()));
    let (begun, go, caller) = (has_begun.clone(), may_call.clone(), client.clone());
    let handler = move |job: Job| {
        let (begun, go, caller) = (begun.clone(), go.clone(), caller.clone());
        async move {
            begun.notify_one();
            go.notified().await;
            caller.get("k").await?;
            Ok(job.transaction().set("attempt", job.attempt.to_string(), Set::default()))
        }
    };
    let outage = async {
        soon(has_begun.notified()).await;
        let replies = proxy.replies.lock().await;
        may_call.notify_one();
        for _ in 0..2 {
            assert_eq!(client.get("k").await, Err(Error::Timeout));
        }
        drop(replies);
        wait_until(async || observer.get("attempt").await == Ok(Some("1".into()))).await;
    };
    observer.worker("jobs").run_until(outage, handler).await.unwrap();
}

#[tokio::test]
async fn a_lost_node_a_reconnect_a_failover_and_a_lost_lock_are_logged() {
    let logs = Logs::capture();
    let node = TestNode::start();
    let [(first, one), (second, other)] = [Proxy::listen(&node).await, Proxy::listen(&node).await];
    let single = Connector::new([&one]).connect().await.unwrap();
    first.cut.notify_waiters();
    logs.wait_for(&format!("reconnected to the node node=\"{one}\"")).await;
    let client = Connector::new([&other, &one]).prefer_leader(false).connect().await.unwrap();
    second.cut.notify_waiters();
    logs.wait_for(&format!("lost the connection to a node node=\"{other}\" cause=")).await;
    logs.wait_for(&format!("failed over to another node node=\"{one}\" lost=\"{other}\"")).await;
    let _guard = client.lock("l", Lock::default()).await.unwrap();
    client.force_unlock("l").await.unwrap();
    logs.wait_for("lost the lock \"l\"").await;
    tokio::join!(single.shutdown(), client.shutdown());
    assert_eq!(logs.text().matches("WARN").count(), 3, "{}", logs.text());
}
