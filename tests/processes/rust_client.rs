//! Tests the Rust client with real clusters: its functions, many requests at once, and writes that
//! take effect exactly once although nodes and connections fail.

mod commits_and_expiry;
mod databases_and_hashes;
mod jobs;
mod observers;
mod outages;
mod retries;
mod start_and_end;
mod support;
mod waits;
mod workers;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use quorate_client::reply::{Code, Reply};
use quorate_client::{
    ChannelMessage, Client, Error, Fetch, Lock, Options, Publish, Set, Subscribe, TopicSettings, Ttl,
};
use quorate_harness::{Cluster, poll};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use support::connect;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn typed_calls_read_and_write_keys_and_show_the_cluster() {
    let cluster = Cluster::start(3);
    let client = connect(&cluster, 2).await;
    assert_eq!(client.get("k").await, Ok(None));
    assert_eq!(client.set("k", "1", Set::default().if_present()).await, Ok(false));
    assert_eq!(client.set("k", "1", Set::default().if_absent()).await, Ok(true));
    assert_eq!(client.incr("k", 41).await, Ok(42));
    assert_eq!(client.swap("k", "x", Set::default()).await, Ok(Some("42".into())));
    assert_eq!(client.ttl("k").await, Ok(Ttl::Forever));
    assert_eq!(client.expire("k", Duration::from_secs(100)).await, Ok(true));
    assert!(matches!(client.ttl("k").await, Ok(Ttl::Left(left)) if left > Duration::from_secs(50)));
    assert_eq!(client.set("k", "y", Set::default().keep_ttl()).await, Ok(true));
    assert!(matches!(client.ttl("k").await, Ok(Ttl::Left(_))));
    assert_eq!(client.set("new", "z", Set::default().if_version(0)).await, Ok(true));
    assert_eq!(client.set("new", "z", Set::default().if_version(0)).await, Ok(false));
    assert_eq!(client.exists(["k", "new", "none"]).await, Ok(2));
    assert_eq!(client.del(["k", "new", "none"]).await, Ok(2));
    assert_eq!(client.ttl("k").await, Ok(Ttl::Absent));
    assert_eq!(client.set_many([("a", "1"), ("b", "2")]).await, Ok(()));
    let values = client.get_many(["b", "none", "a"]).await;
    assert_eq!(values, Ok(vec![Some("2".into()), None, Some("1".into())]));
    client.set("word", "abc", Set::default()).await.expect("a value");
    assert!(
        matches!(client.incr("word", 1).await, Err(Error::Refused(failure)) if failure.code == Code::Err)
    );
    let big = vec![7; 4 << 20];
    assert_eq!(client.set("big", big.clone(), Set::default()).await, Ok(true));
    assert_eq!(client.get("big").await.expect("a value").as_deref(), Some(&big[..]));

    let status = client.status().await.expect("a status");
    assert_eq!((status.node, status.has_session, status.shards.len()), (2, true, 1));
    let (leader, address) = client.leader().await.expect("a reply").expect("a leader");
    let members = client.members().await.expect("members");
    assert_eq!(members.len(), 3);
    assert!(members.iter().any(|member| member.node == leader && member.client == address));
    assert_eq!(client.shards().await.expect("shards").len(), 1);
    assert_eq!(client.call(["set", "k", "v", "PX", "100000"]).await, Ok(Reply::OK));
    assert_eq!(client.call(["ECHO", "hello"]).await, Ok(Reply::text("hello")));
    assert!(matches!(client.call(["NONSENSE"]).await, Err(Error::Refused(_))));
    assert!(matches!(client.call(["SUB", "t"]).await, Err(Error::Usage(_))));
}

