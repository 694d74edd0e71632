//! The parts that own the state of the queues. Each file or folder here is one part.
//!
//! The fields of a part are private, and its methods keep the invariants at the top of its module.
//! A part imports no other part. If it needs a fact from one, the caller passes it as a value.
//!
//! Invariant: a part updates its indexes with every change of a row. So they equal the indexes of a
//! replica that loads the rows from a snapshot, which `commands/tests.rs` checks after each
//! command.

pub(super) mod clock_changes;
pub(super) mod consumers;
pub(super) mod counters;
pub(super) mod dead_letter_passes;
pub(super) mod deliveries;
pub(super) mod disconnects;
pub(super) mod dispatch;
pub(super) mod history;
pub(super) mod job_changes;
pub(super) mod job_hold;
pub(super) mod jobs_with_keys;
pub(super) mod messages;
pub(super) mod publisher_ids;
pub(super) mod statistics;
pub(super) mod steps;
pub(super) mod tenants;
pub(super) mod throttles;
pub(super) mod topic_work;
pub(super) mod topics;
pub(super) mod uniques;
