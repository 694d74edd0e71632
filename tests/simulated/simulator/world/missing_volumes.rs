//! The fault of missing volumes: nodes start with their usual settings and an empty disk. Later
//! they get their data directories back.
//!
//! One node always keeps its directory. As in the server, it refuses connections with the others in
//! both directions, and says why. If those founded the cluster again, the checks of the log would
//! find two leaders in a term, or different entries at an index.

use quorate_engine::effect::Input;

use super::World;
use crate::parts::event::{Event, Fault};
use crate::parts::node::Volume;

impl World {
    /// Restarts all nodes but `keeper` without their volumes. `keeper` may freeze meanwhile.
    pub fn unmount_all_but(&mut self, keeper: usize) {
        if self.nodes.iter().any(|node| node.missing_volume.is_some()) {
            return;
        }
        self.nodes[keeper].paused_until = (self.time + self.fault_rng.below(2_000_000)).min(self.plan.end);
        for at in (0..self.nodes.len()).filter(|&at| at != keeper) {
            self.unmount(at);
            let [start, remount] =
                [500_000, 3_000_000].map(|most| self.time + 1 + self.fault_rng.below(most));
            self.schedule(start, Event::Start { node: at });
            self.schedule(remount, Event::Fault(Fault::Remount(at)));
        }
    }

    /// Crashes a node, and gives it an empty disk until `remount`.
    pub fn unmount(&mut self, at: usize) {
        self.crash(at, false, false);
        self.note(at, &[63], || "loses its volume".into());
        let node = &mut self.nodes[at];
        let volume = Volume { disk: node.disk.clone(), expected: self.checks.journal[at].clone() };
        node.missing_volume = Some(volume);
        node.disk.empty();
        node.directories += 1;
        self.checks.emptied(at);
    }

    /// Restarts a node with its own volume, if it lacks it.
    pub fn remount(&mut self, at: usize) {
        let Some(volume) = self.nodes[at].missing_volume.take() else { return };
        self.crash(at, false, false);
        self.note(at, &[64], || "gets its volume back".into());
        (self.nodes[at].disk, self.checks.journal[at]) = (volume.disk, volume.expected);
        self.schedule(self.time + 1000, Event::Start { node: at });
    }

    /// Returns true if two nodes refuse each other, because of a release or a data directory.
    #[must_use]
    pub fn refuse_each_other(&self, a: usize, b: usize) -> bool {
        let is_new = |at: usize| self.nodes[at].missing_volume.is_some();
        self.upgrades.refuse_each_other(a, b) || is_new(a) != is_new(b)
    }

    /// Called when a node was refused by one that it has dialled.
    pub fn dial_refused(&mut self, from: usize) {
        if self.nodes[from].missing_volume.is_some() {
            self.post(from, Input::DirectoryRefused);
        }
    }
}
