//! Tests the Rust client with TLS and logins.

use std::time::Duration;

use quorate_client::{Client, Code, Connector, Error, Lock, Options, Publish, Set, Subscribe};
use quorate_harness::added_users::{AddedUser, quorate_as_root};
use quorate_harness::secret::SecretFile;
use quorate_harness::{Cluster, free_ports, poll, run};
use quorate_protocol::limits::VALUE_MAX;
use tokio::task::JoinSet;

const MINUTE: Duration = Duration::from_secs(60);

/// Sets time limits that are long enough for an election on a busy machine.
fn patient(connector: Connector) -> Connector {
    connector.options(Options { timeout: Some(MINUTE), retry: MINUTE, connect: MINUTE, ..Options::default() })
}

fn connector(user: &AddedUser) -> Connector {
    patient(Connector::from_url(&user.url).expect("a valid URL").ca_file(&user.ca_file))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_has_keys_locks_and_queues_within_its_prefix() {
    let cluster = Cluster::start_secured(1);
    let app = AddedUser::add(&cluster, "app --prefix app:");
    let connector = connector(&app);
    let client = connector.connect().await.expect("the login is accepted");
    // This value is larger than the buffers of TLS and of the socket.
    let large = vec![b'x'; VALUE_MAX];
    assert_eq!(client.set("app:k", large.clone(), Set::default()).await, Ok(true));
    assert!(client.get("app:k").await == Ok(Some(large.into())));
    assert_eq!(client.get("other:k").await.map_err(|error| error.code()), Err(Some(Code::NoPerm)));

    let held = client.lock("app:db", Lock::owned_by("me")).await.expect("a reply").expect("the lock is free");
    let kept = held.keep(MINUTE).await.expect("a reply").expect("the lock is held");
    assert_eq!(client.lock_info("app:db").await.expect("a reply").holders[0].owner, "app/me");
    assert_eq!(client.keep_alive(MINUTE, ["me"]).await, Ok(1));
    assert_eq!(kept.unlock().await, Ok(true));

    let mut jobs = client.subscribe("app:jobs", Subscribe::default()).await.expect("a subscription");
    client.publish("app:jobs", "job", Publish::default()).await.expect("an id");
    assert_eq!(client.ack(&jobs.next().await.expect("a message")).await, Ok(true));

    let mut node = connector.connect_node(&cluster.address(1).to_string(), MINUTE).await.expect("a node");
    assert!(node.status().await.expect("a status").has_session);
    let debug = format!("{connector:?} {client:?} {node:?}");
    let as_bytes = format!("{:?}", app.password.as_bytes());
    assert!(!debug.contains(&app.password) && !debug.contains(&as_bytes));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_at_the_first_connect_names_its_cause_without_waiting() {
    let (cluster, open) = (Cluster::start_secured(1), Cluster::start(1));
    let (own, foreign) = (cluster.secret_file(), SecretFile::generate());
    let down = format!("127.0.0.1:{}", free_ports::<1>()[0]);
    let at = |cluster: &Cluster| Connector::new([cluster.address(1).to_string(), down.clone()]);
    let password = own.password();
    for (connector, code, cause) in [
        (at(&cluster), Some(Code::NoAuth), ""),
        (at(&cluster).ca_file(own.ca_path()).login("root", "wrong"), Some(Code::NoAuth), "password"),
        (at(&cluster).ca_file(foreign.ca_path()).login("root", &*password), None, "trusted CA"),
        (at(&cluster).secret_file(foreign.path()), None, "does not come from this secret file"),
        (at(&open).secret_file(own.path()), None, "that the node has a secret"),
        (at(&open).login("root", &*password), Some(Code::Err), "AUTH"),
    ] {
        // A client that waited for its own time limit would exceed this one.
        let result = tokio::time::timeout(MINUTE / 2, patient(connector).connect()).await;
        let error = result.expect(cause).expect_err(cause);
        assert!(error.code() == code && error.to_string().contains(cause), "{cause}: {error}");
    }
    let mixed = Connector::new([open.address(1), cluster.address(1)].map(|address| address.to_string()));
    let client = mixed.secret_file(own.path()).connect().await.expect("the second node is trusted");
    assert_eq!(client.get("k").await, Ok(None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_and_subscriptions_fail_with_the_cause_after_the_user_is_removed() {
    let cluster = Cluster::start_secured(1);
    let app = AddedUser::add(&cluster, "app --prefix app:");
    let client = connector(&app).connect().await.expect("the login is accepted");
    let mut jobs = client.subscribe("app:jobs", Subscribe::default()).await.expect("a subscription");
    assert_eq!(run(&mut quorate_as_root(&cluster, "user remove app"), "").code, Some(0));
    let ended = tokio::time::timeout(MINUTE, jobs.next()).await.expect("the subscription ends");
    let cause = ended.expect_err("there is no message");
    assert_eq!(cause.code(), Some(Code::NoAuth));
    assert_eq!(client.get("app:k").await, Err(cause.clone()));
    assert_eq!(client.incr("app:k", 1).await, Err(cause));
}

/// Counts until the client has opened a second connection. Returns the last number.
async fn count_across_a_reconnect(client: Client, key: String) -> Result<i64, Error> {
    for expected in 1.. {
        let is_last = client.connections() > 1;
        assert_eq!(client.incr(key.clone(), 1).await?, expected, "{key}");
        if is_last {
            return Ok(expected);
        }
    }
    unreachable!("the loop has no end")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_writes_of_a_user_take_effect_once_across_a_failover() {
    let mut cluster = Cluster::start_secured(3);
    let app = AddedUser::add(&cluster, "app --prefix app:");
    // The leader survives, so that the test need not wait for an election.
    let leader = cluster.leader(1);
    let follower = leader % 3 + 1;
    let addresses = [follower, leader].map(|id| cluster.address(id).to_string());
    let connector = connector(&app).addresses(addresses).prefer_leader(false);
    let client = connector.connect().await.expect("the login is accepted");
    let mut writers = JoinSet::new();
    for writer in 0..32 {
        writers.spawn(count_across_a_reconnect(client.clone(), format!("app:{writer}")));
    }
    let mut root = cluster.root(leader);
    poll("the writers run", || (root.ask("DBSIZE") == "32").then_some(()));
    cluster.kill(follower);
    // Without a successful RESUME, the writes that were pending would be in doubt.
    for result in writers.join_all().await {
        assert!(matches!(result, Ok(2..)), "{result:?}");
    }
}
