//! The parts of `Queues`. Each one owns its tables and the indexes over them, and knows nothing of
//! commands or of `Queues`.
//!
//! Invariant: a part updates its indexes with every change of a row. So they equal the indexes of a
//! replica that loads the rows from a snapshot, which the tests check after each command.

pub(super) mod answers;
pub(super) mod backlogs;
pub(super) mod census;
pub(super) mod counters;
pub(super) mod deliveries;
pub(super) mod disconnects;
pub(super) mod dispatch;
mod fair_queue;
mod group_deliveries;
pub(super) mod groups;
mod lane;
pub(super) mod message_store;
pub(super) mod publisher_ids;
mod rate_window;
pub(super) mod reasons;
pub(super) mod shares;
pub(super) mod steps;
pub(super) mod subscriptions;
pub(super) mod tenants;
pub(super) mod throttles;
pub(super) mod throughput;
pub(super) mod topics;
pub(super) mod ttls;
pub(super) mod uniques;
pub(super) mod waiters;
