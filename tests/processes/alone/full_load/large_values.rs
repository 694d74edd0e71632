//! Sends hundreds of MiB through the connections of clients and between the nodes.

use std::time::Duration;

use quorate_client::{Client, Options, Set};
use quorate_harness::Cluster;
use tokio::task::JoinSet;

/// Connects to one node, with time limits that are long enough for a busy machine.
async fn connect(cluster: &Cluster, node: usize) -> Client {
    let minute = Duration::from_secs(60);
    let options = Options { timeout: Some(minute), retry: minute, connect: minute, ..Options::default() };
    Client::connect_with([cluster.address(node).to_string()], options).await.expect("the node serves clients")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundreds_of_large_values_break_no_connections() {
    let cluster = Cluster::plan(3).with_default_timing().spawned();
    let client = connect(&cluster, 3).await;
    assert_eq!(client.set("big", vec![1; 1 << 20], Set::default()).await, Ok(true));
    // The clients read through all nodes. So the large replies also pass the connections from the
    // leader to the other nodes. None of these connections may close.
    let mut large = JoinSet::new();
    for n in 0..6 {
        let client = connect(&cluster, n % 3 + 1).await;
        for _ in 0..50 {
            let client = client.clone();
            large.spawn(async move { client.get("big").await.map(|value| value.map(|value| value.len())) });
        }
    }
    assert!(large.join_all().await.into_iter().all(|length| length == Ok(Some(1 << 20))));
    let mut written = JoinSet::new();
    for n in 0..9 {
        let client = connect(&cluster, n % 3 + 1).await;
        for m in 0..8 {
            let client = client.clone();
            written
                .spawn(async move { client.set(format!("{n}.{m}"), vec![2; 3 << 20], Set::default()).await });
        }
    }
    assert!(written.join_all().await.into_iter().all(|result| result == Ok(true)));
    assert!(!cluster.logs().contains("is closed"), "{}", cluster.logs());
    let mut large = JoinSet::new();
    for _ in 0..200 {
        let client = client.clone();
        large.spawn(async move { client.get("big").await.map(|value| value.map(|value| value.len())) });
    }
    assert!(large.join_all().await.into_iter().all(|length| length == Ok(Some(1 << 20))));
    assert_eq!(client.connections(), 1, "the connection was never closed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_many_entries_catches_up() {
    let mut cluster = Cluster::plan(3).with_default_timing().spawned();
    let client = connect(&cluster, 1).await;
    cluster.kill(3);
    for n in 0..40 {
        let key = format!("{{one}}{}", n % 4);
        assert_eq!(client.set(key, vec![n; 4 << 20], Set::default()).await, Ok(true));
    }
    cluster.spawn(3);
    cluster.wait_ready(3);
    let third = Client::connect([cluster.address(3).to_string()]).await.expect("the node serves clients");
    let progress = async |client: &Client| {
        let shards = client.status().await.expect("a status").shards;
        shards.into_iter().map(|shard| shard.applied).sum::<u64>()
    };
    let goal = progress(&client).await;
    while progress(&third).await < goal {
        tokio::task::yield_now().await;
    }
    assert!(!cluster.logs().contains("over the limit"), "{}", cluster.logs());
}
