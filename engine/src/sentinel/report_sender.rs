//! Sends the reports in which nodes tell each other their master and the gaps of live messages.
//!
//! A node that is no Sentinel reports an empty name of the master, and only if it knows of a gap.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::NodeId;
use quorate_protocol::peer::LinkFrame;
use quorate_protocol::sentinel::{AnnouncedNode, Availability, MessageGap, SentinelReport};

use crate::effect::{Effect, Effects, SentinelView, Side};

const REPORT_INTERVAL_US: u64 = 100_000;

pub(crate) struct ReportSender {
    /// The sender of the reports if this node is no Sentinel.
    me: AnnouncedNode,
    /// The last report of this node, and its time.
    sent: Option<(SentinelReport, u64)>,
}

impl ReportSender {
    pub(crate) fn new(node: NodeId, client_address: &str) -> Self {
        let (host, port) = client_address.rsplit_once(':').unwrap_or((client_address, ""));
        let (host, port) = (host.trim_matches(['[', ']']).into(), port.parse().unwrap_or_default());
        Self { me: AnnouncedNode { node, host, port }, sent: None }
    }

    /// Sends the report of this node if it has changed, or the last one is old.
    pub(crate) fn send(
        &mut self,
        now: u64,
        sentinel: Option<(&SentinelView, Availability)>,
        gaps: Vec<MessageGap>,
        peers: &[NodeId],
        fx: &mut Effects,
    ) {
        if sentinel.is_none() && gaps.is_empty() {
            return;
        }
        let (view, availability) = sentinel.unzip();
        let report = SentinelReport {
            master_name: view.map_or_else(String::new, |view| view.master_name.clone()),
            sender: view.map_or(&self.me, |view| &view.me).clone(),
            availability: availability.unwrap_or(Availability::Unavailable),
            master: view.and_then(|view| view.master.clone()),
            gaps,
        };
        if self.sent.as_ref().is_some_and(|(sent, at_us)| *sent == report && now < at_us + REPORT_INTERVAL_US)
        {
            return;
        }
        for &peer in peers {
            let frame = LinkFrame::Sentinel(Box::new(report.clone()));
            fx.push(Effect::Link { peer, side: Side::Opener, frame });
        }
        self.sent = Some((report, now));
    }
}
