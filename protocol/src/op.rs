//! The commands that shards execute, after they were parsed.
//!
//! `command` parses a request into an `Op`, nodes forward it to a leader, and shards log and apply
//! it. Commands that the node or the connection answers itself, such as STATUS and PING, are not
//! here. `commands.rs` declares and describes each command; `properties.rs`, `routing.rs`,
//! `needs.rs` and `databases.rs` derive everything else from the descriptions.
//!
//! Invariant: an `Op` contains everything that its effect depends on. For example, the parser adds
//! the default TTL of 30 s to a LOCK without a TTL. So a later release with another default still
//! gets the same result from an old log.

mod aborts;
#[macro_use]
mod commands;
mod databases;
mod description;
mod hash_slots;
mod hashes;
mod history;
mod jobs;
mod keys;
mod list_page;
mod locks;
mod members;
mod needs;
mod prefixes;
mod properties;
mod queues;
mod rate_limit;
mod routing;
mod scripts;
mod steps;
mod summary;
mod tenants;
mod users;
mod waiting_reads;
mod write_proof;

pub(crate) use aborts::split_abort_text;
pub use aborts::{abort_text, count_unseen_commands};
pub use commands::{Commands, Multi, Op};
pub(crate) use description::Takes;
pub use description::{Change, Merge};
pub(crate) use hash_slots::tag_of;
pub use hash_slots::{DEAD_LETTERS, shard_of, shard_of_key, shard_of_topic, slot_of};
pub use hashes::{
    HashChange, HashPage, HashQuery, HashRead, HashScan, HashWrite, RandomFields, StoredFields,
};
pub use history::{
    EventOutcome, FindName, FindTenantName, ForgetNames, HistoryLimits, ListEvents, TimeRange,
};
pub use jobs::{
    AwaitJob, DeadLetterRights, GetJob, Headers, JobFilter, JobIds, JobState, JobsPage, OnExpiry, Pause,
    Rate, ThrottleChange, cut_text,
};
pub use keys::{
    Append, BitCount, Copy, Cursor, DelEx, Expire, ExpireAt, ExpireTime, Expiry, Fence, FencedSet, FillV,
    GetBit, GetEx, GetRange, Incr, IncrByFloat, JobRef, JobSet, KeyType, MSet, Moment, Only, Rename, Scan,
    ScanScope, Set, SetBit, SetRange, Ttl, When,
};
pub use list_page::{ListCursor, ListPage};
pub use locks::{Downgrade, KeepAlive, ListLocks, Lock, LockMode, Renew, Unlock};
pub use members::{MemberAdd, MemberOp};
pub(crate) use needs::Need;
pub use prefixes::{GetPrefix, PrefixReply};
pub use queues::{
    Ack, DEFAULT_GROUP, Extend, Fetch, Group, GroupAdd, ListLeases, ListTopics, Nack, Peek, Pub, QSet,
    Receipt, Serve, Start, Sub, holds_dead_letters,
};
pub use rate_limit::{RateLimit, RateTerms};
pub use routing::Home;
pub use scripts::{Reserve, SaveScript};
pub use steps::{
    AwaitEntries, Awaited, EntriesMark, ListEntries, ListNewEntries, RESULT_TOO_LARGE, Reopen, SetEntry,
    Spawn,
};
pub use summary::Summary;
pub use tenants::{ListTenants, SetTenant, TenantLimits};
pub use users::SetUser;
pub use waiting_reads::WaitingRead;
pub use write_proof::Done;
