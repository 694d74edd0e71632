//! Lets each restore of a cluster continue with higher tokens, IDs and versions than all earlier
//! restores, although it knows nothing of them.
//!
//! The nodes are restored apart and must get equal states, so a restore reads no clock. It skips a
//! fixed gap, and leaves a mark. The first leader then logs the time, and each counter skips
//! `Counter::per_ms` for each millisecond since `FIRST_UNIX_MS`, less what earlier restores of this
//! data have skipped. No shard issues numbers so fast, so a later restore starts above them.
//!
//! Invariant: this skip takes no number to 2^53, above which doubles lose digits.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::{ENTRY_OFFSETS, SHARDS_MAX};
use quorate_protocol::wire::Malformed;
use quorate_protocol::wire_struct;

use crate::state::ordered_table::Table;
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, tables};

/// The beginning of 2025. At the rates below, the skip reaches half of `Counter::limit` in 2094.
const FIRST_UNIX_MS: u64 = 1_735_689_600_000;

/// A kind of numbers that must never repeat.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Counter {
    /// What a restore skips for each generation. It is a power of two.
    pub gap: u64,
    per_ms: u64,
    limit: u64,
}

impl Counter {
    pub(crate) const TOKENS: Self = Self { gap: 1 << 40, per_ms: 2048, limit: 1 << 53 };
    /// Message IDs and versions. The gap has the log positions of 2^32 entries.
    pub(crate) const POSITIONS: Self = Self { gap: ENTRY_OFFSETS << 32, ..Self::TOKENS };
    /// The ID of a client session also contains its shard.
    pub(crate) const CLIENTS: Self = Self { gap: 1 << 40, per_ms: 32, limit: (1 << 53) / SHARDS_MAX as u64 };
}

/// The skip of a first leader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Skip {
    is_first: bool,
    elapsed_ms: u64,
}

impl Skip {
    /// Returns the new value of a counter.
    pub(crate) fn after(self, counter: Counter, value: u64) -> u64 {
        // Rounded up, an older and a newer backup of a cluster continue from the same value.
        let start = if self.is_first { value | (counter.gap - 1) } else { value };
        let wanted = (start - value).saturating_add(self.elapsed_ms.saturating_mul(counter.per_ms));
        let room = counter.limit.checked_sub(value).unwrap_or(counter.limit);
        value.saturating_add(wanted.min(room / 2))
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Mark {
        /// The time after `FIRST_UNIX_MS` for which the counters have skipped.
        pub skipped_ms: u64,
        /// True from a restore until the first entry.
        pub is_due: bool,
    }
}

tables! {
    pub(crate) struct RestoreSkip {
        replicated {
            /// Has a row only in a restored cluster.
            rows: Table<u8, Mark> = Table::new(TableId::RestoreSkip),
        }
    }
}

impl RestoreSkip {
    fn mark(&self) -> Mark {
        self.rows.get(&0).copied().unwrap_or_default()
    }

    pub(crate) fn is_due(&self) -> bool {
        self.mark().is_due
    }

    /// A number that is higher after each later restore, and 0 without one. Added to a log
    /// position, it keeps the positions of two restores of the same backup apart.
    pub(crate) fn skipped_positions(&self) -> u64 {
        self.mark().skipped_ms.saturating_mul(Counter::POSITIONS.per_ms)
    }

    pub(crate) fn set_due(&mut self) {
        self.rows.insert(0, Mark { is_due: true, ..self.mark() });
    }

    /// Returns the skip at this time, if one is due.
    pub(crate) fn take(&mut self, unix_ms: u64) -> Option<Skip> {
        let before = Some(self.mark()).filter(|mark| mark.is_due)?.skipped_ms;
        let skipped_ms = unix_ms.saturating_sub(FIRST_UNIX_MS).max(before);
        self.rows.insert(0, Mark { skipped_ms, is_due: false });
        Some(Skip { is_first: before == 0, elapsed_ms: skipped_ms - before })
    }
}

impl Part for RestoreSkip {
    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        self.load_unindexed(table, input)
    }
}
