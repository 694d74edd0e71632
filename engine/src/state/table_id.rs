//! The tables of the replicated state: their numbers, their order, and their feature levels.
//!
//! Invariants:
//! - Snapshots contain the tables in the order of this list, and digests depend on the numbers. So
//!   the entries of a released level never change.
//! - Within a part of the state, each table precedes those that refer to it.

use quorate_protocol::database::Database;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};

macro_rules! table_ids {
    ($($name:ident = $number:literal $(since $change:ident)?,)*) => {
        /// Identifies a table. IDs compare by their order in a snapshot.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum TableId {
            $($name,)*
        }

        impl TableId {
            /// The number that precedes the rows in a snapshot, and is the seed of their hashes.
            #[must_use]
            pub const fn number(self) -> u64 {
                match self {
                    $(Self::$name => $number,)*
                }
            }

            #[must_use]
            pub fn from_number(number: u64) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Returns true if the snapshots of this level contain the table.
            #[must_use]
            pub fn exists_at(self, level: FeatureLevel) -> bool {
                match self {
                    $(Self::$name => true $(&& level.has(LevelChange::$change))?,)*
                }
            }
        }
    };
}

table_ids! {
    Downtime = 901 since DowntimeCounted,
    RestoreSkip = 902 since DowntimeCounted,

    Users = 801 since Users,
    UsersVersion = 802 since Users,
    ConfirmedUsers = 803 since Users,
    UserChanges = 804 since Users,

    Members = 206,
    RetiredDirectories = 208,
    Nodes = 201,
    ClusterLevel = 207,
    PlacementRules = 209 since Zones,
    MemberSettings = 210 since SettingsCompared,
    Spread = 211 since ShardsSpread,

    NodeSessions = 301,
    ClientSessions = 302,
    OpenedClientSessions = 303,
    ClientUsers = 304 since Users,
    ClientReporters = 305 since FewerIdleWrites,
    ConnectedClients = 306 since FewerIdleWrites,

    ConfirmedReplies = 101,
    ExecutedRequests = 102,

    LastToken = 503,
    LockHolds = 501,
    LockWaits = 502,
    LockDisconnects = 504,
    UnfinishedGrants = 505,
    TokenTimes = 506 since Ages,

    Keys = 401,
    Keys1 = 411 since Databases,
    Keys2 = 412 since Databases,
    Keys3 = 413 since Databases,
    Keys4 = 414 since Databases,
    Keys5 = 415 since Databases,
    Keys6 = 416 since Databases,
    Keys7 = 417 since Databases,
    Keys8 = 418 since Databases,
    Keys9 = 419 since Databases,
    Keys10 = 420 since Databases,
    Keys11 = 421 since Databases,
    Keys12 = 422 since Databases,
    Keys13 = 423 since Databases,
    Keys14 = 424 since Databases,
    Keys15 = 425 since Databases,
    WallClock = 402,
    LastVersion = 403 since DowntimeCounted,

    QueueCounters = 607,
    Topics = 601,
    Groups = 603,
    Histories = 640 since History,
    LastServed = 612,
    MessageChunks = 609,
    Messages = 602,
    Deliveries = 610,
    UnreachedSessions = 643 since UnreachedPassedOver,
    Waiters = 604,
    Subscriptions = 605,
    Unanswered = 616,
    Answers = 615,
    PublisherIds = 606,
    Uniques = 611,
    Ttls = 614,
    QueueDisconnects = 608,
    AnsweredRedrives = 613,
    Sweeps = 617,
    TopicCommands = 618 since TopicCommandsReplyLast,
    LongerTtls = 619 since DuplicateExtendsTtl,
    AbortedConnections = 620 since ClusterFaultsNotCounted,
    MessageTimes = 621 since Ages,
    Reasons = 622 since Jobs,
    Throttles = 623 since Throttles,
    SuspectHolds = 624 since SuspectsLinger,
    PublisherIdSweeps = 625 since QueueLimitsRaised,
    Backfills = 626 since QueueLimitsRaised,
    TenantsServed = 627 since Tenants,
    Tenants = 628 since Tenants,
    TenantScans = 629 since Tenants,
    DurableJobs = 630 since Steps,
    StepEntries = 631 since Steps,
    EndedDurableJobs = 632 since Steps,
    AbandonedJobs = 655 since AbandonedChildrenSkipped,
    JobHold = 633 since JobsWaitForRoom,
    JobsWithKeys = 641 since JobKeys,
    EndedJobsWithKeys = 642 since JobKeys,
    HashedIds = 644 since NamesHashed,
    HashedIdSweeps = 645 since NamesHashed,
    ClockChanges = 646 since JobsDated,
    Crashes = 647 since CrashesLimited,
    WorkerReservations = 648 since CrashesLimited,
    DeadLetterPasses = 649 since DeadLettersExpire,
    Workers = 650 since WorkersListed,
    EventPause = 651 since EventsKept,
    Survivals = 660 since SuspectsRunAlone,

    Scripts = 701,
}

impl TableId {
    /// The table with the keys of a database.
    #[must_use]
    pub fn of_keys(database: Database) -> Self {
        let Some(after_first) = database.slot().checked_sub(1) else { return Self::Keys };
        Self::from_number(Self::Keys1.number() + after_first as u64).expect("each database has a table")
    }

    /// The inverse of `of_keys`.
    #[must_use]
    pub fn database(self) -> Option<Database> {
        Database::new((self as usize).checked_sub(Self::Keys as usize)?)
    }
}
