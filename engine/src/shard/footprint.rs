//! Estimates how much memory and disk space the state of a replica needs, and notices when much of
//! it was deleted.
//!
//! Invariant: the estimates steer admission and snapshots, but never the result of a log entry.

use quorate_protocol::id::Index;
use quorate_protocol::limits::STORE_ROW;

use super::applied_state::AppliedState;
use super::message_files::MessageFiles;
use crate::capacity::usage::MessageFileUsage;
use crate::state::ordered_table::{ORDINARY_ROW_BYTES, ROW_MEMORY_BYTES};
use crate::state::queues::HASHED_ID;

/// The memory of a key beyond what `store-max-memory` counts.
const KEY_MEMORY_BYTES: u64 = 16;
/// The size of a key in a snapshot, without its name and value.
const KEY_SNAPSHOT_BYTES: u64 = 32;
/// The memory of a message whose body is in a file.
const MESSAGE_MEMORY_BYTES: u64 = 48;
/// A bound for the memory of a hashed ID. Most need far less, because their rows are packed.
const HASHED_ID_MEMORY_BYTES: u64 = 73;
/// The memory of the indexes of a topic, beyond that of its two rows.
const TOPIC_MEMORY_BYTES: u64 = 1536;

/// The estimated size of a replica's state.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Footprint {
    /// The estimate holds for this applied index, size of the messages in memory, and size of the
    /// removed files.
    measured_at: (Index, usize, u64),
    /// The memory of the state, without the bodies of messages, which move to files.
    pub memory_bytes: u64,
    /// The disk space that a new snapshot needs, with the messages that are not in files.
    pub snapshot_bytes: u64,
    /// `snapshot_bytes` and the message files that are in use.
    pub stored_bytes: u64,
    pub files: MessageFileUsage,
    /// The part of `memory_bytes` that locks take.
    pub lock_bytes: u64,
    /// The highest `stored_bytes` since the newest snapshot began. The files contain about as much.
    peak_bytes: u64,
    /// The time since which `has_shrunk` finds much deleted data.
    shrunk_since_us: Option<u64>,
}

impl Footprint {
    /// Called when a snapshot begins or is installed.
    pub(super) fn forget_peak(&mut self) {
        self.peak_bytes = 0;
        self.shrunk_since_us = None;
    }

    /// Notes that the files contain a state of this size.
    pub(super) fn raise_peak(&mut self, bytes: u64) {
        self.peak_bytes = self.peak_bytes.max(bytes);
    }

    /// Updates the estimates if the state has changed.
    pub(super) fn measure(&mut self, applied: &mut AppliedState, message_files: &MessageFiles) {
        let state = &mut applied.state;
        let message_bytes = message_files.memory_bytes(state);
        let measured_at = (applied.index, message_bytes, message_files.removed_bytes());
        if measured_at != self.measured_at {
            let (rows, excess_bytes) = state.row_totals();
            let (keys, key_bytes) = (state.keys.len() as u64, state.keys.bytes());
            let hashed_ids = state.queues.view().publisher_ids.hashes().len() as u64;
            let other_rows = rows as u64 - keys - hashed_ids;
            let memory_bytes = key_bytes
                + keys * KEY_MEMORY_BYTES
                + other_rows * ROW_MEMORY_BYTES
                + excess_bytes
                + state.queues.view().deliveries.tenant_bytes() as u64
                + state.history_size().memory_bytes
                + state.queues.len() as u64 * TOPIC_MEMORY_BYTES
                + hashed_ids * HASHED_ID_MEMORY_BYTES
                + (state.queues.view().items() - hashed_ids) * MESSAGE_MEMORY_BYTES;
            let snapshot_bytes = key_bytes - keys * (STORE_ROW - KEY_SNAPSHOT_BYTES)
                + hashed_ids * HASHED_ID.disk_bytes
                + other_rows * ORDINARY_ROW_BYTES
                + excess_bytes
                + message_bytes as u64;
            let files = message_files.usage(state);
            let stored_bytes = snapshot_bytes + files.live_bytes + files.deleted_bytes;
            let lock_bytes = state.locks.memory_bytes();
            *self =
                Self { measured_at, memory_bytes, snapshot_bytes, stored_bytes, files, lock_bytes, ..*self };
        }
        self.raise_peak(self.stored_bytes);
    }

    /// The disk space that a snapshot would free. A history of constant size frees files too.
    pub(crate) fn deleted_bytes(&self) -> u64 {
        self.peak_bytes.saturating_sub(self.stored_bytes).max(self.files.unused_bytes)
    }

    /// Returns true if a snapshot would have freed more than `bytes` at each call for `delay_us`.
    /// The delay lets a long deletion continue, so that few snapshots follow it.
    pub(super) fn has_shrunk(&mut self, now: u64, bytes: u64, delay_us: u64) -> bool {
        let (has_shrunk, shrunk_since_us) = (self.deleted_bytes() > bytes, &mut self.shrunk_since_us);
        *shrunk_since_us = has_shrunk.then(|| shrunk_since_us.unwrap_or(now));
        shrunk_since_us.is_some_and(|since_us| now >= since_us + delay_us)
    }
}
