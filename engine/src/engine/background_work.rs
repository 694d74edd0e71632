//! Advances the work on snapshots and message files, which spans many turns.
//!
//! Invariant: this work takes at most a few milliseconds of a turn.

use alloc::collections::VecDeque;

use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::peer::SnapshotFrame;
use quorate_protocol::resources::NodeMemory;

use super::disk_space::{DiskSpace, postponement_warning};
use super::local_shards::{LocalShards, incarnation_of};
use crate::capacity::admission::storage::{PIECE, fetch_window_bytes};
use crate::effect::{Effect, Effects};
use crate::shard::{Shard, snapshot_gone};
use crate::upkeep_pace::UpkeepPace;

/// In one turn, all shards together load about this much of the snapshots that they fetch.
const LOAD_BUDGET_BYTES: usize = 512 << 10;

#[derive(Default)]
pub(super) struct BackgroundWork {
    /// What this turn may still load.
    load_budget_bytes: usize,
    last_number: u64,
    /// The unfinished `Effect::Background`: each with its number, shard and incarnation.
    in_flight: VecDeque<(u64, ShardId, u32)>,
}

impl BackgroundWork {
    pub(super) fn begin_turn(&mut self) {
        self.load_budget_bytes = LOAD_BUDGET_BYTES;
    }

    /// Continues to write, load and verify files. Returns true if a shard has written the last
    /// chunk of a message file, for which a snapshot may have waited.
    pub(super) fn run(
        &mut self,
        now: u64,
        shards: &mut LocalShards,
        disk: &DiskSpace,
        memory: NodeMemory,
        pace: &mut UpkeepPace,
        fx: &mut Effects,
    ) -> bool {
        let active = shards.active();
        let fetching = active.iter().filter(|id| shards.get(*id).is_some_and(Shard::fetches)).count();
        let mut fetch_position = 0;
        let mut has_finished_file = false;
        for id in active.iter() {
            let Some(shard) = shards.get_mut(id) else { continue };
            fx.extend(shard.take_missing_entry().map(|from| Effect::ReadLog { shard: id, from }));
            fx.extend(shard.take_wanted_maps().into_iter().map(Effect::Map));
            fx.extend(shard.new_cold_file().map(Effect::BypassCache));
            let has_space = disk.get().has_space_for(shard.message_bytes() as u64);
            has_finished_file |= shard.write_messages(has_space, pace);
            fx.extend(shard.take_page_loads().into_iter().map(Effect::LoadPages));
            if shard.fetches() {
                shard.set_fetch_window(now, fetch_window_bytes(memory, fetch_position, fetching as u64));
                fetch_position += 1;
            }
            shard.load_rows(now, &mut self.load_budget_bytes);
            while let Some(ios) = shard.background(pace) {
                self.last_number += 1;
                self.in_flight.push_back((self.last_number, id, incarnation_of(shard)));
                fx.push(Effect::Background { number: self.last_number, ios });
            }
            for (to, frame) in shard.take_messages() {
                fx.push(Effect::Snapshot { to, frame });
            }
        }
        has_finished_file
    }

    /// Called when the server has completed all `Effect::Background` up to `done`.
    pub(super) fn confirm(&mut self, now: u64, done: u64, shards: &mut LocalShards) {
        while let Some(&(number, id, incarnation)) = self.in_flight.front()
            && number <= done
        {
            self.in_flight.pop_front();
            if let Some(shard) = shards.wake_replica(id, incarnation) {
                shard.background_done(now);
            }
        }
    }
}

/// Processes a message of a snapshot transfer: another node requests a piece of a snapshot, sends
/// one, or reports that it could not load a snapshot.
pub(super) fn receive_snapshot_frame(
    now: u64,
    from: NodeId,
    frame: SnapshotFrame,
    shards: &mut LocalShards,
    disk: &mut DiskSpace,
    fx: &mut Effects,
) {
    match frame {
        SnapshotFrame::Request(at) => {
            let parts = shards.get_mut(at.shard).and_then(|shard| {
                shard.note_piece_request(now, from, &at).then(|| shard.parts_of_snapshot(&at, PIECE))
            });
            fx.push(match parts {
                Some(parts) => Effect::SendPiece { to: from, at, parts },
                None => Effect::Snapshot { to: from, frame: snapshot_gone(at) },
            });
        }
        SnapshotFrame::Damaged(at) => {
            let Some(shard) = shards.get_mut(at.shard) else { return };
            shard.snapshot_rejected(&at);
            shards.run_in_background(at.shard.into());
        }
        SnapshotFrame::Piece(piece) => {
            if !piece.bytes.is_empty() {
                for (_, shard) in shards.iter_mut() {
                    shard.note_piece(now, from);
                }
            }
            let Some(shard) = shards.wake(piece.at.shard) else { return };
            if shard.fetches() && !disk.take_credit(piece.bytes.len() as u64) {
                shard.postpone_fetching(now);
                fx.push(postponement_warning("disk space to fetch", piece.at.shard));
            }
            shard.receive_piece(now, &piece);
        }
    }
}
