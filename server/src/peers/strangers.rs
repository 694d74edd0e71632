//! The connections of the peer port that have not proved yet that they come from a node.
//!
//! Anybody can open such connections. If the port is full, one of them is closed for each new
//! connection, so they cannot keep a node out.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinHandle;

/// Set when a connection is no stranger any more.
#[derive(Debug, Clone, Default)]
pub(super) struct Admission(Arc<AtomicBool>);

impl Admission {
    pub(super) fn grant(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Stranger {
    from: IpAddr,
    admission: Admission,
    task: JoinHandle<()>,
}

/// The oldest stranger is the first.
#[derive(Default)]
pub(super) struct Strangers(Vec<Stranger>);

impl Strangers {
    pub(super) fn add(&mut self, from: IpAddr, admission: Admission, task: JoinHandle<()>) {
        self.prune();
        self.0.push(Stranger { from, admission, task });
    }

    /// Closes the oldest connection from the address that has the most. So a flood from one machine
    /// cannot end the handshake of another. Returns this address, if there is a stranger.
    pub(super) async fn close_one(&mut self) -> Option<IpAddr> {
        self.prune();
        let mut counts = HashMap::<_, usize>::new();
        for stranger in &self.0 {
            *counts.entry(stranger.from).or_default() += 1;
        }
        let most = counts.values().max()?;
        let oldest = self.0.iter().position(|stranger| counts[&stranger.from] == *most)?;
        let Stranger { from, task, .. } = self.0.remove(oldest);
        task.abort();
        // When the task has ended, its socket and its place in the limit are free.
        let _ = task.await;
        Some(from)
    }

    fn prune(&mut self) {
        self.0
            .retain(|stranger| !stranger.admission.0.load(Ordering::Relaxed) && !stranger.task.is_finished());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_address_with_the_most_strangers_loses_one_and_a_node_never_does() {
        let mut strangers = Strangers::default();
        let host = |number| IpAddr::from([10, 0, 0, number]);
        let admitted = Admission::default();
        for (number, admission) in [(1, &admitted), (2, &Admission::default()), (1, &admitted)] {
            strangers.add(host(number), admission.clone(), tokio::spawn(std::future::pending()));
        }
        for _ in 0..2 {
            strangers.add(host(3), Admission::default(), tokio::spawn(std::future::pending()));
        }
        admitted.grant();
        for closed in [Some(3), Some(2), Some(3), None] {
            assert_eq!(strangers.close_one().await, closed.map(host));
        }
    }
}
