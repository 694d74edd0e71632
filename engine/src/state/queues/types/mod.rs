//! The keys and values that several parts use. A row that only one part stores is defined in that
//! part. The encodings of all rows are part of snapshots and digests, so they must not change.

mod crash_streak;
mod hashed_id;
mod id_holder;
mod keys;
mod label;
mod limits;
mod message_state;
mod rate_window;
mod seniority;
mod topic;

pub(crate) use crash_streak::{Crash, CrashStreak};
pub(crate) use hashed_id::{HashedId, HashedKey};
pub(crate) use id_holder::{IdHolder, TenantHash};
pub(crate) use keys::{
    DeliveryKey, GroupNumber, HistoryNumber, MessageKey, NO_GROUP, NO_TOPIC, Tenant, TenantKey, TenantScope,
    TopicNumber,
};
pub(crate) use label::Label;
pub(crate) use limits::Limits;
pub(crate) use message_state::{
    DeliverySeq, Isolation, LeaseStart, MessageLease, MessageState, NEVER, Order, Reason, Receiver, Subqueue,
    shard_time,
};
pub(crate) use rate_window::RateWindow;
pub(crate) use seniority::Seniority;
pub(crate) use topic::{
    CRASHES_OFF, DeadLetterRules, Settings, TenantThrottle, ThrottleRules, Topic, UsedAttempts,
    is_at_max_leased,
};
