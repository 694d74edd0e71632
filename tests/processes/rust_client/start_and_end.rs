//! Tests the errors of a client that cannot start or send, and the sessions of one that ends.

use std::net::TcpListener;
use std::time::Duration;

use quorate_client::{Client, Code, Connector, Error, Options, Publish, Set};
use quorate_harness::raw_connection::{Socket, request};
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
