//! The commands that fill each table. `filled_shard.rs` explains the scripts.

use quorate_engine::state::table_id::TableId;

#[derive(Clone, Copy, PartialEq)]
pub(super) struct Fill {
    /// The commands that run once, before the items.
    pub(super) first: &'static str,
    /// The commands that create one item.
    pub(super) item: &'static str,
    /// The commands that run once, after the items.
    pub(super) last: &'static str,
}

const fn items(item: &'static str) -> Fill {
    Fill { first: "", item, last: "" }
}

const fn after(first: &'static str, item: &'static str) -> Fill {
    Fill { first, item, last: "" }
}

/// Short rows show the memory of trees and indexes best.
pub(super) const SHORT_KEYS: Fill = items("SET # v");
pub(super) const KEYS: Fill = items("SET # %; SET #e % PX 9000000; SET #a v PXAT 4000000000000");
pub(super) const EXPIRING_KEYS: Fill = items("SET # v PX ~");
pub(super) const HASHES: Fill = items("HSET # a % b v; HSET h? # v");
pub(super) const LOCKS: Fill = items("LOCK # OWNER o# TTL 9000000; LOCK #s SHARED");
pub(super) const LOCK_WAITS: Fill = items("LOCK # OWNER o TTL 9000000; CONNECT; LOCK # WAIT ~");
pub(super) const SESSIONS: Fill = after("SET k v", "SESSION; INCR n; GETSET k %");
pub(super) const TOPICS: Fill =
    items("QSET # DLQ d# RATE 9 9000000 HISTORY 9 9000000; PUB # m; FETCH # LEASE ~");
pub(super) const MESSAGES: Fill = items("PUB t? %; PUB t? % HEADER h # KEY # TENANT # UNIQUE #");
pub(super) const BACKLOG: Fill = Fill { last: "FILE", ..items("PUB t? %") };
pub(super) const OPTIONS_IN_FILES: Fill = Fill { last: "FILE", ..items("PUB t? m UNIQUE # TTL ~") };
pub(super) const NAMES: Fill = Fill { last: "FILE", ..items("PUB t m NAME #") };
pub(super) const ENDED_NAMES: Fill = after("QSET t DEDUP 9000000", "PUB t m NAME #; FETCH t; ACK t ^");
pub(super) const LONGER_TTLS: Fill =
    after("QSET t DEDUP 9000000", "PUB t m ID # TTL 9000000 DELAY ~; PUB t m ID # TTL 99000000");
pub(super) const DELAYED_JOBS: Fill = Fill { last: "FILE", ..items("PUB t? m DELAY 9000000") };
pub(super) const ORDERED_JOBS: Fill =
    Fill { last: "FILE", ..items("PUB t m KEY #; PUB t m KEY #; FETCH t LEASE 9000000") };
pub(super) const FAILED_JOBS: Fill = items("PUB t m; FETCH t; NACK t ^ DELAY ~ REASON #");
pub(super) const DEAD_LETTERS: Fill = items("PUB t % KEY # TENANT #; FETCH t; NACK t ^ DEAD REASON #");
pub(super) const TENANTS: Fill = Fill {
    first: "QSET t TENANT * RATE 9 9000000",
    item: "PUB t m TENANT #; FETCH t LEASE 9000000",
    last: "FILE",
};
pub(super) const EVENTS: Fill = Fill {
    first: "QSET t HISTORY 9000000 9000000 DEDUP 1",
    item: "PUB t % NAME #; FETCH t; ACK t ^ RESULT # HISTORY",
    last: "FILE",
};
pub(super) const SLEEPING_JOBS: Fill = items(
    "PUB t m; FETCH t; QSTEP t ^ # %; QSTEP t ^ s v; QSIGNAL t $ # v INBOX; \
     SET #p v JOB t $; PUB c m PARENT t ^ c; QWAIT t ^ SIGNAL s TIMEOUT ~",
);
pub(super) const WAITERS: Fill = items("CONNECT; FETCH t? BLOCK ~");
pub(super) const SUBSCRIBERS: Fill =
    items("CONNECT; SUB # PREFETCH 2 LEASE 9000000; PUB # m; PUB # m; ACK # $");
