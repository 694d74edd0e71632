//! Queues that deliver each message at least once to every consumer group, to one consumer at a
//! time, until it is acknowledged.
//!
//! `Queues` consists of parts (`parts/`), which own the tables and their indexes. The other files
//! apply commands to these parts.
//!
//! | file | purpose |
//! |---|---|
//! | `rows.rs`, `label.rs` | the rows of the tables, the states of a message, KEY and TENANT |
//! | `topics.rs` | the creation and removal of topics and groups |
//! | `messages.rs` | the creation, change and removal of messages |
//! | `publish.rs` | PUB |
//! | `duplicates.rs`, `ttl.rs` | the options ID and UNIQUE; the option TTL |
//! | `deadlines.rs` | the work that begins each log entry |
//! | `consumers.rs` | FETCH, SUB and UNSUB |
//! | `delivery.rs` | which consumer gets which message |
//! | `settlement.rs` | ACK, NACK and EXTEND, failures and leases that end |
//! | `backoff.rs` | the delay after a failure |
//! | `suspects.rs` | which message is charged when a consumer vanishes |
//! | `dead_letters.rs`, `redrive.rs` | messages that fail too often; their way back |
//! | `jobs.rs`, `job_replies.rs` | QREMOVE and QRETRY; QGET and FULL |
//! | `job_search.rs` | PEEK with CURSOR |
//! | `job_ends.rs` | what callers and consumers learn of the end of a job |
//! | `throttles.rs` | QPAUSE, QRESUME, RATE and MAXLEASED |
//! | `tenants.rs` | the limits and pauses of tenants |
//! | `holds.rs` | what a job or a tenant waits for; QTENANTS |
//! | `steps.rs`, `step_rows.rs` | QSTEP, and the life of a job's entries; their rows |
//! | `step_waits.rs`, `children.rs` | QWAIT and QSIGNAL; PARENT and RESULT |
//! | `step_replies.rs` | QSTEPS |
//! | `slowdown.rs` | fewer deliveries while all jobs fail on a full node |
//! | `topic_commands.rs` | the order of commands that need many log entries |
//! | `groups.rs`, `deletions.rs` | GROUPADD; GROUPDEL, PURGE and QDEL |
//! | `backfill.rs` | the older messages for GROUPADD FROM START |
//! | `settings.rs`, `inspect.rs` | QSET; QINFO, QLIST, QLEASES and PEEK |
//! | `ages.rs`, `statistics.rs` | how long messages have waited; QSTATS and metrics |
//! | `old_limits.rs` | advice for the refusals of earlier feature levels |
//! | `inventory.rs` | a list of all contents, for the simulator |
//! | `disconnect.rs` | the end of connections |
//! | `transaction.rs`, `plan.rs` | the checks before EXEC |
//! | `snapshots.rs`, `backup_restore.rs` | the loading of rows; their changes for a new cluster |
//!
//! Invariants:
//! - In each group, a message has exactly one of the states in `rows.rs`. It is deleted when it is
//!   settled in all groups, that is, acknowledged or moved to the dead letters. Deleted groups do
//!   not count. So a row of a deleted group may refer to a message that does not exist any more.
//! - After each command, no group has both a message that can be delivered and a consumer that
//!   could take it, unless the next log entry will continue (`Group::is_interrupted`). Therefore
//!   each change that may allow a delivery calls `Dispatch::wake`, and each command then `deliver`.

mod ages;
mod backfill;
mod backoff;
mod backup_restore;
mod children;
mod consumers;
mod dead_letters;
mod deadlines;
mod deletions;
mod delivery;
mod disconnect;
mod duplicates;
mod groups;
mod holds;
mod inspect;
mod inventory;
mod job_ends;
mod job_replies;
mod job_search;
pub(crate) mod jobs;
mod label;
mod messages;
mod old_limits;
mod parts;
mod plan;
mod publish;
mod redrive;
mod rows;
mod settings;
mod settlement;
mod slowdown;
pub(crate) mod snapshots;
mod statistics;
mod step_replies;
mod step_rows;
mod step_waits;
mod steps;
mod suspects;
mod tenants;
mod throttles;
mod topic_commands;
mod topics;
mod transaction;
mod ttl;
mod work;

use alloc::vec::Vec;

#[cfg(not(test))]
use quorate_protocol::limits::MESSAGES_MAX;
use quorate_protocol::limits::{REASONS_BYTES_MAX, TENANTS_MAX, TOPICS_MAX};

