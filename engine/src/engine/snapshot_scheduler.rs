//! The snapshot scheduler: decides when each shard writes a snapshot.
//!
//! All shards of a node share one journal. Its oldest files can be deleted only when snapshots have
//! replaced all entries in them. So a shard writes a snapshot when its oldest log entry is too old:
//! since this entry was written, the journal has grown by `log_floor` plus half the size of all
//! snapshots. If this holds for several shards, the shard with the oldest entry goes first. This
//! keeps the disk use below about twice the live data. A shard also writes a snapshot after a
//! fifth of its data was deleted. Snapshots that clients request have priority
//! (`snapshot_commands.rs`).
//!
//! Invariants:
//! - A node writes one snapshot at a time, and only if it probably fits on the disk.
//! - Work on snapshots takes at most a few milliseconds of a turn.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{Index, NodeId, ShardId};
use quorate_protocol::peer::SnapshotFrame;

use super::Engine;
use super::resources::postponement_line;
use crate::deliberate_bugs::Bug;
use crate::effect::{Effect, Effects};
use crate::journal::{BLOCK, Entry, File, SEGMENT_SIZE};
use crate::shard::{PIECE, Shard, gone};
use crate::shard_set::ShardSet;

/// A shard writes a snapshot when the journal has grown by at least this many bytes. This is the
/// default of `Config::log_floor`.
pub(super) const LOG_FLOOR: u64 = 16 << 20;
/// Each shard keeps this many bytes of log entries in memory for followers that lack them (the
/// default of `Config::log_memory`). This is much more than a segment (a file) of the journal. So a
/// leader hardly ever reads from the segment that is being written, which would delay its commits.
pub(super) const LOG_MEMORY: usize = 64 << 20;
/// If the queue messages of a shard need more than this many bytes of memory, they move to a file.
/// This is the default of `Config::message_memory`.
pub(super) const MESSAGE_MEMORY: usize = 32 << 20;
const _: () = assert!(LOG_MEMORY as u64 >= 4 * SEGMENT_SIZE, "followers rarely need the open segment");
/// A follower that is far behind needs the present snapshot and the log entries after it, so it
/// delays the next snapshot. The delay ends when these entries have more than this many bytes, and
/// more than twice the size of the snapshot with its messages. The follower is then too slow to
/// catch up.
const DELAYED_LOG_MIN: u64 = 1 << 30;

/// A shard writes a snapshot this long after much of its data was deleted.
const SHRINK_DELAY_US: u64 = 4_000_000;

/// In one turn, all shards together load about this many bytes of the snapshots that they fetch
/// from other nodes. This takes a few milliseconds.
const LOAD_BUDGET: usize = 512 << 10;

/// What the node remembers of its background work on snapshot files.
pub(super) struct Background {
    floor: u64,
    /// Bytes of all log entries that this node has written, including those that it found at its
    /// start. The engine measures the age of an entry by the growth of this counter since the entry
    /// was written.
    written: u64,
    next: u64,
    /// The number of bytes of fetched snapshots that may still be loaded in this turn.
    load_budget: usize,
    /// True if this turn may still write a part of a snapshot. A turn writes at most one part.
    may_slice: bool,
    /// The batches of file operations that the server is executing. Each has its number, and the
    /// shard and the incarnation (the number) of the replica that needs it.
    under_way: VecDeque<(u64, ShardId, u32)>,
}

impl Background {
    pub(super) fn new(floor: u64, written: u64) -> Self {
        Self { floor, written, next: 1, load_budget: 0, may_slice: false, under_way: VecDeque::new() }
    }

    /// Resets the limits for the work on snapshots, once in each turn.
    pub(super) fn begin_turn(&mut self) {
        (self.load_budget, self.may_slice) = (LOAD_BUDGET, true);
    }

    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Counts the unused rest of the last disk block of a commit, which is most of a small commit.
    /// Tests lower the floor, and then this amount falls with it.
    pub(super) fn note_commit(&mut self) {
        self.written += BLOCK * self.floor.min(LOG_FLOOR) / LOG_FLOOR;
    }

    pub(super) fn note_written(&mut self, entries: &[Entry]) {
        self.written += entries.iter().map(|entry| 64 + entry.data.len() as u64).sum::<u64>();
    }
}

