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
//!   time (`COPY_GRACE_US`, and `DELAYED_LOG_MIN_BYTES` in `snapshot_scheduler.rs`).

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::limits::{SNAPSHOT_READ, SNAPSHOT_READS_MAX, SNAPSHOT_WAITERS_MAX};
use quorate_protocol::peer::SnapshotAt;
use quorate_protocol::reply::{Code, Reply};

use super::disk_space::DiskSpace;
use super::local_shards::LocalShards;
use super::pending_writes::PendingWrites;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects, TICK};
use crate::journal::FilePart;
use crate::router::{Router, SnapshotTask};
use crate::shard::BackupPiece;

/// SNAPSHOT fails if the local replica still lacks committed entries after this time. The replica
/// is then too far behind its leader.
const CATCH_UP_TIMEOUT_US: u64 = 500 * TICK;
/// While a client or a node copies the present snapshot of a shard, SNAPSHOT waits before it
/// replaces this snapshot. After this time, SNAPSHOT replaces it even if the copy is not complete.
const COPY_GRACE_US: u64 = 1500 * TICK;
/// A large PURGE or expiry takes many entries. SNAPSHOT waits for them, so that a backup does not
/// contain their data. A shard that is never done gets its snapshot after this time.
const LEFTOVERS_GRACE_US: u64 = 1500 * TICK;

struct WaitingSnapshot {
    conn: u64,
    request: u64,
    since_us: u64,
    /// For each shard, the log index that its snapshot must reach.
    wanted: BTreeMap<ShardId, Index>,
    /// The number of the `Persist` that writes the names of all these snapshots to the manifest.
    /// The client gets OK when this `Persist` is durable.
    named_by: Option<u64>,
}

#[derive(Default)]
pub(super) struct SnapshotCommands {
    waiting: Vec<WaitingSnapshot>,
    /// The reads in progress, by their connections and requests.
    reads: BTreeMap<(u64, u64), Option<BackupPiece>>,
}

impl SnapshotCommands {
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Accepts the SNAPSHOT and SNAPSHOT READ requests that the router has prepared.
    pub(super) fn accept(
        &mut self,
        now: u64,
        shards: &mut LocalShards,
        router: &mut Router,
        fx: &mut Effects,
    ) {
        for (conn, request, task) in router.take_snapshot_tasks() {
            match task {
                SnapshotTask::Write(_) if self.waiting.len() >= SNAPSHOT_WAITERS_MAX => {
                    let text = format!(
                        "{SNAPSHOT_WAITERS_MAX} SNAPSHOT requests are already waiting on this node; retry later"
                    );
                    router.complete(conn, request, Reply::error(Code::Busy, text));
                }
                SnapshotTask::Write(wanted) => {
                    self.waiting.push(WaitingSnapshot {
                        conn,
                        request,
                        since_us: now,
                        wanted,
                        named_by: None,
                    });
                }
                SnapshotTask::Read(at) => match self.begin_read(now, at, shards) {
                    Ok((parts, piece)) => {
                        self.reads.insert((conn, request), piece);
                        fx.push(Effect::ReadPiece { conn, request, parts });
                    }
                    Err(reply) => router.complete(conn, request, reply),
                },
            }
        }
    }

    /// Replies to the SNAPSHOT requests whose snapshots are durable, or cannot be written.
    pub(super) fn answer(
        &mut self,
        now: u64,
        shards: &LocalShards,
        disk: &DiskSpace,
        writes: &PendingWrites,
        router: &mut Router,
        bug: ActiveBug,
    ) {
        let is_named = |(id, index): (&ShardId, &Index)| {
            shards.get(*id).is_some_and(|shard| shard.named_snapshot() >= *index)
        };
        self.waiting.retain_mut(|waiting| {
            if waiting.named_by.is_none() && waiting.wanted.iter().all(is_named) {
                waiting.named_by = Some(writes.newest_seq());
            }
            let reply = match waiting.named_by {
                Some(seq) => {
                    (writes.is_durable(seq) || bug.is(Bug::SnapshotAnsweredEarly)).then_some(Reply::OK)
                }
                None => waiting.refusal(now, shards, disk),
            };
            let Some(reply) = reply else { return true };
            router.complete(waiting.conn, waiting.request, reply);
            false
        });
    }

