//! The command table: name, number, syntax, help text and parser of every command.
//!
//! Invariants, checked by tests:
//! - The numbers are part of the binary protocol. They are unique and never reused.
//! - The names are unique, and the table is sorted by name.

use std::sync::LazyLock;

use super::argument_reader::Words;
use super::parsed::Parsed;
use super::{
    cluster, connection, hashes, history, jobs, keys, live_messages, locks, queues, rate_limit, scripts,
    sentinel, steps, tenants, users, waiting_reads,
};
use crate::op::Op;

/// The group to which a command belongs. Each group has its own section in the documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Commands on locks.
    Locks,
    /// Commands on queues.
    Queues,
    /// Commands on live messages, such as PUBLISH.
    LiveMessages,
    /// Commands on keys.
    Keys,
    /// Commands on keys whose values are hashes.
    Hashes,
    /// Commands that run or store Lua scripts.
    Scripts,
    /// Commands about the cluster and its nodes.
    Cluster,
    /// Commands about the client's connection itself, such as PING.
    Connection,
}

impl Family {
    /// The heading of the section in the documentation.
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::Locks => "Locks",
            Self::Queues => "Queues",
            Self::LiveMessages => "Live messages",
            Self::Keys => "Keys",
            Self::Hashes => "Hashes",
            Self::Scripts => "Scripts",
            Self::Cluster => "Cluster",
            Self::Connection => "Connection",
        }
    }
}

/// True if a client may send a command again if it received no reply, for example because the
/// connection was lost. The first attempt may have taken effect. The rule applies to requests
/// outside of a client session; in a client session almost every command may be sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resend {
    /// The client may send the command again, because it changes nothing.
    Read,
    /// The client may send the command again only if it names the owner with OWNER, and also the
    /// fencing token with TOKEN if the client has received one.
    OwnerToken,
    /// The client may send a PUB again only if it has the option ID, by which the shard recognizes
    /// a repeated message.
    Id,
    /// The client may send the command again only if it names every message as `id@attempt`.
    /// Otherwise the second attempt could take effect on a later delivery of the message.
    Attempt,
    /// The client may send the command again only if it has the option IFVER. The first attempt
    /// changes the version of the key, so the second one has no effect.
    IfVersion,
    /// The client may send the command again, because two executions have the same effect as one.
    Idempotent,
    /// The client may send the command again only if no other client has changed the same data
    /// since the first attempt. Otherwise the second attempt would overwrite the change of that
    /// client.
    SoleWriter,
    /// The client may not send the command again, except in a client session.
    No,
    /// The client may not send the command again, not even in a client session.
    Never,
}

impl Resend {
    /// The rule as HELP and COMMAND DOCS show it.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Read => "yes: it changes nothing",
            Self::OwnerToken => "with OWNER, and with TOKEN once it is known",
            Self::Id => "with ID",
            Self::Attempt => "with id@attempt",
            Self::IfVersion => "with IFVER",
            Self::Idempotent => "yes: it is idempotent",
            Self::SoleWriter => {
                "only if no other client changes the same data in between (in a client session: yes)"
            }
            Self::No => "no (in a client session: yes)",
            Self::Never => "no",
        }
    }

    /// The short name of the rule in the manual. docs/reference/errors.md has the legend.
    #[doc(hidden)]
    #[must_use]
    pub fn term(self) -> &'static str {
        match self {
            Self::Read => "read-only",
            Self::OwnerToken => "with OWNER",
            Self::Id | Self::Attempt | Self::IfVersion => self.text(),
            Self::Idempotent => "safe",
            Self::SoleWriter => "sole writer",
            Self::No => "session",
            Self::Never => "never",
        }
    }
}

/// The flags of a command, as bits. The reply to the command COMMAND shows them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flags(pub u8);

impl Flags {
    /// The command may write.
    pub const WRITE: Self = Self(1);
    /// The command only reads.
    pub const READ: Self = Self(2);
    /// The command may wait before it replies, for example for a lock.
    pub const BLOCKING: Self = Self(4);
    /// The node replies at once, without asking the leader of a shard.
    pub const FAST: Self = Self(8);
    /// Messages of a subscription may follow the reply.
    pub const PUBSUB: Self = Self(16);

    /// Returns the flags of both sets.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns true if this set has all flags of `other`.
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of the flags in Redis.
    #[must_use]
    pub fn words(self) -> Vec<&'static str> {
        let names = [(1, "write"), (2, "readonly"), (4, "blocking"), (8, "fast"), (16, "pubsub")];
        names.into_iter().filter(|(bit, _)| self.0 & bit != 0).map(|(_, name)| name).collect()
    }
}

