//! Snapshots that clients request: SNAPSHOT and SNAPSHOT READ.
//!
//! SNAPSHOT writes snapshots that contain every write that was acknowledged before the command
//! arrived. To learn how far the snapshots must reach, the router first sends a read to every shard
//! of this node. Each shard replies with the index that its snapshot must reach. Then SNAPSHOT
//! waits until each shard has such a snapshot on stable storage, and the manifest (the list of
//! valid files) names it.
//!
//! Invariants:
//! - A node writes one snapshot at a time. Several SNAPSHOT requests can share a snapshot. If the
//!   newest snapshot of a shard is recent enough for a request, no new one is written.
//! - The numbers of waiting SNAPSHOT requests and of concurrent SNAPSHOT READ requests are limited.
//!   A SNAPSHOT request fails if a snapshot does not fit on the disk, if this node no longer holds
//!   the shard, or if its replica lacks committed entries for too long.
//! - A client that copies a snapshot delays the next snapshot of that shard, but only for a limited
//!   time (`COPY_GRACE_US`, and `DELAYED_LOG_MIN` in `snapshot_scheduler.rs`).

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::limits::{SNAPSHOT_READ, SNAPSHOT_READS_MAX, SNAPSHOT_WAITERS_MAX};
use quorate_protocol::peer::SnapshotAt;
use quorate_protocol::reply::{Code, Reply};

use super::Engine;
use crate::deliberate_bugs::Bug;
use crate::effect::{Effect, Effects, TICK};
use crate::journal::Persist;
use crate::router::Task;

/// SNAPSHOT fails if the local replica still lacks committed entries after this time. The replica
/// is then too far behind its leader.
const CATCH_UP_TIMEOUT_US: u64 = 500 * TICK;
/// While a client or a node copies the present snapshot of a shard, SNAPSHOT waits before it
/// replaces this snapshot. After this time, SNAPSHOT replaces it even if the copy is not complete.
const COPY_GRACE_US: u64 = 1500 * TICK;

/// A waiting SNAPSHOT request.
struct Demand {
    conn: u64,
    request: u64,
    since: u64,
    /// For each shard, the log index that its snapshot must reach.
    wanted: BTreeMap<ShardId, Index>,
    /// The number of the `Persist` that writes the names of all these snapshots to the manifest.
    /// The client gets OK when this `Persist` is durable.
    named_by: Option<u64>,
}

/// The snapshot requests of clients.
#[derive(Default)]
pub(super) struct Demands {
    waiting: Vec<Demand>,
    /// The number of SNAPSHOT READ requests for which the server is reading a file now.
    reading: usize,
    /// The disk writes of every `Persist` up to this number are on stable storage.
    durable: u64,
}

impl Demands {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn persisted(&mut self, seq: u64) {
        self.durable = self.durable.max(seq);
    }
}

impl Engine {
    /// Accepts new SNAPSHOT and SNAPSHOT READ requests, and replies to those SNAPSHOT requests
    /// whose snapshots are durable. `persist` contains the records that this turn will write.
    pub(super) fn serve_snapshot_requests(&mut self, mono: u64, persist: &Persist, fx: &mut Effects) {
        for (conn, request, task) in self.router.take_tasks() {
            match task {
                Task::Snapshot(_) if self.demands.waiting.len() >= SNAPSHOT_WAITERS_MAX => {
                    let text = format!(
                        "{SNAPSHOT_WAITERS_MAX} SNAPSHOT requests are already waiting on this node; retry later"
                    );
                    self.router.complete(conn, request, Reply::error(Code::Busy, text));
                }
                Task::Snapshot(wanted) => {
                    let demand = Demand { conn, request, since: mono, wanted, named_by: None };
                    self.demands.waiting.push(demand);
                }
                Task::Read(at) => self.read_piece(mono, (conn, request), at, fx),
            }
        }
        let writes = !(persist.rows.is_empty() && persist.entries.is_empty());
        let newest_persist = if writes { self.next_seq } else { self.next_seq - 1 };
        for mut demand in core::mem::take(&mut self.demands.waiting) {
            if demand.named_by.is_none() && demand.wanted.iter().all(|(id, index)| self.is_named(*id, *index))
            {
                demand.named_by = Some(newest_persist);
            }
            let done = demand.named_by.is_some_and(|seq| seq <= self.demands.durable);
            let done =
                done || (demand.named_by.is_some() && self.replica_config.bug.is(Bug::SnapshotAnsweredEarly));
            let answer = if done { Some(Reply::OK) } else { self.refusal(mono, &demand) };
            match answer {
                Some(reply) => self.router.complete(demand.conn, demand.request, reply),
                None => self.demands.waiting.push(demand),
            }
        }
    }

