//! What the tests of the Rust client share.

use std::time::Duration;

use quorate_client::{Client, Connector, Options};
use quorate_harness::Cluster;

pub(super) const MINUTE: Duration = Duration::from_secs(60);

/// Returns the addresses of all nodes. The list begins with node `first`, to which the client
/// connects.
fn addresses(cluster: &Cluster, first: usize) -> Vec<String> {
    (0..cluster.size()).map(|n| cluster.address((first - 1 + n) % cluster.size() + 1).to_string()).collect()
}

/// Connects a client whose time limits are long enough for an election on a busy machine.
pub(super) async fn connect(cluster: &Cluster, first: usize) -> Client {
    let options = Options { timeout: Some(MINUTE), retry: MINUTE, connect: MINUTE, ..Options::default() };
    let connector = Connector::new(addresses(cluster, first)).prefer_leader(false).options(options);
    connector.connect().await.expect("a node serves clients")
}

/// Fails the test if the future hangs.
pub(super) async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(MINUTE, future).await.expect("it completes within a minute")
}

pub(super) async fn until(condition: impl AsyncFn() -> bool) {
    in_time(async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}