#[tokio::test]
async fn the_messages_of_an_abandoned_fetch_return_at_once() {
    let cluster = Cluster::start(1);
    let client = Client::connect([cluster.address(1).to_string()]).await.expect("the node serves clients");
    // The second FETCH ends before the lease of the first one would.
    let fetch = |seconds| client.fetch("jobs", Fetch::default().block(Duration::from_secs(seconds)));
    assert!(tokio::time::timeout(Duration::from_millis(300), fetch(60)).await.is_err());
    client.publish("jobs", "resize", Publish::default()).await.expect("an ID");
    assert_eq!(fetch(20).await.expect("a reply").len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_lock_does_not_delay_other_calls() {
    let cluster = Cluster::start(3);
    let one = connect(&cluster, 1).await;
    let two = connect(&cluster, 2).await;
    let hour = Duration::from_secs(3600);
    let held =
        one.lock("db", Lock::owned_by("a").ttl(hour)).await.expect("a reply").expect("the lock is free");
    assert!(
        two.lock("db", Lock::owned_by("b")).await.expect("a reply").is_none(),
        "another owner holds the lock"
    );
    let next = {
        let two = two.clone();
        tokio::spawn(async move { two.lock("db", Lock::owned_by("b").wait(hour)).await })
    };
    while one.lock_info("db").await.expect("a reply").waiters.is_empty() {
        tokio::task::yield_now().await;
    }
    // The LOCK request of this client is still unanswered. In a client session, the cluster accepts
    // at most 1024 requests after the oldest unanswered one. The client must send the waiting LOCK
    // without the session, so that all 1500 writes succeed.
    let write = |two: Client| async move { two.incr("n", 1).await };
    let writes: JoinSet<_> = std::iter::repeat_n(two.clone(), 1500).map(write).collect();
    assert!(writes.join_all().await.iter().all(Result::is_ok));
    assert_eq!(two.get("n").await, Ok(Some("1500".into())));
    let info = one.lock_info("db").await.expect("a reply");
    assert_eq!(info.holders[0].owner, "a");
    assert_eq!(info.holders[0].token, held.token());
    assert_eq!(info.waiters[0].owner, "b");
    let refused = one.lock("db", Lock::owned_by("b").shared().wait(Duration::ZERO)).await;
    assert!(matches!(refused, Ok(None)));
    let left = one.renew("db", "a", held.token(), hour).await.expect("a reply");
    assert!(left.is_some_and(|left| left > hour / 2));
    let first = held.token();
    assert_eq!(held.unlock().await, Ok(true));
    let granted = next.await.expect("the task completes").expect("a reply").expect("the lock is granted");
    assert!(granted.token() > first);
    assert_eq!(two.unlock("db", "b", first).await, Ok(false), "the token is stale");
    assert_eq!(one.unlock("db", "a", first).await, Ok(false), "another owner holds the lock");
    assert_eq!(granted.unlock().await, Ok(true));
}

/// The cluster must report to the owner that its lock is lost. The leases are an hour long, so the
/// owner would notice this much too late if it only tried to renew the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_owner_of_a_kept_lock_learns_at_once_that_it_is_lost() {
    let mut cluster = Cluster::start(3);
    let (one, two) = (connect(&cluster, 1).await, connect(&cluster, 2).await);
    let hour = Duration::from_secs(3600);
    let mut kept = Vec::new();
    for name in ["a", "b"] {
        let held = one.lock(name, Lock::owned_by("me")).await.expect("a reply").expect("the lock is free");
        kept.push(held.keep(hour).await.expect("a reply").expect("the lock is held"));
    }
    assert_eq!(two.call(["LOCKFORCE", "a"]).await, Ok(Reply::Int(1)));
    kept[0].lost().await;
    assert!(!kept[1].is_lost());

    cluster.kill(1);
    while one.connections() < 2 {
        tokio::task::yield_now().await;
    }
    assert_eq!(two.call(["LOCKFORCE", "b"]).await, Ok(Reply::Int(1)));
    kept[1].lost().await;
    let held = two.lock("b", Lock::owned_by("me")).await.expect("a reply").expect("the lock is free");
    assert_eq!(kept.pop().expect("a lock").unlock().await, Ok(false), "the token is stale");
    assert_eq!(held.unlock().await, Ok(true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deadlocks_are_rejected_and_locks_of_a_connection_end_with_it() {
    let mut cluster = Cluster::start(3);
    let one = connect(&cluster, 1).await;
    let minute = Duration::from_secs(60);
    let a = one.lock("a", Lock::owned_by("x")).await.expect("a reply").expect("the lock is free");
    let b = one.lock("b", Lock::owned_by("y")).await.expect("a reply").expect("the lock is free");
    let waits = {
        let one = one.clone();
        tokio::spawn(async move { one.lock("b", Lock::owned_by("x").wait(minute)).await })
    };
    while one.lock_info("b").await.expect("a reply").waiters.is_empty() {
        tokio::task::yield_now().await;
    }
    let refused = one.lock("a", Lock::owned_by("y").wait(minute)).await;
    assert!(matches!(refused, Err(Error::Refused(failure)) if failure.code == Code::Deadlock));
    assert_eq!(b.unlock().await, Ok(true));
    assert!(waits.await.expect("the task completes").expect("a reply").is_some());
    assert_eq!(one.force_unlock("a").await, Ok(1));
    assert_eq!(a.unlock().await, Ok(false), "the lock was taken away");

    let Ok(Reply::Int(mine)) = one.call(["LOCK", "mine"]).await else { panic!("the lock is free") };
    let before = one.connections();
    cluster.kill(1);
    let other = connect(&cluster, 2).await;
    let theirs = other.lock("mine", Lock::owned_by("z").wait(minute)).await.expect("a reply");
    assert!(
        theirs.is_some_and(|theirs| theirs.token() > mine.unsigned_abs()),
        "the lock ended with the session of its node"
    );
    assert_eq!(one.get("k").await, Ok(None), "the client uses another node");
    assert!(one.connections() > before);
    assert_eq!(
        one.call(["UNLOCK", "mine", "TOKEN", &mine.to_string()].map(str::to_owned)).await,
        Ok(Reply::Int(0))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_concurrent_writes_succeed() {
    let cluster = Cluster::start(3);
    let client = connect(&cluster, 3).await;
    let mut sets = JoinSet::new();
    for n in 0..1000 {
        let client = client.clone();
        sets.spawn(async move { client.set(format!("k{n}"), format!("v{n}"), Set::default()).await });
    }
    assert!(sets.join_all().await.into_iter().all(|result| result == Ok(true)));
    let mut gets = JoinSet::new();
    for n in 0..1000 {
        let client = client.clone();
        gets.spawn(async move { (n, client.get(format!("k{n}")).await) });
    }
    for (n, value) in gets.join_all().await {
        assert_eq!(value, Ok(Some(format!("v{n}").into())));
    }
    assert_eq!(client.connections(), 1);
}

/// Increments a counter in eight concurrent tasks until `stop` is set. Adds the successful calls to
/// `done`, and returns the errors.
fn increment_until_stopped(
    client: &Client,
    done: &Arc<AtomicI64>,
    stop: &Arc<AtomicBool>,
) -> JoinSet<Vec<Error>> {
    let mut tasks = JoinSet::new();
    for _ in 0..8 {
        let (client, done, stop) = (client.clone(), Arc::clone(done), Arc::clone(stop));
        tasks.spawn(async move {
            let mut errors = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                match client.incr("counter", 1).await {
                    Ok(_) => drop(done.fetch_add(1, Ordering::Relaxed)),
                    Err(error) => errors.push(error),
                }
            }
            errors
        });
    }
    tasks
}

/// Accepts connections and forwards each one to a node. At each notification it closes the
/// connection, so that the client must connect again.
async fn forward_and_cut(listener: TcpListener, node: SocketAddr, cut: Arc<Notify>) {
    loop {
        let (mut client, _) = listener.accept().await.expect("the client connects");
        let mut server = TcpStream::connect(node).await.expect("the node listens");
        tokio::select! {
            _ = copy_bidirectional(&mut client, &mut server) => {}
            () = cut.notified() => {}
        }
    }
}

/// Repeats a series of writes to keys in many shards. If a write took effect twice, a later reply
/// would differ from the expected one.
async fn write_to_many_shards(client: Client, writer: usize, done: Arc<AtomicI64>, stop: Arc<AtomicBool>) {
    let keys: Vec<String> = (0..8).map(|n| format!("{writer}:{n}")).collect();
    while !stop.load(Ordering::Relaxed) {
        let rounds = done.load(Ordering::Relaxed);
        assert_eq!(client.set(keys[0].clone(), "1", Set::default().if_absent()).await, Ok(true));
        let mset = keys.iter().flat_map(|key| [key.clone(), "2".to_owned()]);
        assert_eq!(client.call(["MSET".to_owned()].into_iter().chain(mset)).await, Ok(Reply::OK));
        let counter = format!("rounds:{writer}");
        assert_eq!(client.incr(counter.clone(), 1).await, Ok(2 * rounds + 1));
        let transaction = client.transaction().incr(counter, 1);
        assert_eq!(transaction.exec().await, Ok(Some(vec![Reply::Int(2 * rounds + 2)])));
        assert_eq!(client.del(keys.clone()).await, Ok(8));
        done.store(rounds + 1, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_fetched_acknowledged_and_rejected() {
    let cluster = Cluster::start(3);
    let client = connect(&cluster, 1).await;
    let minute = Duration::from_secs(60);
    assert_eq!(client.fetch("jobs", Fetch::default()).await, Ok(Vec::new()));
    let first = client.publish("jobs", "one", Publish::default().id("1")).await.expect("an id");
    assert_eq!(client.publish("jobs", "one", Publish::default().id("1")).await, Ok(first));
    let second = client.publish("jobs", "two", Publish::default()).await.expect("an id");
    client.publish("jobs", "late", Publish::default().delay(minute)).await.expect("an id");
    let fetched = client.fetch("jobs", Fetch::default().count(10).lease(minute)).await.expect("messages");
    assert_eq!(fetched.iter().map(|m| (m.id, m.attempt)).collect::<Vec<_>>(), [(first, 1), (second, 1)]);
    assert_eq!(fetched[0].body, "one");
    let info = client.topic_info("jobs").await.expect("a reply").expect("a topic");
    let group = &info.groups[0];
    assert_eq!((group.ready, group.delayed, group.unacknowledged), (0, 1, 2));
    assert_eq!(client.ack(&fetched[0]).await, Ok(true));
    assert_eq!(client.ack(&fetched[0]).await, Ok(false), "the message no longer exists");
    assert_eq!(client.nack(&fetched[1], None).await, Ok(true));
    let again = client.fetch("jobs", Fetch::default().block(minute)).await.expect("messages");
    assert_eq!((again[0].id, again[0].attempt), (second, 2));
    assert_eq!(client.ack(&fetched[1]).await, Ok(false), "the first delivery is stale");
    assert_eq!(client.reject(&again[0]).await, Ok(true));
    let dead = client.fetch("jobs.dlq", Fetch::default()).await.expect("messages");
    assert_eq!(dead[0].body, "two");
    assert_eq!(client.ack_all(&dead).await, Ok(1));
    client
        .set_topic("jobs", TopicSettings::default().lease(minute).max_deliver(3).dead_letters("lost"))
        .await
        .expect("OK");
    let info = client.topic_info("jobs").await.expect("a reply").expect("a topic");
    assert_eq!((info.lease, info.max_deliver), (minute, 3));
    assert_eq!(info.dead_letters.as_deref(), Some(&b"lost"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_dead_letters_and_topics_are_managed() {
    let cluster = Cluster::start(3);
    let client = connect(&cluster, 1).await;
    let (second, minute) = (Duration::from_secs(1), Duration::from_secs(60));
    client.add_group("jobs", "audit", false).await.expect("OK");
    let settings = TopicSettings::default().max_deliver(2).backoff([Duration::ZERO, second]).key_limit(1);
    client.set_topic("jobs", settings.dedup(minute).max_len(3)).await.expect("OK");
    let fenced = client.publish("jobs", "late", Publish::default().fenced("lock", 5)).await;
    assert!(matches!(fenced, Err(Error::Refused(failure)) if failure.code == Code::Fenced));
    let first =
        client.publish("jobs", "one", Publish::default().key("k").at(UNIX_EPOCH)).await.expect("an id");
    let twin = Publish::default().unique("u").priority(9).ttl(minute);
    let urgent = client.publish("jobs", "urgent", twin.clone()).await.expect("an id");
    assert_eq!(client.publish("jobs", "again", twin).await, Ok(urgent), "UNIQUE");
    client.publish("jobs", "two", Publish::default().key("k")).await.expect("an id");
    let full = client.publish("jobs", "more", Publish::default()).await;
    assert!(matches!(full, Err(Error::Refused(failure)) if failure.code == Code::QFull));

    let mut jobs = client.subscribe("jobs", Subscribe::default()).await.expect("subscribed");
    let mut audit = client.subscribe("jobs", Subscribe::default().group("audit")).await.expect("subscribed");
    let job = jobs.next().await.expect("a message");
    assert_eq!((job.id, job.group.as_deref()), (urgent, None));
    assert_eq!(client.extend(&job, minute).await, Ok(true));
    assert_eq!(client.ack(&job).await, Ok(true));
    assert_eq!(client.extend(&job, minute).await, Ok(false), "the message is settled");
    for attempt in 1..=3 {
        let job = jobs.next().await.expect("a message");
        assert_eq!((job.id, job.attempt), (first, attempt), "the second message of the key waits");
        let returned = match attempt {
            1 => client.release(&job, Duration::ZERO).await,
            _ => client.nack(&job, None).await,
        };
        assert_eq!(returned, Ok(true));
    }
    let next = jobs.next().await.expect("a message");
    assert_eq!(next.body, "two");
    let mut seen = Vec::new();
    while seen.len() < 3 {
        let message = audit.next().await.expect("a message");
        assert_eq!(message.group.as_deref(), Some(&b"audit"[..]));
        assert_eq!(client.ack(&message).await, Ok(true));
        seen.push(message.body);
    }
    assert_eq!(seen, ["urgent", "one", "two"]);

    let letters = client.peek("jobs.dlq", 10).await.expect("a reply");
    let origin = letters[0].origin.clone().expect("a dead letter");
    assert_eq!((&letters[0].body[..], letters.len()), (&b"one"[..], 1));
    assert_eq!((&origin.topic[..], &origin.group[..], origin.failures), (&b"jobs"[..], &b"default"[..], 2));
    assert_eq!(client.redrive("jobs.dlq").await, Ok(1));
    assert_eq!(client.ack_all([&next]).await, Ok(1));
    assert_eq!(jobs.next().await.expect("a message").body, "one");
    let info = client.topic_info("jobs").await.expect("a reply").expect("a topic");
    assert_eq!((info.backoff, info.max_len, info.dedup), (vec![Duration::ZERO, second], 3, minute));
    assert_eq!(client.topics("jo*").await, Ok(vec![("jobs".into(), 1)]));
    assert_eq!(client.purge("jobs").await, Ok(1));
    assert_eq!(client.delete_group("jobs", "audit").await, Ok(true));
    let Err(Error::Refused(failure)) = audit.next().await else { panic!("the subscription must end") };
    assert_eq!(failure.code, Code::NoGroup);
    assert_eq!(client.delete_topic("jobs").await, Ok(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_continues_after_its_node_is_killed() {
    let mut cluster = Cluster::start(3);
    let publisher = connect(&cluster, 2).await;
    let consumer = connect(&cluster, 1).await;
    let mut jobs = consumer.subscribe("jobs", Subscribe::default().prefetch(4)).await.expect("subscribed");
    assert!(matches!(consumer.subscribe("jobs", Subscribe::default()).await, Err(Error::Usage(_))));
    let mut ids = Vec::new();
    for n in 0..20 {
        ids.push(publisher.publish("jobs", format!("{n}"), Publish::default()).await.expect("an id"));
    }
    let mut acknowledged = Vec::new();
    for _ in 0..10 {
        let job = jobs.next().await.expect("a message");
        assert_eq!(job.attempt, 1);
        assert_eq!(consumer.ack(&job).await, Ok(true));
        acknowledged.push(job.id);
    }
    cluster.kill(1);
    while acknowledged.len() < 20 {
        let job = jobs.next().await.expect("a message");
        if consumer.ack(&job).await.expect("a reply") {
            acknowledged.push(job.id);
        }
    }
    acknowledged.sort_unstable();
    ids.sort_unstable();
    assert_eq!(acknowledged, ids, "each message is acknowledged once");
    for n in 0..6 {
        publisher.publish("jobs", format!("more {n}"), Publish::default()).await.expect("an id");
    }
    let job = jobs.next().await.expect("a message");
    assert_eq!(consumer.ack(&job).await, Ok(true));
    jobs.close().await.expect("the subscription ends");
    let rest = publisher.fetch("jobs", Fetch::default().count(10).block(Duration::from_secs(60))).await;
    assert!(!rest.expect("messages").is_empty(), "messages that were not read are available at once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_messages_arrive_again_after_a_node_is_killed() {
    let mut cluster = Cluster::start(3);
    let (publisher, subscriber) = (connect(&cluster, 2).await, connect(&cluster, 1).await);
    let mut news = subscriber.subscribe_channels(["news", "sport"]).await.expect("subscribed");
    let mut all = subscriber.subscribe_patterns(["n*"]).await.expect("subscribed");
    assert!(matches!(subscriber.subscribe_channels(["sport"]).await, Err(Error::Usage(_))));
    assert!(matches!(subscriber.subscribe_channels::<String>([]).await, Err(Error::Usage(_))));
    let message = |channel: &str, pattern: Option<&str>, body: &str| {
        let pattern = pattern.map(|pattern| pattern.to_owned().into());
        Ok(ChannelMessage { channel: channel.to_owned().into(), pattern, body: body.to_owned().into() })
    };
    assert_eq!(publisher.publish_live("news", "one").await, Ok(2));
    assert_eq!(publisher.publish_live("sport", "two").await, Ok(1));
    assert_eq!(news.next().await, message("news", None, "one"));
    assert_eq!(news.next().await, message("sport", None, "two"));
    assert_eq!(all.next().await, message("news", Some("n*"), "one"));

    cluster.kill(1);
    while publisher.publish_live("news", "three").await != Ok(2) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(all.next().await, message("news", Some("n*"), "three"));
    news.close().await.expect("the subscription ends");
    assert_eq!(publisher.publish_live("news", "four").await, Ok(1));
    let mut news = subscriber.subscribe_channels(["news"]).await.expect("subscribed again");
    assert_eq!(publisher.publish_live("news", "five").await, Ok(2));
    assert_eq!(news.next().await, message("news", None, "five"));
    drop(all);
    while publisher.publish_live("news", "six").await != Ok(1) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    subscriber.close();
    while news.next().await != Err(Error::Closed) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_fail_clearly_if_the_client_is_closed_or_no_node_runs() {
    let cluster = Cluster::start(1);
    let client = Client::connect([cluster.address(1).to_string()]).await.expect("a node serves clients");
    let clone = client.clone();
    client.close();
    assert_eq!(clone.get("k").await, Err(Error::Closed));
    let options = Options { connect: Duration::from_millis(300), ..Options::default() };
    let unreachable = Client::connect_with(["127.0.0.1:1"], options).await;
    assert!(matches!(unreachable, Err(Error::Unreachable(why)) if why.contains("127.0.0.1:1")));
    assert!(matches!(Client::connect::<String>([]).await, Err(Error::Usage(_))));
}

mod safety {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_former_lock_holder_cannot_overwrite_newer_data() {
        let cluster = Cluster::start(3);
        let (one, two) = (connect(&cluster, 1).await, connect(&cluster, 2).await);
        let fenced = |token| Set::default().fenced("db", token);
        let held = one.lock("db", Lock::owned_by("a")).await.expect("a reply").expect("the lock is free");
        let first = held.token();
        assert_eq!(two.set("k", "a", fenced(first)).await, Ok(true));
        held.unlock().await.expect("a reply");
        let held = two.lock("db", Lock::owned_by("b")).await.expect("a reply").expect("the lock is free");
        let late = one.set("k", "late", fenced(first)).await;
        assert!(matches!(late, Err(Error::Refused(failure)) if failure.code == Code::Fenced));
        assert_eq!(one.set("k", "b", fenced(held.token()).if_present()).await, Ok(true));
        assert_eq!(two.get("k").await, Ok(Some("b".into())));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_transaction_finishes_a_job_exactly_once() {
        let cluster = Cluster::start(3);
        let client = connect(&cluster, 2).await;
        client.publish("jobs", "resize 42.png", Publish::default()).await.expect("an id");
        let jobs =
            client.fetch("jobs", Fetch::default().block(Duration::from_secs(60))).await.expect("a reply");
        let held =
            client.lock("job", Lock::owned_by("worker")).await.expect("a reply").expect("the lock is free");
        let step = client
            .transaction()
            .ack(&jobs[0])
            .set("result", "done", Set::default().fenced("job", held.token()))
            .publish("emails", "the job is done", Publish::default())
            .incr("count", 1)
            .unlock("job", held.token());
        let replies = step.exec().await.expect("a reply").expect("no key is watched");
        assert_eq!(replies[..2], [Reply::Int(1), Reply::OK]);
        assert_eq!(replies[3..], [Reply::Int(1), Reply::Int(1)]);

        let refused = step.exec().await.expect_err("the job is done");
        assert_eq!(refused.code(), Some(Code::ExecAbort));
        assert!(refused.to_string().contains("nothing was done: command 1 (ACK)"), "{refused}");
        assert_eq!(client.get("count").await, Ok(Some("1".into())));
        assert_eq!(
            client.topic_info("emails").await.expect("a reply").expect("the topic exists").messages,
            1
        );
        assert!(client.lock_info("job").await.expect("a reply").holders.is_empty());

        let (_, version) = client.get_versioned("count").await.expect("a reply").expect("the key exists");
        let add =
            client.transaction().watch("count", version).watch("absent", 0).incr("count", 1).get("count");
        assert_eq!(add.exec().await, Ok(Some(vec![Reply::Int(2), Reply::text("2")])));
        assert_eq!(add.exec().await, Ok(None), "the version has changed");
        assert_eq!(client.transaction().exec().await, Ok(Some(Vec::new())), "there is nothing to do");
        let refused =
            client.transaction().get("count").command(["PING"]).exec().await.expect_err("not allowed");
        assert!(refused.to_string().contains("command 2 (PING): this command is not allowed"), "{refused}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn increments_take_effect_once_while_nodes_are_killed() {
        let mut cluster = Cluster::start(3);
        let client = connect(&cluster, 1).await;
        let (done, stop) = (Arc::<AtomicI64>::default(), Arc::<AtomicBool>::default());
        let tasks = increment_until_stopped(&client, &done, &stop);
        let until = |more: i64| {
            let goal = done.load(Ordering::Relaxed) + more;
            poll("calls succeed", || (done.load(Ordering::Relaxed) >= goal).then_some(()));
        };
        until(200);
        for _ in 0..3 {
            let node =
                usize::try_from(client.status().await.expect("a status").node).expect("a small number");
            let before = client.connections();
            cluster.kill(node);
            poll("another connection", || (client.connections() > before).then_some(()));
            until(200);
            cluster.spawn(node);
            cluster.wait_ready(node);
        }
        stop.store(true, Ordering::Relaxed);
        let errors: Vec<Error> = tasks.join_all().await.into_iter().flatten().collect();
        assert_eq!(errors, [], "the session survives all crashes");
        let counter = client.get("counter").await.expect("a reply").expect("the counter exists");
        assert_eq!(
            counter,
            done.load(Ordering::Relaxed).to_string(),
            "each successful call took effect once"
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn writes_to_many_shards_take_effect_once_while_connections_are_cut() {
        let cluster = Cluster::start_sharded(3);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("the listener is bound").to_string();
        let cut = Arc::<Notify>::default();
        let forwarding = tokio::spawn(forward_and_cut(listener, cluster.address(1), Arc::clone(&cut)));
        let minute = Duration::from_secs(60);
        let options = Options { timeout: Some(minute), retry: minute, connect: minute, ..Options::default() };
        let client = Client::connect_with([address], options).await.expect("a node serves clients");
        let stop = Arc::<AtomicBool>::default();
        let mut writers = JoinSet::new();
        let rounds: [Arc<AtomicI64>; 8] = Default::default();
        for (writer, done) in rounds.iter().enumerate() {
            writers.spawn(write_to_many_shards(client.clone(), writer, Arc::clone(done), Arc::clone(&stop)));
        }
        // A connection is cut only after each writer has made progress on it. Otherwise a slow
        // machine could use up all attempts of a request.
        for _ in 0..12 {
            let before = rounds.each_ref().map(|done| done.load(Ordering::Relaxed));
            poll("a further round of each writer", || {
                assert!(writers.try_join_next().is_none(), "a writer has failed");
                rounds
                    .iter()
                    .zip(before)
                    .all(|(done, before)| done.load(Ordering::Relaxed) > before)
                    .then_some(())
            });
            let connections = client.connections();
            cut.notify_one();
            poll("another connection", || (client.connections() > connections).then_some(()));
        }
        stop.store(true, Ordering::Relaxed);
        writers.join_all().await;
        forwarding.abort();
        let client = connect(&cluster, 2).await;
        assert_eq!(client.call(["DBSIZE"]).await, Ok(Reply::Int(8)), "only the counters remain");
        assert_eq!(client.call(["FLUSHALL"]).await, Ok(Reply::OK));
        assert_eq!(client.call(["DBSIZE"]).await, Ok(Reply::Int(0)));
    }
}
