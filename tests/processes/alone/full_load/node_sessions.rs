//! Tests that nodes renew their node sessions in time while clients write large values. Such a
//! session proves to the cluster that its node is alive.

use std::time::Duration;

use quorate_client::{Client as RustClient, Options, Set};
use quorate_harness::{Client, Cluster};
use quorate_protocol::limits::VALUE_MAX;
use tokio::task::JoinSet;

/// 64 clients write values of the largest size through all nodes. The nodes must still renew their
/// sessions in time, because otherwise their clients would lose their locks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_session_ends_while_many_clients_write_the_largest_values() {
    let cluster = Cluster::plan(3).with_default_timing().spawned();
    let mut holders: Vec<Client> = (1..=3).map(|node| cluster.client(node)).collect();
    for (n, holder) in holders.iter_mut().enumerate() {
        assert!(holder.ask(&format!("LOCK held-{n}")).parse::<u64>().is_ok());
    }
    // Long enough for a busy machine.
    let minute = Duration::from_secs(60);
    let mut writers = JoinSet::new();
    for n in 0..64 {
        let address = cluster.address(1 + n % 3).to_string();
        let options = Options { timeout: Some(minute), retry: minute, connect: minute, ..Options::default() };
        let client = RustClient::connect_with([address], options).await.expect("the node serves clients");
        writers.spawn(async move {
            client.set(format!("large-{}", n % 16), vec![b'v'; VALUE_MAX], Set::default()).await
        });
    }
    assert!(writers.join_all().await.into_iter().all(|result| result == Ok(true)));
    for (n, holder) in holders.iter_mut().enumerate() {
        assert_eq!(holder.ask(&format!("UNLOCK held-{n}")), "1", "the connection and its lock must survive");
    }
}
