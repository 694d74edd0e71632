//! The progress of work on a whole topic, which may need many log entries.
//!
//! - `commands` has the commands that have no reply yet, by their log positions.
//! - A *backfill* gives the older messages to a group that was added with FROM START.
//! - A *sweep* deletes the messages that no group needs any more after PURGE or GROUPDEL.
//! - An *answered redrive* moves dead letters after its reply, as before
//!   `LevelChange::TopicCommandsReplyLast`.
//!
//! Invariants:
//! - A topic has at most one row in each of `backfills`, `sweeps` and `answered_redrives`. If a
//!   group is deleted during a sweep, `Sweep::repeat_after` stands for the second sweep.
//! - A topic must exist while it is in `sweeps` or `answered_redrives` (`needs_topic`).

use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;
use quorate_protocol::op::Op;
use quorate_protocol::{wire_enum, wire_struct};

use crate::state::ordered_table::{Rows, Table};
use crate::state::outcome::Requester;
use crate::state::queues::types::{HashedKey, TopicNumber};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

wire_struct! {
    /// A command on a whole topic that has no reply yet. The key of this row is its log position,
    /// as a number.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct TopicCommand {
        pub requester: Requester,
        pub topic: Bytes,
        pub stage: Stage,
    }
}

wire_enum! {
    /// What a `TopicCommand` does next.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Stage {
        /// The command begins when all earlier ones have replied.
        Waiting(op: Op) = 0,
        /// REDRIVE moves dead letters.
        Redriving(redrive: Redrive) = 1,
        /// QSET makes dead letters of the messages that have reached the new MAXDELIVER.
        MovingFailed = 2,
        /// GROUPDEL deletes the messages that only its group needed.
        Sweeping = 3,
        /// GROUPADD FROM START waits for the end of its `Backfill`.
        Backfilling = 4,
        /// QSET TENANT * waits for the end of its `TenantScan`.
        ScanningTenants = 5,
        /// QFORGET examines names.
        Forgetting(progress: Forgetting) = 6,
    }
}

wire_struct! {
    /// The progress of a QFORGET.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Forgetting {
        /// The first key that is not examined yet.
        pub next: HashedKey,
        /// A name stays if its job has ended after this shard time.
        pub last_time: u64,
        pub freed: u64,
    }
}

wire_struct! {
    /// The progress of a REDRIVE that has more dead letters to move.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Redrive {
        /// The topic with the dead letters.
        pub topic: u64,
        /// The lowest ID that is not examined yet.
        pub next: u64,
        /// The last message to examine. Messages that arrive later stay in the topic.
        pub last: u64,
        /// The number of dead letters that are moved.
        pub moved: u64,
    }
}

wire_struct! {
    /// The progress in giving older messages to a new group. The key of this row is the number of
    /// the topic.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Backfill {
        pub group: u64,
        /// The lowest ID that is not examined yet.
        pub next: u64,
        /// Messages with higher IDs were published when the group existed.
        pub last: u64,
    }
}

wire_struct! {
    /// The progress of a sweep, which deletes the messages that no group needs any more after PURGE
    /// or GROUPDEL. It examines the main subqueue. The other messages are found by their rows in
    /// the deleted group. The key of this row is the number of the topic.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Sweep {
        /// The ID from which the sweep continues.
        pub next: u64,
        /// The last message that the sweep examines.
        pub last: u64,
        /// Set if other groups were deleted during the sweep: their lowest cursor. Another sweep
        /// then begins after this message.
        pub repeat_after: Option<u64>,
    }
}

wire_struct! {
    /// The progress of a REDRIVE that began before `LevelChange::TopicCommandsReplyLast`. The key
    /// of this row is the number of the topic with the dead letters.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct AnsweredRedrive {
        /// The ID from which REDRIVE continues: the next message that it returns has this ID or a
        /// higher one.
        pub next: u64,
        /// The last message that this REDRIVE returns. Messages that arrive later stay in the
        /// topic.
        pub last: u64,
    }
}

tables! {
    pub(crate) struct TopicWork {
        replicated {
            commands: Table<u64, TopicCommand> = Table::new(TableId::TopicCommands),
            answered_redrives: Table<TopicNumber, AnsweredRedrive> = Table::new(TableId::AnsweredRedrives),
            sweeps: Table<TopicNumber, Sweep> = Table::new(TableId::Sweeps),
            backfills: Table<TopicNumber, Backfill> = Table::new(TableId::Backfills),
        }
    }
}

