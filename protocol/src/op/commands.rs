//! Declares each replicated command, together with its description.
//!
//! A new command needs its entry here, its row with a parser in `command/table.rs`, and its effect
//! in `engine/src/state`. The build fails without any of them.

use core::slice;

use bytes::Bytes;

use super::description::{Change, Description, Merge, Names, Place, Takes, Wait, change, read, write};
use super::hashes::{HashChange, HashQuery, HashRead, HashWrite, StoredFields};
use super::history::{FindName, FindTenantName, ForgetNames, ListEvents};
use super::jobs::{AwaitJob, GetJob, JobFilter, JobIds, JobsPage, Pause};
use super::keys::{
    Append, BitCount, Copy, DelEx, Expire, ExpireAt, ExpireTime, Expiry, Fence, FencedSet, FillV, GetBit,
    GetEx, GetRange, Incr, IncrByFloat, JobSet, MSet, Rename, Scan, Set, SetBit, SetRange, Ttl, When,
};
use super::list_page::ListPage;
use super::locks::{Downgrade, KeepAlive, ListLocks, Lock, Renew, Unlock};
use super::members::MemberOp;
use super::prefixes::GetPrefix;
use super::queues::{
    Ack, Extend, Fetch, Group, GroupAdd, ListLeases, ListTopics, Nack, Peek, Pub, QSet, Receipt, Serve, Sub,
};
use super::rate_limit::RateLimit;
use super::scripts::{Reserve, SaveScript};
use super::steps::{AwaitEntries, ListEntries, ListNewEntries, Reopen, SetEntry, Spawn};
use super::tenants::{ListTenants, SetTenant};
use super::users::SetUser;
use super::waiting_reads::WaitingRead;
use super::write_proof::Done;
use crate::database::Database;
use crate::feature_level::{FeatureLevel, LevelChange};
use crate::limits::{NAME_MAX, USER_CHANGE_TIMEOUT, USER_PATTERN_BYTES_MAX};
use crate::placement::LeaderChoice;
use crate::resources::Demand::{self, Adds, Frees, Little};
use crate::wire::{Malformed, Wire};
use crate::{wire_enum, wire_struct};
use Names::{AllKeys, AllLocks, AllTopics, Cluster, Key, Keys, Topic, TwoKeys};
use Place::{Answers, BeforeAnswer, InOrder, Releases, Renews};
use Wait::{ForChange, ForNodes, ForTurn};

const FLOOR: FeatureLevel = FeatureLevel::FLOOR;
/// The tag of `Op::Multi`: the first byte of its encoding.
const MULTI_TAG: u8 = 57;

/// The level of a command that may have one of the options ISOLATE, ALONE and SHARED.
const fn isolation_level(has_option: bool) -> FeatureLevel {
    if has_option { LevelChange::SuspectsRunAlone.level() } else { FLOOR }
}

fn ack_level(op: &Ack) -> FeatureLevel {
    if op.kept_ms > 0 { LevelChange::ResultsStoredOnce.level() } else { FLOOR }
}

fn hash_read_level(op: &HashRead) -> FeatureLevel {
    if op.query.page().is_some() { LevelChange::HashPages.level() } else { FLOOR }
}

fn lock_level(op: &Lock) -> FeatureLevel {
    if op.within.is_empty() { FLOOR } else { LevelChange::NestedLocksSearched.level() }
}

fn retry_level(op: &JobIds) -> FeatureLevel {
    if op.group.is_some() { LevelChange::GroupsRetriedSingly.level() } else { FLOOR }
}

fn set_level(op: &Set) -> FeatureLevel {
    if matches!(op.when, When::Ticket(_)) { LevelChange::FillTickets.level() } else { FLOOR }
}

