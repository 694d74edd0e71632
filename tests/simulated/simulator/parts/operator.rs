//! The simulated operator, who changes the members of the cluster.

use std::collections::VecDeque;

use quorate_protocol::id::NodeId;

/// A change of membership. The number is the index of the node in `World::nodes`. `Drain` moves all
/// replicas away from a node, and `Cancel` takes back a drain or a removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Join(usize),
    Drain(usize),
    Remove(usize),
    Cancel(usize),
    /// A random MEMBER LEAD.
    Lead,
    Spread,
}

/// The operator, who adds and removes nodes with MEMBER commands.
#[derive(Debug)]
pub struct Operator {
    pub client: usize,
    /// The changes that the operator will request next, in this order.
    pub steps: VecDeque<Step>,
    /// The MEMBER command that has no reply yet: its index in the history of all operations, and
    /// the change that it requests.
    pub pending: Option<(u64, Step)>,
}

impl Operator {
    /// Returns an operator who sends commands through this client.
    #[must_use]
    pub fn new(client: usize) -> Self {
        Self { client, steps: VecDeque::new(), pending: None }
    }
}

/// Returns how many earlier members had this node ID when the cluster was founded: 0 for a founding
/// node, `None` for all other nodes, because they are not members yet.
#[must_use]
pub fn founder_life(id: NodeId, founders: u64) -> Option<u32> {
    (id.0 <= founders).then_some(0)
}
