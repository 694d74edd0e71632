//! Collects the warnings of all nodes, so that each node can show the problems of the cluster.
//!
//! A node repeats its warnings while it has any, and the others forget them soon after the last
//! time. So a healthy node sends nothing, and a lost frame needs no repair.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use quorate_protocol::health::{ClosedClient, WarningCause, WarningReport};
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::LinkFrame;

use crate::effect::{Effect, Effects, Side};

const FORGOTTEN_AFTER_US: u64 = 5_000_000;
/// An operator who is called for lost connections needs some minutes to open the page.
const CLOSED_SHOWN_US: u64 = 600_000_000;
const NAMED_CLIENTS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct NodeWarnings {
    /// The newest report of each node that has warnings, also of this one, and its time.
    reports: BTreeMap<NodeId, (u64, WarningReport)>,
    /// The clients that were closed without a pause of `CLOSED_SHOWN_US`, and the last ones.
    closed_count: u64,
    closed_at_us: u64,
    closed: VecDeque<ClosedClient>,
}

impl NodeWarnings {
    pub(super) fn note_closed_client(&mut self, now: u64, client: ClosedClient) {
        self.closed_count += 1;
        self.closed_at_us = now;
        self.closed.push_front(client);
        self.closed.truncate(NAMED_CLIENTS_MAX);
    }

    pub(super) fn receive(&mut self, now: u64, from: NodeId, report: WarningReport) {
        self.reports.insert(from, (now, report));
    }

    /// Replaces the warnings of this node, and sends them to `peers`.
    pub(super) fn update(
        &mut self,
        now: u64,
        me: NodeId,
        mut warnings: Vec<(WarningCause, String)>,
        peers: impl Iterator<Item = NodeId>,
        fx: &mut Effects,
    ) {
        self.reports.retain(|node, (at_us, _)| *node != me && now < *at_us + FORGOTTEN_AFTER_US);
        if now >= self.closed_at_us + CLOSED_SHOWN_US {
            self.closed_count = 0;
            self.closed.clear();
        }
        if self.closed_count > 0 {
            let clients = if self.closed_count == 1 { "client" } else { "clients" };
            let text = format!(
                "has closed {} slow {clients} for lack of memory, the last one less than {} min ago",
                self.closed_count,
                (now - self.closed_at_us) / 60_000_000 + 1
            );
            warnings.push((WarningCause::ClosedClients, text));
        }
        if warnings.is_empty() {
            return;
        }
        let report = WarningReport { warnings, closed_clients: self.closed.iter().cloned().collect() };
        for peer in peers {
            fx.push(Effect::Link { peer, side: Side::Opener, frame: LinkFrame::Warnings(report.clone()) });
        }
        self.receive(now, me, report);
    }

    pub(super) fn of(&self, node: NodeId) -> &[(WarningCause, String)] {
        self.reports.get(&node).map_or(&[], |(_, report)| &report.warnings)
    }

    pub(super) fn closed_clients(&self) -> impl Iterator<Item = (NodeId, &ClosedClient)> {
        let reports = self.reports.iter();
        reports.flat_map(|(node, (_, report))| report.closed_clients.iter().map(|client| (*node, client)))
    }
}