/// Declares `Op`. An entry is `Variant(arguments) = tag, "ROW", level, takes => description;`,
/// where ROW is the name of a row in the command table. In `takes`, the arguments are mutable.
///
/// The name of each group becomes a pattern that matches its variants. With these, a `match` that
/// executes one group can pass over the others without a wildcard, and so cannot miss a command.
macro_rules! commands {
    ($($(#[$group_doc:meta])* $group:ident {$(
        $(#[$doc:meta])*
        $variant:ident $(($arguments:ident: $type:ty))? = $tag:literal, $row:literal, $level:expr,
            $takes:expr => $description:expr;
    )*})*) => {
        wire_enum! {
            /// A command. Its tag is part of the log format, and is never used again.
            #[derive(Debug, Clone, PartialEq, Eq)]
            pub enum Op { $($($(#[$doc])* $variant $(($arguments: $type))? = $tag,)*)* }
        }

        $(
            $(#[$group_doc])*
            #[macro_export]
            macro_rules! $group { () => { $(Op::$variant { .. })|* } }
        )*

        #[allow(unused_variables, reason = "not every entry needs its arguments")]
        impl Op {
            /// The rows of the command table that the entries name.
            pub(crate) const ROWS: &[&str] = &[$($($row,)*)*];

            /// The name of the command. If several commands have this form, it is the main one.
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self { $($(Self::$variant { .. } => $row,)*)* }
            }

            /// The level that the command needs with these options, at least the floor. A node
            /// refuses the command until the cluster has this level.
            #[must_use]
            pub fn level(&self) -> FeatureLevel {
                match self { $($(Self::$variant $(($arguments))? => $level,)*)* }
            }

            #[inline(always)]
            pub(crate) fn takes(&mut self) -> Takes<'_, Self> {
                match self { $($(Self::$variant $(($arguments))? => $takes,)*)* }
            }

            // Inlined, so that each caller computes only the fields that it reads.
            #[inline(always)]
            pub(super) fn describe(&self) -> Description<'_, Self> {
                match self { $($(Self::$variant $(($arguments))? => $description,)*)* }
            }
        }
    };
}

commands! {
    /// A pattern for the commands that read keys.
    key_read {
        /// Reads a key.
        Get(key: Bytes) = 32, "GET", FLOOR, Takes::Key(key) => read(Key(key)).in_multi().large_reply(true);
        /// Returns the value and the version of a key.
        GetV(key: Bytes) = 58, "GETV", FLOOR, Takes::Key(key) =>
            read(Key(key)).in_multi().uses_version(true).large_reply(true);
        /// GETV with FILL: if the key is missing, one client must write it, and the others wait.
        FillV(op: FillV) = 61, "GETV", FLOOR, Takes::Key(&mut op.key) =>
            fill(op);
        /// GETV with FILL and TICKET: the client that must write the key gets a ticket for its SET.
        FillWithTicket(op: FillV) = 140, "GETV", LevelChange::FillTickets.level(), Takes::Key(&mut op.key) =>
            fill(op);
        /// GETV with AFTER: waits until the key has another version.
        GetVAfter(op: WaitingRead) = 83, "GETV", FLOOR, Takes::Key(&mut op.name) =>
            read(Key(&op.name)).needs_leader().waits(ForChange, op.wait_ms).large_reply(true);
        /// Reads keys.
        MGet(keys: Vec<Bytes>) = 40, "MGET", FLOOR, Takes::Keys(keys) =>
            read(Keys(keys, Op::MGet, Merge::ByKey)).in_multi().large_reply(true);
        /// Returns a part of a value.
        GetRange(op: GetRange) = 47, "GETRANGE", FLOOR, Takes::Key(&mut op.key) =>
            read(Key(&op.key)).in_multi().large_reply(true);
        /// Reads a bit of a value.
        GetBit(op: GetBit) = 74, "GETBIT", FLOOR, Takes::Key(&mut op.key) => read(Key(&op.key)).in_multi();
        /// Counts the bits of a value that are 1.
        BitCount(op: BitCount) = 75, "BITCOUNT", FLOOR, Takes::Key(&mut op.key) =>
            read(Key(&op.key)).in_multi();
        /// Returns the length of a value.
        Strlen(key: Bytes) = 46, "STRLEN", FLOOR, Takes::Key(key) => read(Key(key)).in_multi();
        /// Returns the type of a key.
        Type(key: Bytes) = 49, "TYPE", FLOOR, Takes::Key(key) => read(Key(key)).in_multi();
        /// Says how Redis would store a value.
        Encoding(key: Bytes) = 76, "OBJECT", FLOOR, Takes::Key(key) => read(Key(key)).in_multi();
        /// Returns the memory of a key.
        MemoryUsage(key: Bytes) = 77, "MEMORY", FLOOR, Takes::Key(key) => read(Key(key)).in_multi();
        /// Returns the remaining time of a key.
        Ttl(op: Ttl) = 38, "TTL", FLOOR, Takes::Key(&mut op.key) => read(Key(&op.key)).in_multi();
        /// Returns the deadline of a key as a date.
        ExpireTime(op: ExpireTime) = 51, "EXPIRETIME", FLOOR, Takes::Key(&mut op.key) =>
            read(Key(&op.key)).in_multi();
        /// Counts the keys that exist.
        Exists(keys: Vec<Bytes>) = 35, "EXISTS", FLOOR, Takes::Keys(keys) =>
            read(Keys(keys, Op::Exists, Merge::Sum)).in_multi();
        /// Returns the versions of keys, with which EXEC later detects changes.
        Versions(keys: Vec<Bytes>) = 56, "WATCH", FLOOR, Takes::Nothing =>
            read(Keys(keys, Op::Versions, Merge::ByKey));
        /// The replies to a GET of each key. Unlike MGET, it has an error for a hash.
        Gets(keys: Vec<Bytes>) = 98, "GET", FLOOR, Takes::Nothing =>
            read(Keys(keys, Op::Gets, Merge::ByKey)).large_reply(true);
        /// Returns a value of any type as it is stored, its version, and 1 if it is a hash. For a
        /// large hash, the reply is that of `StoredFields` without any field.
        Stored(key: Bytes) = 99, "GETV", FLOOR, Takes::Nothing =>
            read(Key(key)).in_multi().large_reply(true);
        /// Like `Stored`. If the value is only a part of a hash, two numbers follow: how many more
        /// fields the hash has, and its size.
        StoredFields(op: StoredFields) = 150, "GETV", LevelChange::HashFieldsSelected.level(), Takes::Nothing =>
            read(Key(&op.key)).in_multi().large_reply(true).holds(op.fields.as_deref().map_or(0, list_bytes));
        /// Reads a hash.
        HashRead(op: HashRead) = 100, "HGET", hash_read_level(op), Takes::Key(&mut op.key) =>
            read(Key(&op.key)).in_multi().large_reply(!op.query.is_number()).holds(query_bytes(&op.query));
        /// Returns a hash and its version.
        HashGetV(key: Bytes) = 101, "HGETV", FLOOR, Takes::Key(key) =>
            read(Key(key)).in_multi().uses_version(true).large_reply(true);
        /// HGETV with AFTER: waits until the key has another version.
        HashGetVAfter(op: WaitingRead) = 102, "HGETV", FLOOR, Takes::Key(&mut op.name) =>
            read(Key(&op.name)).needs_leader().waits(ForChange, op.wait_ms).large_reply(true);
        /// Counts the keys of database 0.
        DbSize = 52, "DBSIZE", FLOOR, Takes::Database(Op::DbSizeOf) => read(AllKeys(Merge::Sum));
        /// Counts the keys of another database.
        DbSizeOf(database: Database) = 103, "DBSIZE", FLOOR, Takes::Nothing => read(AllKeys(Merge::Sum));
        /// Lists the keys that match a pattern. The client's node reads them as pages of SCAN.
        Keys(op: Scan) = 104, "KEYS", FLOOR, Takes::Scan(op) =>
            list(AllKeys(Merge::Concatenate), op.pattern.as_ref());
        /// KEYS in one step, as nodes of earlier releases send it.
        KeysAtOnce(pattern: Bytes) = 53, "KEYS", FLOOR, Takes::Nothing =>
            list(AllKeys(Merge::Concatenate), Some(pattern));
        /// Lists keys page by page.
        Scan(op: Scan) = 54, "SCAN", FLOOR, Takes::Scan(op) =>
            list(Names::KeysFrom(op.cursor), op.pattern.as_ref());
    }

    /// A pattern for the commands that write keys.
    key_write {
        /// Writes a key.
        Set(op: Set) = 33, "SET", set_level(op), Takes::Key(&mut op.key) => set(op);
        /// Writes a key only while a lock is held with a certain fencing token.
        FencedSet(op: FencedSet) = 65, "SET", FLOOR, Takes::Key(&mut op.set.key) =>
            set(&op.set).fence(Some(&op.fence)).holds(op.fence.lock.len());
        /// Writes a key that belongs to a job.
        JobSet(op: JobSet) = 121, "SET", FLOOR, Takes::Key(&mut op.set.key) =>
            set(&op.set).of_job_in(&op.job.topic).holds(op.job.topic.len());
        /// Writes keys.
        MSet(op: MSet) = 41, "MSET", FLOOR, Takes::Pairs(op) =>
            write(Names::Pairs(op), Demand::Keys, InOrder)
                .blind(true)
                .in_multi()
                .done(if op.absent { Done::Int(1) } else { Done::Ok });
        /// Appends to the value of a key.
        Append(op: Append) = 42, "APPEND", FLOOR, Takes::Key(&mut op.key) =>
            change(Key(&op.key), Change::Append(&op.value)).blind(true).in_multi().done(Done::Always);
        /// Overwrites a part of a value. With an empty part it changes nothing, as in Redis.
        SetRange(op: SetRange) = 43, "SETRANGE", FLOOR, Takes::Key(&mut op.key) =>
            change(Key(&op.key), Change::Overwrite(op.offset, &op.value))
                .blind(true)
                .in_multi()
                .done(if op.value.is_empty() { Done::Never } else { Done::Always });
        /// Writes a bit of a value.
        SetBit(op: SetBit) = 73, "SETBIT", FLOOR, Takes::Key(&mut op.key) =>
            change(Key(&op.key), Change::Bit(op.offset)).in_multi().done(Done::Always);
        /// Adds to the integer at a key.
        Incr(op: Incr) = 36, "INCRBY", FLOOR, Takes::Key(&mut op.key) =>
            change(Key(&op.key), Change::Add(op.by)).in_multi().done(Done::Always);
        /// Adds to the decimal number at a key.
        IncrByFloat(op: IncrByFloat) = 72, "INCRBYFLOAT", FLOOR, Takes::Key(&mut op.key) =>
            change(Key(&op.key), Change::AddFloat(&op.by)).in_multi().done(Done::Always).holds(op.by.len());
        /// Counts a call against a rate limit, unless it refuses the call.
        RateLimit(op: RateLimit) = 131, "RATELIMIT", LevelChange::PrefixesAndRateLimits.level(), Takes::Key(&mut op.key) =>
            change(Key(&op.key), Change::SetUpTo(RateLimit::VALUE_BYTES_MAX));
        /// Renames a key.
        Rename(op: Rename) = 70, "RENAME", FLOOR, Takes::TwoKeys(&mut op.from, &mut op.to) =>
            change(TwoKeys(&op.from, &op.to), Change::MoveFrom(&op.from))
                .blind(true)
                .in_multi()
                .done(if op.absent { Done::Int(1) } else { Done::Ok });
        /// Copies a key.
        Copy(op: Copy) = 71, "COPY", FLOOR, Takes::Copy(op) =>
            change(TwoKeys(&op.from, &op.to), Change::CopyFrom(&op.from)).blind(true).in_multi().done(Done::Int(1));
        /// Reads a key and changes its deadline. With PERSIST, the reply does not show whether the
        /// key had one.
        GetEx(op: GetEx) = 45, "GETEX", FLOOR, Takes::Key(&mut op.key) =>
            change(Key(&op.key), Change::Deadline)
                .in_multi()
                .large_reply(true)
                .done(if op.expiry == Expiry::Never { Done::Never } else { Done::Value });
        /// Sets the remaining time of a key.
        Expire(op: Expire) = 37, "EXPIRE", FLOOR, Takes::Key(&mut op.key) =>
            change(Key(&op.key), Change::Deadline).blind(true).in_multi().done(Done::Int(1));
        /// Sets the deadline of a key as a date.
        ExpireAt(op: ExpireAt) = 50, "EXPIREAT", FLOOR, Takes::Key(&mut op.key) =>
            change(Key(&op.key), Change::Deadline).blind(true).in_multi().done(Done::Int(1));
        /// Removes the deadline of a key.
        Persist(key: Bytes) = 48, "PERSIST", FLOOR, Takes::Key(key) =>
            change(Key(key), Change::Deadline).blind(true).in_multi().done(Done::Int(1));
        /// Deletes keys.
        Del(keys: Vec<Bytes>) = 34, "DEL", FLOOR, Takes::Keys(keys) =>
            change(Keys(keys, Op::Del, Merge::Sum), Change::Remove).blind(true).in_multi();
        /// Deletes a key if its value meets a condition.
        DelEx(op: DelEx) = 78, "DELEX", FLOOR, Takes::Key(&mut op.key) =>
            change(Key(&op.key), Change::Remove)
                .blind(op.when.value().is_none())
                .in_multi()
                .done(Done::Int(1))
                .holds(length(op.when.value()));
        /// Reads a key and deletes it.
        GetDel(key: Bytes) = 44, "GETDEL", FLOOR, Takes::Key(key) =>
            change(Key(key), Change::Remove).in_multi().large_reply(true).done(Done::Value);
        /// Changes a hash.
        HashWrite(op: HashWrite) = 105, "HSET", FLOOR, Takes::Key(&mut op.key) => hash_write(op);
        /// Moves a key to another database.
        Move(op: Copy) = 106, "MOVE", FLOOR, Takes::Copy(op) =>
            change(TwoKeys(&op.from, &op.to), Change::MoveFrom(&op.from)).in_multi().done(Done::Int(1));
        /// Deletes the keys of database 0.
        FlushDb = 55, "FLUSHDB", FLOOR, Takes::Database(Op::FlushDbOf) =>
            change(AllKeys(Merge::AllOk), Change::Remove);
        /// Deletes the keys of another database.
        FlushDbOf(database: Database) = 107, "FLUSHDB", FLOOR, Takes::Nothing =>
            change(AllKeys(Merge::AllOk), Change::Remove);
        /// Deletes the keys of all databases.
        FlushAll = 108, "FLUSHALL", FLOOR, Takes::Nothing =>
            change(AllKeys(Merge::AllOk), Change::Remove);
    }

    /// A pattern for the reads that may name keys, and that only the leader can answer.
    leader_read {
        /// Shows which nodes cache a key.
        CacheInfo(key: Bytes) = 39, "CACHEINFO", FLOOR, Takes::Key(key) => read(Key(key)).needs_leader();
        /// QGET with WAIT: waits until a job is dead or gone, or has a result.
        AwaitJob(op: Box<AwaitJob>) = 110, "QGET", FLOOR, Takes::RightsAndKey(op) =>
            read(op.result.as_ref().map_or(Topic(&op.job.topic), |key| Names::TopicAndKey(&op.job.topic, key)))
                .needs_leader()
                .waits(ForChange, op.wait_ms)
                .large_reply(true)
                .holds(op.job.rights.bytes());
        /// Lists the keys of a prefix, or waits for their changes. Even without a time, it may wait
        /// for its index.
        GetPrefix(op: Box<GetPrefix>) = 132, "GETPREFIX", LevelChange::PrefixesAndRateLimits.level(),
            Takes::Key(&mut op.prefix) =>
            read(Names::Prefix(&op.prefix))
                .needs_leader()
                .waits(ForChange, op.wait_ms)
                .large_reply(true)
                .holds(op.prefix.len() + 8 * op.after.len());
        /// Reads and reserves the keys of scripts.
        Reserve(op: Box<Reserve>) = 89, "EVAL", FLOOR, Takes::Nothing =>
            read(Names::KeysOfShard(&op.keys))
                .delays_others()
                .needs_leader()
                .large_reply(true)
                .holds(list_bytes(&op.reserved));
        /// Ends the reservation that the connection has in the shard of this key.
        EndReservation(key: Bytes) = 90, "EVAL", FLOOR, Takes::Nothing =>
            read(Key(key)).needs_leader();
    }

    /// A pattern for the reads that name no key.
    other_read {
        /// Shows the holders and waiters of a lock.
        LockInfo(name: Bytes) = 4, "LOCKINFO", FLOOR, Takes::Nothing =>
            read(Names::Lock(name)).large_reply(true);
        /// LOCKINFO with AFTER: waits until the lock has other holders.
        LockInfoAfter(op: WaitingRead) = 84, "LOCKINFO", FLOOR, Takes::Nothing =>
            read(Names::Lock(&op.name)).needs_leader().waits(ForChange, op.wait_ms).large_reply(true);
        /// Checks whether a lock is held with a certain fencing token.
        CheckFence(fence: Fence) = 7, "FENCE", FLOOR, Takes::Nothing =>
            read(Names::Lock(&fence.lock)).in_multi().fence(Some(fence));
        /// Lets its transaction take effect only if no command fails.
        Strict = 109, "STRICT", FLOOR, Takes::Nothing =>
            read(Names::Transaction).for_all_users().in_multi();
        /// Lists the locks that are held.
        ListLocks(op: ListLocks) = 8, "LOCKS", FLOOR, Takes::Nothing =>
            list(AllLocks(Merge::Concatenate), op.pattern.as_ref());
        /// Lists the owners that wait for locks.
        LockWaits = 9, "LOCKWAITS", FLOOR, Takes::Nothing =>
            read(AllLocks(Merge::Concatenate)).large_reply(true);
        /// LOCKS with CURSOR.
        LocksPage(op: Box<ListPage>) = 85, "LOCKS", FLOOR, Takes::Nothing =>
            page(Names::LocksFrom(op.cursor.shard), op);
        /// LOCKWAITS with CURSOR.
        LockWaitsPage(op: Box<ListPage>) = 86, "LOCKWAITS", FLOOR, Takes::Nothing =>
            page(Names::LocksFrom(op.cursor.shard), op);
        /// QLIST with CURSOR.
        TopicsPage(op: Box<ListPage>) = 87, "QLIST", FLOOR, Takes::Nothing =>
            page(Names::TopicsFrom(op.cursor.shard), op);
        /// QSTATS with CURSOR.
        TopicStatsPage(op: Box<ListPage>) = 88, "QSTATS", FLOOR, Takes::Nothing =>
            page(Names::TopicsFrom(op.cursor.shard), op);
        /// Lists the workers.
        WorkersPage(op: Box<ListPage>) = 126, "QWORKERS", FLOOR, Takes::Nothing =>
            page(Names::TopicsFrom(op.cursor.shard), op);
        /// Describes a topic.
        QInfo(topic: Bytes) = 23, "QINFO", FLOOR, Takes::Nothing => read(Topic(topic));
        /// Lists topics.
        ListTopics(op: ListTopics) = 27, "QLIST", FLOOR, Takes::Nothing =>
            list(AllTopics(Merge::Concatenate), op.pattern.as_ref());
        /// Describes the topics with the most messages.
        TopicStats(op: ListTopics) = 81, "QSTATS", FLOOR, Takes::Nothing =>
            list(AllTopics(Merge::MostMessagesFirst), op.pattern.as_ref());
        /// Lists the leased messages of a topic, with their consumers.
        ListLeases(op: ListLeases) = 82, "QLEASES", FLOOR, Takes::Nothing =>
            read(Topic(&op.topic)).large_reply(true);
        /// Shows messages of a topic without delivering them.
        Peek(op: Peek) = 28, "PEEK", FLOOR, Takes::Nothing => read(Topic(&op.topic)).large_reply(true);
        /// PEEK with CURSOR.
        JobsPage(op: Box<JobsPage>) = 92, "PEEK", FLOOR, Takes::Rights(&mut op.rights) =>
            read(Topic(&op.topic))
                .large_reply(true)
                .holds(length(op.group.as_ref()) + op.rights.bytes() + op.filter.as_ref().map_or(0, JobFilter::bytes));
        /// Lists the tenants of a topic.
        ListTenants(op: Box<ListTenants>) = 111, "QTENANTS", FLOOR, Takes::Nothing =>
            read(Topic(&op.topic)).large_reply(true).holds(4 * NAME_MAX);
        /// Lists the entries of a job.
        ListEntries(op: ListEntries) = 113, "QSTEPS", FLOOR, Takes::Rights(&mut op.rights) =>
            read(Topic(&op.topic)).large_reply(true).holds(op.rights.bytes());
        /// QSTEPS with KNOWN.
        ListNewEntries(op: ListNewEntries) = 120, "QSTEPS", FLOOR, Takes::Rights(&mut op.list.rights) =>
            read(Topic(&op.list.topic)).large_reply(true).holds(op.list.rights.bytes());
        /// Describes a job.
        GetJob(op: GetJob) = 93, "QGET", FLOOR, Takes::Rights(&mut op.rights) =>
            read(Topic(&op.topic)).large_reply(true).holds(op.rights.bytes());
        /// Finds a job by its name.
        FindName(op: FindName) = 118, "QFIND", FLOOR, Takes::Nothing =>
            read(Topic(&op.topic)).holds(op.name.len());
        /// QFIND with TENANT.
        FindTenantName(op: Box<FindTenantName>) = 130, "QFIND", LevelChange::TenantsKeptApart.level(), Takes::Nothing =>
            read(Topic(&op.find.topic)).holds(op.find.name.len() + length(op.tenant.as_ref()));
        /// Lists the events in the history of a topic.
        ListEvents(op: Box<ListEvents>) = 119, "QHISTORY", FLOOR, Takes::Rights(&mut op.rights) =>
            read(Topic(&op.topic)).large_reply(true).holds(op.bytes());
        /// Reads the text of a script that the client's node does not know, by its SHA-1.
        ReadScript(sha: Bytes) = 67, "EVALSHA", FLOOR, Takes::Nothing =>
            read(Cluster).for_all_users().large_reply(true).holds(256);
        /// Says for each SHA-1 whether its script is stored.
        FindScripts(shas: Vec<Bytes>) = 68, "SCRIPT", FLOOR, Takes::Nothing =>
            read(Cluster).for_all_users().holds(list_bytes(shas));
    }

    /// A pattern for transactions, and for the commands that write anything but keys.
    other_write {
        /// Acquires a lock.
        Lock(op: Lock) = 1, "LOCK", lock_level(op),
            Takes::Owners(op.owner.as_mut_slice()) =>
            write(Names::Lock(&op.name), Adds, InOrder)
                .in_multi()
                .acquires()
                .within(&op.within)
                .waits(ForTurn, op.wait)
                .holds(op.name.len() + length(op.owner.as_ref()))
                .holds(op.within.iter().map(|outer| 40 + outer.lock.len()).sum());
        /// Releases a lock.
        Unlock(op: Unlock) = 2, "UNLOCK", FLOOR, Takes::Owners(op.owner.as_mut_slice()) =>
            held_lock(&op.name, op.owner.as_ref(), op.token, Releases { passes: op.token.is_some() });
        /// Extends the lease of a lock.
        Renew(op: Renew) = 3, "RENEW", FLOOR, Takes::Owners(op.owner.as_mut_slice()) =>
            held_lock(&op.name, op.owner.as_ref(), op.token, Renews { passes: op.token.is_some() });
        /// Makes an exclusive holder of a lock a shared one.
        Downgrade(op: Downgrade) = 5, "LOCK", FLOOR, Takes::Nothing =>
            write(Names::Lock(&op.name), Frees, InOrder);
        /// Extends the leases of all locks of certain owners.
        KeepAlive(op: KeepAlive) = 6, "KEEPALIVE", FLOOR, Takes::Owners(&mut op.owners) =>
            write(AllLocks(Merge::Sum), Frees, Renews { passes: true }).for_all_users().holds(list_bytes(&op.owners));
        /// Takes a lock away from all its holders.
        ForceUnlock(name: Bytes) = 10, "LOCKFORCE", FLOOR, Takes::Nothing =>
            write(Names::Lock(name), Frees, InOrder).forced();

        /// Publishes a message.
        Pub(op: Box<Pub>) = 16, "PUB", FLOOR, Takes::Nothing =>
            write(Topic(&op.topic), Adds, InOrder)
                .blind(true)
                .in_multi()
                .fence(op.fence.as_ref())
                .holds(op.stored_bytes().wrapping_add(length(op.id.as_ref())));
        /// Receives messages.
        Fetch(op: Fetch) = 17, "FETCH", isolation_level(op.isolates), Takes::Nothing =>
            write(Topic(&op.topic), Little, InOrder).in_multi().acquires().waits(ForTurn, op.block).large_reply(true);
        /// Acknowledges messages.
        Ack(op: Ack) = 18, "ACK", ack_level(op), Takes::Nothing => ack(op);
        /// Stores a step of a job.
        Step(op: Box<SetEntry>) = 114, "QSTEP", FLOOR, Takes::Nothing =>
            entry(op, BeforeAnswer(&op.topic, &op.receipt));
        /// Sends a signal to a job.
        Signal(op: Box<SetEntry>) = 115, "QSIGNAL", FLOOR, Takes::Rights(&mut op.rights) =>
            entry(op, InOrder).holds(op.rights.bytes());
        /// QSIGNAL with INBOX.
        AddToInbox(op: Box<SetEntry>) = 123, "QSIGNAL", FLOOR, Takes::Rights(&mut op.rights) =>
            entry(op, InOrder).holds(op.rights.bytes());
        /// Returns entries of a job, or lets the job wait for them.
        AwaitEntries(op: Box<AwaitEntries>) = 116, "QWAIT", FLOOR, Takes::Nothing =>
            write(Topic(&op.topic), Adds, BeforeAnswer(&op.topic, &op.receipt))
                .large_reply(true)
                .holds(list_bytes(op.awaited.names()));
        /// Discards the value of a receive or a signal.
        Reopen(op: Box<Reopen>) = 124, "QREOPEN", FLOOR, Takes::Rights(&mut op.rights) =>
            write(Topic(&op.topic), Frees, InOrder).holds(op.name.len() + op.rights.bytes());
        /// PUB with PARENT.
        Spawn(op: Box<Spawn>) = 117, "PUB", FLOOR, Takes::Nothing =>
            write(Names::ParentAndChild(&op.topic, &op.child.topic), Adds, BeforeAnswer(&op.topic, &op.receipt))
                .fence(op.child.fence.as_ref())
                .holds(op.child.stored_bytes().wrapping_add(2 * op.name.len()));
        /// Returns a message to its topic, so that it is delivered again.
        Nack(op: Box<Nack>) = 19, "NACK", FLOOR, Takes::Nothing =>
            delivery(&op.topic, &op.receipt, Answers(&op.topic, op.group.as_ref(), slice::from_ref(&op.receipt)))
                .holds(length(op.reason.as_ref()));
        /// Changes the time that a consumer has to acknowledge a message.
        Extend(op: Extend) = 24, "EXTEND", isolation_level(op.is_alone.is_some()), Takes::Nothing =>
            delivery(&op.topic, &op.receipt, Renews { passes: op.receipt.attempt.is_some() });
        /// Subscribes to a topic.
        Sub(op: Sub) = 20, "SUB", isolation_level(op.isolates), Takes::Nothing =>
            write(Topic(&op.topic), Little, InOrder).acquires();
        /// Declares a worker.
        Serve(op: Box<Serve>) = 127, "QSERVE", FLOOR, Takes::Nothing =>
            write(Topic(&op.topic), if op.slots == 0 { Frees } else { Little }, InOrder).acquires();
        /// Ends a subscription.
        Unsub(op: Group) = 21, "UNSUB", FLOOR, Takes::Nothing =>
            write(Topic(&op.topic), Frees, InOrder).needs_session(true);
        /// Changes the settings of a topic.
        QSet(op: Box<QSet>) = 22, "QSET", FLOOR, Takes::Nothing =>
            write(op.dlq.as_ref().map_or(Topic(&op.topic), |dlq| Names::TwoTopics(&op.topic, dlq)), op.demand(), InOrder)
                .whole_topic(op.max_deliver.is_some() || op.dlq.is_some())
                .holds(256);
        /// QSET with TENANT.
        SetTenant(op: Box<SetTenant>) = 112, "QSET", FLOOR, Takes::Nothing =>
            write(Topic(&op.topic), Adds, InOrder).whole_topic(op.tenant.is_none()).holds(512);
        /// Removes jobs in any state.
        RemoveJobs(op: JobIds) = 94, "QREMOVE", FLOOR, Takes::Rights(&mut op.rights) =>
            jobs(op, Frees);
        /// Makes delayed jobs and dead letters ready.
        RetryJobs(op: JobIds) = 95, "QRETRY", retry_level(op), Takes::Rights(&mut op.rights) =>
            jobs(op, Adds);
        /// Stops the deliveries of a topic or a group.
        Pause(op: Pause) = 96, "QPAUSE", FLOOR, Takes::Nothing =>
            write(Topic(&op.topic), Adds, InOrder).holds(256 + length(op.group.as_ref().or(op.tenant.as_ref())));
        /// Ends a pause. A full node accepts this, because consumers free its space.
        Resume(op: Pause) = 97, "QRESUME", FLOOR, Takes::Nothing =>
            write(Topic(&op.topic), Frees, InOrder).holds(length(op.group.as_ref().or(op.tenant.as_ref())));
        /// Adds a consumer group to a topic.
        GroupAdd(op: GroupAdd) = 25, "GROUPADD", FLOOR, Takes::Nothing =>
            write(Topic(&op.topic), Adds, InOrder).whole_topic(op.from_start);
        /// Removes a consumer group.
        GroupDel(op: Group) = 26, "GROUPDEL", FLOOR, Takes::Nothing =>
            write(Topic(&op.topic), Frees, InOrder).whole_topic(true);
        /// Returns dead letters to the topics from which they came.
        Redrive(topic: Bytes) = 29, "REDRIVE", FLOOR, Takes::Nothing =>
            write(Topic(topic), Adds, InOrder).whole_topic(true);
        /// Deletes all messages of a topic.
        Purge(topic: Bytes) = 30, "PURGE", FLOOR, Takes::Nothing =>
            write(Topic(topic), Frees, InOrder).whole_topic(true);
        /// Frees the old names and IDs of a topic.
        ForgetNames(op: ForgetNames) = 122, "QFORGET", FLOOR, Takes::Nothing =>
            write(Topic(&op.topic), Frees, InOrder).whole_topic(true);
        /// Deletes a topic.
        QDel(topic: Bytes) = 31, "QDEL", FLOOR, Takes::Nothing =>
            write(Topic(topic), Frees, InOrder).whole_topic(true);

        /// Executes a transaction. Its properties follow from those of its commands.
        Multi(op: Box<Multi>) = 57, "EXEC", op.commands.0.iter().map(Op::level).max().unwrap_or(FLOOR),
            Takes::Nothing =>
            write(Names::Transaction, Frees, InOrder);
        /// Adds, drains or removes a node.
        Member(op: MemberOp) = 64, "MEMBER", FLOOR, Takes::Nothing =>
            write(Cluster, Frees, InOrder).holds(256);
        /// MEMBER LEAD.
        Lead(choice: LeaderChoice) = 91, "MEMBER", FLOOR, Takes::Nothing =>
            write(Cluster, Frees, InOrder).holds(256);
        /// MEMBER SPREAD.
        Spread = 125, "MEMBER", FLOOR, Takes::Nothing =>
            write(Cluster, Frees, InOrder).holds(256);
        /// Stores the text of a script. Libraries load a script to release a lock, and all scripts
        /// together are small, so a node that is short of memory still accepts this.
        SaveScript(op: SaveScript) = 66, "SCRIPT", FLOOR, Takes::Nothing =>
            write(Cluster, Little, InOrder).for_all_users().holds(op.sha.len() + op.text.len());
        /// Removes all scripts.
        DeleteScripts = 69, "SCRIPT", FLOOR, Takes::Nothing => write(Cluster, Frees, InOrder).holds(256);
        /// Creates or changes a user. A node that is short of memory accepts this too, because it
        /// may take a right away.
        SetUser(op: SetUser) = 79, "ACL", FLOOR, Takes::Nothing =>
            write(Names::Users, Frees, InOrder)
                .holds(256 + op.rules.len() * (64 + USER_PATTERN_BYTES_MAX))
                .waits(ForNodes, USER_CHANGE_TIMEOUT);
        /// Deletes users.
        DeleteUsers(names: Vec<String>) = 80, "ACL", FLOOR, Takes::Nothing =>
            write(Names::Users, Frees, InOrder)
                .holds(names.iter().map(|name| 32 + name.len()).sum())
                .waits(ForNodes, USER_CHANGE_TIMEOUT);
    }
}

// A command is moved many times, and a larger one needs a call of memcpy for each move.
const _: () = assert!(size_of::<Op>() <= 128, "box the large fields of a new command");

#[inline(always)]
fn set(op: &Set) -> Description<'_, Op> {
    let set = change(Key(&op.key), Change::Set(&op.value))
        .blind(!op.get && op.when.value().is_none())
        .uses_version(matches!(op.when, When::Version(_)))
        .large_reply(op.get)
        .done(op.done())
        .holds(length(op.when.value()));
    // The leader checks only the ticket of a single command.
    if matches!(op.when, When::Ticket(_)) { set } else { set.in_multi() }
}

#[inline]
fn fill(op: &FillV) -> Description<'_, Op> {
    read(Key(&op.key)).delays_others().needs_leader().waits(ForTurn, op.ms).large_reply(true)
}

