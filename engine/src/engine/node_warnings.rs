//! Collects the warnings of all nodes, so that each node can show the problems of the cluster.
//!
//! A node repeats its warnings while it has any, and the others forget them soon after the last
//! time. So a healthy node sends nothing, and a lost frame needs no repair.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::health::{ClientHost, ClosedClient, WarningCause, WarningReport};
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::LinkFrame;
use quorate_protocol::wire::Added;

use crate::effect::{ClientRefusal, Effect, Effects, Side};

const FORGOTTEN_AFTER_US: u64 = 5_000_000;
/// An operator who is called for lost connections needs some minutes to open the page.
const CLOSED_SHOWN_US: u64 = 600_000_000;
/// A refused client usually tries again within this time.
const REFUSAL_SHOWN_US: u64 = 120_000_000;
const NAMED_CLIENTS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct NodeWarnings {
    /// The newest report of each node that has warnings, also of this one, and its time.
    reports: BTreeMap<NodeId, (u64, WarningReport)>,
    /// The clients that were closed without a pause of `CLOSED_SHOWN_US`, and the last ones.
    closed_count: u64,
    closed_at_us: u64,
    closed: VecDeque<ClosedClient>,
    /// The last refusal of a connection, and its time.
    refusal: Option<(u64, ClientRefusal)>,
}

impl NodeWarnings {
    pub(super) fn note_closed_client(&mut self, now: u64, client: ClosedClient) {
        self.closed_count += 1;
        self.closed_at_us = now;
        self.closed.push_front(client);
        self.closed.truncate(NAMED_CLIENTS_MAX);
    }

    pub(super) fn note_refusal(&mut self, now: u64, refusal: ClientRefusal) {
        self.refusal = Some((now, refusal));
    }

    pub(super) fn receive(&mut self, now: u64, from: NodeId, report: WarningReport) {
        self.reports.insert(from, (now, report));
    }

    /// Replaces the warnings of this node.
    pub(super) fn update(&mut self, now: u64, me: NodeId, mut warnings: Vec<(WarningCause, String)>) {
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
        self.refusal.take_if(|(at_us, _)| now >= *at_us + REFUSAL_SHOWN_US);
        let refusal = self.refusal.as_ref().map(|(_, refusal)| refusal);
        if let Some(ClientRefusal { reason, .. }) = refusal {
            let minutes = REFUSAL_SHOWN_US / 60_000_000;
            let text = format!("has refused connections in the last {minutes} min: {reason}");
            warnings.push((WarningCause::RefusedClients, text));
        }
        if !warnings.is_empty() {
            let busiest_hosts = Added(refusal.map(|refusal| refusal.busiest_hosts.clone()));
            let closed_clients = self.closed.iter().cloned().collect();
            self.receive(now, me, WarningReport { warnings, closed_clients, busiest_hosts });
        }
    }

    /// Sends those warnings of this node that all nodes can decode at `level`.
    pub(super) fn send(
        &self,
        me: NodeId,
        level: FeatureLevel,
        peers: impl Iterator<Item = NodeId>,
        fx: &mut Effects,
    ) {
        let Some(mut report) = self.reports.get(&me).map(|(_, report)| report.clone()) else { return };
        report.warnings.retain(|(cause, _)| cause.level() <= level);
        report.busiest_hosts.0.take_if(|_| WarningCause::RefusedClients.level() > level);
        for peer in peers {
            fx.push(Effect::Link { peer, side: Side::Opener, frame: LinkFrame::Warnings(report.clone()) });
        }
    }

    pub(super) fn of(&self, node: NodeId) -> &[(WarningCause, String)] {
        self.reports.get(&node).map_or(&[], |(_, report)| &report.warnings)
    }

    pub(super) fn closed_clients(&self) -> impl Iterator<Item = (NodeId, &ClosedClient)> {
        let reports = self.reports.iter();
        reports.flat_map(|(node, (_, report))| report.closed_clients.iter().map(|client| (*node, client)))
    }

    pub(super) fn busiest_hosts(&self) -> impl Iterator<Item = (NodeId, &ClientHost)> {
        let reports = self.reports.iter();
        reports
            .flat_map(|(node, (_, report))| report.busiest_hosts.iter().flatten().map(|host| (*node, host)))
    }
}