use crate::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::ActiveBug;
use crate::state::activity::Tally;
use crate::state::ordered_table::Table;
use crate::state::table_id::TableId;
use crate::state::tables::{Tables, tables};
use crate::state::timeline::Timeline;
pub(crate) use old_limits::with_level_of_limit;
use parts::answers::Answers;
use parts::backlogs::Backlogs;
use parts::census::Census;
use parts::counters::Counters;
use parts::deliveries::Deliveries;
use parts::disconnects::Disconnects;
use parts::dispatch::Dispatch;
use parts::groups::Groups;
pub use parts::message_store::{ChunkPlace, FileNumber, MappedChunk, MessageStore};
use parts::publisher_ids::PublisherIds;
use parts::reasons::Reasons;
use parts::steps::Steps;
use parts::subscriptions::Subscriptions;
use parts::tenants::Tenants;
use parts::throttles::Throttles;
use parts::throughput::Throughput;
use parts::topics::Topics;
use parts::ttls::Ttls;
use parts::uniques::Uniques;
use parts::waiters::Waiters;
pub(crate) use plan::{FetchBudget, QueuePlan};
use rows::{AnsweredRedrive, Backfill, DeliveryKey, Sweep, TopicCommand, TopicNumber};

/// Jobs that may have ended.
pub(crate) struct JobChange {
    pub topic: bytes::Bytes,
    /// `None` for all jobs of the topic.
    pub id: Option<u64>,
}

/// The maximum number of messages in tests. It is so low that a test can reach it.
#[cfg(test)]
pub(super) const MESSAGES_MAX: u64 = 100_000;

tables! {
    /// All topics of a shard.
    pub struct Queues {
        replicated {
            counters: Counters,
            topics: Topics,
            groups: Groups,
            pub messages: MessageStore,
            deliveries: Deliveries,
            waiters: Waiters,
            subscriptions: Subscriptions,
            answers: Answers,
            publisher_ids: PublisherIds,
            uniques: Uniques,
            ttls: Ttls,
            disconnects: Disconnects,
            topic_commands: Table<u64, TopicCommand> = Table::new(TableId::TopicCommands),
            answered_redrives: Table<TopicNumber, AnsweredRedrive> = Table::new(TableId::AnsweredRedrives),
            sweeps: Table<TopicNumber, Sweep> = Table::new(TableId::Sweeps),
            backfills: Table<TopicNumber, Backfill> = Table::new(TableId::Backfills),
            message_times: Timeline = Timeline::new(TableId::MessageTimes),
            reasons: Reasons,
            throttles: Throttles,
            tenants: Tenants,
            /// When delivered suspects begin to linger, each with its attempt. A row stays until
            /// that time, also if the delivery ends earlier.
            suspect_holds: Table<(u64, DeliveryKey), u32> = Table::new(TableId::SuspectHolds),
            steps: Steps,
        }
        local {
            backlogs: Backlogs,
            dispatch: Dispatch,
            census: Census,
            throughput: Throughput,
            pub(crate) tally: Tally,
            /// See `record_job_changes`.
            job_changes: Option<Vec<JobChange>>,
            /// The limit for `items`.
            max_items: u64 = MESSAGES_MAX,
            max_topics: usize = TOPICS_MAX,
            max_tenants: usize = TENANTS_MAX,
            max_reasons_bytes: usize = REASONS_BYTES_MAX,
            /// True while a transaction is applied. Messages are delivered only when it ends.
            in_transaction: bool,
            bug: ActiveBug,
        }
    }
}

impl Queues {
    /// `shards` is the number of shards, which share the limits.
    #[must_use]
    pub fn new(shards: u16) -> Self {
        Self {
            max_items: MESSAGES_MAX / u64::from(shards.max(1)),
            max_reasons_bytes: REASONS_BYTES_MAX / usize::from(shards.max(1)),
            ..Self::default()
        }
    }

    pub fn set_bug(&mut self, bug: ActiveBug) {
        (self.bug, self.messages.bug) = (bug, bug);
    }

    #[must_use]
    pub fn has_subscriptions(&self) -> bool {
        !self.subscriptions.is_empty()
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

    /// The number of messages and publisher IDs.
    pub(crate) fn items(&self) -> u64 {
        (self.messages.len() + self.publisher_ids.len()) as u64
    }

    /// Moves removed rows to `deferred`, which frees their memory in small steps.
    pub fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.subscriptions.take_deferred_drops(deferred);
        self.backlogs.take_deferred_drops(deferred);
        self.throughput.take_deferred_drops(deferred);
    }

    /// Moves all data to `deferred`. To free it at once would block the engine.
    pub fn discard(mut self, deferred: &mut DeferredDrop) {
        self.throughput.remove_all();
        self.take_deferred_drops(deferred);
        self.discard_tables(deferred);
        self.topics.discard_index(deferred);
        self.groups.discard_index(deferred);
        self.deliveries.discard_index(deferred);
        self.waiters.discard_index(deferred);
        self.subscriptions.discard_index(deferred);
        self.publisher_ids.discard_index(deferred);
        self.tenants.discard_index(deferred);
        self.ttls.discard_index(deferred);
        self.backlogs.discard(deferred);
        self.census.discard(deferred);
    }
}

#[cfg(test)]
mod tests;