#[inline(always)]
fn hash_write(op: &HashWrite) -> Description<'_, Op> {
    let returns_values = matches!(op.change, HashChange::Take(_));
    change(Key(&op.key), Change::Fields(&op.change))
        .blind(!returns_values && !matches!(op.change, HashChange::Add(_) | HashChange::AddFloat(_)))
        .in_multi()
        .large_reply(returns_values)
        .done(op.change.done())
}

#[inline]
fn query_bytes(query: &HashQuery) -> usize {
    if let HashQuery::Scan(scan) = query { length(scan.pattern.as_ref()) } else { list_bytes(query.fields()) }
}

/// A command that lists the names that match a pattern.
#[inline]
fn list<'a>(names: Names<'a, Op>, pattern: Option<&'a Bytes>) -> Description<'a, Op> {
    read(names).matching(pattern).large_reply(true).holds(1024)
}

/// A command that returns one page of a list.
#[inline]
fn page<'a>(names: Names<'a, Op>, op: &'a ListPage) -> Description<'a, Op> {
    list(names, op.pattern.as_ref()).holds(op.cursor.name.len())
}

/// A command on a lock that is held. Without an owner or a token, the connection must hold it.
#[inline(always)]
fn held_lock<'a>(
    name: &'a Bytes,
    owner: Option<&Bytes>,
    token: Option<u64>,
    place: Place<'a>,
) -> Description<'a, Op> {
    write(Names::Lock(name), Frees, place).in_multi().needs_session(token.is_none() && owner.is_none())
}

