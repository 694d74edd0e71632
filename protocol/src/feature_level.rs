//! Feature levels, and the list of all changes that belong to them.
//!
//! Replicas of different releases must compute the same state from the same log. So each log entry
//! has a level, and is applied by the rules of this level. A cluster uses a level only when all its
//! members support it. docs/operating/upgrades.md describes this for operators, and
//! docs/internals/releases.md for developers.
//!
//! Invariants:
//! - Every change of a replicated result, a stored row, a default, a limit, a work budget or a
//!   message between nodes is a `LevelChange`. That includes the repair of a bug.
//! - Code asks for a change by its name (`FeatureLevel::has`), never for a number.
//! - A released level never changes.
//! - No cluster runs below `FeatureLevel::FLOOR`. A change at or below the floor stays only while
//!   stored logs or files need the rule before it, and only code that reads them asks for it.

use crate::limits::{STORE_MAX, STORE_MAX_AT_LEVEL_6};
use crate::{wire_newtype, wire_struct};

wire_newtype! {
    /// A version of the rules by which replicas apply log entries, and of their formats.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct FeatureLevel(pub u16);
}

/// A difference between a feature level and the level before it. Those up to `FeatureLevel::FLOOR`
/// serve only to read stored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LevelChange {
    /// REDRIVE, GROUPDEL and QSET reply after their last step, and other commands on the whole
    /// topic wait for them.
    TopicCommandsReplyLast,
    /// Deleted or expired messages that are still stored affect no command. Nor do the holders of
    /// a lock whose release waits for a later log entry.
    LeftoversIgnored,
    /// A PUB that stores nothing extends the TTL of the message that stands for it.
    DuplicateExtendsTtl,
    /// A delivery is no failure if it ends because of a node or a link. Nodes report the
    /// connections that they end themselves (`Work::AbortConn`).
    ClusterFaultsNotCounted,
    /// The cursors of SCAN are below 2^53.
    ShortScanCursors,
    /// INCRBYFLOAT accepts all numbers that Redis accepts.
    LongFloats,
    /// The first entry of a level in shard 0 raises the cluster's level, so a new cluster need not
    /// wait for absent founders.
    EntryRaisesCluster,
    /// The manifest of a data directory contains its level, so a release without this level refuses
    /// the directory.
    LevelInManifest,
    /// Shard 0 stores users, each node has a copy of them, and a client session belongs to a user.
    Users,
    /// A shard knows when and for whom it has granted a lock, and since when requests and ready
    /// messages wait.
    Ages,
    /// SESSION CLOSE exists, and a shard has room for more client sessions.
    MoreClientSessions,

    /// A node stores and promises a longer vote lockout on slow links. It pings each node whose
    /// release has this level.
    TimesFollowNetwork,
    /// A transaction is checked by a forecast of its replies, its memory and its work, which
    /// follows its commands in order.
    TransactionForecast,
    /// The end of a client session also removes the reply with the highest sequence number.
    LastSequenceRemoved,
    /// A long value that is written is hashed in blocks, so that a change hashes only its blocks.
    BlockHashes,
    /// INCRBYFLOAT refuses a text of `NUMBER_BYTES_MAX` bytes without reading it, as Redis does.
    NumberLengthLimited,
    /// A log entry delivers and moves messages of a limited total size. In a transaction, FETCH
    /// returns no empty messages beyond the limit for the replies.
    MessageBytesBudgeted,
    /// The retry of an answered request leaves its stored row unchanged.
    RetryChangesNoRow,
    /// The error DEADLOCK names only the beginning of a very long cycle.
    LongCyclesShortened,
    /// Shard 0 and the member list have zones and chosen leaders (`Work::SetZone`, MEMBER LEAD).
    Zones,
    /// Messages whose consumers vanish become suspects, and a connection holds one at a time.
    /// The end of a detached lease is no failure if the node that fetched it has lost its session.
    Suspects,
    /// Messages have headers, keep their first ID and the reason of their last failure, and can be
    /// named by QGET, QREMOVE and QRETRY. PEEK has the option CURSOR.
    Jobs,
    /// QPAUSE and QRESUME exist, and QSET has RATE and MAXLEASED.
    Throttles,
    /// There are 16 databases, and requests have qualified keys (`database.rs`).
    Databases,
    /// The value of a key can be a hash.
    Hashes,

    /// Shard 0 and the member list have the settings that must be equal on all members
    /// (`Work::SetSettings`).
    SettingsCompared,
    /// QSET has the option ONEXPIRY, and a delivery with FULL shows the rest of its TTL.
    ExpiryShown,
    /// A LOCK that replaces a waiting one of the same mode is not searched for a deadlock.
    RepeatedWaitsNotSearched,
    /// A suspect holds back the other messages of its connection only for `SUSPECT_HOLD`.
    SuspectsLinger,
    /// If an entry without commands cannot end all that is due, it also ends some of the deadlines
    /// that have passed last.
    LateDeadlinesPassed,
    /// A shard holds more topics and IDs of publishers, and consumers may exceed the limit. Times
    /// of queues may be 400 days. GROUPADD FROM START copies in steps, QDEL frees IDs, and QLIST
    /// looks up a plain name.
    QueueLimitsRaised,
    /// A shard holds more client sessions. They expire in the order of their deadlines, and the
    /// cost of each follows the number of its stored replies.
    ClientSessionsRaised,
    /// A written hash above 4 KiB is a tree, with its own checksum and its own estimate of work.
    CheapHashWrites,
    /// A node reports which client sessions have come and gone (`Work::ReportClients`), and no
    /// longer lists all of them in each renewal.
    FewerIdleWrites,
    /// While earlier grants of a lock wait for a later entry, a release grants it only once.
    GrantsPaced,
    /// Messages can have a tenant, with a fair share and limits of its own. QTENANTS exists.
    Tenants,
    /// Jobs can have steps, signals and children: QSTEP, QWAIT, QSIGNAL, QSTEPS, PARENT and RESULT.
    Steps,

    /// Near the limit of memory or disk space, a leader lets only some jobs run (`Work::HoldJobs`).
    /// A child stores its seniority, and nodes report how much disk space they have.
    JobsWaitForRoom,
    /// Locks and leases name the request that got them, so that a node can take it back after its
    /// client has got an error (`Work::Withdraw`).
    FailedWaitsWithdrawn,
    /// The checks of a transaction know what its earlier commands do to a job.
    TransactionFollowsJobs,
    /// A TTL ends in each group on its own, whatever the other groups do with the message.
    TtlEndsByGroup,
    /// A topic can have a history: QSET HISTORY, QHISTORY and `Work::DropEvents`.
    History,
    /// A lease stores when it has begun, and the option WORKER of FETCH and SUB.
    WorkersNamed,
    /// A shard has a salt, which each delivery with FULL shows.
    Salt,
    /// CONTAINS also finds text that JSON has escaped, or that Celery has encoded.
    EncodedTextFound,

    /// SET has the option JOB.
    JobKeys,
    /// The consumers on a node that the leader does not reach get no messages
    /// (`Work::SetUnreached`). A waiting FETCH with DETACHED follows its client session.
    UnreachedPassedOver,
    /// The IDs of publishers and the names of ended jobs are stored as hashes. QFORGET exists.
    NamesHashed,
    /// A shard remembers how its wall clock has changed, and dates jobs and their entries by that.
    JobsDated,
    /// QREMOVE has the option DEADCHILDREN, and QGET shows that a parent is gone.
    DeadChildrenRemoved,
    /// QSET has the option ATLEAST, and a topic remembers HISTORY OFF.
    RetentionRaised,

    /// A job accepts only what it can receive. A message needs room for its receive, and the limits
    /// of the job do not refuse this receive.
    MessagesReceivable,
    /// The keys of a shard may take `STORE_MAX`, not only `STORE_MAX_AT_LEVEL_6`.
    KeyLimitRaised,
    /// MEMBER SPREAD exists. Shard 0 and the member list have its plan (`Work::SetSpread`).
    ShardsSpread,

    /// A message needs room only for its own entry, because no limit refuses its receive.
    ReceivesNotReserved,
    /// QSET has the option MAXCRASHES. A message dies of a crash only if its consumer had no other.
    CrashesLimited,
    /// QSET has the option DEADTTL.
    DeadLettersExpire,
    /// QSERVE and QWORKERS exist.
    WorkersListed,

    /// No leader sends `Work::DropEvents`. Histories refuse jobs instead, an exhausted node pauses
    /// their events (`Work::PauseEvents`), and offers have `SnapshotNeeds::histories`.
    EventsKept,
    /// The entry of a child has the checksum of its body.
    ChildBodiesChecked,
    /// IDs and names store their tenant. A PUB is no duplicate of the job of another tenant, but an
    /// error. QFIND has the option TENANT.
    TenantsKeptApart,
    /// The messages that a completed job has not received become a dead letter.
    UnreadMessagesKept,
    /// REDRIVE leaves the children whose parents have gone on without them.
    AbandonedChildrenSkipped,
    /// A hold on jobs has `JobHold::is_oldest_refused`.
    BystandersGoOn,
    /// FLUSHDB and FLUSHALL leave the results, progress and schedules of existing topics.
    LibraryKeysKept,
    /// Without eviction, the default of `--store-max-memory` is `STORE_MEMORY_UNLIMITED`.
    KeysUnlimited,
    /// A new leader advances shard time by the downtime, and leases have a time of their own
    /// (`Work::CountDowntime`, `Work::SetClocks`). After a restore, it also skips tokens and IDs.
    DowntimeCounted,
    /// The chunks of messages in a backup have zeros in place of deleted messages.
    BackupsBlanked,
    /// ACK has the option ATLEAST, and QGET with RESULT also finds the result in an event.
    ResultsStoredOnce,
    /// A transaction that writes is strict if it has a command or an option that Redis lacks.
    OwnTransactionsStrict,
    /// CONTAINS ignores case in all alphabets, the kind and amount of white space, and invisible
    /// characters. Its text may have escapes.
    ShownTextFound,
    /// The commands GETPREFIX and RATELIMIT.
    PrefixesAndRateLimits,
    /// FETCH and SUB have the option ISOLATE, EXTEND has ALONE and SHARED, and a delivery with FULL
    /// has the field `suspect`. A topic remembers MAXCRASHES OFF.
    SuspectsRunAlone,
    /// After QSERVE with 0 slots, nothing counts against the jobs that the worker still has.
    StopsExcused,
    /// A group whose jobs only crash delivers them singly, after growing pauses.
    CrashesSlowGroups,
    /// A NACK without a delay waits from the second failure on. A topic remembers BACKOFF 0.
    NacksBackOff,
    /// A LOCK without OWNER is an error if its connection holds the lock, except for an upgrade.
    RepeatedLocksRefused,
    /// A holder stores the length of its lease, by which a RENEW without TTL extends it.
    OwnLeasesRenewed,
    /// LOCK has the option WITHIN, which the search for deadlocks follows.
    NestedLocksSearched,
    /// Holders with different numbers of slots share a semaphore.
    SlotsMixed,
    /// GETV FILL and SET have the option TICKET, and CANCEL FILL has FAILED (`Work::FailFill`).
    FillTickets,
    /// QRETRY has the option GROUP.
    GroupsRetriedSingly,
    /// Only its bytes limit a hash.
    HashFieldsUnlimited,
    /// HSCAN has a cursor and a count.
    HashPages,
    /// `Op::Stored` leaves out the fields of a large hash, and `Op::StoredFields` returns them.
    HashFieldsSelected,
    /// Nodes mark the writes that a client may have repeated, so a leader can answer the others
    /// without a log entry if they change nothing.
    UnchangedWritesUnlogged,
    /// The cursor of SCAN reveals no key outside the literal prefix of its pattern.
    ScanCursorsPrivate,
}