/// The description of a command.
#[derive(Debug)]
pub struct Spec {
    /// The name of the command, in upper case.
    pub name: &'static str,
    /// The number that stands for the command in binary frames, from 1 upward.
    pub number: u16,
    /// The syntax of the command, as HELP shows it.
    pub syntax: &'static str,
    /// What the command does, in one or a few sentences.
    pub summary: &'static str,
    /// What the command returns.
    pub reply: &'static str,
    /// The number of words in a request: the name of the command and its arguments. A negative
    /// value such as -3 means "at least 3", as in Redis.
    pub arity: isize,
    /// The flags that the reply to COMMAND shows.
    pub flags: Flags,
    /// The positions of the first and the last key among the words of a request, and the step from
    /// one key to the next. A negative last position counts from the end. All three are 0 if the
    /// command has no keys.
    pub keys: (i64, i64, i64),
    /// The group to which the command belongs.
    pub family: Family,
    /// The time complexity of the command, such as `O(log n)`.
    pub complexity: &'static str,
    /// Says when a client may send the command again if it received no reply.
    pub resend: Resend,
    /// Parses the arguments.
    pub parse: fn(&mut Words<'_>) -> Parsed,
}

const WRITE: Flags = Flags::WRITE;
const READ: Flags = Flags::READ;
const FAST: Flags = Flags::FAST;
const WAITS: Flags = Flags::WRITE.union(Flags::BLOCKING);

/// Creates a `Spec`, the description of one command. With this macro, an entry of the table is
/// shorter than as a struct literal.
macro_rules! row {
    ($number:literal $name:literal $arity:literal $flags:expr, $keys:expr, $family:ident, $resend:ident, $parse:path,
     $syntax:literal, $summary:literal, $reply:literal, $complexity:literal) => {
        Spec {
            name: $name,
            number: $number,
            syntax: $syntax,
            summary: $summary,
            reply: $reply,
            arity: $arity,
            flags: $flags,
            keys: $keys,
            family: Family::$family,
            complexity: $complexity,
            resend: Resend::$resend,
            parse: $parse,
        }
    };
}

const NONE: (i64, i64, i64) = (0, 0, 0);
const ONE: (i64, i64, i64) = (1, 1, 1);
const ALL: (i64, i64, i64) = (1, -1, 1);

// Each replicated command has a row.
const _: () = {
    let mut at = 0;
    while at < Op::ROWS.len() {
        let mut row = 0;
        while row < TABLE.len() && !TABLE[row].name.as_bytes().eq_ignore_ascii_case(Op::ROWS[at].as_bytes()) {
            row += 1;
        }
        assert!(row < TABLE.len(), "{}", Op::ROWS[at]);
        at += 1;
    }
};

/// All commands, sorted by name.
pub static TABLE: &[Spec] = &[
    row!(18 "ACK" -3 WRITE, ONE, Queues, Attempt, queues::ack,
        "ACK topic id [id ...] [GROUP g] | ACK topic id RESULT value | ACK topic id [GROUP g] RESULT value HISTORY [ATLEAST ms]",
        "Acknowledges messages, so they are not redelivered. RESULT returns a child's value to its parent. HISTORY also stores it in the job's event, if it is at most 64 KiB. \
        With ATLEAST, the ACK fails unless the event can replace the result key for this time.",
        "the number acknowledged, excluding stale deliveries and missing messages", "O(log n) per id"),
    row!(129 "ACL" -2 WRITE, NONE, Cluster, SoleWriter, users::acl,
        "ACL SETUSER name [rule ...] | DELUSER name [name ...] | GETUSER name | LIST | USERS | WHOAMI | CAT [category] | \
        GENPASS [bits] | LOG [count | RESET]",
        "Manages users, in a cluster with a secret. Rules: `on`, `off`, `>password`, `<password`, `#hash`, `!hash`, \
        `~pattern`, `%R~pattern`, `%W~pattern`, `&pattern`, `+command`, `-command`, `+@category`, `-@category`, `resetpass`, \
        `resetkeys`, `resetchannels`, `reset`. LOG shows what this node has denied.",
        "as in Redis; SETUSER and DELUSER reply once every node enforces the change", "O(users)"),
    row!(46 "APPEND" 3 WRITE, ONE, Keys, No, keys::append, "APPEND key value",
        "Appends to a value, creating the key if needed.", "the new length", "O(written bytes), amortized"),
    row!(70 "AUTH" -2 FAST, NONE, Connection, Read, connection::auth, "AUTH [user] password",
        "Logs in, as `default` if no user is given.",
        "OK; -WRONGPASS (binary protocol: -NOAUTH); -LOADING until the node knows the users", "O(1)"),
    row!(119 "BITCOUNT" -2 READ, ONE, Keys, Read, keys::bit_count, "BITCOUNT key [start end [BYTE | BIT]]",
        "Counts a value's set bits.", "the count", "O(length)"),
    row!(45 "CACHEINFO" 2 READ, ONE, Keys, Read, keys::cache_info, "CACHEINFO key",
        "Shows which nodes cache a key.",
        "a map: key, shard, home (the shard's leader), version, local_state (on the node that you ask: M modified, \
         E exclusive, S shared, I no copy), holders (node and state of each copy)",
        "O(log n)"),
    row!(134 "CANCEL" -2 FAST, NONE, Connection, Never, connection::cancel, "CANCEL id | FILL key [FAILED]",
        "Cancels the waiting LOCK, FETCH, GETV, HGETV, LOCKINFO or QGET with this correlation id (binary protocol). That \
        request gets nil, or its result if it took effect first. FILL gives up the connection's turn to fill a key. \
        FAILED says that the value could not be computed; the second failure in a row ends the waits with TICKET.",
        "OK", "O(waiting requests of the connection)"),
    row!(71 "CLIENT" -2 FAST, NONE, Connection, Idempotent, connection::client,
        "CLIENT ID | GETNAME | SETNAME name | SETINFO LIB-NAME|LIB-VER value | INFO | LIST | \
        CAUSES ON|OFF | REMOVALS ON|OFF | LEVEL n | \
        KILL ip:port | KILL [ID id] [ADDR ip:port] [USER name] [SKIPME yes|no] | \
        TRACKING ON|OFF [BCAST [PREFIX prefix ...]] [OPTIN] [OPTOUT] [NOLOOP] | CACHING YES|NO | TRACKINGINFO | GETREDIR",
        "Lists connections and configures this one. KILL closes connections to this node and releases their locks. CAUSES \
        adds cause fields to errors. REMOVALS pushes `removed topic group id attempt` when a job leased to this \
        connection is removed. LEVEL checks that the cluster has at least this feature level. TRACKING sends \
        invalidations for client-side caching (RESP3).",
        "as in Redis; LEVEL: OK, -ERR with the nodes to upgrade, or -LOADING until the node knows the level", "O(1); LIST O(connections)"),
    row!(72 "COMMAND" -1 FAST, NONE, Connection, Read, connection::command, "COMMAND [COUNT | LIST | INFO [name ...] | DOCS [name ...]]",
        "Describes the commands.", "as in Redis", "O(commands)"),
    row!(73 "CONFIG" -2 FAST, NONE, Connection, Idempotent, connection::config,
        "CONFIG GET pattern [pattern ...] | SET name value [name value ...]",
        "Shows the node's configuration. SET changes `slowlog-log-slower-than` and `slowlog-max-len` on this node, until it \
        stops.",
        "GET: a map of names and values; SET: OK", "O(parameters)"),
    row!(120 "COPY" -3 WRITE, (1, 2, 1), Keys, SoleWriter, keys::copy, "COPY key new-key [DB database] [REPLACE]",
        "Copies a key with its TTL, within one shard.", "1, or 0 if key is missing or new-key exists", "O(log n)"),
    row!(47 "DBSIZE" 1 READ, NONE, Keys, Read, keys::db_size, "DBSIZE",
        "Counts the database's keys.", "the count", "O(shards)"),
    row!(42 "DECR" 2 WRITE, ONE, Keys, No, keys::decr, "DECR key",
        "Decrements an integer by 1.", "the new number", "O(log n)"),
    row!(43 "DECRBY" 3 WRITE, ONE, Keys, No, keys::decr_by, "DECRBY key n",
        "Decrements an integer by n.", "the new number", "O(log n)"),
    row!(34 "DEL" -2 WRITE, ALL, Keys, SoleWriter, keys::del, "DEL key [key ...]",
        "Deletes keys; up to 16,384 atomically within each shard.", "the number deleted", "O(log n) per key"),
    row!(128 "DELEX" -2 WRITE, ONE, Keys, SoleWriter, keys::del_ex, "DELEX key [IFEQ value | IFNE value]",
        "Deletes a key if its value matches (IFEQ) or differs (IFNE).",
        "1, or 0 if the key is missing or the condition fails", "O(length)"),
    row!(84 "DISCARD" 1 FAST, NONE, Connection, Never, keys::discard, "DISCARD",
        "Cancels the transaction and stops watching keys.", "OK", "O(1)"),
    row!(74 "ECHO" 2 FAST, NONE, Connection, Read, connection::echo, "ECHO message", "Returns the message.", "the message", "O(1)"),
    row!(114 "EVAL" -3 WRITE, NONE, Scripts, Never, scripts::eval, "EVAL script number-of-keys [key ...] [argument ...]",
        "Runs a Lua script, all or nothing (RESP and inline). The keys must share a shard.",
        "the script's result", "that of its commands"),
    row!(115 "EVALSHA" -3 WRITE, NONE, Scripts, Never, scripts::eval_sha, "EVALSHA sha1 number-of-keys [key ...] [argument ...]",
        "Like EVAL, for a script stored by SCRIPT LOAD, or by EVAL on this node.",
        "the script's result; -NOSCRIPT for an unknown script", "that of its commands"),
    row!(116 "EVALSHA_RO" -3 READ, NONE, Scripts, Read, scripts::eval_sha_ro, "EVALSHA_RO sha1 number-of-keys [key ...] [argument ...]",
        "EVALSHA for a read-only script.", "as for EVALSHA", "that of its commands"),
    row!(117 "EVAL_RO" -3 READ, NONE, Scripts, Read, scripts::eval_ro, "EVAL_RO script number-of-keys [key ...] [argument ...]",
        "EVAL for a read-only script.", "the script's result", "that of its commands"),
    row!(85 "EXEC" 1 WRITE, NONE, Connection, No, keys::exec, "EXEC",
        "Executes the queued commands atomically, unless a watched key has changed. If a command fails, none takes \
        effect, unless all are commands of Redis: then the others do, as in Redis.",
        "the replies in order, or nil if a watched key has changed; -CROSSSLOT if the names span shards", "O(commands)"),
    row!(35 "EXISTS" -2 READ, ALL, Keys, Read, keys::exists, "EXISTS key [key ...]",
        "Counts the keys that exist.", "the count", "O(log n) per key"),
    row!(37 "EXPIRE" -3 WRITE, ONE, Keys, No, keys::expire, "EXPIRE key seconds [NX | XX | GT | LT]",
        "Sets a key's TTL. 0 or less deletes the key.", "1, or 0 if the key is missing or the condition fails", "O(log n)"),
    row!(48 "EXPIREAT" -3 WRITE, ONE, Keys, SoleWriter, keys::expire_at, "EXPIREAT key unix-seconds [NX | XX | GT | LT]",
        "Sets a key's expiry time, by the shard leader's clock. A past time deletes the key.",
        "1, or 0 if the key is missing or the condition fails", "O(log n)"),
    row!(49 "EXPIRETIME" 2 READ, ONE, Keys, Read, keys::expire_time_of, "EXPIRETIME key",
        "Returns a key's expiry time, by the shard leader's clock.",
        "Unix seconds; -1 without a TTL, -2 for a missing key", "O(log n)"),
    row!(24 "EXTEND" -5 WRITE, ONE, Queues, Attempt, queues::extend, "EXTEND topic id [GROUP g] LEASE ms [ALONE | SHARED]",
        "Sets a delivery's lease, counted from now. ALONE declares that no other job runs in the consumer's process, so \
        that a crash proves this one guilty. SHARED takes that back.",
        "the lease in milliseconds, or 0 if the delivery is stale", "O(log n)"),
    row!(6 "FENCE" 3 READ, NONE, Locks, Read, locks::fence, "FENCE name token",
        "Checks a fencing token. A stale token aborts the enclosing transaction.",
        "1 while the lock is held with this token, otherwise 0", "O(log n)"),
    row!(17 "FETCH" -2 WAITS, ONE, Queues, No, queues::fetch,
        "FETCH topic [GROUP g] [COUNT n] [BLOCK ms] [LEASE ms] [DETACHED] [FULL [ISOLATE]] [WORKER text]",
        "Leases messages, hiding them from the group's other consumers until the lease expires (default 30 s) or the \
        connection closes. DETACHED leases outlive the connection. WORKER names the consumer for QGET and the \
        history. With ISOLATE, the consumer runs suspects alone, and a message dies of a crash only after EXTEND ALONE.",
        "`[[id, attempt, body], ...]`, or nil if no message arrives within BLOCK (default 0); -NOGROUP for an unknown group. \
        With FULL, each delivery is a map: id, attempt, failures, max_deliver (nil for a dead letter), first_id, \
        age, key, headers, body; for a dead letter also topic, group, reason; with a TTL also expires_in, on_expiry; salt and any name; \
        after repeated crashes also suspect", "O(log n) per message"),
    row!(50 "FLUSHALL" -1 WRITE, NONE, Keys, SoleWriter, keys::flush_all, "FLUSHALL [ASYNC | SYNC]",
        "Deletes the keys of all databases, atomically within each shard. Locks and queues stay, and so do the results, progress and schedules of existing topics.", "OK", "O(topics)"),
    row!(51 "FLUSHDB" -1 WRITE, NONE, Keys, SoleWriter, keys::flush_db, "FLUSHDB [ASYNC | SYNC]",
        "FLUSHALL for the selected database.", "OK", "O(topics)"),
    row!(32 "GET" 2 READ, ONE, Keys, Read, keys::get, "GET key",
        "Returns a key's value, reflecting all acknowledged writes.", "the value or nil", "O(log n)"),
    row!(121 "GETBIT" 3 READ, ONE, Keys, Read, keys::get_bit, "GETBIT key offset",
        "Returns one bit. Offset 0 is the first byte's highest bit.", "0 or 1", "O(log n)"),
    row!(52 "GETDEL" 2 WRITE, ONE, Keys, No, keys::get_del, "GETDEL key",
        "Deletes a key and returns its value.", "the value or nil", "O(log n)"),
    row!(53 "GETEX" -2 WRITE, ONE, Keys, No, keys::get_ex, "GETEX key [EX s | PX ms | EXAT unix-seconds | PXAT unix-ms | PERSIST]",
        "Returns a key's value and sets or removes its TTL.", "the value or nil", "O(log n)"),
    row!(173 "GETPREFIX" -2 READ, NONE, Keys, Read, waiting_reads::get_prefix, "GETPREFIX prefix [AFTER revision WAIT ms]",
        "Returns the string keys whose names begin with the prefix, sorted by name. With the revision of an earlier reply, \
        AFTER waits up to ms for a change, and returns the changes or the whole state.",
        "a map: revision, full (1: the whole state, 0: the changes), values (a map by name), deleted (names)",
        "O(keys in the reply); the first call scans the database"),
    row!(54 "GETRANGE" 4 READ, ONE, Keys, Read, keys::get_range, "GETRANGE key start end",
        "Returns a substring. Negative positions count from the end.", "the bytes, possibly empty", "O(log n)"),
    row!(55 "GETSET" 3 WRITE, ONE, Keys, No, keys::get_set, "GETSET key value",
        "Same as SET with GET.", "the old value or nil", "O(log n)"),
    row!(56 "GETV" -2 READ, ONE, Keys, Read, keys::get_v, "GETV key [FILL ms [TICKET] | AFTER version WAIT ms]",
        "Returns a key's value and version, for SET IFVER. With FILL, only one client that misses the key gets lead 1, and \
        the others wait for the value. It must write the key within ms, or the next client gets the lead. With TICKET, \
        lead is a ticket for SET, which a DEL revokes. AFTER waits up to ms for a different version.",
        "`[value, version, lead]`; nil and version 0 for a missing key", "O(log n)"),
    row!(25 "GROUPADD" -3 WRITE, ONE, Queues, Idempotent, queues::group_add, "GROUPADD topic group [FROM START|NOW]",
        "Adds a consumer group, which gets every new message of the topic. FROM START includes existing messages. An existing \
        group is unchanged.",
        "OK", "O(log n); with FROM START O(messages)"),
    row!(26 "GROUPDEL" 3 WRITE, ONE, Queues, SoleWriter, queues::group_del, "GROUPDEL topic group",
        "Deletes a consumer group, and the messages that no other group needs.", "1, or 0 for an unknown group", "O(log n)"),
    row!(140 "HDEL" -3 WRITE, ONE, Hashes, SoleWriter, hashes::del, "HDEL key field [field ...]",
        "Deletes fields. The key is deleted with its last field.", "the number deleted", "O(size of the hash)"),
    row!(75 "HELLO" -1 FAST, NONE, Connection, Idempotent, connection::hello, "HELLO [2|3] [AUTH user password] [SETNAME name]",
        "Selects RESP2 or RESP3, and logs in like AUTH.", "a map that describes the server", "O(1)"),
    row!(76 "HELP" -1 FAST, NONE, Connection, Read, connection::help, "HELP [command | topic]",
        "Shows the main commands and the topics, or explains one of them. `HELP COMMANDS` lists all commands.",
        "lines of text", "O(commands)"),
    row!(141 "HEXISTS" 3 READ, ONE, Hashes, Read, hashes::exists, "HEXISTS key field",
        "Checks whether a field exists.", "1 or 0", "O(fields)"),
    row!(142 "HGET" 3 READ, ONE, Hashes, Read, hashes::get, "HGET key field",
        "Returns a field's value.", "the value or nil", "O(fields)"),
    row!(143 "HGETALL" 2 READ, ONE, Hashes, Read, hashes::get_all, "HGETALL key",
        "Returns all fields and values.", "a map; empty for a missing key", "O(fields)"),
    row!(144 "HGETDEL" -5 WRITE, ONE, Hashes, No, hashes::get_del, "HGETDEL key FIELDS number-of-fields field [field ...]",
        "Deletes fields and returns their values.", "the values in order; nil for a missing field", "O(size of the hash)"),
    row!(145 "HGETV" -2 READ, ONE, Hashes, Read, hashes::get_v, "HGETV key [AFTER version WAIT ms]",
        "Returns a hash and its version. AFTER waits up to ms for a different version.",
        "`[map, version]`; an empty map and 0 for a missing key", "O(fields)"),
    row!(146 "HINCRBY" 4 WRITE, ONE, Hashes, No, hashes::incr_by, "HINCRBY key field n",
        "Increments an integer field by n.", "the new number", "O(size of the hash)"),
    row!(147 "HINCRBYFLOAT" 4 WRITE, ONE, Hashes, No, hashes::incr_by_float, "HINCRBYFLOAT key field increment",
        "Increments a decimal field.", "the new number", "O(size of the hash)"),
    row!(148 "HKEYS" 2 READ, ONE, Hashes, Read, hashes::keys, "HKEYS key",
        "Lists the fields.",
        "their names", "O(fields)"),
    row!(149 "HLEN" 2 READ, ONE, Hashes, Read, hashes::len, "HLEN key",
        "Counts the fields.", "the count", "O(fields)"),
    row!(150 "HMGET" -3 READ, ONE, Hashes, Read, hashes::m_get, "HMGET key field [field ...]",
        "Returns the values of fields.",
        "the values in order; nil for a missing field", "O(fields)"),
    row!(151 "HMSET" -4 WRITE, ONE, Hashes, SoleWriter, hashes::m_set, "HMSET key field value [field value ...]",
        "Same as HSET.", "OK", "O(size of the hash)"),
    row!(152 "HRANDFIELD" -2 READ, ONE, Hashes, Read, hashes::rand_field, "HRANDFIELD key [count [WITHVALUES]]",
        "Returns random fields. A negative count allows repeats.", "a field or nil; with a count, an array", "O(fields)"),
    row!(153 "HSCAN" -3 READ, ONE, Hashes, Read, hashes::scan, "HSCAN key cursor [MATCH pattern] [COUNT n] [NOVALUES]",
        "Lists the matching fields among the next COUNT ones. Begin with the cursor 0, and repeat until it is 0 again.",
        "`[cursor, [field, value, ...]]`", "O(COUNT)"),
    row!(154 "HSET" -4 WRITE, ONE, Hashes, SoleWriter, hashes::set, "HSET key field value [field value ...]",
        "Writes fields atomically, creating the key if needed. The key keeps its TTL.",
        "the number of new fields", "O(size of the hash)"),
    row!(155 "HSETNX" 4 WRITE, ONE, Hashes, No, hashes::set_nx, "HSETNX key field value",
        "Writes a field if it does not exist.",
        "1, or 0 if the field exists", "O(size of the hash)"),
    row!(156 "HSTRLEN" 3 READ, ONE, Hashes, Read, hashes::strlen, "HSTRLEN key field",
        "Returns the length of a field's value.", "bytes; 0 for a missing field", "O(fields)"),
    row!(157 "HVALS" 2 READ, ONE, Hashes, Read, hashes::values, "HVALS key",
        "Lists all field values.", "the values", "O(fields)"),
    row!(36 "INCR" 2 WRITE, ONE, Keys, No, keys::incr, "INCR key",
        "Increments an integer by 1.", "the new number", "O(log n)"),
    row!(41 "INCRBY" 3 WRITE, ONE, Keys, No, keys::incr_by, "INCRBY key n",
        "Increments an integer by n.", "the new number", "O(log n)"),
    row!(122 "INCRBYFLOAT" 3 WRITE, ONE, Keys, No, keys::incr_by_float, "INCRBYFLOAT key increment",
        "Increments a decimal number.", "the new number", "O(log n)"),
    row!(77 "INFO" -1 FAST, NONE, Connection, Read, connection::info, "INFO [section ...]",
        "Describes the node in Redis's format.", "text", "O(1)"),
    row!(5 "KEEPALIVE" -3 WRITE, NONE, Locks, Idempotent, locks::keep_alive, "KEEPALIVE ms owner [owner ...]",
        "Extends all lock leases of these owners to at least ms from now, and shortens none.",
        "the number of locks they hold", "O(log n) per lock, at most 4,096 in each shard"),
    row!(57 "KEYS" 2 READ, NONE, Keys, Read, keys::keys, "KEYS pattern",
        "Lists matching keys. A large database is read incrementally.", "the keys", "O(keys)"),
    row!(66 "LEADER" 1 FAST, NONE, Cluster, Read, cluster::leader, "LEADER",
        "Shows the leader of shard 0.", "`[node id, client address]`, or nil if unknown", "O(1)"),
    row!(1 "LOCK" -2 WAITS, NONE, Locks, OwnerToken, locks::lock,
        "LOCK name [SHARED | SLOTS n] [OWNER id] [TTL ms] [WAIT ms] [NOTIFY] [STANDBY] [WITHIN lock token] | \
        LOCK name DOWNGRADE TOKEN n",
        "Acquires a lock. An OWNER holds it for a lease (default 30 s). Otherwise the connection holds it until it closes or \
        TTL expires, and cannot lock it again. SHARED admits up to 4,096 holders, SLOTS up to n. NOTIFY pushes `lost name token` if the lock is lost. \
        DOWNGRADE turns an exclusive lock into a shared one. STANDBY suppresses warnings about a long wait. \
        WITHIN, up to 16 times, names a lock that the caller keeps while it waits, for the search for deadlocks.",
        "the fencing token, or nil if not granted within WAIT (default 0); -DEADLOCK shows the cycle of waiting owners", "O(log n)"),
    row!(7 "LOCKFORCE" 2 WRITE, NONE, Locks, SoleWriter, locks::lock_force, "LOCKFORCE name",
        "Force-releases a lock and grants it to the next waiter. The former holders' fencing tokens become stale.",
        "the number of holders removed", "O(holders)"),
    row!(4 "LOCKINFO" -2 READ, NONE, Locks, Read, locks::lock_info, "LOCKINFO name [AFTER revision WAIT ms]",
        "Shows a lock's holders and waiters. AFTER waits up to ms for a different revision.",
        "a map: name, holding and waiting (counts), holders, waiters in queue order (the first 1,000 of each), revision \
        (identifies the holders; 0 if free); ttl -1: until the connection closes", "O(holders + waiters)"),
    row!(8 "LOCKS" -1 READ, NONE, Locks, Read, locks::locks, "LOCKS [CURSOR cursor] [MATCH pattern] [COUNT n]",
        "Lists held locks by name, with their holders.",
        "an array of maps: name, owner, mode, token, ttl, held, node, client; at most COUNT per shard (default 100). CURSOR \
        pages through all: `[cursor, [map, ...]]`", "O(locks)"),
    row!(9 "LOCKWAITS" -1 READ, NONE, Locks, Read, locks::lock_waits, "LOCKWAITS [CURSOR cursor [MATCH pattern] [COUNT n]]",
        "Shows who waits for whom. A request waits for its lock's holders and for that lock's requests listed above it.",
        "an array of maps: waiter, name (of the lock), mode, holders (the first 10), waited, node, client; at most 1,000 per \
        shard. CURSOR pages through all: `[cursor, [map, ...]]`", "O(waiters)"),
    row!(68 "MEMBER" -2 WRITE, NONE, Cluster, SoleWriter, cluster::member,
        "MEMBER ADD id host:peerport | DRAIN id | REMOVE id | CANCEL id | LEAD id [SHARD n] | LEAD ZONE name | LEAD AUTO [SHARD n] | SPREAD",
        "ADD adds a node. DRAIN moves all replicas off a node; REMOVE then also removes it. CANCEL cancels either. LEAD sets \
        the preferred leader node or zone, and LEAD AUTO clears it. Without SHARD, LEAD replaces the preferences of all \
        shards. SPREAD rebalances replicas and leaders, and keeps them balanced.",
        "OK once the change is committed; replicas and leaders move afterwards, see SHARDS", "O(nodes)"),
    row!(65 "MEMBERS" 1 FAST, NONE, Cluster, Read, cluster::members, "MEMBERS",
        "Lists the nodes.",
        "a map per node: node, client and peer (addresses), standing (active, draining, leaving, closing), leads and holds \
        (shard counts), reported_level (nil if unknown), contact (ok, or none if this node does not hear from it), stop (as \
        in STATUS), fault (nil, unreachable or cloned), impairment (nil, or why its replicas are unreliable, such as `has a \
        slow disk`), zone (or nil), warnings (cause and text of each)", "O(nodes × shards)"),
    row!(123 "MEMORY" -2 READ, (2, 2, 1), Keys, Read, keys::memory, "MEMORY USAGE key [SAMPLES n]",
        "Returns a key's memory usage.", "bytes, or nil for a missing key", "O(log n)"),
    row!(58 "MGET" -2 READ, ALL, Keys, Read, keys::m_get, "MGET key [key ...]",
        "Reads keys, atomically within each shard, up to 16 MiB in total.",
        "the values in order; nil for a missing key or a hash", "O(log n) per key"),
    row!(158 "MOVE" 3 WRITE, ONE, Keys, No, keys::move_key, "MOVE key database",
        "Moves a key with its TTL to another database.", "1, or 0 if the key is missing here or exists there", "O(log n)"),
    row!(59 "MSET" -3 WRITE, (1, -1, 2), Keys, No, keys::m_set, "MSET key value [key value ...]",
        "Writes keys, atomically within each shard.", "OK", "O(log n) per key"),
    row!(60 "MSETNX" -3 WRITE, (1, -1, 2), Keys, No, keys::m_set_nx, "MSETNX key value [key value ...]",
        "Writes keys of one shard if none exists.",
        "1, or 0 if a key exists; -CROSSSLOT if the keys span shards", "O(log n) per key"),
    row!(86 "MULTI" 1 FAST, NONE, Connection, Never, keys::multi, "MULTI",
        "Starts a transaction, queuing commands until EXEC (RESP and inline).", "OK, then QUEUED for each command", "O(1)"),
    row!(19 "NACK" -3 WRITE, ONE, Queues, No, queues::nack,
        "NACK topic id [GROUP g] [DELAY ms] [KEEP] [REASON text] [FULL] | NACK topic id [GROUP g] BACKOFF [REASON text] [FULL] | \
        NACK topic id [GROUP g] DEAD [REASON text] [FULL]",
        "Returns a message for redelivery after DELAY, or else after the delay of QSET BACKOFF. This counts as a \
        failure, except with KEEP. In a topic without its own delays, the first failure has no delay. The second \
        waits 1 s, doubling with each further failure, plus up to 25% jitter, at most 5 minutes. With BACKOFF, these \
        delays begin at the first failure. DEAD dead-letters the message immediately. REASON is stored with the \
        message.",
        "1, or 0 if the delivery is stale. With FULL, nil if stale, or a map: state (ready, delayed, dead or gone), \
        due_in (the delay), dropped (1 if dropped because its TTL expires before redelivery)", "O(log n)"),
    row!(124 "OBJECT" -2 READ, (2, 2, 1), Keys, Read, keys::object, "OBJECT ENCODING key",
        "Shows how Redis would encode the value.",
        "int, embstr, raw, listpack or hashtable; nil for a missing key", "O(log n)"),
    row!(28 "PEEK" -2 READ, ONE, Queues, Read, jobs::peek,
        "PEEK topic [COUNT n] | PEEK topic CURSOR cursor [COUNT n] [STATE ready|delayed|leased|dead] [GROUP g] [MAXBODY n] \
        [TENANT name] [KEY key] [CONTAINS text]",
        "Shows a topic's oldest unleased messages (default 1) without delivering them. CURSOR pages through jobs in \
        any state (default 100). TENANT, KEY and CONTAINS filter them; CONTAINS searches the body and reason.",
        "an array of maps: id, body, key, priority; for a dead letter also topic, group, failures, first_id and reason. With \
        CURSOR: `[cursor, [map, ...]]`, with the maps of QGET", "O(log n) per message"),
    row!(61 "PERSIST" 2 WRITE, ONE, Keys, SoleWriter, keys::persist, "PERSIST key",
        "Removes a key's TTL.", "1, or 0 if the key is missing or has no TTL", "O(log n)"),
    row!(39 "PEXPIRE" -3 WRITE, ONE, Keys, No, keys::pexpire, "PEXPIRE key ms [NX | XX | GT | LT]",
        "EXPIRE in milliseconds.", "as for EXPIRE", "O(log n)"),
    row!(62 "PEXPIREAT" -3 WRITE, ONE, Keys, SoleWriter, keys::pexpire_at, "PEXPIREAT key unix-ms [NX | XX | GT | LT]",
        "EXPIREAT in milliseconds.", "as for EXPIREAT", "O(log n)"),
    row!(63 "PEXPIRETIME" 2 READ, ONE, Keys, Read, keys::pexpire_time_of, "PEXPIRETIME key",
        "EXPIRETIME in milliseconds.", "Unix milliseconds; -1 without a TTL, -2 for a missing key", "O(log n)"),
    row!(78 "PING" -1 FAST, NONE, Connection, Read, connection::ping, "PING [message]", "Tests the connection.", "PONG or the message", "O(1)"),
    row!(96 "PSETEX" 4 WRITE, ONE, Keys, No, keys::pset_ex, "PSETEX key ms value",
        "Same as SET with PX.", "OK", "O(log n)"),
    row!(105 "PSUBSCRIBE" -2 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::subscribe_patterns, "PSUBSCRIBE pattern [pattern ...]",
        "Subscribes to channels matching a pattern. Messages arrive as `pmessage pattern channel message`.",
        "per pattern: psubscribe, pattern, subscription count", "O(log n) per pattern"),
    row!(40 "PTTL" 2 READ, ONE, Keys, Read, keys::pttl, "PTTL key",
        "Returns a key's remaining TTL.", "milliseconds; -1 without a TTL, -2 for a missing key", "O(log n)"),
    row!(16 "PUB" -3 WRITE, ONE, Queues, Id, queues::publish,
        "PUB topic message [ID id] [UNIQUE text] [KEY key] [PRIORITY 0-9] [DELAY ms | AT unix-ms] [TTL ms] [FENCE lock token] \
        [HEADER name value] [FULL] [TENANT name] [PARENT topic id@attempt name] [NAME text]",
        "Publishes a message, and replies once a majority has stored it durably. Messages with the same KEY are delivered in \
        order. After its TTL, a message is neither delivered nor retried, but dropped or dead-lettered (QSET ONEXPIRY). \
        HEADER is repeatable. PARENT spawns a child of that job, once per \
        name. NAME is a deduplication ID whose DEDUP window starts when the job finishes; resend it like ID.",
        "the message id, or the original's id for a duplicate: a known ID or NAME, or the UNIQUE text of a message awaiting \
        its first delivery. With FULL, a map: id, duplicate (1 or 0). With PARENT, 0 if the delivery is stale", "O(log n)"),
    row!(106 "PUBLISH" 3 Flags::PUBSUB.union(FAST), NONE, LiveMessages, Never, live_messages::publish_live, "PUBLISH channel message",
        "Sends a message to the current subscribers on all nodes, without storing it. PUB is the command that stores a \
        message until a consumer has acknowledged it.",
        "the number of receivers", "O(subscribers + patterns)"),
    row!(107 "PUBSUB" -2 Flags::PUBSUB, NONE, LiveMessages, Read, live_messages::pubsub,
        "PUBSUB CHANNELS [pattern] | NUMSUB [channel ...] | NUMPAT | SHARDCHANNELS [pattern] | SHARDNUMSUB [channel ...]",
        "Shows subscribed channels and patterns across all nodes.", "as in Redis", "O(channels)"),
    row!(108 "PUNSUBSCRIBE" -1 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::unsubscribe_patterns, "PUNSUBSCRIBE [pattern ...]",
        "Unsubscribes from patterns (default: all).",
        "per pattern: punsubscribe, pattern, subscription count", "O(log n) per pattern"),
    row!(30 "PURGE" 2 WRITE, ONE, Queues, SoleWriter, queues::purge, "PURGE topic",
        "Deletes a topic's messages. Settings, groups and consumers stay.", "the number deleted", "O(groups)"),
    row!(31 "QDEL" 2 WRITE, ONE, Queues, SoleWriter, queues::queue_del, "QDEL topic",
        "Deletes a topic with its messages, settings, groups, results, progress and schedules.", "the number of deleted messages", "O(groups)"),
    row!(165 "QFIND" -3 READ, ONE, Queues, Read, history::find, "QFIND topic name [TENANT tenant]",
        "Finds a job by its NAME or deduplication ID. With TENANT, the job of another tenant is an error; an empty text means no tenant.",
        "the job's first id, while a PUB with this name would be a duplicate; otherwise nil", "O(log n)"),
    row!(169 "QFORGET" 4 WRITE, ONE, Queues, SoleWriter, history::forget, "QFORGET topic OLDER ms",
        "Frees for reuse the names of jobs that finished at least ms ago, and deduplication IDs unused for that long. Existing jobs keep their names.",
        "the number freed, on completion", "O(names), in small steps"),
    row!(135 "QGET" -3 READ, ONE, Queues, Read, jobs::get, "QGET topic id [MAXBODY n] [WAIT ms [RESULT key]]",
        "Describes a job, even a dead letter. MAXBODY truncates the body to n bytes. WAIT waits \
        up to ms until the job is dead or gone. RESULT names a key that a worker sets in its ACK transaction; the first \
        group to do so also ends the wait. If the job's own result key is missing, its event provides the value.",
        "a map: id, first_id, state, failures, reason, reason_age, age, key, priority, headers, size, body, groups, \
        waits_for, and if present tenant, steps, parent, name, worker, published_at, parent_gone, unread; nil if the job is \
        settled, removed or unknown. With RESULT: `[the key's value, this reply]`", "O(groups * log n)"),
    row!(166 "QHISTORY" -2 READ, ONE, Queues, Read, history::list,
        "QHISTORY topic [CURSOR cursor] [COUNT n] [JOB id] [NAME name] [TENANT name] [KEY key] \
        [OUTCOME failed|done|dead|removed|expired] [CONTAINS text] [MAXBODY n] [SINCE unix-ms] [UNTIL unix-ms]",
        "Lists a topic's events that match all options, newest first, by default 100. QSET HISTORY enables \
        the history. MAXBODY truncates bodies and values. SINCE is inclusive, and UNTIL exclusive.",
        "`[cursor, [map, ...]]`; a page may be empty before the cursor is 0. Each map has outcome, first_id, name, tenant, \
        key, group, attempt, worker, reason, published_at, started_at, ended_at; unless the outcome is failed, also headers, \
        body, size, parent, steps, entries, dlq, and if present result, result_size, result_too_large, unread",
        "O(log n) per event with JOB or NAME; otherwise O(events), page by page"),
    row!(23 "QINFO" 2 READ, ONE, Queues, Read, queues::queue_info, "QINFO topic",
        "Describes a topic and its groups.", "a map of counts, ages and settings; its own ready, delayed, unacknowledged, subscriptions and waiting are those \
        of the group `default`; nil for an unknown topic", "O(groups)"),
    row!(133 "QLEASES" -2 READ, ONE, Queues, Read, queues::queue_leases, "QLEASES topic [FROM id] [COUNT n]",
        "Lists a topic's leases in id order, starting at FROM, without bodies.",
        "an array of maps: id, attempt, group, ttl (remaining lease), node, client, failures, max_deliver (nil for a dead \
        letter); at most COUNT (default 100)", "O(groups * COUNT)"),
    row!(27 "QLIST" -1 READ, NONE, Queues, Read, queues::queue_list, "QLIST [CURSOR cursor] [MATCH pattern] [COUNT n]",
        "Lists topics by name.",
        "an array of maps: topic, messages; at most COUNT per shard (default 100). CURSOR pages through all: `[cursor, [map, \
        ...]]`", "O(topics)"),
    row!(138 "QPAUSE" -2 WRITE, ONE, Queues, SoleWriter, jobs::pause, "QPAUSE topic [GROUP g | TENANT name]",
        "Pauses delivery to one or all groups. PUB and running jobs continue. TENANT pauses one \
        tenant in all groups.",
        "OK; -NOGROUP for an unknown group", "O(groups)"),
    row!(136 "QREMOVE" -3 WRITE, ONE, Queues, SoleWriter, jobs::remove, "QREMOVE topic id [id ...] [FORGET] [CHILDREN] [DEADCHILDREN]",
        "Removes jobs in any state from all groups, with their dead letters. Consumers can no longer \
        acknowledge them. FORGET frees their ID or NAME immediately. CHILDREN also removes open \
        children, recursively; DEADCHILDREN removes both open and dead ones.",
        "the number removed, including children", "O(groups * log n) per job"),
    row!(170 "QREOPEN" 4 WRITE, ONE, Queues, No, steps::reopen, "QREOPEN topic id name",
        "Discards the received message, or else the signal, stored under this name, so that the job waits again. The job must not be leased, and must have stored nothing since.",
        "1; 0 if the entry is already open; nil if the job is gone", "O(entries)"),
    row!(139 "QRESUME" -2 WRITE, ONE, Queues, SoleWriter, jobs::resume, "QRESUME topic [GROUP g | TENANT name]",
        "Resumes delivery to one or all groups. Only TENANT resumes a paused tenant.",
        "OK; -NOGROUP for an unknown group", "O(groups)"),
    row!(137 "QRETRY" -3 WRITE, ONE, Queues, No, jobs::retry, "QRETRY topic id [id ...] [GROUP g] [CHILDREN]",
        "Makes delayed jobs ready, and returns dead letters to the groups where they failed. GROUP leaves the jobs unchanged in all other groups. CHILDREN also retries failed children, recursively.",
        "the number of jobs made ready, including retried children", "O(groups * log n) per job"),
    row!(171 "QSERVE" -4 WRITE, ONE, Queues, Idempotent, queues::serve, "QSERVE topic worker slots [GROUP g]",
        "Declares this connection a worker of a topic, so that it is a consumer also while it is too busy to \
        FETCH. It delivers nothing. The topics of one worker on one connection share its slots. It ends with the connection, or \
        with 0 slots, which announces a stop: if the worker then vanishes, that does not count against its jobs. A rule for FETCH also covers it.",
        "OK; -NOGROUP for an unknown group", "O(log n)"),
    row!(22 "QSET" -2 WRITE, ONE, Queues, SoleWriter, queues::queue_set,
        "QSET topic [LEASE ms] [MAXDELIVER n] [BACKOFF ms ...] [DLQ topic] [DEDUP ms] [MAXLEN n] [KEYLIMIT n] \
        [RATE n ms | RATE OFF] [MAXLEASED n | MAXLEASED OFF] [ONEXPIRY DROP|DEAD] [HISTORY n ms | HISTORY OFF] [ATLEAST] \
        [MAXCRASHES n | MAXCRASHES OFF] [DEADTTL ms | DEADTTL OFF] | \
        QSET topic TENANT name [RESET] [RATE n ms | RATE OFF] [MAXLEASED n | MAXLEASED OFF] [MAXLEN n | MAXLEN OFF]",
        "Configures a topic. LEASE is the delivery lease (default 30 s), MAXDELIVER the failures before dead-lettering (16), \
        BACKOFF the retry delays (see NACK), DLQ the dead-letter queue (topic.dlq), DEDUP the deduplication window (2 minutes), \
        MAXLEN the maximum message count, and KEYLIMIT the concurrency per KEY (1). RATE and MAXLEASED limit each \
        group's deliveries in any window of ms, and its concurrent leases. ONEXPIRY drops (default) or \
        dead-letters expired messages. TENANT sets one tenant's limits, or with `*` the per-tenant defaults; RESET \
        first clears earlier values. HISTORY keeps the newest n job failures and final outcomes, with bodies, each \
        for at most ms; OFF (default) deletes them. With ATLEAST, DEDUP and HISTORY's ms only increase, an \
        existing history keeps its n, and an explicit HISTORY OFF stays. MAXCRASHES dead-letters a message after n \
        consumers have vanished with it, from 3 on. Its default is 3, but only for consumers with ISOLATE. DEADTTL, a \
        setting of a dead-letter queue, removes each dead letter ms after its death (OFF by default).",
        "OK; -CROSSSLOT if the DLQ belongs to another shard", "O(log n)"),
    row!(161 "QSIGNAL" -5 WRITE, ONE, Queues, No, steps::signal, "QSIGNAL topic id name value [INBOX]",
        "Signals a job, even before it waits. INBOX appends a message to the job's inbox instead, \
        with name as its deduplication ID.",
        "1; 0 if the signal is already set or has timed out, or the message is a duplicate; nil if the job is gone, or for a \
        new message to a closed inbox", "O(log n)"),
    row!(132 "QSTATS" -1 READ, NONE, Queues, Read, queues::queue_stats, "QSTATS [CURSOR cursor] [MATCH pattern] [COUNT n]",
        "Shows statistics for the topics with the most messages.",
        "an array of maps: topic, messages, age, published, acknowledged, redelivered, dead_letters, dead, is_dlq, groups, \
        failures, crashes; at most COUNT per shard (default 100). With CURSOR: `[cursor, [map, ...]]`, a page of all topics by name",
        "O(COUNT); with MATCH up to O(topics)"),
    row!(162 "QSTEP" 5 WRITE, ONE, Queues, Attempt, steps::step, "QSTEP topic id@attempt name value",
        "Stores a job's step. Other commands in its transaction take effect exactly once.",
        "1; 2 if the step exists, 0 if the delivery is stale. Both abort a transaction", "O(log n)"),
    row!(163 "QSTEPS" -3 READ, ONE, Queues, Read, steps::list, "QSTEPS topic id [MAXBODY n] [KNOWN mark]",
        "Lists a job's steps, signals and children, oldest first. MAXBODY truncates values. KNOWN \
        takes 0 or an earlier reply's mark, and omits the entries that were closed then, if none has changed.",
        "an array of maps: kind, name, state, value, size, age, due_in, awaited, topic, id; nil if the job is gone. With \
        KNOWN, a map: mark, skipped (the number omitted), entries (that array)", "O(entries)"),
    row!(160 "QTENANTS" -2 READ, ONE, Queues, Read, tenants::list, "QTENANTS topic [GROUP g] [CURSOR cursor] [MATCH pattern] [COUNT n]",
        "Lists a topic's tenants by name, with their limits and one group's job counts.",
        "an array of maps: tenant, ready, delayed, leased, age, rate, maxleased, maxlen, held_by (pause, rate, maxleased or \
        nil); at most COUNT (default 100). CURSOR pages through all: `[cursor, [map, ...]]`", "O(log n) per tenant"),
    row!(79 "QUIT" -1 FAST, NONE, Connection, Idempotent, connection::quit, "QUIT", "Closes the connection after all replies.", "OK", "O(1)"),
    row!(164 "QWAIT" -5 WRITE, ONE, Queues, Attempt, steps::wait,
        "QWAIT topic id@attempt SIGNAL name [TIMEOUT ms] | QWAIT topic id@attempt SLEEP name ms | \
        QWAIT topic id@attempt CHILDREN name [name ...] | QWAIT topic id@attempt INBOX name [TIMEOUT ms] [CLOSE]",
        "Returns a job's named entries if none is open. Otherwise it suspends the job without a failure, \
        and redelivers it when they close. The first QWAIT with a name fixes its deadline. INBOX receives the \
        oldest unread message, and stores it under this name. With CLOSE, a receive that would time out takes any \
        unread message, or else closes the inbox. It waits only with TIMEOUT.",
        "an array of QSTEPS maps; nil if the job now waits; 0 if the delivery is stale", "O(log n) per name"),
    row!(172 "QWORKERS" -1 READ, NONE, Queues, Read, queues::workers, "QWORKERS [CURSOR cursor] [MATCH pattern] [COUNT n]",
        "Lists the connections that serve, subscribe to, wait for or hold jobs of the matching topics. A worker \
        appears once for each shard that has such a topic. Jobs of FETCH DETACHED belong to no connection. A rule for \
        QLEASES also covers it.",
        "`[cursor, [map, ...]]`, a page of maps: worker (or nil), node, client, slots (nil without QSERVE), leased, age (of \
        the oldest lease), topics, jobs (topic, id and age of the 256 oldest leases)", "O(topics + leases) per worker"),
    row!(174 "RATELIMIT" -4 WRITE, ONE, Keys, No, rate_limit::parse, "RATELIMIT key limit period [COST n] [BURST n]",
        "Allows limit calls per period, which needs a unit, as in 100 60s. Up to BURST (default: limit) are available at \
        once, and they come back evenly. A call uses COST (default 1) of them; a refused one uses and writes nothing.",
        "`[allowed (1 or 0), remaining, milliseconds until a retry is allowed]`", "O(log n)"),
    row!(130 "READY" 1 FAST, NONE, Cluster, Read, connection::ready, "READY",
        "Checks this node's readiness, like `/readyz`. Needs no login.", "OK, or -LOADING with the reason", "O(1)"),
    row!(29 "REDRIVE" 2 WRITE, ONE, Queues, SoleWriter, queues::redrive, "REDRIVE dlq",
        "Moves unleased dead letters back to their original topics and groups.",
        "the number moved, on completion", "O(messages), in small steps"),
    row!(125 "RENAME" 3 WRITE, (1, 2, 1), Keys, No, keys::rename, "RENAME key new-key",
        "Renames a key within one shard, overwriting new-key.", "OK, or an error for a missing key", "O(log n)"),
    row!(126 "RENAMENX" 3 WRITE, (1, 2, 1), Keys, No, keys::rename_nx, "RENAMENX key new-key",
        "Renames a key within one shard, unless new-key exists.", "1, or 0 if new-key exists", "O(log n)"),
    row!(3 "RENEW" -2 WRITE, NONE, Locks, OwnerToken, locks::renew, "RENEW name [OWNER id] [TOKEN n] [TTL ms]",
        "Sets a lock's lease to TTL from now. The default is the lock's own lease: the TTL of its LOCK or last RENEW.",
        "the new lease in milliseconds (30 days if indefinite), or nil if the lock is no longer held", "O(log n)"),
    row!(80 "RESET" 1 FAST, NONE, Connection, Idempotent, connection::reset, "RESET",
        "Releases the connection's locks, messages and subscriptions, resets its name, protocol version, transaction and \
        tracking, and logs out.",
        "RESET", "O(1)"),
    row!(167 "ROLE" 1 FAST, NONE, Connection, Read, sentinel::role, "ROLE",
        "Tells Redis Sentinel clients whether this node accepts writes. Needs `--sentinel-master`.",
        "`[master, 0, []]`, or `[sentinel, []]` on a node that is not ready", "O(1)"),
    row!(97 "SCAN" -2 READ, NONE, Keys, Read, keys::scan, "SCAN cursor [MATCH pattern] [COUNT n] [TYPE type]",
        "Pages through keys. Start with cursor 0, and pass each returned cursor until it is 0. Returns every key that exists \
        throughout the scan.",
        "`[cursor, [key, ...]]`; a page may be empty", "O(COUNT); with MATCH or TYPE, up to 32,768 keys"),
    row!(118 "SCRIPT" -2 WRITE, NONE, Scripts, Idempotent, scripts::script, "SCRIPT LOAD script | EXISTS sha1 [sha1 ...] | FLUSH",
        "Stores a script for EVALSHA on every node. The oldest are evicted when scripts use too much memory.",
        "LOAD: the script's SHA-1; EXISTS: 1 or 0 for each; FLUSH: OK", "O(log n)"),
    row!(81 "SELECT" 2 FAST, NONE, Connection, Idempotent, connection::select, "SELECT database",
        "Selects a database (0 to 15) for key commands. After a refused SELECT, they fail until another succeeds.",
        "OK", "O(1)"),
    row!(168 "SENTINEL" -2 FAST, NONE, Connection, Read, sentinel::sentinel,
        "SENTINEL GET-MASTER-ADDR-BY-NAME name | MASTER name | MASTERS | SENTINELS name | REPLICAS name | SLAVES name | CKQUORUM name | MYID | HELP",
        "Tells Redis Sentinel clients which node to use, and which others to ask. Needs `--sentinel-master`.",
        "as in Redis, without replicas. On a node that is not ready: nil or an empty list, and an error for MASTER and \
        CKQUORUM. With `--sentinel-fail-fast on`, a RESP connection that asks for the master or its Sentinels is closed \
        instead", "O(nodes)"),
    row!(82 "SESSION" -2 FAST, NONE, Connection, No, connection::session, "SESSION OPEN [shard] | RESUME id | CLOSE id",
        "Manages a client session (binary protocol), in which a resent request takes effect only once.",
        "OPEN: `[id, number of shards]`; RESUME: the id; CLOSE: OK", "O(log n)"),
    row!(33 "SET" -3 WRITE, ONE, Keys, IfVersion, keys::set,
        "SET key value [NX | XX | IFVER n | IFEQ value | IFNE value | TICKET n] [EX s | PX ms | EXAT unix-seconds | PXAT unix-ms | KEEPTTL] \
        [GET] [FENCE lock token] [JOB topic id]",
        "Writes a key, and replies once a majority has stored it durably. FENCE requires the lock to be held with this token. \
        IFEQ and IFNE compare the current value; on a missing key, IFEQ fails and IFNE writes. TICKET writes a missing \
        key if this ticket of GETV FILL is still valid. With JOB, \
        the key lives as long as that job, then for EX or PX unless its space is needed.",
        "OK, or nil if the condition fails; with GET the old value or nil; -FENCED if the token is stale", "O(log n)"),
    row!(127 "SETBIT" 4 WRITE, ONE, Keys, SoleWriter, keys::set_bit, "SETBIT key offset 0|1",
        "Writes one bit, zero-padding any gap.", "the old bit", "O(written bytes), amortized"),
    row!(98 "SETEX" 4 WRITE, ONE, Keys, No, keys::set_ex, "SETEX key seconds value",
        "Same as SET with EX.", "OK", "O(log n)"),
    row!(99 "SETNX" 3 WRITE, ONE, Keys, No, keys::set_nx, "SETNX key value", "Writes a key if it does not exist.",
        "1, or 0 if the key exists", "O(log n)"),
    row!(100 "SETRANGE" 4 WRITE, ONE, Keys, SoleWriter, keys::set_range, "SETRANGE key offset value",
        "Overwrites part of a value, zero-padding any gap.", "the new length", "O(written bytes), amortized"),
    row!(67 "SHARDS" 1 FAST, NONE, Cluster, Read, cluster::shards, "SHARDS",
        "Shows each shard's leader and replicas.",
        "a map per shard: shard, leader, replicas, target (the intended replica nodes), lag (`[node, entries]` per replica: \
        missing committed entries, as the leader last reported; empty if unknown), chosen_leader (from MEMBER LEAD, or nil), \
        learners (non-voting replicas; nil if this node has no replica), spread_target (the target after MEMBER SPREAD, \
        leader first)", "O(shards)"),
    row!(131 "SLOWLOG" -2 FAST, NONE, Connection, Idempotent, connection::slow_log, "SLOWLOG GET [count] | LEN | RESET | HELP",
        "Shows this node's slow commands, newest first (default 10; -1 for all). RESET clears them.",
        "GET: `[[id, Unix time, microseconds, [command, argument, ...], client address, client name], ...]`; LEN: their \
        number; RESET: OK", "O(entries)"),
    row!(69 "SNAPSHOT" -1 Flags::BLOCKING, NONE, Cluster, Idempotent, cluster::snapshot, "SNAPSHOT [LIST | READ shard index offset | SAVED]",
        "Snapshots every shard on this node, including all acknowledged writes. `quorate snapshot save` copies the snapshots \
        with LIST and READ, then sends SAVED, which records the backup time in this node's metrics.",
        "OK once all snapshots are durable; LIST: `[[shard, index, term, shard time, bytes], ...]`; READ: up to 256 KiB from \
        offset, empty at the end, nil if the snapshot is gone; SAVED: OK", "O(data)"),
    row!(109 "SPUBLISH" 3 Flags::PUBSUB.union(FAST), NONE, LiveMessages, Never, live_messages::publish_sharded, "SPUBLISH channel message",
        "PUBLISH for SSUBSCRIBE subscribers.", "the number of receivers", "O(subscribers)"),
    row!(110 "SSUBSCRIBE" -2 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::subscribe_sharded, "SSUBSCRIBE channel [channel ...]",
        "Subscribes to channels of SPUBLISH. Messages arrive as `smessage channel message`.",
        "per channel: ssubscribe, channel, number of these subscriptions", "O(log n) per channel"),
    row!(64 "STATUS" -1 FAST, NONE, Cluster, Read, cluster::status, "STATUS [TOPICS | CLIENTS]",
        "Shows the state of this node and its replicas. TOPICS adds its largest topics, and needs read access to all names. \
        CLIENTS adds closed_clients: node, address and name of the last clients that each node has closed for their memory, and \
        busiest_hosts: node, address, name and connections of the hosts that fill a node which refuses clients. It \
        needs access to all names and channels.",
        "a map: node, cluster, boot, role, level (the cluster's feature level), reported_level (this node's; nil until the \
        cluster has stored it), session, stop (ok, or no and the reason), lost (shards whose local replica must be \
        replaced), disk and memory (ok or full), election_timeout_ms, links (node and round_trip_us per responding node), \
        zone and leader_zone (or nil), survives_zone_loss (ok, or no and the reason; nil without zones), differing_settings \
        (one text per setting that differs between members), memory_usage and disk_usage (bytes by kind), memory_advice and \
        disk_advice (nil, or the largest part and what to do), capacity_warnings (one text per current or imminent loss or delay from \
        low memory or disk space), spread_advice (nil, or what MEMBER SPREAD would improve), memory_limit_bytes, \
        memory_capacity_bytes and \
        memory_free_bytes (the memory for data, and its unused part), disk_spare_bytes (the free space above the reserve), \
        each nil if unknown, and shards: for each its role, \
        term, leader, commit and applied index, digest, snapshot index, level, differs_from (nodes whose replica differs), \
        writes (ok, or why new data is refused), lag (as in SHARDS; nil if unknown), snapshot_bytes, catch_up (nil, or \
        the missing entries, and a snapshot's fetched_bytes and total_bytes), memory_bytes and disk_bytes. With TOPICS also topics: topic, memory_usage \
        and disk_usage of the top ten by memory and by disk space", "O(shards)"),
    row!(159 "STRICT" 1 FAST, NONE, Connection, Never, keys::strict, "STRICT",
        "Makes a transaction of Redis commands all-or-nothing. Send it anywhere between MULTI and EXEC. If a command fails, \
        EXEC returns -EXECABORT with that command and its error.",
        "OK, among the replies of EXEC", "O(1)"),
    row!(101 "STRLEN" 2 READ, ONE, Keys, Read, keys::strlen, "STRLEN key",
        "Returns a value's length.", "bytes; 0 for a missing key", "O(log n)"),
    row!(20 "SUB" -2 WRITE.union(Flags::PUBSUB), ONE, Queues, Idempotent, queues::subscribe, "SUB topic [GROUP g] [PREFETCH n] [LEASE ms] [FULL [ISOLATE]] [WORKER text]",
        "Subscribes to a topic. Messages arrive as `message topic id attempt body`, with at most PREFETCH (default 64) and \
        about 16 MiB unacknowledged. With FULL, they arrive as `delivery topic group map`. See FETCH for the map, ISOLATE and WORKER.",
        "OK, then the messages; -NOGROUP for an unknown group", "O(log n)"),
    row!(111 "SUBSCRIBE" -2 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::subscribe_channels, "SUBSCRIBE channel [channel ...]",
        "Subscribes to channels. Messages arrive as `message channel message`.",
        "per channel: subscribe, channel, subscription count", "O(log n) per channel"),
    row!(102 "SUBSTR" 4 READ, ONE, Keys, Read, keys::get_range, "SUBSTR key start end",
        "Same as GETRANGE.", "the bytes, possibly empty", "O(log n)"),
    row!(112 "SUNSUBSCRIBE" -1 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::unsubscribe_sharded, "SUNSUBSCRIBE [channel ...]",
        "Unsubscribes from SSUBSCRIBE channels (default: all).",
        "per channel: sunsubscribe, channel, number of these subscriptions", "O(log n) per channel"),
    row!(83 "TIME" 1 FAST, NONE, Connection, Read, connection::time, "TIME",
        "Returns the node's time.", "`[seconds, microseconds]`", "O(1)"),
    row!(103 "TOUCH" -2 READ, ALL, Keys, Read, keys::exists, "TOUCH key [key ...]",
        "Same as EXISTS.", "the number of existing keys", "O(log n) per key"),
    row!(38 "TTL" 2 READ, ONE, Keys, Read, keys::ttl, "TTL key",
        "Returns a key's remaining TTL.", "seconds; -1 without a TTL, -2 for a missing key", "O(log n)"),
    row!(104 "TYPE" 2 READ, ONE, Keys, Read, keys::key_type, "TYPE key",
        "Returns a key's type.", "string, hash, or none for a missing key", "O(log n)"),
    row!(44 "UNLINK" -2 WRITE, ALL, Keys, SoleWriter, keys::del, "UNLINK key [key ...]",
        "Same as DEL.", "the number deleted", "O(log n) per key"),
    row!(2 "UNLOCK" -2 WRITE, NONE, Locks, OwnerToken, locks::unlock, "UNLOCK name [OWNER id] [TOKEN n]",
        "Releases a lock and grants it to the next waiter.",
        "1, or 0 if the lock is not held (with that token); -NOTOWNER if another owner holds it", "O(log n)"),
    row!(21 "UNSUB" -2 WRITE.union(Flags::PUBSUB), ONE, Queues, Idempotent, queues::unsubscribe, "UNSUB topic [GROUP g]",
        "Unsubscribes from a topic. Delivered messages stay leased.", "1, or 0 if not subscribed", "O(log n)"),
    row!(113 "UNSUBSCRIBE" -1 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::unsubscribe_channels, "UNSUBSCRIBE [channel ...]",
        "Unsubscribes from channels (default: all).",
        "per channel: unsubscribe, channel, subscription count", "O(log n) per channel"),
    row!(87 "UNWATCH" 1 FAST, NONE, Connection, Idempotent, keys::unwatch, "UNWATCH", "Stops watching keys.", "OK", "O(1)"),
    row!(88 "WATCH" -2 READ, ALL, Connection, Idempotent, keys::watch, "WATCH key [key ...]",
        "Aborts the next EXEC if any of these keys changes. They must be in the transaction's shard.",
        "OK", "O(log n) per key"),
];

/// Planned commands that are not implemented yet, and what to do instead.
static LATER: &[(&str, &str)] =
    &[("CLUSTER", "use MEMBERS and SHARDS"), ("SHUTDOWN", "send SIGTERM to the process")];

/// The maximum length of a command name, in bytes.
const NAME_BYTES_MAX: usize = 16;

/// Converts a name to upper case without allocating memory, and returns it with its length. Returns
/// `None` if it is longer than `NAME_BYTES_MAX`, because no command has such a name.
fn upper(verb: &[u8]) -> Option<([u8; NAME_BYTES_MAX], usize)> {
    let mut word = [0; NAME_BYTES_MAX];
    word.get_mut(..verb.len())?.copy_from_slice(verb);
    word.make_ascii_uppercase();
    Some((word, verb.len()))
}

/// Finds a command by name, in upper or lower case.
#[must_use]
pub fn find(verb: &[u8]) -> Option<&'static Spec> {
    /// A hash table, in which a search continues to the next empty slot.
    static BY_NAME: LazyLock<[Option<&Spec>; NAME_SLOTS]> = LazyLock::new(|| {
        let mut slots = [None; NAME_SLOTS];
        for spec in TABLE {
            let free = slots_for(spec.name.as_bytes()).find(|at| slots[*at].is_none());
            slots[free.expect("there are more slots than commands")] = Some(spec);
        }
        slots
    });
    let (slots, verb) = (&*BY_NAME, Some(verb).filter(|verb| verb.len() <= NAME_BYTES_MAX)?);
    slots_for(verb).map_while(|at| slots[at]).find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(verb))
}