/// A command on a delivered message. Without an attempt, the connection must have received it.
#[inline(always)]
fn delivery<'a>(topic: &'a Bytes, receipt: &Receipt, place: Place<'a>) -> Description<'a, Op> {
    write(Topic(topic), Frees, place).in_multi().needs_session(receipt.attempt.is_none())
}

#[inline(always)]
fn ack(op: &Ack) -> Description<'_, Op> {
    let demand = if op.result.is_some() { Adds } else { Frees };
    write(Topic(&op.topic), demand, Answers(&op.topic, op.group.as_ref(), &op.receipts))
        .in_multi()
        .holds((16 * op.receipts.len()).wrapping_add(length(op.result.as_deref())))
}

#[inline]
fn jobs(op: &JobIds, demand: Demand) -> Description<'_, Op> {
    let bytes = 8 * op.ids.len() + length(op.group.as_ref()) + op.rights.bytes();
    write(Topic(&op.topic), demand, InOrder).in_multi().holds(bytes)
}

#[inline]
fn entry<'a>(op: &'a SetEntry, place: Place<'a>) -> Description<'a, Op> {
    write(Topic(&op.topic), Adds, place).in_multi().holds(op.name.len().wrapping_add(op.value.len()))
}

fn length(bytes: Option<&Bytes>) -> usize {
    bytes.map_or(0, Bytes::len)
}