    /// Returns a shard that needs a new snapshot for a waiting request, and can write it now.
    pub(super) fn requested_shard(
        &self,
        now: u64,
        shards: &LocalShards,
        disk: &DiskSpace,
    ) -> Option<ShardId> {
        let is_ready = |since_us: u64, id: ShardId, index: Index| {
            shards.get(id).is_some_and(|shard| {
                let reached = shard.snapshot_report().map_or(0, |report| report.at.0);
                let is_free = !shard.is_snapshot_needed(now) || now > since_us + COPY_GRACE_US;
                let is_clean = !shard.has_leftovers() || now > since_us + LEFTOVERS_GRACE_US;
                reached < index
                    && shard.applied() >= index
                    && disk.admits_snapshot(now, shard)
                    && is_free
                    && is_clean
            })
        };
        self.waiting.iter().find_map(|waiting| {
            waiting
                .wanted
                .iter()
                .find(|(id, index)| is_ready(waiting.since_us, **id, **index))
                .map(|(id, _)| *id)
        })
    }

    /// Returns the parts of files that the server must read, or else the reply.
    fn begin_read(
        &self,
        now: u64,
        at: SnapshotAt,
        shards: &mut LocalShards,
    ) -> Result<(Vec<FilePart>, Option<BackupPiece>), Reply> {
        let shard = shards.get_mut(at.shard).ok_or(Reply::Nil)?;
        if shard.snapshot_report().is_none_or(|report| report.at.0 != at.index) {
            return Err(Reply::Nil);
        }
        if self.reads.len() >= SNAPSHOT_READS_MAX {
            let text = format!(
                "{SNAPSHOT_READS_MAX} SNAPSHOT READ requests are already in progress on this node; retry later"
            );
            return Err(Reply::error(Code::Busy, text));
        }
        shard.note_copied(now, at.offset);
        Ok(shard.parts_for_client(&at, SNAPSHOT_READ as u64))
    }

    /// Returns the reply to SNAPSHOT READ, after the server has read the piece or has failed to.
    pub(super) fn finish_read(&mut self, of: (u64, u64), bytes: Result<Option<Bytes>, String>) -> Reply {
        match (bytes, self.reads.remove(&of).flatten()) {
            (Ok(Some(read)), Some(piece)) => Reply::Bulk(piece.cut(&read)),
            (Ok(bytes), _) => bytes.map_or(Reply::Nil, Reply::Bulk),
            (Err(why), _) => {
                Reply::error(Code::Err, format!("cannot read the snapshot: {why}; use another node"))
            }
        }
    }
}

impl WaitingSnapshot {
    /// Returns the error if the request cannot succeed now. `None` if it may continue to wait.
    fn refusal(&self, now: u64, shards: &LocalShards, disk: &DiskSpace) -> Option<Reply> {
        let try_again = |text| Some(Reply::error(Code::TryAgain, text));
        for (id, index) in &self.wanted {
            let Some(shard) = shards.get(*id) else {
                return try_again(format!("this node no longer holds shard {}; send SNAPSHOT again", id.0));
            };
            let lacks_space = if shard.applied() < *index {
                disk.is_full() && !shard.resources().needs_full_replicas
            } else {
                shard.is_writing_postponed(now) || !disk.has_space_for_snapshot(shard)
            };
            let is_written = shard.snapshot_report().is_some_and(|report| report.at.0 >= *index);
            if let Some(text) = shard.snapshot_defect(now).filter(|_| !is_written) {
                return Some(Reply::error(Code::Err, text));
            }
            if lacks_space && !is_written && !shard.is_writing() {
                let text = if shard.lacks_memory_to_write(now) {
                    "the memory of this node is full; delete data, or give the node more memory, and send \
                     SNAPSHOT again"
                } else {
                    "the disk of this node is full; free some space there and send SNAPSHOT again"
                };
                return Some(Reply::error(Code::Busy, text));
            }
            if shard.applied() < *index && now > self.since_us + CATCH_UP_TIMEOUT_US {
                let text = "lacks committed entries; retry later, or use another node";
                return try_again(format!("this node's replica of shard {} {text}", id.0));
            }
        }
        None
    }
}
