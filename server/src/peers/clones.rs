//! Recognizes a clone: a second process that runs with a copy of a node's data directory.
//!
//! Both processes have the same id and identity, and would replace each other's links for ever. The
//! node is the process that answers at the node's address. If another one greets, this node asks at
//! that address again, because the node may have restarted.
//!
//! Invariant: a process counts as a clone from when another one has answered at the node's address
//! until it answers there itself. So it does not take the place of a frozen or stopped original.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_protocol::id::{Boot, NodeId};
use tokio::sync::Notify;

use crate::os::clock;

/// The answer at a node's address may take this much longer than the last one did.
const PROBE_MARGIN: Duration = Duration::from_millis(500);
/// The process that has greeted waits meanwhile, and must not give up.
const PROBE_TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// What distinguishes two processes of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ProcessMarks {
    pub(super) boot: Boot,
    pub(super) client_address: String,
    pub(super) started_us: u64,
}

#[derive(Debug)]
struct Reached {
    process: ProcessMarks,
    address: String,
    probe_timeout: Duration,
}

/// The processes to which this node has an open Raft channel.
#[derive(Debug)]
pub(super) struct Clones {
    /// The start of this process, in microseconds since 1970.
    pub(super) own_start_us: u64,
    reached: Mutex<BTreeMap<NodeId, Reached>>,
    /// The newest clone of each node.
    known: Mutex<BTreeMap<NodeId, ProcessMarks>>,
    found: Notify,
}

impl Clones {
    pub(super) fn new() -> Self {
        let (seconds, micros) = clock::wall();
        Self {
            own_start_us: seconds * 1_000_000 + micros,
            reached: Mutex::default(),
            known: Mutex::default(),
            found: Notify::new(),
        }
    }

    pub(super) fn set_reached(&self, node: NodeId, process: ProcessMarks, address: String, took: Duration) {
        let probe_timeout = (took + PROBE_MARGIN).min(PROBE_TIMEOUT_MAX);
        self.known.lock().retain(|other, clone| *other != node || *clone != process);
        self.reached.lock().insert(node, Reached { process, address, probe_timeout });
    }

    /// Notes that the channel to `address` has closed. One to a newer address may be open.
    pub(super) fn forget(&self, node: NodeId, address: &str) {
        self.reached.lock().retain(|other, reached| (*other, reached.address.as_str()) != (node, address));
    }

    /// Returns the address of a node if this node has reached another process than `process` there,
    /// and the time limit for its answer.
    pub(super) fn address_of_other(
        &self,
        node: NodeId,
        process: &ProcessMarks,
    ) -> Option<(String, Duration)> {
        let reached = self.reached.lock();
        reached
            .get(&node)
            .filter(|reached| reached.process != *process)
            .map(|reached| (reached.address.clone(), reached.probe_timeout))
    }

    /// Notes a clone. It may have opened channels before this node had reached the original.
    pub(super) fn set_clone(&self, node: NodeId, clone: ProcessMarks) {
        self.known.lock().insert(node, clone);
        self.found.notify_waiters();
    }

    pub(super) fn is_clone(&self, node: NodeId, process: &ProcessMarks) -> bool {
        self.known.lock().get(&node) == Some(process)
    }

    /// Waits until a process turns out to be a clone.
    pub(super) async fn until_clone(&self, node: NodeId, process: &ProcessMarks) {
        loop {
            let found = self.found.notified();
            if self.is_clone(node, process) {
                return;
            }
            found.await;
        }
    }
}

/// The beginning of the refusal of a clone, by which the clone recognizes it.
pub(super) fn runs_twice(node: NodeId) -> String {
    format!("node {} runs twice", node.0)
}
