//! The time for which a shard has had no leader, and the two clocks that differ by it.
//!
//! | clock | during a downtime | measures |
//! |---|---|---|
//! | shard time | runs | TTLs, delays, histories, lifetimes of dead letters, rates, ages of jobs |
//! | lease time | stands still | leases, sessions, waits for locks, windows of publishers' IDs |
//!
//! A client could neither renew nor retry while the shard had no leader, so lease time pauses.
//! Locks and sessions know only lease time: they get a `Ctx` from `Downtime::for_leases`.
//!
//! Invariant: lease time never falls, because the entry that adds to the downtime advances shard
//! time by as much.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::Malformed;
use quorate_protocol::wire_struct;

use crate::state::ordered_table::{Table, take_row};
use crate::state::outcome::Ctx;
use crate::state::table_id::TableId;
use crate::state::tables::{Part, tables};

wire_struct! {
    /// All downtimes of a shard.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Downtime {
        /// Their sum: shard time minus lease time.
        pub total_ms: u64,
        /// The shard times at which the last one has begun and ended.
        pub last: (u64, u64),
        /// The messages up to this ID are older than the last one.
        pub last_id: u64,
        /// The Unix time at which shard time was 0 is not later than this. Without it, the next
        /// downtime does not count.
        pub latest_origin_ms: Option<i64>,
    }
}

impl Downtime {
    #[must_use]
    pub fn lease_time(&self, shard_time: u64) -> u64 {
        shard_time.saturating_sub(self.total_ms)
    }

    /// The shard time at which a lease time is reached, unless another downtime comes first.
    pub(crate) fn shard_time(&self, lease_time: u64) -> u64 {
        lease_time.saturating_add(self.total_ms)
    }

    /// The same context, in lease time.
    pub(crate) fn for_leases(&self, ctx: &Ctx) -> Ctx {
        Ctx { time: self.lease_time(ctx.time), ..*ctx }
    }

    /// If the delay of a message has ended at the shard time `due`, before the end of the last
    /// downtime: the time at which a running shard would have made it ready.
    pub(crate) fn missed_start(&self, id: u64, due: u64) -> Option<u64> {
        let (from, until) = self.last;
        (id <= self.last_id && due < until).then(|| due.max(from))
    }
}

tables! {
    pub(crate) struct StoredDowntime {
        replicated {
            /// Has no row before `LevelChange::DowntimeCounted`.
            rows: Table<u8, Downtime> = Table::new(TableId::Downtime),
        }
        local {
            /// A copy of the row, because most commands read it.
            present: Downtime,
        }
    }
}

impl StoredDowntime {
    pub(crate) fn get(&self) -> &Downtime {
        &self.present
    }

    pub(crate) fn set(&mut self, downtime: Downtime) {
        self.rows.insert(0, downtime);
        self.present = downtime;
    }
}

impl Part for StoredDowntime {
    fn load_row(&mut self, _: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        let (_, downtime): (u8, _) = take_row(input)?;
        self.set(downtime);
        Ok(())
    }
}
