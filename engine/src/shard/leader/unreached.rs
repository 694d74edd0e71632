//! Logs which consumers the leader does not reach, so that all replicas pass them over.
//!
//! A node session lasts 10 s beyond its node, because its end releases locks. A job that went there
//! meanwhile would wait for that end or for its lease, and could expire without a run. To pass a
//! consumer over takes nothing from it, so the leader does that at the first sign of a fault.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use quorate_protocol::id::{Boot, ConnId, NodeId, SessionId};
use quorate_protocol::peer::Work;

use super::context::Context;
use super::proposals::Proposals;
use super::request::LeaderConn;
use crate::deliberate_bugs::Bug;

/// The nodes with which this one is in contact, itself included, and their boot numbers.
pub(crate) type ReachedNodes = BTreeMap<NodeId, Boot>;

#[derive(Debug, Default)]
pub(super) struct Unreached {
    /// The last list that this leader has proposed.
    proposed: Option<Vec<(NodeId, SessionId)>>,
}

impl Unreached {
    pub(super) fn update(&mut self, cx: &Context<'_>, reached: &ReachedNodes, proposals: &mut Proposals) {
        let state = &cx.applied.state;
        if cx.config.bug.is(Bug::UnreachedNodeServed) {
            return;
        }
        // A node that has restarted is reached before it ends its former session, and the
        // consumers of an ended session are removed in slices.
        let is_reached = |conn: &ConnId| {
            reached.get(&conn.node).is_some_and(|boot| conn.boot() >= *boot) && state.has_session(conn)
        };
        let consumers = state.queues.view().consumers;
        let unreached = consumers.sessions().filter(|conn| !is_reached(conn));
        let unreached: Vec<_> = unreached.map(|conn| (conn.node, conn.session)).collect();
        let is_logged = match &self.proposed {
            _ if cx.config.bug.is(Bug::UnreachedForever) && unreached.is_empty() => true,
            Some(proposed) => *proposed == unreached,
            None => consumers.unreached().eq(unreached.iter().copied()),
        };
        if !is_logged {
            self.proposed = Some(unreached.clone());
            proposals.push(LeaderConn::Unreached.write(cx.me(), Work::SetUnreached(unreached)));
        }
    }
}