impl TopicWork {
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
            && !self.has_answered_redrives()
            && !self.has_sweeps()
            && !self.has_backfills()
    }

    /// Returns true if a topic must stay although it is empty.
    pub(crate) fn needs_topic(&self, topic: TopicNumber) -> bool {
        self.answered_redrives.contains(&topic) || self.sweeps.contains(&topic)
    }

    pub(crate) fn command_count(&self) -> usize {
        self.commands.len()
    }

    /// The commands with their log positions, from the position `first` on.
    pub(crate) fn commands_from(&self, first: u64) -> impl Iterator<Item = (u64, &TopicCommand)> {
        self.commands.range(first..).map(|(position, command)| (*position, command))
    }

    pub(crate) fn save_command(&mut self, position: u64, command: TopicCommand) {
        self.commands.insert(position, command);
    }

    pub(crate) fn finish_command(&mut self, position: u64) {
        self.commands.remove(&position);
    }

    /// Forgets the commands, because their clients belong to another cluster. Their sweeps and
    /// backfills continue.
    pub(crate) fn forget_commands(&mut self) {
        self.commands.clear();
    }

    pub(crate) fn has_backfills(&self) -> bool {
        !self.backfills.is_empty()
    }

    pub(crate) fn backfill(&self, topic: TopicNumber) -> Option<Backfill> {
        self.backfills.get(&topic).copied()
    }

    pub(crate) fn backfills(&self) -> impl Iterator<Item = (TopicNumber, Backfill)> {
        self.backfills.iter().map(|(topic, backfill)| (*topic, *backfill))
    }

    pub(crate) fn first_backfill(&self) -> Option<(TopicNumber, Backfill)> {
        self.backfills.first().map(|(topic, backfill)| (*topic, *backfill))
    }

    pub(crate) fn save_backfill(&mut self, topic: TopicNumber, backfill: Backfill) {
        self.backfills.insert(topic, backfill);
    }

    pub(crate) fn finish_backfill(&mut self, topic: TopicNumber) {
        self.backfills.remove(&topic);
    }

    pub(crate) fn has_sweeps(&self) -> bool {
        !self.sweeps.is_empty()
    }

    pub(crate) fn swept_topics(&self) -> impl Iterator<Item = TopicNumber> {
        self.sweeps.iter().map(|(topic, _)| *topic)
    }

    pub(crate) fn first_sweep(&self, topics: RangeInclusive<TopicNumber>) -> Option<(TopicNumber, Sweep)> {
        self.sweeps.range(topics).next().map(|(topic, sweep)| (*topic, *sweep))
    }

    /// Begins to sweep all messages up to `last`. This replaces an earlier sweep, and ends an
    /// answered redrive, because a purged dead letter must not return.
    pub(crate) fn purge(&mut self, topic: TopicNumber, last: u64) {
        self.answered_redrives.remove(&topic);
        self.sweeps.insert(topic, Sweep { next: 0, last, repeat_after: None });
    }

    /// Begins to sweep the messages after `cursor`, up to `last`. If a sweep is in progress, a
    /// single further one suffices for all groups that are deleted meanwhile.
    pub(crate) fn start_sweep(&mut self, topic: TopicNumber, cursor: u64, last: u64) {
        let repeat = |sweep: &mut Sweep| {
            sweep.repeat_after = Some(sweep.repeat_after.map_or(cursor, |after| after.min(cursor)));
        };
        if self.sweeps.change(&topic, repeat).is_none() {
            self.sweeps.insert(topic, Sweep { next: cursor + 1, last, repeat_after: None });
        }
    }

    /// Moves a sweep behind the message `id`.
    pub(crate) fn advance_sweep(&mut self, topic: TopicNumber, id: u64) {
        self.sweeps.change(&topic, |sweep| sweep.next = id + 1);
    }

    pub(crate) fn finish_sweep(&mut self, topic: TopicNumber) {
        self.sweeps.remove(&topic);
    }

    pub(crate) fn has_answered_redrives(&self) -> bool {
        !self.answered_redrives.is_empty()
    }

    pub(crate) fn first_answered_redrive(&self) -> Option<(TopicNumber, AnsweredRedrive)> {
        self.answered_redrives.first().map(|(topic, redrive)| (*topic, *redrive))
    }

    pub(crate) fn save_answered_redrive(&mut self, topic: TopicNumber, redrive: AnsweredRedrive) {
        self.answered_redrives.insert(topic, redrive);
    }

    pub(crate) fn finish_answered_redrive(&mut self, topic: TopicNumber) {
        self.answered_redrives.remove(&topic);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_further_sweep_serves_all_groups_that_are_deleted_meanwhile() {
        let mut work = TopicWork::default();
        work.start_sweep(1, 10, 90);
        work.advance_sweep(1, 40);
        for cursor in [30, 20, 25] {
            work.start_sweep(1, cursor, 99);
        }
        assert_eq!(work.first_sweep(0..=9), Some((1, Sweep { next: 41, last: 90, repeat_after: Some(20) })));
        assert_eq!([1, 2].map(|topic| work.needs_topic(topic)), [true, false]);
        work.finish_sweep(1);
        assert!(work.is_empty());
    }

    #[test]
    fn a_purge_replaces_a_sweep_and_ends_an_answered_redrive() {
        let mut work = TopicWork::default();
        work.start_sweep(1, 10, 20);
        work.save_answered_redrive(1, AnsweredRedrive { next: 0, last: 20 });
        work.purge(1, 50);
        assert_eq!(work.first_sweep(1..=1), Some((1, Sweep { next: 0, last: 50, repeat_after: None })));
        assert_eq!(work.first_answered_redrive(), None);
    }
}