impl Engine {
    /// Continues to write, load and verify snapshots, and emits the resulting file operations and
    /// messages.
    pub(super) fn run_background(&mut self, mono: u64, fx: &mut Effects) {
        if core::mem::take(&mut self.must_check_snapshots) || !self.demands.is_empty() {
            self.begin_snapshots(mono);
        }
        let mut touched = self.touched;
        touched.extend(self.in_background);
        let fetches = |id: &ShardId| self.shards.get(id).is_some_and(Shard::fetches);
        let fetching = touched.iter().filter(fetches).count();
        for id in touched.iter() {
            let Some(shard) = self.shards.get_mut(&id) else { continue };
            if let Some(from) = shard.take_missing_entry() {
                fx.push(Effect::ReadLog { shard: id, from });
            }
            fx.extend(shard.take_wanted_maps().into_iter().map(Effect::Map));
            fx.extend(shard.take_read_ahead().map(Effect::ReadAhead));
            fx.extend(shard.new_cold_file().map(Effect::BypassCache));
            let has_space = self.resources.disk.has_space_for(shard.message_bytes() as u64);
            self.must_check_snapshots |= shard.write_messages(has_space, &mut self.background.may_slice);
            shard.load_rows(mono, fetching, &mut self.background.load_budget);
            while let Some(ios) = shard.background(&mut self.background.may_slice) {
                let number = self.background.next;
                self.background.next += 1;
                self.background.under_way.push_back((number, id, shard.consensus().me().incarnation));
                fx.push(Effect::Background { number, ios });
            }
            for (to, frame) in shard.take_messages() {
                fx.push(Effect::Snapshot { to, frame });
            }
        }
    }

    fn begin_snapshots(&mut self, mono: u64) {
        let with_messages = self.shards.iter().filter(|(_, shard)| shard.has_files_to_write());
        self.in_background.extend(with_messages.map(|(&id, _)| id).collect());
        if self.shards.values().any(Shard::is_writing) {
            return;
        }
        let shrunk = self.shrunk_shard(mono);
        let wanted = self
            .shards
            .iter()
            .find(|(_, shard)| shard.wants_snapshot() && self.can_write_snapshot(mono, shard));
        let urgent = wanted.map(|(&id, _)| id).or_else(|| self.requested_snapshot(mono));
        let Some(id) = urgent.or(shrunk).or_else(|| self.due_shard(mono)) else { return };
        let Some(shard) = self.shards.get_mut(&id) else { return };
        self.in_background.insert(id);
        if urgent.is_some() || !shard.moves_messages_before_snapshot(!self.resources.disk.is_full()) {
            shard.begin_snapshot(self.background.written);
        }
    }

    /// Returns true if the shard can begin a snapshot now, and the disk has space for it.
    pub(super) fn can_write_snapshot(&self, mono: u64, shard: &Shard) -> bool {
        shard.may_begin_snapshot()
            && !shard.is_writing_postponed(mono)
            && self.resources.disk.has_space_for_snapshot(shard)
    }

    /// Returns a shard whose files contain much deleted data. Followers do not delay its snapshot,
    /// because they catch up sooner with the new one.
    fn shrunk_shard(&mut self, mono: u64) -> Option<ShardId> {
        let is_full = self.resources.disk.is_full();
        let least_bytes = self.background.floor / 4 / u64::from(self.meta.shards);
        let mut shrunk = ShardSet::default();
        for (&id, shard) in &mut self.shards {
            let footprint = shard.footprint();
            let (bytes, delay_us) = if is_full {
                (least_bytes / 4 + footprint.snapshot_bytes / 16, SHRINK_DELAY_US / 8)
            } else {
                (least_bytes + footprint.stored_bytes / 4, SHRINK_DELAY_US)
            };
            shrunk.set(id, shard.has_shrunk(mono, bytes, delay_us));
        }
        let can_begin =
            |shard: &Shard| self.can_write_snapshot(mono, shard) && !shard.is_snapshot_copied(mono);
        let is_ignored = self.replica_config.bug.is(Bug::DeletedDataKept);
        shrunk.iter().find(|id| !is_ignored && self.shards.get(id).is_some_and(can_begin))
    }

    /// Returns the shard with the oldest log entry, if that is too old.
    fn due_shard(&self, mono: u64) -> Option<ShardId> {
        let Background { written, floor, .. } = self.background;
        let live: u64 = self.shards.values().map(Shard::snapshot_size).sum();
        let reports = self.shards.values().filter_map(Shard::snapshot_report);
        let fetched: u64 = reports.map(|report| report.bytes).sum();
        // On a full disk, a snapshot is due early, because the journal files that it replaces can
        // then be deleted.
        let has_space = !self.resources.disk.is_full();
        let bound = if has_space { floor + live / 2 } else { (live / 2).clamp(floor / 16, floor) };
        // Bytes that this node has written since the oldest entry of this shard. Each shard is
        // judged by its own oldest entry: if another shard has older entries but cannot take a
        // snapshot (for example, because they are not committed), then a new snapshot of this shard
        // would free no file.
        let kept = |shard: &Shard| shard.oldest_entry().map_or(0, |oldest| written - oldest);
        let due = |(_, shard): &(&ShardId, &Shard)| {
            let kept = kept(shard);
            let all_have_space = has_space && !shard.resources().has_full_replica;
            let may_delay = all_have_space && kept <= DELAYED_LOG_MIN.max(2 * fetched);
            // A snapshot during the replay of the log would keep all values that the log replaces.
            let replays = !shard.tells() && shard.applied() < shard.consensus().commit();
            let is_due = !replays && (kept > bound || shard.wants_to_remove_files());
            is_due && self.can_write_snapshot(mono, shard) && !(may_delay && shard.is_snapshot_needed(mono))
        };
        self.shards.iter().filter(due).max_by_key(|(_, shard)| kept(shard)).map(|(&id, _)| id)
    }

