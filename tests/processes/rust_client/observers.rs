//! Tests elections, membership, and the observers of both and of keys.

use std::time::Duration;

use quorate_client::{Client, Error, KeptLock, Lock, Observer, Participant, Set};
use quorate_harness::Cluster;
use quorate_harness::metrics::metric;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use super::support::{MINUTE, connect, in_time, until};

/// No lease ends during a test.
const TTL: Duration = Duration::from_secs(3600);

async fn await_waiters(client: &Client, count: usize) {
    until(async || client.lock_info("mailer").await.expect("a reply").waiters.len() == count).await;
}

fn campaign(client: &Client, address: &'static str) -> JoinHandle<Result<KeptLock, Error>> {
    let client = client.clone();
    tokio::spawn(async move { client.campaign("mailer", address, TTL).await })
}

async fn next_leader(leaders: &mut Observer<Option<Participant>>) -> Option<(String, u64)> {
    in_time(leaders.next()).await.expect("a state").map(|leader| (leader.address, leader.token))
}

#[tokio::test]
async fn candidates_lead_in_their_order_and_a_cancelled_one_withdraws() {
    let mut cluster = Cluster::start(3);
    let follower = cluster.leader(1) % 3 + 1;
    let (client, other) = (connect(&cluster, follower).await, connect(&cluster, follower % 3 + 1).await);
    let mut leaders = client.follow_leader("mailer");
    assert_eq!(next_leader(&mut leaders).await, None);
    let first = client.campaign("mailer", "host 1:80", TTL).await.expect("the lock is free");
    assert_eq!(next_leader(&mut leaders).await, Some(("host 1:80".to_owned(), first.token())));
    let cancelled = campaign(&client, "cancelled");
    await_waiters(&other, 1).await;
    // The same address does not make it the same owner.
    let second = campaign(&client, "host 1:80");
    await_waiters(&other, 2).await;
    cancelled.abort();
    await_waiters(&other, 1).await;
    assert!(timeout(Duration::from_millis(1), leaders.next()).await.is_err(), "waiters change no leader");

    cluster.kill(follower);
    assert_eq!(other.force_unlock("mailer").await, Ok(1));
    in_time(first.lost()).await;
    let second = in_time(second).await.expect("the task completes").expect("it leads");
    let seen = match next_leader(&mut leaders).await {
        None => next_leader(&mut leaders).await,
        leader => leader,
    };
    assert_eq!(seen, Some(("host 1:80".to_owned(), second.token())));
    drop(second);
    assert_eq!(next_leader(&mut leaders).await, None);
}

#[tokio::test]
async fn members_have_the_owner_names_of_the_other_libraries() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let mut members = client.follow_members("api");
    let mut addresses = async || -> Vec<String> {
        in_time(members.next()).await.expect("a state").into_iter().map(|member| member.address).collect()
    };
    assert_eq!(addresses().await, [""; 0]);
    let own = client.join("api", "rust:80", TTL).await.expect("a member");
    assert_eq!(addresses().await, ["rust:80"]);
    let owner = client.lock_info("api").await.expect("a reply").holders.remove(0).owner;
    assert!(owner[..32].iter().all(u8::is_ascii_hexdigit) && &owner[32..] == b" rust:80", "{owner:?}");
    let mut others = Vec::new();
    for owner in ["app/00ff python 1:80", "no-address"] {
        others.push(
            client.lock("api", Lock::owned_by(owner).shared()).await.expect("a reply").expect("a grant"),
        );
    }
    assert_eq!(addresses().await, ["rust:80", "python 1:80", ""]);
    assert_eq!(client.follow_leader("api").next().await, Ok(None));
    drop(own);
    assert_eq!(addresses().await, ["python 1:80", ""]);

    let _leader = client.campaign("mailer", "a", TTL).await.expect("the lock is free");
    assert!(
        matches!(client.join("mailer", "b", TTL).await, Err(Error::Usage(text)) if text.contains("exclusive"))
    );
    assert!(
        client
            .campaign("other", "a", Duration::ZERO)
            .await
            .is_err_and(|error| error.to_string().contains("TTL"))
    );
}

#[tokio::test]
async fn a_cancelled_wait_is_continued_and_loses_no_change() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let mut key = client.follow("k");
    assert_eq!(key.next().await, Ok(None));
    for _ in 0..20 {
        assert!(timeout(Duration::from_millis(1), key.next()).await.is_err());
    }
    until(async || metric(&cluster, 1, "quorate_waiting_reads") == 1).await;
    for _ in 0..2 {
        client.set("k", "same", Set::default()).await.expect("a reply");
        assert_eq!(in_time(key.next()).await, client.get_versioned("k").await);
    }
    client.del(["k"]).await.expect("a reply");
    assert_eq!(in_time(key.next()).await, Ok(None));
    let (ended, ()) = tokio::join!(in_time(key.next()), client.shutdown());
    assert_eq!(ended, Err(Error::Closed));
}

#[tokio::test]
async fn more_observers_than_a_connection_allows_all_wait_and_leave_room_for_locks() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let mut observers = JoinSet::new();
    for name in ["k", "unchanged"].repeat(550) {
        let mut key = client.follow(name);
        observers.spawn(async move { [key.next().await, key.next().await] });
    }
    until(async || metric(&cluster, 1, "quorate_waiting_reads") == 1100).await;
    assert!(client.lock("l", Lock::owned_by("me").wait(MINUTE)).await.expect("a reply").is_some());
    client.set("k", "v", Set::default()).await.expect("a reply");
    let state = client.get_versioned("k").await;
    for _ in 0..550 {
        let states = in_time(observers.join_next()).await.expect("a task").expect("the task completes");
        assert_eq!(states, [Ok(None), state.clone()]);
    }
    client.shutdown().await;
    assert!(in_time(observers.join_all()).await.iter().all(|states| states[1] == Err(Error::Closed)));
    until(async || metric(&cluster, 1, "quorate_waiting_reads") == 0).await;
}

#[tokio::test]
async fn a_leader_whose_runtime_is_blocked_sees_its_loss() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let leadership =
        client.campaign("leader", "me", std::time::Duration::from_millis(500)).await.expect("it is free");
    // This call blocks the only thread of the runtime.
    assert_eq!(
        cluster.client(1).ask("LOCK leader OWNER next WAIT 60000").parse(),
        Ok(leadership.token() + 1)
    );
    assert!(leadership.is_lost());
}
