//! Tells the shards of closed connections, so that they release their locks, messages and waits.
//!
//! Invariants:
//! - A report is repeated until it succeeds, also after the node has lost its session. Only the
//!   leader knows waiting reads, so they do not end with the session.
//! - Few reports are on their way at a time. So when all clients leave at once, the commands of
//!   others do not queue up behind their reports.

use alloc::collections::{BTreeMap, VecDeque};

use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::{ConnId, ShardId};
use quorate_protocol::peer::Work;

use crate::router::{InternalRequest, Router};
use crate::state::outcome::EndedBy;

/// The most unanswered reports for one shard.
const UNANSWERED_MAX: usize = 512;

#[derive(Default)]
struct Reports {
    unsent: VecDeque<(ConnId, EndedBy)>,
    unanswered: usize,
    paused_until_us: u64,
}

/// Has only the shards with unfinished reports.
#[derive(Default)]
pub(crate) struct ClosedConnections(BTreeMap<ShardId, Reports>);

impl ClosedConnections {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, shard: ShardId, conn: ConnId, by: EndedBy) {
        self.0.entry(shard).or_default().unsent.push_back((conn, by));
    }

    pub(crate) fn note_reply(&mut self, shard: ShardId) {
        self.0.entry(shard).and_modify(|reports| reports.unanswered -= 1);
    }

    pub(crate) fn pause(&mut self, shard: ShardId, until_us: u64) {
        self.0.entry(shard).or_default().paused_until_us = until_us;
    }

    /// Returns true if it has sent a report.
    pub(crate) fn send(&mut self, now: u64, level: FeatureLevel, router: &mut Router) -> bool {
        let mut has_sent = false;
        self.0.retain(|&shard, reports| {
            while now >= reports.paused_until_us
                && reports.unanswered < UNANSWERED_MAX
                && let Some((conn, by)) = reports.unsent.pop_front()
            {
                let is_abort = by == EndedBy::Node && level.has(LevelChange::ClusterFaultsNotCounted);
                let work = if is_abort { Work::AbortConn(conn) } else { Work::CloseConn(conn) };
                router.request_internally(
                    now,
                    shard,
                    work,
                    InternalRequest::CloseConnection(shard, conn, by),
                );
                reports.unanswered += 1;
                has_sent = true;
            }
            reports.unanswered > 0 || !reports.unsent.is_empty()
        });
        has_sent
    }
}