    /// Called when the server has mapped a file with queue messages into memory, or has failed to
    /// (`None`).
    pub(super) fn mapped(&mut self, mono: u64, file: File, bytes: Option<Bytes>) {
        if let File::Messages(id, number) = file
            && let Some(shard) = self.shards.get_mut(&id)
        {
            shard.message_file_mapped(mono, number, bytes);
            self.ready_shards.insert(id);
        }
    }

    /// Called when the server has read log entries from the journal that a follower needs.
    pub(super) fn log_read(
        &mut self,
        id: ShardId,
        from: Index,
        entries: Option<Vec<Entry>>,
        fx: &mut Effects,
    ) {
        let first = entries.as_ref().map(|entries| entries.first().map(|entry| entry.index));
        let is_damaged = first.is_some_and(|first| first != Some(from));
        self.stop_if_damaged(is_damaged.then(|| unreadable_entry(id, from)), fx);
        if let Some(shard) = self.shards.get_mut(&id) {
            shard.log_read(from, entries.as_deref());
            self.ready_shards.insert(id);
        }
    }

    /// Stops the engine if the disk returned wrong data. All pending effects are dropped, so that
    /// no client or node sees results of wrong data.
    pub(super) fn stop_if_damaged(&mut self, damage: Option<String>, fx: &mut Effects) {
        if let Some(why) = damage {
            self.stopped = true;
            fx.clear();
            fx.push(Effect::Stop(why));
        }
    }

    /// Called when the server has completed all batches of file operations up to `number`.
    pub(super) fn background_done(&mut self, mono: u64, number: u64) {
        while self.background.under_way.front().is_some_and(|(under_way, ..)| *under_way <= number) {
            let (_, id, incarnation) =
                self.background.under_way.pop_front().expect("the front element exists");
            let shard = self.shards.get_mut(&id);
            if let Some(shard) = shard.filter(|shard| shard.consensus().me().incarnation == incarnation) {
                shard.background_done(mono);
                self.ready_shards.insert(id);
            }
        }
    }

    /// Processes a message of a snapshot transfer: another node requests a piece of a snapshot,
    /// sends one, or reports that it could not load a snapshot.
    pub(super) fn snapshot_frame(&mut self, mono: u64, from: NodeId, frame: SnapshotFrame, fx: &mut Effects) {
        match frame {
            SnapshotFrame::Request(at) => {
                let shard = self.shards.get_mut(&at.shard);
                let parts = shard.and_then(|shard| {
                    shard.is_asked(mono, from, &at).then(|| shard.parts_of_snapshot(&at, PIECE))
                });
                fx.push(match parts {
                    Some(parts) => Effect::SendPiece { to: from, at, parts },
                    None => Effect::Snapshot { to: from, frame: gone(at) },
                });
            }
            SnapshotFrame::Damaged(at) => {
                if let Some(shard) = self.shards.get_mut(&at.shard) {
                    shard.snapshot_rejected(&at);
                    self.in_background.insert(at.shard);
                }
            }
            SnapshotFrame::Piece(piece) => {
                if let Some(shard) = self.shards.get_mut(&piece.at.shard) {
                    if shard.fetches() && !self.resources.disk.take_credit(piece.bytes.len() as u64) {
                        shard.postpone_fetching(mono);
                        fx.push(postponement_line("disk space to fetch", piece.at.shard));
                    }
                    shard.receive_piece(mono, &piece);
                    self.ready_shards.insert(piece.at.shard);
                }
            }
        }
    }
}

/// Returns the text for the operator if a log entry is missing in the journal of a running node.
fn unreadable_entry(shard: ShardId, index: Index) -> String {
    format!(
        "the disk returned wrong data: entry {index} of shard {} is missing in the journal. This node stops. Start the node \
         again: it then finds the damage and gets the data from the other nodes",
        shard.0
    )
}
