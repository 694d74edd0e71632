//! Puts the nodes of a cluster into a network whose links a test can slow down and cut.

use std::ops::Deref;

pub use quorate_test_network::{CLIENTS, Link};

use crate::programs::binary;
use crate::real_cluster::Place;

/// A [`quorate_test_network::Network`] for a `Cluster`.
#[derive(Debug)]
pub struct Network(quorate_test_network::Network);

impl Network {
    /// Creates a network of fast links. Only the calling thread, and the threads and processes that
    /// it starts from now on, can reach the nodes.
    ///
    /// # Errors
    /// If this machine or this user cannot create namespaces. The message says what is needed.
    pub fn new(nodes: u8) -> Result<Self, String> {
        // The build may need downloads, which are impossible from inside.
        binary();
        quorate_test_network::Network::new(nodes).map(Self)
    }

    /// Returns the IP address and the network namespace of each node.
    #[must_use]
    pub fn places(&self) -> Vec<Place> {
        let place = |node| Place { ip: self.address(node).into(), namespace: Some(self.namespace(node)) };
        self.nodes().map(place).collect()
    }

    /// Drops all packets between a node and the clients, as if their machine had lost its power.
    pub fn cut_clients(&self, node: usize) {
        self.cut(node, CLIENTS);
        self.cut(CLIENTS, node);
    }
}

impl Deref for Network {
    type Target = quorate_test_network::Network;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}
