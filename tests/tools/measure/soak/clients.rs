//! The shared clients of the soak test. Each client connects to a different node first. If this
//! node fails, the client moves to the next one.
//!
//! Subtlety: a client that has moved to another node does not move back. So each client is
//! regularly replaced by a new one, which connects to its preferred node again. Otherwise some
//! nodes would have no clients. The old client completes its calls in progress.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_client::{Client, Connector, Options};
use quorate_harness::rng::Rng;

use super::results::{Ledger, Phase, lock};

/// A client is replaced by a new one after this time, so that it connects to its preferred node
/// again.
const CLIENT_LIFETIME: Duration = Duration::from_secs(12);
/// Calls have no time limit. The client resends them in its session until their outcome is known.
const OPTIONS: Options = Options {
    timeout: None,
    retry: Duration::from_secs(600),
    silence: Duration::from_secs(2),
    connect: Duration::from_secs(20),
};

/// The clients that all parts of the soak test share. There is one for each node of the new
/// cluster, and it connects to this node first.
#[derive(Debug)]
pub(super) struct Clients {
    addresses: Vec<String>,
    clients: Vec<Mutex<Client>>,
}

impl Clients {
    /// Connects one client for each of the first `n` nodes.
    pub(super) async fn connect(addresses: Vec<String>, n: usize) -> Result<Self, quorate_client::Error> {
        let mut clients = Vec::new();
        for client_index in 0..n {
            clients.push(Mutex::new(connector(&addresses, client_index).connect().await?));
        }
        Ok(Self { addresses, clients })
    }

    /// Returns the client that prefers the node with this index. Callers use the result for one
    /// call only, because the client may be replaced afterwards.
    pub(super) fn at(&self, client_index: usize) -> Client {
        lock(&self.clients[client_index % self.clients.len()]).clone()
    }

    /// Replaces one client after the other by a new one until the load ends, because a client that
    /// has moved to another node does not move back.
    pub(super) async fn renew(self: Arc<Self>, ledger: Arc<Ledger>) {
        for turn in 0.. {
            tokio::time::sleep(
                CLIENT_LIFETIME / u32::try_from(self.clients.len()).expect("the number of clients is small"),
            )
            .await;
            if ledger.phase() == Phase::End {
                return;
            }
            let client_index = turn % self.clients.len();
            // If the new client cannot connect to any node, the old client stays.
            if let Ok(client) = connector(&self.addresses, client_index).connect().await {
                *lock(&self.clients[client_index]) = client;
            }
        }
    }
}

/// Returns the same addresses, rotated so that the one with index `first` comes first. The client
/// tries them in this order.
fn addresses_from(addresses: &[String], first: usize) -> Vec<String> {
    let mut all = addresses.to_vec();
    all.rotate_left(first % addresses.len());
    all
}

/// Waits for a random number of milliseconds in this range.
pub(super) async fn pause(rng: &mut Rng, range: std::ops::Range<u64>) {
    tokio::time::sleep(Duration::from_millis(rng.between(range))).await;
}

fn connector(addresses: &[String], client_index: usize) -> Connector {
    at_any_level(addresses_from(addresses, client_index), OPTIONS).prefer_leader(false)
}

/// A run can begin with the previous release.
pub(super) fn at_any_level(addresses: Vec<String>, options: Options) -> Connector {
    Connector::new(addresses).options(options).allow_previous_level()
}
