//! `Queues`, and the commands that change several of its parts.
//!
//! | file | purpose |
//! |---|---|
//! | `publish.rs` | PUB |
//! | `old_names.rs` | QFORGET, and the migration of names to hashes |
//! | `consume.rs` | FETCH, SUB and UNSUB |
//! | `deliver.rs` | leases ready messages to consumers |
//! | `answer.rs` | ACK, NACK and EXTEND |
//! | `failures.rs` | deliveries that end without an ACK |
//! | `job_end.rs` | the end of a job, by whichever path |
//! | `messages.rs` | adds a message, and changes its state in a group |
//! | `dead_letters.rs`, `redrive.rs` | messages that fail too often; their way back |
//! | `isolation.rs` | the end of the reservations for isolated messages |
//! | `ttl.rs`, `dead_letter_ttl.rs` | messages whose TTL is over; old dead letters |
//! | `events.rs` | adds events to histories, and removes the oldest ones |
//! | `jobs.rs` | QREMOVE and QRETRY |
//! | `steps.rs`, `children.rs` | QSTEP, QWAIT and QSIGNAL; PARENT and RESULT |
//! | `inbox.rs` | the option INBOX of QSIGNAL and QWAIT |
//! | `unread.rs` | the dead letter with the messages that no job will receive |
//! | `reopen.rs` | QREOPEN |
//! | `throttles.rs`, `tenants.rs` | QPAUSE and QRESUME; the limits of groups, and of tenants |
//! | `job_hold.rs` | the hold on jobs while a node is short of room |
//! | `topics.rs` | creates and removes topics and groups; QSET and GROUPADD |
//! | `topic_commands.rs` | the order of commands that need many log entries |
//! | `backfill.rs`, `deletions.rs` | GROUPADD FROM START; GROUPDEL, PURGE and QDEL |
//! | `deadlines.rs` | the work that begins each log entry |
//! | `disconnect.rs` | the end of connections |
//! | `snapshots.rs`, `backup_restore.rs` | the loading of rows; their changes for a new cluster |
//!
//! Invariants:
//! - In each group, a message has exactly one `MessageState`, or is settled. It is deleted when it
//!   is settled in all groups. Deleted groups do not count. So a row of a deleted group may refer
//!   to a message that does not exist any more.
//! - After each command, no group has both a message that can be delivered and a consumer that
//!   could take it, unless the next log entry will continue (`Group::is_interrupted`). Therefore
//!   each change that may allow a delivery calls `Dispatch::wake`, and each command then `deliver`.

mod answer;
mod backfill;
mod backup_restore;
mod children;
mod consume;
mod dead_letter_ttl;
mod dead_letters;
mod deadlines;
mod deletions;
mod deliver;
mod disconnect;
mod events;
mod failures;
mod inbox;
mod isolation;
mod job_end;
mod job_hold;
mod jobs;
mod messages;
mod old_names;
mod publish;
mod redrive;
mod reopen;
mod snapshots;
mod steps;
mod tenants;
mod throttles;
mod topic_commands;
mod topics;
mod ttl;
mod unread;

use bytes::Bytes;

use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::ActiveBug;
use crate::state::activity::Activity;
use crate::state::downtime::Downtime;
use crate::state::outcome::{Ctx, Outcomes};
use crate::state::queues::parts::clock_changes::ClockChanges;
use crate::state::queues::parts::consumers::Consumers;
use crate::state::queues::parts::counters::Counters;
use crate::state::queues::parts::dead_letter_passes::DeadLetterPasses;
use crate::state::queues::parts::deliveries::Deliveries;
use crate::state::queues::parts::disconnects::Disconnects;
use crate::state::queues::parts::dispatch::Dispatch;
use crate::state::queues::parts::history::History;
use crate::state::queues::parts::job_changes::JobChanges;
use crate::state::queues::parts::job_hold::StoredJobHold;
use crate::state::queues::parts::jobs_with_keys::JobsWithKeys;
use crate::state::queues::parts::messages::{MessageStore, Messages};
use crate::state::queues::parts::publisher_ids::PublisherIds;
use crate::state::queues::parts::statistics::{Counted, Statistics, summaries_per_tick};
use crate::state::queues::parts::steps::Steps;
use crate::state::queues::parts::tenants::Tenants;
use crate::state::queues::parts::throttles::Throttles;
use crate::state::queues::parts::topic_work::TopicWork;
use crate::state::queues::parts::topics::Topics;
use crate::state::queues::parts::uniques::Uniques;
use crate::state::queues::types::Limits;
use crate::state::queues::views::View;
use crate::state::tables::{Tables, tables};

tables! {
    /// All topics of a shard.
    pub struct Queues {
        replicated {
            counters: Counters,
            topics: Topics,
            messages: Messages,
            publisher_ids: PublisherIds,
            uniques: Uniques,
            deliveries: Deliveries,
            consumers: Consumers,
            throttles: Throttles,
            tenants: Tenants,
            steps: Steps,
            history: History,
            clock_changes: ClockChanges,
            job_hold: StoredJobHold,
            jobs_with_keys: JobsWithKeys,
            dead_letter_passes: DeadLetterPasses,
            topic_work: TopicWork,
            disconnects: Disconnects,
        }
        local {
            dispatch: Dispatch,
            job_changes: JobChanges,
            statistics: Statistics,
            limits: Limits = Limits::new(1),
            /// True while a transaction is applied. Its commands were checked before, and messages
            /// are delivered only when it ends.
            in_transaction: bool,
            /// A copy of `Keys::clock` during a log entry, for the times in events.
            clock: i64,
            /// A copy of `State::downtime`, for leases and publishers' IDs.
            downtime: Downtime,
            bug: ActiveBug,
        }
    }
}