impl LevelChange {
    /// The first level with this change.
    #[must_use]
    #[allow(clippy::too_many_lines, reason = "only a single match proves that each change has a level")]
    pub const fn level(self) -> FeatureLevel {
        match self {
            Self::TopicCommandsReplyLast
            | Self::LeftoversIgnored
            | Self::DuplicateExtendsTtl
            | Self::ClusterFaultsNotCounted
            | Self::ShortScanCursors
            | Self::LongFloats
            | Self::EntryRaisesCluster
            | Self::LevelInManifest
            | Self::Users
            | Self::Ages
            | Self::MoreClientSessions => FeatureLevel(2),
            Self::TimesFollowNetwork
            | Self::TransactionForecast
            | Self::LastSequenceRemoved
            | Self::BlockHashes
            | Self::NumberLengthLimited
            | Self::MessageBytesBudgeted
            | Self::RetryChangesNoRow
            | Self::LongCyclesShortened
            | Self::Zones
            | Self::Suspects
            | Self::Jobs
            | Self::Throttles
            | Self::Databases
            | Self::Hashes => FeatureLevel(3),
            Self::SettingsCompared
            | Self::ExpiryShown
            | Self::RepeatedWaitsNotSearched
            | Self::SuspectsLinger
            | Self::LateDeadlinesPassed
            | Self::QueueLimitsRaised
            | Self::ClientSessionsRaised
            | Self::CheapHashWrites
            | Self::FewerIdleWrites
            | Self::GrantsPaced
            | Self::Tenants
            | Self::Steps => FeatureLevel(4),
            Self::History
            | Self::WorkersNamed
            | Self::Salt
            | Self::EncodedTextFound
            | Self::TransactionFollowsJobs
            | Self::TtlEndsByGroup
            | Self::JobsWaitForRoom
            | Self::FailedWaitsWithdrawn => FeatureLevel(5),
            Self::JobKeys
            | Self::UnreachedPassedOver
            | Self::NamesHashed
            | Self::JobsDated
            | Self::DeadChildrenRemoved
            | Self::RetentionRaised => FeatureLevel(6),
            Self::MessagesReceivable | Self::KeyLimitRaised | Self::ShardsSpread => FeatureLevel(7),
            Self::ReceivesNotReserved
            | Self::CrashesLimited
            | Self::DeadLettersExpire
            | Self::WorkersListed => FeatureLevel(8),
            Self::EventsKept
            | Self::ChildBodiesChecked
            | Self::TenantsKeptApart
            | Self::UnreadMessagesKept
            | Self::AbandonedChildrenSkipped
            | Self::BystandersGoOn
            | Self::LibraryKeysKept
            | Self::KeysUnlimited
            | Self::DowntimeCounted
            | Self::BackupsBlanked
            | Self::ResultsStoredOnce
            | Self::ShownTextFound
            | Self::PrefixesAndRateLimits
            | Self::SuspectsRunAlone
            | Self::StopsExcused
            | Self::CrashesSlowGroups
            | Self::NacksBackOff
            | Self::RepeatedLocksRefused
            | Self::OwnLeasesRenewed
            | Self::NestedLocksSearched
            | Self::SlotsMixed
            | Self::FillTickets
            | Self::GroupsRetriedSingly
            | Self::HashFieldsUnlimited
            | Self::HashPages
            | Self::HashFieldsSelected
            | Self::UnchangedWritesUnlogged
            | Self::ScanCursorsPrivate
            | Self::OwnTransactionsStrict => FeatureLevel(9),
        }
    }
}