/// The approximate memory of a list of names.
pub(super) fn list_bytes(names: &[Bytes]) -> usize {
    names.iter().map(|name| 32 + name.len()).sum()
}

wire_struct! {
    /// `MULTI` … `EXEC`: commands that take effect together, in one log entry of one shard.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Multi {
        /// The watched keys with their versions at the time of WATCH; 0 for a missing key. If a
        /// version has changed, the transaction is not executed.
        pub watched: Vec<(Bytes, u64)>,
        /// The commands between MULTI and EXEC.
        pub commands: Commands,
    }
}

impl Op {
    /// Reads keys at one moment. The reply has three elements for each key: the replies to
    /// `Op::Stored`, PTTL and PEXPIRETIME.
    #[must_use]
    pub fn read_for_scripts(keys: &[Bytes]) -> Self {
        let reads = |key: &Bytes| {
            let ttl = Self::Ttl(Ttl { key: key.clone(), millis: true });
            [Self::Stored(key.clone()), ttl, Self::ExpireTime(ExpireTime { key: key.clone(), millis: true })]
        };
        let commands = Commands(keys.iter().flat_map(reads).collect());
        Self::Multi(Multi { watched: Vec::new(), commands }.into())
    }
}

/// The commands of a transaction. `Op::may_be_queued` is true for each of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commands(pub Vec<Op>);

impl Wire for Commands {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let count = u32::take(input)?;
        let mut commands = Vec::new();
        for _ in 0..count {
            // This check comes before the command is decoded. Otherwise a malicious message with
            // deeply nested transactions could overflow the stack.
            if input.first() == Some(&MULTI_TAG) {
                return Err(Malformed("nested transaction"));
            }
            let op = Op::take(input)?;
            if !op.may_be_queued() {
                return Err(Malformed("invalid command in a transaction"));
            }
            commands.push(op);
        }
        Ok(Self(commands))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_op_is_decoded_as_it_was_encoded() {
        let op = Op::Set(Set {
            key: "k".into(),
            value: "v".into(),
            when: When::Version(7),
            expiry: Expiry::After(1500),
            get: true,
        });
        assert_eq!(Op::from_wire(op.to_wire()), Ok(op.clone()));
        let mut cut = op.to_wire();
        cut.truncate(cut.len() - 1);
        assert!(Op::from_wire(cut).is_err());
    }
}
