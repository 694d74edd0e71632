//! Everything that reads several parts and changes none.
//!
//! | file | purpose |
//! |---|---|
//! | `topics.rs` | whether a topic exists for clients, and whether it can be removed |
//! | `groups.rs` | which messages a group has, and whether it may deliver them |
//! | `jobs.rs` | where a job is, who may answer it, and whether it has failed too often |
//! | `descendants.rs` | what the option CHILDREN reaches |
//! | `dead_letters.rs` | when dead letters end, which of them must stay, and which REDRIVE leaves |
//! | `events.rs` | what an event keeps of a job, and the room that events need |
//! | `results.rs` | when an event stands for the result key of its job |
//! | `begun_jobs.rs` | which job is next while a node is short of room |
//! | `deadlines.rs` | the next deadline of any part |
//! | `read_forecast.rs` | which messages a log entry will read |
//! | `usage.rs` | the memory and the disk space of topics |
//! | `checks/` | whether a command is accepted: limits, transactions, full nodes |
//! | `replies/` | the commands that only read, and figures for metrics and logs |

pub(super) mod begun_jobs;
pub(super) mod checks;
mod dead_letters;
pub(super) mod deadlines;
pub(super) mod descendants;
pub(super) mod events;
mod groups;
pub(super) mod history_growth;
pub(super) mod jobs;
pub(super) mod read_forecast;
pub(super) mod replies;
mod results;
mod topics;
pub(super) mod usage;

use crate::deliberate_bugs::ActiveBug;
use crate::state::downtime::Downtime;
use crate::state::queues::parts::clock_changes::ClockChanges;
use crate::state::queues::parts::consumers::Consumers;
use crate::state::queues::parts::counters::Counters;
use crate::state::queues::parts::dead_letter_passes::DeadLetterPasses;
use crate::state::queues::parts::deliveries::Deliveries;
use crate::state::queues::parts::disconnects::Disconnects;
use crate::state::queues::parts::history::History;
use crate::state::queues::parts::job_hold::StoredJobHold;
use crate::state::queues::parts::jobs_with_keys::JobsWithKeys;
use crate::state::queues::parts::messages::Messages;
use crate::state::queues::parts::publisher_ids::PublisherIds;
use crate::state::queues::parts::statistics::Statistics;
use crate::state::queues::parts::steps::Steps;
use crate::state::queues::parts::tenants::Tenants;
use crate::state::queues::parts::throttles::Throttles;
use crate::state::queues::parts::topic_work::TopicWork;
use crate::state::queues::parts::topics::Topics;
use crate::state::queues::parts::uniques::Uniques;
use crate::state::queues::types::Limits;

/// Shared references to the parts of `Queues`.
///
/// The small methods that each write or each delivery calls are `inline(always)`. Otherwise each
/// call would have to build this struct.
pub(crate) struct View<'a> {
    pub counters: &'a Counters,
    pub topics: &'a Topics,
    pub messages: &'a Messages,
    pub publisher_ids: &'a PublisherIds,
    pub uniques: &'a Uniques,
    pub deliveries: &'a Deliveries,
    pub consumers: &'a Consumers,
    pub throttles: &'a Throttles,
    pub tenants: &'a Tenants,
    pub steps: &'a Steps,
    pub history: &'a History,
    pub clock_changes: &'a ClockChanges,
    pub job_hold: &'a StoredJobHold,
    pub jobs_with_keys: &'a JobsWithKeys,
    pub dead_letter_passes: &'a DeadLetterPasses,
    pub topic_work: &'a TopicWork,
    pub disconnects: &'a Disconnects,
    pub statistics: &'a Statistics,
    pub limits: &'a Limits,
    pub downtime: &'a Downtime,
    pub bug: ActiveBug,
}