    /// Returns true if the server has got a replica record that names a snapshot of this shard with
    /// all entries up to `index`.
    fn is_named(&self, id: ShardId, index: Index) -> bool {
        self.shards.get(&id).is_some_and(|shard| shard.named_snapshot() >= index)
    }

    /// Returns the error reply for a SNAPSHOT request that cannot succeed now. `None` if the
    /// request may continue to wait.
    fn refusal(&self, mono: u64, demand: &Demand) -> Option<Reply> {
        if demand.named_by.is_some() {
            return None;
        }
        let try_again = |text| Some(Reply::error(Code::TryAgain, text));
        for (id, index) in &demand.wanted {
            let Some(shard) = self.shards.get(id) else {
                return try_again(format!("this node no longer holds shard {}; send SNAPSHOT again", id.0));
            };
            let disk = &self.resources.disk;
            let lacks_space = if shard.applied() < *index {
                disk.is_full() && !shard.resources().needs_full_replicas
            } else {
                shard.is_writing_postponed(mono) || !disk.has_space_for_snapshot(shard)
            };
            let is_written = shard.snapshot_report().is_some_and(|report| report.at.0 >= *index);
            if lacks_space && !is_written && !shard.is_writing() {
                let text = "the disk of this node is full; free some space there and send SNAPSHOT again";
                return Some(Reply::error(Code::Busy, text));
            }
            if shard.applied() < *index && mono > demand.since + CATCH_UP_TIMEOUT_US {
                let text = "lacks committed entries; retry later, or use another node";
                return try_again(format!("this node's replica of shard {} {text}", id.0));
            }
        }
        None
    }

    /// Returns a shard that needs a new snapshot for a waiting SNAPSHOT request and can write it
    /// now.
    pub(super) fn requested_snapshot(&self, mono: u64) -> Option<ShardId> {
        let ready = |since: u64, id: ShardId, index: Index| {
            self.shards.get(&id).is_some_and(|shard| {
                let reached = shard.snapshot_report().map_or(0, |report| report.at.0);
                let free = !shard.is_snapshot_needed(mono) || mono > since + COPY_GRACE_US;
                reached < index && shard.applied() >= index && self.can_write_snapshot(mono, shard) && free
            })
        };
        let demands = self.demands.waiting.iter();
        let mut all = demands.flat_map(|demand| demand.wanted.iter().map(|wanted| (demand.since, wanted)));
        all.find(|(since, (id, index))| ready(*since, **id, **index)).map(|(_, (id, _))| *id)
    }

    fn read_piece(&mut self, mono: u64, (conn, request): (u64, u64), at: SnapshotAt, fx: &mut Effects) {
        let shard = self.shards.get_mut(&at.shard);
        let here = |index: Index| index == at.index;
        let Some(shard) =
            shard.filter(|shard| shard.snapshot_report().is_some_and(|report| here(report.at.0)))
        else {
            return self.router.complete(conn, request, Reply::Nil);
        };
        if self.demands.reading >= SNAPSHOT_READS_MAX {
            let text = format!(
                "{SNAPSHOT_READS_MAX} SNAPSHOT READ requests are already in progress on this node; retry later"
            );
            return self.router.complete(conn, request, Reply::error(Code::Busy, text));
        }
        shard.note_copied(mono, at.offset);
        self.demands.reading += 1;
        let parts = shard.parts_for_client(&at, SNAPSHOT_READ as u64);
        fx.push(Effect::ReadPiece { conn, request, parts });
    }

    /// Called when the server has read a piece of a snapshot file for SNAPSHOT READ, or has failed
    /// to. Sends the reply to the client.
    pub(super) fn piece_read(&mut self, conn: u64, request: u64, bytes: Result<Option<Bytes>, String>) {
        self.demands.reading = self.demands.reading.saturating_sub(1);
        let reply = match bytes {
            Ok(bytes) => bytes.map_or(Reply::Nil, Reply::Bulk),
            Err(why) => Reply::error(Code::Err, format!("cannot read the snapshot: {why}; use another node")),
        };
        self.router.complete(conn, request, reply);
    }
}