impl FeatureLevel {
    /// The level with which the log of a shard begins.
    pub const FIRST: Self = Self(1);
    /// The lowest level at which this release runs a cluster: that of the previous release. Data
    /// of a lower level rises to it with the first new log entry.
    pub const FLOOR: Self = Self(8);
    /// The highest level that this release supports.
    pub const NEWEST: Self = Self(9);

    /// Returns true if the change is in effect at this level.
    #[must_use]
    pub const fn has(self, change: LevelChange) -> bool {
        self.0 >= change.level().0
    }

    /// The most that the keys of one shard may take, whatever `store-max-memory` says.
    #[must_use]
    pub const fn store_max_bytes(self) -> u64 {
        if self.has(LevelChange::KeyLimitRaised) { STORE_MAX } else { STORE_MAX_AT_LEVEL_6 }
    }

    /// Returns true if this release knows the rules and formats of the level.
    #[must_use]
    pub fn is_supported(self) -> bool {
        (Self::FIRST..=Self::NEWEST).contains(&self)
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

impl core::fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.0.fmt(f)
    }
}

wire_struct! {
    /// The feature levels of a node, which it announces when it connects to another node.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct NodeLevels {
        /// The highest level of the node's release.
        pub supported: FeatureLevel,
        /// The highest level to which the node lets the cluster rise (`--max-feature-level`).
        pub allowed: FeatureLevel,
    }
}

impl NodeLevels {
    /// The levels of this release without `--max-feature-level`.
    pub const NEWEST: Self = Self { supported: FeatureLevel::NEWEST, allowed: FeatureLevel::NEWEST };
}
