//! Tests how waits end early.

use std::future::ready;
use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{Client, Fetch, Lock, Publish, TopicSettings};
use quorate_harness::metrics::metric;
use quorate_harness::{Cluster, releases};

use super::support::{connect, in_time, until};

const HOUR: Duration = Duration::from_secs(3600);

async fn lock_waiters(client: &Client, count: usize) {
    until(async || client.lock_info("l").await.expect("a reply").waiters.len() == count).await;
}

async fn fetch_waiters(client: &Client, count: u64) {
    let info = async || client.topic_info("jobs").await.expect("a reply");
    until(async || info().await.map_or(0, |info| info.groups[0].waiting) == count).await;
}

async fn drop_when(wait: impl Future, condition: impl Future) {
    tokio::select! {
        biased;
        _ = wait => panic!("the wait has ended by itself"),
        _ = condition => {}
    }
}

fn start() -> Cluster {
    let cluster = Cluster::start(1);
    releases::wait_for_level(&cluster, 1, releases::NEWEST);
    cluster
}

async fn check_waits_for_locks(client: &Client) {
    let holder = || Lock::owned_by("holder").ttl(HOUR).wait(HOUR);
    let held = client.lock("l", holder()).await.expect("a reply").expect("it is free");
    for lock in [Lock::owned_by("me").wait(HOUR), Lock::default().wait(HOUR)] {
        drop_when(client.lock("l", lock.clone()), lock_waiters(client, 1)).await;
        lock_waiters(client, 0).await;
        let stopped = in_time(client.lock_until("l", lock, lock_waiters(client, 1))).await;
        assert!(matches!(stopped, Ok(None)), "{stopped:?}");
        assert_eq!(client.lock_info("l").await.expect("a reply").waiters, []);
    }
    drop_when(client.campaign("l", "me", HOUR), lock_waiters(client, 1)).await;
    lock_waiters(client, 0).await;
    drop_when(client.lock("l", holder()), ready(())).await;
    assert_eq!(held.unlock().await, Ok(true), "a dropped repetition releases nothing");
}

#[tokio::test]
async fn a_dropped_or_stopped_wait_leaves_the_cluster() {
    let cluster = start();
    let client = connect(&cluster, 1).await;
    check_waits_for_locks(&client).await;
    for fetch in [Fetch::default(), Fetch::default().detached(HOUR)] {
        drop_when(client.fetch("jobs", fetch.block(HOUR)), fetch_waiters(&client, 1)).await;
        fetch_waiters(&client, 0).await;
    }
    let fetch = client.call_until(["FETCH", "jobs", "BLOCK", "3600000"], fetch_waiters(&client, 1));
    assert_eq!(in_time(fetch).await, Ok(Reply::Nil));
    let reads = async |count| until(async || metric(&cluster, 1, "quorate_waiting_reads") == count).await;
    drop_when(client.call(["GETV", "k", "AFTER", "0", "WAIT", "3600000"]), reads(1)).await;
    reads(0).await;
}

#[tokio::test]
async fn what_a_dropped_wait_has_got_is_given_back() {
    let cluster = start();
    let (client, other) = (connect(&cluster, 1).await, connect(&cluster, 1).await);
    client.set_topic("jobs", TopicSettings::default().max_deliver(1).lease(HOUR)).await.expect("OK");
    let mut fetch = Box::pin(client.fetch("jobs", Fetch::default().block(HOUR)));
    drop_when(&mut fetch, fetch_waiters(&other, 1)).await;
    other.publish("jobs", "a", Publish::default()).await.expect("an id");
    drop(fetch);
    assert_eq!(
        in_time(other.fetch("jobs", Fetch::default().block(HOUR))).await.expect("a job")[0].attempt,
        2
    );

    let leader = other.campaign("l", "other", HOUR).await.expect("it is free");
    let mut campaign = Box::pin(client.campaign("l", "me", HOUR));
    drop_when(&mut campaign, lock_waiters(&other, 1)).await;
    assert_eq!(leader.unlock().await, Ok(true));
    drop(campaign);
    until(async || other.lock_info("l").await.expect("a reply").holders.is_empty()).await;

    let fill = ["GETV", "k", "FILL", "60000"];
    let lead = Reply::Array(vec![Reply::Nil, Reply::Int(0), Reply::Int(1)]);
    assert_eq!(other.call(fill).await, Ok(lead.clone()));
    let mut waiting = Box::pin(client.call(fill));
    drop_when(&mut waiting, client.get("x")).await;
    assert_eq!(other.call(["CANCEL", "FILL", "k"]).await, Ok(Reply::OK));
    drop(waiting);
    let next = tokio::time::timeout(Duration::from_secs(30), other.call(fill)).await;
    assert_eq!(next, Ok(Ok(lead)), "the turn has come back before its time is over");
}

#[tokio::test]
async fn a_candidate_keeps_its_place_for_longer_than_one_wait() {
    let cluster = start();
    let client = connect(&cluster, 1).await;
    let leader = client.campaign("l", "first", HOUR).await.expect("it is free");
    let mut second = Box::pin(client.campaign("l", "second", Duration::from_secs(6)));
    drop_when(&mut second, lock_waiters(&client, 1)).await;
    let mut third = Box::pin(client.campaign("l", "third", HOUR));
    drop_when(&mut third, lock_waiters(&client, 2)).await;
    drop_when(&mut second, client.lock("l", Lock::owned_by("timer").wait(Duration::from_secs(4)))).await;
    drop(leader);
    assert!(in_time(second).await.is_ok());
}

#[tokio::test]
async fn a_member_returns_until_it_leaves_or_joins_again() {
    let cluster = start();
    let client = connect(&cluster, 1).await;
    let tokens = async || -> Vec<u64> {
        client.lock_info("api").await.expect("a reply").holders.iter().map(|holder| holder.token).collect()
    };
    let mut former = Vec::new();
    for _ in 0..2 {
        let member = client.join("api", "me", HOUR).await.expect("a member");
        assert_eq!(tokens().await, [member.token()]);
        assert_eq!(client.force_unlock("api").await, Ok(1));
        in_time(member.lost()).await;
        until(async || tokens().await.len() == 1).await;
        former.push(member);
    }
    drop(former);
    until(async || tokens().await.is_empty()).await;
}

#[tokio::test]
async fn a_dropped_wait_does_not_disturb_the_next_one_of_its_owner() {
    let cluster = start();
    let client = connect(&cluster, 1).await;
    let lock = |owner| client.lock("l", Lock::owned_by(owner).ttl(HOUR).wait(HOUR));
    for _ in 0..20 {
        let held = in_time(lock("holder")).await.expect("a reply").expect("it is free");
        drop_when(lock("me"), lock_waiters(&client, 1)).await;
        let (mine, _) = in_time(async { tokio::join!(lock("me"), held.unlock()) }).await;
        assert_eq!(mine.expect("a reply").expect("it is granted").unlock().await, Ok(true));
    }
}
