//! What all connections of the router share: the routes, the cache, and the output.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_protocol::id::{Boot, ClientId, ConnId, NodeId, SessionId, ShardId, Term};
use quorate_protocol::peer::{Forward, ForwardedRequest, WithdrawnRequest, Work};
use quorate_protocol::reply::Reply;

use super::connected_clients::ConnectedClients;
use super::level_check::LevelCheck;
use super::pending_request::{InternalRequest, LiveTask, SnapshotTask};
use super::routes::Routes;
use super::write_windows::WriteWindows;
use crate::cache::client::CacheClient;
use crate::deliberate_bugs::ActiveBug;
use crate::effect::Effects;
use crate::timing::Timing;

pub(super) struct Context {
    pub(super) me: NodeId,
    pub(super) boot: Boot,
    pub(super) shard_count: u16,
    pub(super) bug: ActiveBug,
    pub(super) routes: Routes,
    pub(super) level_check: LevelCheck,
    pub(super) cache: CacheClient,
    /// The client sessions whose SESSION RESUME waits for a renewal, and on which connections.
    pub(super) resumed: BTreeMap<(ShardId, ClientId), Vec<u64>>,
    pub(super) clients: BTreeMap<ShardId, ConnectedClients>,
    pub(super) windows: WriteWindows,
    /// When a large frame last came from each leader. Replies may be queued behind it.
    pub(super) bulk_received_us: BTreeMap<NodeId, u64>,
    pub(super) timing: Timing,
    pub(super) output: Output,
}

impl Context {
    pub(super) fn clients(&mut self, shard: ShardId) -> &mut ConnectedClients {
        self.clients.entry(shard).or_default()
    }

    /// Returns the name under which a shard knows a connection of this node.
    pub(super) fn conn_id(&self, conn_number: u64, session: SessionId) -> ConnId {
        ConnId::new(self.me, session, self.boot, conn_number)
    }
}

/// What the engine has not collected yet.
#[derive(Default)]
pub(super) struct Output {
    pub(super) forwards: Vec<(NodeId, Forward)>,
    /// The number of requests for which the next `Forward` gets room.
    run_length: usize,
    /// Each `Work::Cancel` that the connection of the node must send.
    pub(super) cancels: Vec<(ShardId, Work)>,
    pub(super) withdrawals: Vec<(ShardId, WithdrawnRequest)>,
    pub(super) effects: Effects,
    pub(super) internal_replies: Vec<(InternalRequest, u64, Reply)>,
    pub(super) snapshot_tasks: Vec<(u64, u64, SnapshotTask)>,
    pub(super) live_tasks: Vec<(u64, u64, LiveTask)>,
}

impl Output {
    /// Announces requests of one connection. They probably go to one shard.
    pub(super) fn expect_run(&mut self, length: usize) {
        self.run_length = length;
    }

    /// Returns the list for a request to a leader. Successive requests with the same header share a
    /// `Forward`.
    #[inline]
    pub(super) fn forward(
        &mut self,
        to: NodeId,
        shard: ShardId,
        term: Term,
        conn: ConnId,
        rejection_epoch: u64,
    ) -> &mut Vec<ForwardedRequest> {
        let is_same = |(last_to, last): &(NodeId, Forward)| {
            (*last_to, last.shard, last.term, last.conn, last.rejection_epoch)
                == (to, shard, term, conn, rejection_epoch)
        };
        if !self.forwards.last().is_some_and(is_same) {
            let requests = Vec::with_capacity(core::mem::take(&mut self.run_length).max(1));
            self.forwards.push((to, Forward { shard, term, conn, rejection_epoch, requests }));
        }
        &mut self.forwards.last_mut().expect("there is a forward").1.requests
    }
}
