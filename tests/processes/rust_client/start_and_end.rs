//! Tests the errors of a client that cannot start or send, and the sessions of one that ends.

use std::net::TcpListener;
use std::time::Duration;

use quorate_client::{Cause, Client, Code, Connector, Error, Options, Publish, Set};
use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::releases::{LEVEL_8_COMMIT, programs};
use quorate_harness::{Cluster, quorate, quorate_command, run};
use quorate_protocol::id::{ClientId, ShardId};
use quorate_protocol::limits::VALUE_MAX;
use quorate_protocol::reply::Reply;

use super::support::{MINUTE, connect, until};

/// Returns whether the n-th session of a shard is open. Asking keeps it from timing out.
fn is_open(cluster: &Cluster, shard: u16, nth: u64) -> bool {
    let id = ClientId::new(ShardId(shard), nth).expect("a small number").0;
    Socket::new(cluster.address(1)).ask(request(1, &format!("SESSION RESUME {id}"))) == Reply::int(id)
}

#[tokio::test]
async fn a_client_and_the_command_line_close_their_sessions() {
    let mut cluster = Cluster::plan(1);
    cluster.shards = 2;
    cluster.spawn_all();
    // Key `a` is in shard 1, and each client also has a session in shard 0.
    let open = |nth| [0, 1].map(|shard| is_open(&cluster, shard, nth));
    let mut clients = Vec::new();
    for nth in 1..=3 {
        let client = connect(&cluster, 1).await;
        client.incr("a", 1).await.expect("a number");
        assert_eq!(open(nth), [true; 2]);
        clients.push(client);
    }
    drop(clients[0].campaign("a", "me", 60 * MINUTE).await.expect("the lock is free"));
    clients[0].shutdown().await;
    assert_eq!(open(1), [false; 2]);
    assert_eq!(clients[1].follow_leader("a").next().await, Ok(None), "the dropped lock was released first");
    clients[0].shutdown().await;
    clients[1].close();
    until(async || open(2) == [false; 2]).await;
    clients.clear();
    until(async || open(3) == [false; 2]).await;

    assert_eq!(quorate(&cluster, 1, &["INCR", "a"]).out, "4\n");
    assert_eq!(run(&mut quorate_command(&cluster, 1, &[]), "INCR a\nMULTI\n").code, Some(2));
    assert_eq!(quorate(&cluster, 1, &["lock", "a", "--", "true"]).code, Some(0));
    assert_eq!([4, 5, 6].map(open), [[false; 2]; 3]);
}

#[tokio::test]
async fn a_value_that_is_too_large_is_refused_and_the_connection_stays() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    for bytes in [VALUE_MAX + 1, 2 * VALUE_MAX] {
        let value = bytes::Bytes::from(vec![0; bytes]);
        for error in [
            client.set("k", value.clone(), Set::default()).await.expect_err("too large"),
            client.publish("t", value.clone(), Publish::default()).await.expect_err("too large"),
        ] {
            let names_limit = error.to_string().contains(&VALUE_MAX.to_string());
            assert!(error.code() == Some(Code::TooBig) && names_limit, "{error}");
        }
    }
    assert_eq!((client.get("k").await, client.connections()), (Ok(None), 1));
}

#[tokio::test]
async fn a_wrong_url_and_a_silent_node_are_named() {
    for (url, cause) in [("http://app:secret@db1", "quorate://"), ("quorate://app:secret@db1:port", "port")] {
        let Err(Error::Usage(text)) = Connector::from_url(url) else { panic!("{url} is accepted") };
        assert!(text.contains(cause) && !text.contains("secret"), "{text}");
    }
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("the listener is bound").to_string();
    let options = Options { connect: Duration::from_millis(50), ..Options::default() };
    let result = Client::connect_with([&address], options).await;
    assert!(matches!(&result, Err(Error::Unreachable(why)) if why.contains(&address)), "{result:?}");
}

async fn check_that_only_the_tools_connect(cluster: Cluster, cause: &str) {
    let options = Options { connect: MINUTE, ..Options::default() };
    let connector = Connector::new([cluster.address(1).to_string()]).options(options);
    let error = connector.connect().await.expect_err("the cluster is too old");
    let text = error.to_string();
    assert!(error.has_cause(Cause::NeedsLevel), "{text}");
    assert!(text.contains("0.9.0 or later; upgrade the servers first") && text.contains(cause), "{text}");

    let client = connector.allow_previous_level().connect().await.expect("it does not check the level");
    let id = client.publish("jobs", "m", Publish::default()).await.expect("an id");
    for words in
        [&["status"][..], &["show", "queues"], &["show", "locks"], &["job", "show", "jobs", &id.to_string()]]
    {
        let output = quorate(&cluster, 1, words);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
}

#[tokio::test]
async fn the_library_refuses_a_cluster_that_is_held_at_the_previous_level() {
    let mut held = Cluster::plan(1);
    held.flags = vec!["--max-feature-level", "8"];
    check_that_only_the_tools_connect(held.spawned(), "upgrade node 1").await;
}

#[tokio::test]
async fn the_library_refuses_a_node_of_the_previous_release() {
    let mut old = Cluster::plan(1);
    old.set_program(1, &programs(LEVEL_8_COMMIT).join("quorate-server"));
    check_that_only_the_tools_connect(old.spawned(), "LEVEL").await;
}