pub(super) const WORKERS: Fill = items("CONNECT; QSERVE # host:1 8");
pub(super) const SILENT_SUBSCRIBERS: Fill = items("CONNECT; SUB # PREFETCH 1 LEASE 10; PUB # m");

/// How a table can become large.
pub(super) enum Growth {
    /// These fills give it a row for each item.
    By(&'static [Fill]),
    /// It has the code of another table.
    Like(TableId),
    /// A limit keeps it small, or its rows stand for work that the next log entries finish.
    Little,
}

/// A new table needs an arm here.
pub(super) fn growth(table: TableId) -> Growth {
    use Growth::{By, Like, Little};
    use TableId as T;
    match table {
        T::Keys => By(&[SHORT_KEYS, KEYS, EXPIRING_KEYS, HASHES]),
        T::Keys1 | T::Keys2 | T::Keys3 | T::Keys4 | T::Keys5 | T::Keys6 | T::Keys7 | T::Keys8 => {
            Like(T::Keys)
        }
        T::Keys9 | T::Keys10 | T::Keys11 | T::Keys12 | T::Keys13 | T::Keys14 | T::Keys15 => Like(T::Keys),
        T::LockHolds => By(&[LOCKS]),
        T::LockWaits => By(&[LOCK_WAITS]),
        T::ClientSessions
        | T::ClientUsers
        | T::ConnectedClients
        | T::ConfirmedReplies
        | T::ExecutedRequests => By(&[SESSIONS]),
        T::Topics | T::Groups | T::Histories | T::Throttles => By(&[TOPICS]),
        T::Messages => By(&[MESSAGES, DEAD_LETTERS]),
        T::MessageChunks => By(&[BACKLOG, EVENTS]),
        T::Deliveries => By(&[DELAYED_JOBS]),
        T::LastServed => By(&[ORDERED_JOBS]),
        T::Crashes | T::Survivals => Like(T::Reasons),
        T::Reasons => By(&[FAILED_JOBS]),
        T::PublisherIds => By(&[NAMES]),
        T::HashedIds => By(&[ENDED_NAMES]),
        T::Uniques | T::Ttls => By(&[OPTIONS_IN_FILES]),
        T::LongerTtls => By(&[LONGER_TTLS]),
        T::Tenants | T::TenantsServed => By(&[TENANTS]),
        T::DurableJobs | T::StepEntries | T::JobsWithKeys => By(&[SLEEPING_JOBS]),
        T::EndedJobsWithKeys | T::AbandonedJobs => Like(T::JobsWithKeys),
        T::Waiters => By(&[WAITERS]),
        T::Subscriptions | T::Answers => By(&[SUBSCRIBERS]),
        T::Workers => By(&[WORKERS]),
        T::Unanswered => By(&[SILENT_SUBSCRIBERS]),
        // At most some rows for each node or user.
        T::Users | T::ConfirmedUsers | T::UserChanges | T::Members | T::RetiredDirectories | T::Nodes => {
            Little
        }
        T::MemberSettings | T::NodeSessions | T::ClientReporters | T::UnreachedSessions => Little,
        // Single rows, and tables with a limit of bytes or rows.
        T::UsersVersion | T::ClusterLevel | T::PlacementRules | T::OpenedClientSessions | T::LastToken => {
            Little
        }
        T::WallClock | T::QueueCounters | T::JobHold | T::TokenTimes | T::MessageTimes | T::Scripts => Little,
        T::ClockChanges | T::EventPause | T::Spread => Little,
        T::Downtime | T::RestoreSkip | T::LastVersion => Little,
        // Unfinished work.
        T::LockDisconnects | T::UnfinishedGrants | T::QueueDisconnects | T::AbortedConnections => Little,
        T::AnsweredRedrives | T::Sweeps | T::TopicCommands | T::PublisherIdSweeps | T::Backfills => Little,
        T::TenantScans | T::SuspectHolds | T::EndedDurableJobs | T::HashedIdSweeps => Little,
        T::WorkerReservations | T::DeadLetterPasses => Little,
    }
}