impl Queues {
    /// `shards` is the number of shards, which share the limits.
    #[must_use]
    pub fn new(shards: u16) -> Self {
        Self { limits: Limits::new(shards), ..Self::default() }
    }

    /// Like `new`, with a random number of this node for the index of names.
    pub(crate) fn with_seed(shards: u16, seed: u64) -> Self {
        Self { publisher_ids: PublisherIds::with_seed(seed), ..Self::new(shards) }
    }

    pub fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
        self.messages.set_bug(bug);
        self.deliveries.set_bug(bug);
        self.tenants.set_bug(bug);
        self.steps.set_bug(bug);
    }

    /// Everything that only reads the queues is a method of this view.
    #[inline(always)]
    pub(crate) fn view(&self) -> View<'_> {
        View {
            counters: &self.counters,
            topics: &self.topics,
            messages: &self.messages,
            publisher_ids: &self.publisher_ids,
            uniques: &self.uniques,
            deliveries: &self.deliveries,
            consumers: &self.consumers,
            throttles: &self.throttles,
            tenants: &self.tenants,
            steps: &self.steps,
            history: &self.history,
            clock_changes: &self.clock_changes,
            job_hold: &self.job_hold,
            jobs_with_keys: &self.jobs_with_keys,
            dead_letter_passes: &self.dead_letter_passes,
            topic_work: &self.topic_work,
            disconnects: &self.disconnects,
            statistics: &self.statistics,
            limits: &self.limits,
            downtime: &self.downtime,
            bug: self.bug,
        }
    }

    #[must_use]
    pub fn store(&self) -> &MessageStore {
        self.messages.store()
    }

    pub(crate) fn set_downtime(&mut self, downtime: Downtime) {
        self.downtime = downtime;
    }

    /// Lets the replica move messages between memory and message files.
    pub fn store_mut(&mut self) -> &mut MessageStore {
        self.messages.store_mut()
    }

    /// Only the leader collects these, while callers wait for the end of jobs.
    pub(crate) fn job_changes(&mut self) -> &mut JobChanges {
        &mut self.job_changes
    }

    pub(crate) fn jobs_with_keys(&mut self) -> &mut JobsWithKeys {
        &mut self.jobs_with_keys
    }

    /// The number of topics.
    #[must_use]
    pub fn len(&self) -> usize {
        self.topics.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of messages in all topics.
    #[must_use]
    pub fn message_count(&self) -> usize {
        self.messages.backlogs().map(|(_, backlog)| backlog.len()).sum()
    }

    /// An estimate of the memory of all steps, signals and children.
    #[must_use]
    pub fn step_bytes(&self) -> u64 {
        self.steps.memory_bytes()
    }

    /// Must be called before the commands of a transaction are applied. The messages that they make
    /// ready are delivered to waiting consumers only when `deliver_deferred` is called.
    pub fn defer_deliveries(&mut self) {
        self.in_transaction = true;
    }

    /// Must be called after the last command of a transaction. Delivers the messages that the
    /// transaction has made ready.
    pub fn deliver_deferred(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        self.in_transaction = false;
        self.deliver(ctx, out);
    }

    /// See `State::set_counting`.
    pub(crate) fn set_counting(&mut self, is_counting: bool) {
        self.statistics.set_counting(is_counting);
    }

    fn count(&mut self, ctx: &Ctx, topic: &Bytes, counted: Counted<'_>) {
        self.statistics.count(ctx.time, topic, self.topics.len(), counted);
    }

    /// Returns the counts since the last call.
    pub(crate) fn take_counts(&mut self) -> Activity {
        self.statistics.take_counts()
    }

    /// Summarizes some of the topics that have changed. Each tick calls this.
    pub(crate) fn update_summaries(&mut self) {
        for _ in 0..summaries_per_tick(self.topics.len()) {
            let Some(changed) = self.statistics.take_changed() else { return };
            let topic = self.topics.try_group(changed).map_or(changed, |group| group.topic);
            for &group in self.topics.groups_of(topic) {
                self.statistics.unmark(group);
            }
            if self.topics.contains(topic) {
                self.statistics.set_summary(topic, self.view().summary(topic));
            }
        }
    }

    /// Moves removed rows to `deferred`, which frees their memory in slices.
    pub fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.consumers.take_deferred_drops(deferred);
        self.messages.take_deferred_drops(deferred);
        self.statistics.take_deferred_drops(deferred);
    }

    /// Moves all data to `deferred`. To free it at once would block the engine.
    pub fn discard(mut self, deferred: &mut DeferredDrop) {
        self.take_deferred_drops(deferred);
        self.discard_tables(deferred);
        self.topics.discard_index(deferred);
        self.deliveries.discard_index(deferred);
        self.consumers.discard_index(deferred);
        self.publisher_ids.discard_index(deferred);
        self.steps.discard_index(deferred);
        self.tenants.discard_index(deferred);
        self.history.discard_index(deferred);
        self.dead_letter_passes.discard_index(deferred);
        self.messages.discard_index(deferred);
        self.statistics.discard(deferred);
    }

    /// Lowers the maximum number of messages to the present number, so that the next PUB is
    /// refused.
    #[cfg(test)]
    pub(crate) fn fill_for_tests(&mut self) {
        self.limits.items = self.view().items();
    }
}

#[cfg(test)]
mod tests;
