//! Conditions, rate limits, and commands without a method.

use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::testing::TestNode;
use quorate_client::{Code, Lock, Rate, Set};

use crate::support::{HOUR, start};

#[tokio::test]
async fn a_second_condition_or_fence_never_replaces_the_first() {
    let (_node, client) = start().await;
    let lock = client.lock("l", Lock::default()).await.unwrap().unwrap();
    for options in
        [Set::default().if_version(7).if_absent(), Set::default().fenced("lost", 7).fenced("l", lock.token())]
    {
        assert_eq!(client.set("k", "v", options).await.map_err(|error| error.code()), Err(Some(Code::Err)));
    }
    assert_eq!(client.get("k").await, Ok(None));
}

#[tokio::test]
async fn a_rate_limit_counts_costs_in_each_shard_and_refuses_zeros() {
    let node = TestNode::start_with(["--shards=4"]);
    let client = node.client().await;
    let rate = Rate::new(2, HOUR).burst(5);
    for key in ["a", "b", "c", "d"] {
        let turn = client.rate_limit(key, rate.cost(4)).await.unwrap();
        assert_eq!((turn.allowed, turn.remaining, turn.retry_after), (true, 1, Duration::ZERO));
        let turn = client.rate_limit(key, rate.cost(2)).await.unwrap();
        assert!(!turn.allowed && (HOUR / 3..=HOUR / 2).contains(&turn.retry_after), "{turn:?}");
        assert!(client.rate_limit(key, rate).await.unwrap().allowed, "the refusal has not counted");
    }
    for wrong in [rate.cost(0), rate.cost(6), rate.burst(0), Rate::new(0, HOUR), Rate::new(1, Duration::ZERO)]
    {
        assert_eq!(client.rate_limit("e", wrong).await.map_err(|error| error.code()), Err(Some(Code::Err)));
    }
}

#[tokio::test]
async fn call_runs_scripts() {
    let node = TestNode::start_with(["--shards=4"]);
    let client = node.client().await;
    let script = "return redis.call('incrby', KEYS[1], ARGV[1])";
    assert_eq!(client.call(["EVAL", script, "1", "n", "2"]).await, Ok(Reply::Int(2)));
    let Ok(Reply::Bulk(digest)) = client.call(["script", "load", script]).await else { panic!() };
    let words = ["evalsha".into(), digest, "1".into(), "n".into(), "3".into()];
    assert_eq!(client.call(words).await, Ok(Reply::Int(5)));
    assert_eq!(
        client.call(["EVAL_RO", "return redis.call('get', KEYS[1])", "1", "n"]).await,
        Ok(Reply::text("5"))
    );
}
