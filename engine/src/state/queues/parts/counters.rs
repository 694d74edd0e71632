//! Issues the numbers of topics, groups and durable jobs, and the IDs of messages. Also has the
//! salt of the shard.
//!
//! Invariants:
//! - `rows[LAST_NUMBER]` only rises, so no number is issued twice.
//! - `rows[SALT]` never changes once it exists.
//! - A new message ID is higher than all earlier ones. It is the log position of its PUB if that
//!   exceeds `rows[LAST_MESSAGE]`, so an ordinary PUB changes no row here.

use crate::state::ordered_table::Table;
use crate::state::outcome::Ctx;
use crate::state::table_id::TableId;
use crate::state::tables::tables;

/// The last number that was given to a topic, a group, a durable job or a tenant scope.
const LAST_NUMBER: u8 = 0;
/// The highest message ID that is not the log position of a PUB.
const LAST_MESSAGE: u8 = 1;
/// The index of the last log entry before which messages to subscribers may have been lost.
const PUSHES_LOST: u8 = 2;
/// Tells the jobs of this shard from those with the same IDs in another cluster.
const SALT: u8 = 3;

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

    /// A number that the shard has never issued.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.increase(LAST_NUMBER, 0)
    }

    /// The ID of a new message: the log position of its PUB as a number. If a moved message has
    /// this ID or a higher one, then the next free number is used instead. So IDs always rise.
    pub(crate) fn next_published_id(&mut self, ctx: &Ctx) -> u64 {
        let serial = ctx.at.serial();
        if serial > self.get(LAST_MESSAGE) { serial } else { self.increase(LAST_MESSAGE, 0) }
    }

    /// The ID of an event, or the new one of a message that is moved to another topic.
    pub(crate) fn next_moved_id(&mut self, ctx: &Ctx) -> u64 {
        self.increase(LAST_MESSAGE, ctx.at.serial() + 1)
    }

    /// An ID that separates the existing messages from later ones, which get higher IDs.
    pub(crate) fn last_id(&self, ctx: &Ctx) -> u64 {
        ctx.at.serial().max(self.get(LAST_MESSAGE))
    }

    pub(crate) fn continue_ids_after(&mut self, id: u64) {
        self.rows.insert(LAST_MESSAGE, id);
    }

    pub(crate) fn note_lost_pushes(&mut self, before_entry: u64) {
        self.rows.insert(PUSHES_LOST, before_entry);
    }

    /// Returns true if the leader has changed or a link has failed since this log entry.
    pub(crate) fn may_have_lost_pushes(&self, entry: u64) -> bool {
        self.rows.get(&PUSHES_LOST).is_some_and(|lost| entry < *lost)
    }

    pub(crate) fn salt(&self) -> Option<u64> {
        self.rows.get(&SALT).copied()
    }

    /// Does nothing if the shard has a salt.
    pub(crate) fn init_salt(&mut self, salt: u64) {
        if self.salt().is_none() {
            self.rows.insert(SALT, salt);
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::test_commands::ctx_at;

    #[test]
    fn a_published_id_is_the_log_position_and_changes_no_row() {
        let mut counters = Counters::default();
        let ctx = ctx_at(7, 0);
        assert_eq!(counters.next_published_id(&ctx), ctx.at.serial());
        assert!(counters.rows == Counters::default().rows);
    }

    #[test]
    fn ids_rise_although_messages_move_in_the_same_log_entry() {
        let (mut counters, ctx) = (Counters::default(), ctx_at(7, 0));
        let ids = [
            counters.next_published_id(&ctx),
            counters.next_moved_id(&ctx),
            counters.next_moved_id(&ctx),
            counters.next_published_id(&ctx),
        ];
        assert!(ids.is_sorted_by(|earlier, later| earlier < later), "{ids:?}");
        assert_eq!(counters.last_id(&ctx), ids[3]);
    }

    #[test]
    fn only_pushes_before_a_loss_may_be_lost() {
        let mut counters = Counters::default();
        counters.note_lost_pushes(5);
        assert_eq!([4, 5].map(|entry| counters.may_have_lost_pushes(entry)), [true, false]);
    }
}
