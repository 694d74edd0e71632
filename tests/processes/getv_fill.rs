//! Tests GETV FILL on real nodes: if many clients read a missing key, one of them must fill it,
//! that is, compute and write its value.

use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{Client, Options, Set};
use quorate_harness::metrics::metric_sum;
use quorate_harness::{Cluster, poll};
use tokio::task::JoinSet;

/// Connects a client whose time limits are long enough for a busy machine.
async fn connect(cluster: &Cluster, node: usize) -> Client {
    let minute = Duration::from_secs(60);
    let options = Options { timeout: Some(minute), retry: minute, connect: minute, ..Options::default() };
    Client::connect_with([cluster.address(node).to_string()], options).await.expect("the client connects")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_many_readers_fills_a_missing_key() {
    const READERS: usize = 48;
    let cluster = Cluster::start_sharded(3);
    let mut clients = Vec::new();
    for n in 0..READERS {
        clients.push(connect(&cluster, 1 + n % 3).await);
    }
    let mut readers = JoinSet::new();
    for (n, client) in clients.iter().cloned().enumerate() {
        readers
            .spawn(async move { (n, client.call(["GETV", "key", "FILL", "60000"]).await.expect("a reply")) });
    }
    // Two clients of the text protocol also read the key.
    let mut connections = [cluster.client(1), cluster.client(2)];
    let (filler, first) =
        readers.join_next().await.expect("a reader fills the key").expect("the task did not panic");
    assert_eq!(first, Reply::Array(vec![Reply::Nil, Reply::Int(0), Reply::Int(1)]));
    for connection in &mut connections {
        connection.send("GETV key FILL 60000");
    }
    poll("all other readers wait", || {
        (metric_sum(&cluster, "quorate_fill_waiters") == READERS as u64 + 1).then_some(())
    });
    assert_eq!(metric_sum(&cluster, "quorate_fill_leads"), 1);
    assert!(readers.try_join_next().is_none(), "all other readers wait");
    assert_eq!(clients[filler].set("key", "value", Set::default().if_version(0)).await, Ok(true));
    let mut versions = Vec::new();
    while let Some(reader) = readers.join_next().await {
        let (_, filled) = reader.expect("the task did not panic");
        let Reply::Array(parts) = filled else { panic!("{filled:?}") };
        let [value, Reply::Int(version), Reply::Int(0)] = &parts[..] else {
            panic!("a second reader fills the key")
        };
        assert_eq!(*value, Reply::text("value"));
        versions.push(version.unsigned_abs());
    }
    assert_eq!(versions.len(), READERS - 1);
    assert!(versions.iter().all(|version| *version == versions[0]));
    for connection in &mut connections {
        let reply: Vec<String> = (0..3).map(|_| connection.line()).collect();
        assert_eq!(reply, ["1) value".to_owned(), format!("2) {}", versions[0]), "3) 0".to_owned()]);
    }
    let versioned = clients[0].get_versioned("key").await.expect("a reply");
    assert_eq!(versioned, Some(("value".into(), versions[0])));
}
