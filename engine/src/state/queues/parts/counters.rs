//! The numbers of topics and groups, the IDs of messages, and the last loss of pushes.

use crate::state::ordered_table::Table;
use crate::state::outcome::Ctx;
use crate::state::table_id::TableId;
use crate::state::tables::tables;

/// The last number that was given to a topic or a group.
const LAST_NUMBER: u8 = 0;
/// The highest message ID that is not the log position of a PUB.
const LAST_MESSAGE: u8 = 1;
/// The index of the last log entry before which messages to subscribers may have been lost.
const PUSHES_LOST: u8 = 2;

tables! {
    pub(crate) struct Counters {
        replicated {
            rows: Table<u8, u64> =
                Table::with_rows(TableId::QueueCounters, [(LAST_NUMBER, 0), (LAST_MESSAGE, 0), (PUSHES_LOST, 0)]),
        }
    }
}

impl Counters {
    pub(crate) fn are_complete(&self) -> bool {
        self.rows.contains(&LAST_NUMBER) && self.rows.contains(&LAST_MESSAGE)
    }

    /// The number of a new topic or group.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.increase(LAST_NUMBER, 0)
    }

    /// The ID of a new message: the log position of its PUB as a number. If a moved message has
    /// this ID or a higher one, then the next free number is used instead. So IDs always rise.
    pub(crate) fn next_published_id(&mut self, ctx: &Ctx) -> u64 {
        let serial = ctx.at.serial();
        if serial > self.get(LAST_MESSAGE) { serial } else { self.increase(LAST_MESSAGE, 0) }
    }

    /// The new ID of a message that is moved to another topic.
    pub(crate) fn next_moved_id(&mut self, ctx: &Ctx) -> u64 {
        self.increase(LAST_MESSAGE, ctx.at.serial() + 1)
    }

    /// An ID that separates the existing messages from later ones, which get higher IDs.
    pub(crate) fn last_id(&self, ctx: &Ctx) -> u64 {
        ctx.at.serial().max(self.get(LAST_MESSAGE))
    }

    pub(crate) fn note_lost_pushes(&mut self, before_entry: u64) {
        self.rows.insert(PUSHES_LOST, before_entry);
    }

    /// Returns true if the leader has changed or a link has failed since this log entry.
    pub(crate) fn may_have_lost_pushes(&self, entry: u64) -> bool {
        self.rows.get(&PUSHES_LOST).is_some_and(|lost| entry < *lost)
    }

    fn get(&self, counter: u8) -> u64 {
        *self.rows.get(&counter).expect("the row always exists")
    }

    fn increase(&mut self, counter: u8, at_least: u64) -> u64 {
        let next = at_least.max(self.get(counter) + 1);
        self.rows.insert(counter, next);
        next
    }
}