const NAME_SLOTS: usize = 1024;

/// The slots in which a name may be. Upper and lower case have the same ones.
#[inline]
fn slots_for(name: &[u8]) -> impl Iterator<Item = usize> + use<> {
    let hash =
        name.iter().fold(0, |hash: usize, byte| hash.wrapping_mul(37).wrapping_add(usize::from(byte & 31)));
    (0..NAME_SLOTS).map(move |step| hash.wrapping_add(step) % NAME_SLOTS)
}

/// Finds a command by number.
#[must_use]
pub fn find_number(number: u16) -> Option<&'static Spec> {
    static BY_NUMBER: LazyLock<Vec<Option<&Spec>>> = LazyLock::new(|| {
        let last = TABLE.iter().map(|spec| spec.number).max().unwrap_or(0);
        (0..=last).map(|number| TABLE.iter().find(|spec| spec.number == number)).collect()
    });
    *BY_NUMBER.get(usize::from(number))?
}

/// Says what to use instead of a planned command that is not implemented yet. Returns `None` for
/// all other names.
pub(super) fn alternative(verb: &[u8]) -> Option<&'static str> {
    let (word, len) = upper(verb)?;
    let at = LATER.binary_search_by(|(name, _)| name.as_bytes().cmp(&word[..len])).ok()?;
    Some(LATER[at].1)
}

/// The planned commands that are not implemented yet, and what to do instead.
pub(super) fn later() -> impl Iterator<Item = (&'static str, &'static str)> {
    LATER.iter().copied()
}
