//! The command table: name, number, syntax, help text and parser of every command.
//!
//! Invariants, checked by tests:
//! - The numbers are part of the binary protocol. They are unique and never reused.
//! - The names are unique, and the table is sorted by name.

use std::sync::LazyLock;

use super::argument_reader::Words;
use super::parsed::Parsed;
use super::{
    cluster, connection, hashes, history, jobs, keys, live_messages, locks, queues, scripts, sentinel, steps,
    tenants, users,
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
        "ACK topic id [id ...] [GROUP g] | ACK topic id RESULT value | ACK topic id [GROUP g] RESULT value HISTORY",
        "Acknowledges messages, so that they are not delivered again. RESULT (level 4) gives a value to the parent of a child. \
        With HISTORY (level 6), the event of the job keeps this value too, if it has at most 64 KiB.",
        "the number of acknowledged messages; a stale id@attempt and a message that is gone do not count",
        "O(log n) per id"),
    row!(129 "ACL" -2 WRITE, NONE, Cluster, SoleWriter, users::acl,
        "ACL SETUSER name [rule ...] | DELUSER name [name ...] | GETUSER name | LIST | USERS | WHOAMI | CAT [category] | \
        GENPASS [bits] | LOG [count | RESET]",
        "Changes and shows the users of a cluster with a secret. The rules are `on`, `off`, `>password`, `<password`, `#hash`, `!hash`, \
        `~pattern`, `%R~pattern`, `%W~pattern`, `&pattern`, `+command`, `-command`, `+@category`, `-@category`, `resetpass`, \
        `resetkeys`, `resetchannels` and `reset`. Changes need feature level 2. LOG shows what this node has refused.",
        "as in Redis; SETUSER and DELUSER reply when the change holds on every node", "O(users)"),
    row!(46 "APPEND" 3 WRITE, ONE, Keys, No, keys::append, "APPEND key value",
        "Appends to the value of a key. A missing key is created.", "the new length", "O(written bytes), amortized"),
    row!(70 "AUTH" -2 FAST, NONE, Connection, Read, connection::auth, "AUTH [user] password",
        "Logs in. Without a name, the user is `default`.",
        "OK; -WRONGPASS (in frames: -NOAUTH); -LOADING while the node does not know the users", "O(1)"),
    row!(119 "BITCOUNT" -2 READ, ONE, Keys, Read, keys::bit_count, "BITCOUNT key [start end [BYTE | BIT]]",
        "Counts the bits of a value that are 1.", "the number of bits", "O(length)"),
    row!(45 "CACHEINFO" 2 READ, ONE, Keys, Read, keys::cache_info, "CACHEINFO key", "Shows which nodes cache a key.",
        "a map: key, shard, home (the leader of the shard), version, holders (node and state: S shared, E exclusive, M modified)",
        "O(log n)"),
    row!(134 "CANCEL" -2 FAST, NONE, Connection, Never, connection::cancel, "CANCEL id | FILL key",
        "Ends the wait of the LOCK, FETCH, GETV, HGETV, LOCKINFO or QGET that has this correlation id (binary protocol). That request gets nil, or \
        its result if it took effect first. With FILL, the connection returns its turn to fill a key. It needs feature level 3.",
        "OK", "O(waiting requests of the connection)"),
    row!(71 "CLIENT" -2 FAST, NONE, Connection, Idempotent, connection::client,
        "CLIENT ID | GETNAME | SETNAME name | SETINFO LIB-NAME|LIB-VER value | INFO | LIST | \
        CAUSES ON|OFF | REMOVALS ON|OFF | \
        KILL ip:port | KILL [ID id] [ADDR ip:port] [USER name] [SKIPME yes|no] | \
        TRACKING ON|OFF [BCAST [PREFIX prefix ...]] [OPTIN] [OPTOUT] [NOLOOP] | CACHING YES|NO | TRACKINGINFO | GETREDIR",
        "Shows client connections and names this one. KILL closes connections of this node and releases their locks. \
        CAUSES gives the errors of this connection fields that name their cause. REMOVALS pushes `removed topic group id attempt` \
        if a job that this connection has is removed; the pushes begin at feature level 4. TRACKING tells a client which keys to drop from its own cache (RESP3).",
        "as in Redis", "O(1); LIST O(connections)"),
    row!(72 "COMMAND" -1 FAST, NONE, Connection, Read, connection::command, "COMMAND [COUNT | LIST | INFO [name ...] | DOCS [name ...]]",
        "Describes the commands.", "as in Redis", "O(commands)"),
    row!(73 "CONFIG" -2 FAST, NONE, Connection, Idempotent, connection::config,
        "CONFIG GET pattern [pattern ...] | SET name value [name value ...]",
        "Shows the configuration of the node. SET changes `slowlog-log-slower-than` and `slowlog-max-len` on this node, until it stops.",
        "GET: a map of names and values; SET: OK", "O(parameters)"),
    row!(120 "COPY" -3 WRITE, (1, 2, 1), Keys, SoleWriter, keys::copy, "COPY key new-key [DB database] [REPLACE]",
        "Copies a key with its deadline. Both names must belong to the same shard.",
        "1, or 0 if the key does not exist or the new one exists", "O(log n)"),
    row!(47 "DBSIZE" 1 READ, NONE, Keys, Read, keys::db_size, "DBSIZE", "Counts the keys of the database.", "the number of keys", "O(shards)"),
    row!(42 "DECR" 2 WRITE, ONE, Keys, No, keys::decr, "DECR key", "Subtracts 1 from the number stored at a key.",
        "the new number", "O(log n)"),
    row!(43 "DECRBY" 3 WRITE, ONE, Keys, No, keys::decr_by, "DECRBY key n", "Subtracts n from the number stored at a key.",
        "the new number", "O(log n)"),
    row!(34 "DEL" -2 WRITE, ALL, Keys, SoleWriter, keys::del, "DEL key [key ...]", "Deletes keys; up to 16,384 atomically within each shard.",
        "the number of deleted keys", "O(log n) per key"),
    row!(128 "DELEX" -2 WRITE, ONE, Keys, SoleWriter, keys::del_ex, "DELEX key [IFEQ value | IFNE value]",
        "Deletes a key if it has this value (IFEQ), or another one (IFNE). The conditions need feature level 2.",
        "1, or 0 if the key does not exist or the condition does not hold", "O(length)"),
    row!(84 "DISCARD" 1 FAST, NONE, Connection, Never, keys::discard, "DISCARD",
        "Cancels the transaction and stops watching keys.", "OK", "O(1)"),
    row!(74 "ECHO" 2 FAST, NONE, Connection, Read, connection::echo, "ECHO message", "Returns the message.", "the message", "O(1)"),
    row!(114 "EVAL" -3 WRITE, NONE, Scripts, Never, scripts::eval, "EVAL script number-of-keys [key ...] [argument ...]",
        "Runs a Lua script, which takes effect as a whole or not at all (RESP and inline). The keys must belong to one shard.",
        "what the script returns", "that of its commands"),
    row!(115 "EVALSHA" -3 WRITE, NONE, Scripts, Never, scripts::eval_sha, "EVALSHA sha1 number-of-keys [key ...] [argument ...]",
        "The same as EVAL, for a script that the cluster knows from SCRIPT LOAD, or this node from EVAL.",
        "what the script returns; -NOSCRIPT if the script is unknown", "that of its commands"),
    row!(116 "EVALSHA_RO" -3 READ, NONE, Scripts, Read, scripts::eval_sha_ro, "EVALSHA_RO sha1 number-of-keys [key ...] [argument ...]",
        "The same as EVALSHA, for a script that changes nothing.", "what the script returns; -NOSCRIPT if the script is unknown",
        "that of its commands"),
    row!(117 "EVAL_RO" -3 READ, NONE, Scripts, Read, scripts::eval_ro, "EVAL_RO script number-of-keys [key ...] [argument ...]",
        "The same as EVAL, for a script that changes nothing.", "what the script returns", "that of its commands"),
    row!(85 "EXEC" 1 WRITE, NONE, Connection, No, keys::exec, "EXEC",
        "Executes the queued commands atomically, unless a watched key has changed. Without STRICT, a command on a key \
        can fail while the others take effect.",
        "the replies in order, or nil if a watched key has changed; -CROSSSLOT if the names belong to different shards",
        "O(commands)"),
    row!(35 "EXISTS" -2 READ, ALL, Keys, Read, keys::exists, "EXISTS key [key ...]", "Counts the keys that exist.",
        "the number of existing keys", "O(log n) per key"),
    row!(37 "EXPIRE" -3 WRITE, ONE, Keys, No, keys::expire, "EXPIRE key seconds [NX | XX | GT | LT]",
        "Sets the deadline at which a key expires. 0 or less deletes the key.",
        "1, or 0 if the key does not exist or the condition does not hold", "O(log n)"),
    row!(48 "EXPIREAT" -3 WRITE, ONE, Keys, SoleWriter, keys::expire_at, "EXPIREAT key unix-seconds [NX | XX | GT | LT]",
        "Sets the deadline of a key as a date, by the clock of the shard's leader. A past date deletes the key.",
        "1, or 0 if the key does not exist or the condition does not hold", "O(log n)"),
    row!(49 "EXPIRETIME" 2 READ, ONE, Keys, Read, keys::expire_time_of, "EXPIRETIME key",
        "Returns the deadline of a key as a date, by the clock of the shard's leader.",
        "seconds since 1970; -1 if the key has no deadline, -2 if it does not exist", "O(log n)"),
    row!(24 "EXTEND" -5 WRITE, ONE, Queues, Attempt, queues::extend, "EXTEND topic id [GROUP g] LEASE ms",
        "Sets the lease of a delivery, counted from now.", "the lease in milliseconds, or 0 if the delivery is stale", "O(log n)"),
    row!(6 "FENCE" 3 READ, NONE, Locks, Read, locks::fence, "FENCE name token",
        "Checks a fencing token. In a transaction, a stale token aborts the whole transaction.",
        "1 while the lock is held with this token, otherwise 0", "O(log n)"),
    row!(17 "FETCH" -2 WAITS, ONE, Queues, No, queues::fetch,
        "FETCH topic [GROUP g] [COUNT n] [BLOCK ms] [LEASE ms] [DETACHED] [FULL] [WORKER text]",
        "Receives messages. No other consumer of the group receives them until the lease ends (default 30 s) or the connection \
        closes. With DETACHED, the messages stay leased when the connection closes. FULL needs feature level 3. \
        WORKER (level 5) names the consumer for QGET and the history.",
        "`[[id, attempt, body], ...]`, or nil if no message arrives within BLOCK (default 0); -NOGROUP if the group does not exist. \
        With FULL, each delivery is a map: id, attempt, failures, max_deliver (nil for a dead letter), first_id, age, key, headers, \
        body; for a dead letter also topic, group and reason; from level 4 on, for a message with TTL also expires_in and on_expiry; \
        from level 5 on, also salt, and name if the job has one",
        "O(log n) per message"),
    row!(50 "FLUSHALL" -1 WRITE, NONE, Keys, SoleWriter, keys::flush_all, "FLUSHALL [ASYNC | SYNC]",
        "Deletes the keys of all databases, atomically within each shard. Locks and queues stay.", "OK", "O(1) per shard"),
    row!(51 "FLUSHDB" -1 WRITE, NONE, Keys, SoleWriter, keys::flush_db, "FLUSHDB [ASYNC | SYNC]",
        "Like FLUSHALL, for the selected database alone.", "OK", "O(1) per shard"),
    row!(32 "GET" 2 READ, ONE, Keys, Read, keys::get, "GET key",
        "Returns the value of a key. Every write that was acknowledged before is included.", "the value or nil", "O(log n)"),
    row!(121 "GETBIT" 3 READ, ONE, Keys, Read, keys::get_bit, "GETBIT key offset",
        "Returns a bit of a value. Offset 0 is the highest bit of the first byte.", "0 or 1", "O(log n)"),
    row!(52 "GETDEL" 2 WRITE, ONE, Keys, No, keys::get_del, "GETDEL key", "Returns the value of a key and deletes the key.",
        "the value or nil", "O(log n)"),
    row!(53 "GETEX" -2 WRITE, ONE, Keys, No, keys::get_ex, "GETEX key [EX s | PX ms | EXAT unix-seconds | PXAT unix-ms | PERSIST]",
        "Returns the value of a key and sets or removes its deadline.", "the value or nil", "O(log n)"),
    row!(54 "GETRANGE" 4 READ, ONE, Keys, Read, keys::get_range, "GETRANGE key start end",
        "Returns a part of a value. Negative positions count from the end.", "the bytes; empty if there are none", "O(log n)"),
    row!(55 "GETSET" 3 WRITE, ONE, Keys, No, keys::get_set, "GETSET key value", "The same as SET with GET.",
        "the old value or nil", "O(log n)"),
    row!(56 "GETV" -2 READ, ONE, Keys, Read, keys::get_v, "GETV key [FILL ms | AFTER version WAIT ms]",
        "Returns the value and the version of a key, for SET IFVER. With FILL, only one of the clients that miss the key gets lead 1: \
        it must write the key within ms, with IFVER 0. The others wait for the value. If the time is over, the next client gets lead 1. \
        With AFTER, the reply comes as soon as the key has another version, or else after ms.",
        "`[value, version, lead]`; value nil and version 0 if the key does not exist", "O(log n)"),
    row!(25 "GROUPADD" -3 WRITE, ONE, Queues, Idempotent, queues::group_add, "GROUPADD topic group [FROM START|NOW]",
        "Adds a consumer group, which gets every message of the topic from now on. With FROM START it also gets the messages \
        that the topic holds already. An existing group does not change.", "OK", "O(log n); with FROM START O(messages)"),
    row!(26 "GROUPDEL" 3 WRITE, ONE, Queues, SoleWriter, queues::group_del, "GROUPDEL topic group",
        "Removes a consumer group. Messages that no other group needs are deleted.", "1, or 0 if the group does not exist", "O(log n)"),
    row!(140 "HDEL" -3 WRITE, ONE, Hashes, SoleWriter, hashes::del, "HDEL key field [field ...]",
        "Deletes fields. The key is deleted with its last field.",
        "the number of deleted fields", "O(size of the hash)"),
    row!(75 "HELLO" -1 FAST, NONE, Connection, Idempotent, connection::hello, "HELLO [2|3] [AUTH user password] [SETNAME name]",
        "Selects RESP2 or RESP3, and logs in like AUTH.", "a map that describes the server", "O(1)"),
    row!(76 "HELP" -1 FAST, NONE, Connection, Read, connection::help, "HELP [command]", "Lists all commands, or explains one.",
        "lines of text", "O(commands)"),
    row!(141 "HEXISTS" 3 READ, ONE, Hashes, Read, hashes::exists, "HEXISTS key field",
        "Says whether a field exists.",
        "1 or 0", "O(fields)"),
    row!(142 "HGET" 3 READ, ONE, Hashes, Read, hashes::get, "HGET key field",
        "Returns the value of a field.",
        "the value or nil", "O(fields)"),
    row!(143 "HGETALL" 2 READ, ONE, Hashes, Read, hashes::get_all, "HGETALL key",
        "Returns all fields with their values.",
        "a map; empty if the key does not exist", "O(fields)"),
    row!(144 "HGETDEL" -5 WRITE, ONE, Hashes, No, hashes::get_del, "HGETDEL key FIELDS number-of-fields field [field ...]",
        "Returns the values of fields and deletes the fields.",
        "the values in order; nil for a missing field", "O(size of the hash)"),
    row!(145 "HGETV" -2 READ, ONE, Hashes, Read, hashes::get_v, "HGETV key [AFTER version WAIT ms]",
        "Returns a hash and its version. With AFTER, the reply comes as soon as the key has another version, or else after ms.",
        "`[map, version]`; an empty map and 0 if the key does not exist", "O(fields)"),
    row!(146 "HINCRBY" 4 WRITE, ONE, Hashes, No, hashes::incr_by, "HINCRBY key field n",
        "Adds n to the number in a field.",
        "the new number", "O(size of the hash)"),
    row!(147 "HINCRBYFLOAT" 4 WRITE, ONE, Hashes, No, hashes::incr_by_float, "HINCRBYFLOAT key field increment",
        "Adds to the decimal number in a field.",
        "the new number", "O(size of the hash)"),
    row!(148 "HKEYS" 2 READ, ONE, Hashes, Read, hashes::keys, "HKEYS key",
        "Lists the fields.",
        "their names", "O(fields)"),
    row!(149 "HLEN" 2 READ, ONE, Hashes, Read, hashes::len, "HLEN key",
        "Counts the fields.",
        "the number of fields", "O(fields)"),
    row!(150 "HMGET" -3 READ, ONE, Hashes, Read, hashes::m_get, "HMGET key field [field ...]",
        "Returns the values of fields.",
        "the values in order; nil for a missing field", "O(fields)"),
    row!(151 "HMSET" -4 WRITE, ONE, Hashes, SoleWriter, hashes::m_set, "HMSET key field value [field value ...]",
        "The same as HSET.",
        "OK", "O(size of the hash)"),
    row!(152 "HRANDFIELD" -2 READ, ONE, Hashes, Read, hashes::rand_field, "HRANDFIELD key [count [WITHVALUES]]",
        "Chooses fields at random. With a negative count, a field may come several times.",
        "a field or nil; with a count, an array", "O(fields)"),
    row!(153 "HSCAN" -3 READ, ONE, Hashes, Read, hashes::scan, "HSCAN key cursor [MATCH pattern] [COUNT n] [NOVALUES]",
        "Lists the fields that match a pattern, all on one page.",
        "`[0, [field, value, ...]]`", "O(fields)"),
    row!(154 "HSET" -4 WRITE, ONE, Hashes, SoleWriter, hashes::set, "HSET key field value [field value ...]",
        "Writes fields atomically. A missing key is created, and an existing one keeps its deadline.",
        "the number of new fields", "O(size of the hash)"),
    row!(155 "HSETNX" 4 WRITE, ONE, Hashes, No, hashes::set_nx, "HSETNX key field value",
        "Writes a field if it does not exist.",
        "1, or 0 if the field exists", "O(size of the hash)"),
    row!(156 "HSTRLEN" 3 READ, ONE, Hashes, Read, hashes::strlen, "HSTRLEN key field",
        "Returns the length of the value of a field.",
        "bytes; 0 if the field does not exist", "O(fields)"),
    row!(157 "HVALS" 2 READ, ONE, Hashes, Read, hashes::values, "HVALS key",
        "Lists the values of all fields.",
        "the values", "O(fields)"),
    row!(36 "INCR" 2 WRITE, ONE, Keys, No, keys::incr, "INCR key", "Adds 1 to the number stored at a key.", "the new number", "O(log n)"),
    row!(41 "INCRBY" 3 WRITE, ONE, Keys, No, keys::incr_by, "INCRBY key n", "Adds n to the number stored at a key.",
        "the new number", "O(log n)"),
    row!(122 "INCRBYFLOAT" 3 WRITE, ONE, Keys, No, keys::incr_by_float, "INCRBYFLOAT key increment",
        "Adds to the decimal number stored at a key.", "the new number", "O(log n)"),
    row!(77 "INFO" -1 FAST, NONE, Connection, Read, connection::info, "INFO [section ...]", "Describes the node in the format of Redis.",
        "text", "O(1)"),
    row!(5 "KEEPALIVE" -3 WRITE, NONE, Locks, Idempotent, locks::keep_alive, "KEEPALIVE ms owner [owner ...]",
        "Extends the leases of all locks that these owners hold to at least ms from now. It never shortens a lease.",
        "the number of locks that these owners hold", "O(log n) per lock, at most 4,096 in each shard"),
    row!(57 "KEYS" 2 READ, NONE, Keys, Read, keys::keys, "KEYS pattern",
        "Lists the keys that match a pattern. A large database is read in several steps.", "the keys", "O(keys)"),
    row!(66 "LEADER" 1 FAST, NONE, Cluster, Read, cluster::leader, "LEADER", "Shows the leader of shard 0.",
        "`[node id, client address]`, or nil if no leader is known", "O(1)"),
    row!(1 "LOCK" -2 WAITS, NONE, Locks, OwnerToken, locks::lock,
        "LOCK name [SHARED | SLOTS n] [OWNER id] [TTL ms] [WAIT ms] [NOTIFY] [STANDBY] | LOCK name DOWNGRADE TOKEN n",
        "Acquires a lock. With OWNER the lock is held for a lease (default 30 s). Without OWNER the connection holds the lock \
        until it ends, or until TTL is over. SHARED admits up to 4,096 shared holders, SLOTS at most n. With NOTIFY the client \
        gets the message `lost name token` if it loses the lock. DOWNGRADE makes an exclusive holder a shared one. \
        STANDBY (feature level 3) says that a long wait is intended, so no warning counts it.",
        "the fencing token, or nil if the lock is not granted within WAIT (default 0); -DEADLOCK shows the cycle of waiting owners",
        "O(log n)"),
    row!(7 "LOCKFORCE" 2 WRITE, NONE, Locks, SoleWriter, locks::lock_force, "LOCKFORCE name",
        "Takes a lock away from all its holders and grants it to the next waiter. Their fencing tokens become stale.",
        "the number of holders that lost the lock", "O(holders)"),
    row!(4 "LOCKINFO" -2 READ, NONE, Locks, Read, locks::lock_info, "LOCKINFO name [AFTER revision WAIT ms]",
        "Shows the holders and the waiters of a lock. With AFTER, the reply comes as soon as the lock has another revision, \
        or else after ms.",
        "a map: name, holding and waiting (numbers), holders, waiters in queue order (the first 1,000 of each), \
        revision (identifies the holders; 0 if the lock is free); ttl -1: until the connection ends",
        "O(holders + waiters)"),
    row!(8 "LOCKS" -1 READ, NONE, Locks, Read, locks::locks, "LOCKS [CURSOR cursor] [MATCH pattern] [COUNT n]",
        "Lists the locks that are held, by name, with their holders.",
        "an array of maps: name, owner, mode, token, ttl, held, node, client; at most COUNT from each shard (default 100). \
        With CURSOR: `[cursor, [map, ...]]`, a page of the whole list", "O(locks)"),
    row!(9 "LOCKWAITS" -1 READ, NONE, Locks, Read, locks::lock_waits, "LOCKWAITS [CURSOR cursor [MATCH pattern] [COUNT n]]",
        "Shows who waits for whom. A request waits for the holders, and for the requests for the same lock above it.",
        "an array of maps: waiter, name (of the lock), mode, holders (the first 10), waited, node, client; at most 1,000 from each shard. \
        With CURSOR: `[cursor, [map, ...]]`, a page of the whole list", "O(waiters)"),
    row!(68 "MEMBER" -2 WRITE, NONE, Cluster, SoleWriter, cluster::member,
        "MEMBER ADD id host:peerport | DRAIN id | REMOVE id | CANCEL id | LEAD id [SHARD n] | LEAD ZONE name | LEAD AUTO [SHARD n] | SPREAD",
        "ADD adds a node. DRAIN moves all replicas off a node. REMOVE does the same and then removes the node. \
        CANCEL cancels DRAIN or REMOVE. LEAD chooses the node or the zone that leads whenever it can, and LEAD AUTO takes \
        that back. Without SHARD, LEAD applies to all shards and replaces all earlier choices. \
        SPREAD, which needs feature level 7, spreads replicas and leaders evenly over the nodes, and keeps them so.",
        "OK as soon as the change is decided; replicas and leaders move afterwards, see SHARDS", "O(nodes)"),
    row!(65 "MEMBERS" 1 FAST, NONE, Cluster, Read, cluster::members, "MEMBERS", "Lists the nodes.",
        "a map for each node: node, client and peer (addresses), standing (active, draining, leaving, closing), \
        leads and holds (numbers of shards), reported_level (nil if this node does not know it), contact (ok, or none if this \
        node does not hear from it), stop (as in STATUS), fault (nil, unreachable or cloned), impairment (nil, or why leaders cannot \
        rely on its replicas, such as `has a slow disk`), zone (or nil)",
        "O(nodes × shards)"),
    row!(123 "MEMORY" -2 READ, (2, 2, 1), Keys, Read, keys::memory, "MEMORY USAGE key [SAMPLES n]", "Returns the memory of a key.",
        "bytes, or nil if the key does not exist", "O(log n)"),
    row!(58 "MGET" -2 READ, ALL, Keys, Read, keys::m_get, "MGET key [key ...]",
        "Returns the values of keys, at most 16 MiB. The read is atomic within each shard.",
        "the values in order; nil for a missing key or a hash", "O(log n) per key"),
    row!(158 "MOVE" 3 WRITE, ONE, Keys, No, keys::move_key, "MOVE key database",
        "Moves a key with its deadline to another database.", "1, or 0 if the key is missing here or exists there", "O(log n)"),
    row!(59 "MSET" -3 WRITE, (1, -1, 2), Keys, No, keys::m_set, "MSET key value [key value ...]",
        "Writes keys, atomically within each shard.", "OK", "O(log n) per key"),
    row!(60 "MSETNX" -3 WRITE, (1, -1, 2), Keys, No, keys::m_set_nx, "MSETNX key value [key value ...]",
        "Writes keys of one shard if none of them exists.",
        "1, or 0 if a key exists; -CROSSSLOT if the keys belong to different shards", "O(log n) per key"),
    row!(86 "MULTI" 1 FAST, NONE, Connection, Never, keys::multi, "MULTI",
        "Starts a transaction: the commands that follow are queued until EXEC (RESP and inline).",
        "OK, then QUEUED for each command", "O(1)"),
    row!(19 "NACK" -3 WRITE, ONE, Queues, No, queues::nack,
        "NACK topic id [GROUP g] [DELAY ms] [KEEP] [REASON text] [FULL] | NACK topic id [GROUP g] BACKOFF [REASON text] [FULL] | \
        NACK topic id [GROUP g] DEAD [REASON text] [FULL]",
        "Returns a message to the topic. It is delivered again after DELAY (default: see QSET BACKOFF). This counts as a failure, \
        except with KEEP. With BACKOFF, a topic without delays of its own waits 1 s after the first failure, and twice as long after \
        each further one, plus up to a quarter, at most 5 minutes. With DEAD the message becomes a dead letter at once. REASON stays \
        with the message, and needs feature level 3. BACKOFF and FULL need level 4.",
        "1, or 0 if the delivery is stale. With FULL, nil for a stale delivery, or a map: state (ready, delayed, dead or gone), \
        due_in (the delay), dropped (1 if the message is dropped because its TTL ends before its next delivery)", "O(log n)"),
    row!(124 "OBJECT" -2 READ, (2, 2, 1), Keys, Read, keys::object, "OBJECT ENCODING key",
        "Says how Redis would store the value.", "int, embstr, raw, listpack or hashtable; nil if the key does not exist", "O(log n)"),
    row!(28 "PEEK" -2 READ, ONE, Queues, Read, jobs::peek,
        "PEEK topic [COUNT n] | PEEK topic CURSOR cursor [COUNT n] [STATE ready|delayed|leased|dead] [GROUP g] [MAXBODY n] \
        [TENANT name] [KEY key] [CONTAINS text]",
        "Shows the oldest messages of a topic that are not leased to a consumer, by default one. It does not deliver them. \
        With CURSOR, it lists jobs in any state page by page, by default 100; this needs feature level 3. From level 4 on, \
        TENANT and KEY select jobs, and CONTAINS those with this text in their body or reason.",
        "an array of maps: id, body, key, priority; for a dead letter also topic, group, failures, first_id and reason. \
        With CURSOR: `[cursor, [map, ...]]`, with the maps of QGET", "O(log n) per message"),
    row!(61 "PERSIST" 2 WRITE, ONE, Keys, SoleWriter, keys::persist, "PERSIST key", "Removes the deadline of a key.",
        "1, or 0 if the key does not exist or has no deadline", "O(log n)"),
    row!(39 "PEXPIRE" -3 WRITE, ONE, Keys, No, keys::pexpire, "PEXPIRE key ms [NX | XX | GT | LT]",
        "Sets the deadline at which a key expires. 0 or less deletes the key.",
        "1, or 0 if the key does not exist or the condition does not hold", "O(log n)"),
    row!(62 "PEXPIREAT" -3 WRITE, ONE, Keys, SoleWriter, keys::pexpire_at, "PEXPIREAT key unix-ms [NX | XX | GT | LT]",
        "Sets the deadline of a key as a date, by the clock of the shard's leader. A past date deletes the key.",
        "1, or 0 if the key does not exist or the condition does not hold", "O(log n)"),
    row!(63 "PEXPIRETIME" 2 READ, ONE, Keys, Read, keys::pexpire_time_of, "PEXPIRETIME key",
        "Returns the deadline of a key as a date, by the clock of the shard's leader.",
        "milliseconds since 1970; -1 if the key has no deadline, -2 if it does not exist", "O(log n)"),
    row!(78 "PING" -1 FAST, NONE, Connection, Read, connection::ping, "PING [message]", "Tests the connection.", "PONG or the message", "O(1)"),
    row!(96 "PSETEX" 4 WRITE, ONE, Keys, No, keys::pset_ex, "PSETEX key ms value", "The same as SET with PX.", "OK", "O(log n)"),
    row!(105 "PSUBSCRIBE" -2 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::subscribe_patterns, "PSUBSCRIBE pattern [pattern ...]",
        "Subscribes to all channels whose names match a pattern. Messages arrive as `pmessage pattern channel message`.",
        "for each pattern: psubscribe, pattern, number of subscriptions", "O(log n) per pattern"),
    row!(40 "PTTL" 2 READ, ONE, Keys, Read, keys::pttl, "PTTL key", "Returns the time until a key expires.",
        "milliseconds; -1 if the key has no deadline, -2 if it does not exist", "O(log n)"),
    row!(16 "PUB" -3 WRITE, ONE, Queues, Id, queues::publish,
        "PUB topic message [ID id] [UNIQUE text] [KEY key] [PRIORITY 0-9] [DELAY ms | AT unix-ms] [TTL ms] [FENCE lock token] \
        [HEADER name value] [FULL] [TENANT name] [PARENT topic id@attempt name] [NAME text]",
        "Publishes a message. The reply comes after a majority has written it to stable storage. Messages with the same KEY are \
        delivered in order. After its TTL, a message is not delivered any more, not even to retry it: it is dropped, or becomes \
        a dead letter (QSET ONEXPIRY). HEADER can be repeated, and needs feature level 3. FULL, TENANT and PARENT need level 4. \
        With PARENT, the message is a child of this job, and a repetition with this name stores nothing. \
        NAME (level 5) is an ID whose window of DEDUP begins when the job ends, and is resent like ID.",
        "the message id; if the topic knows the ID or NAME, or a message with the same UNIQUE text waits for its \
        first delivery, the id of that message. With FULL, a map: id, duplicate (1 in these two cases, otherwise 0). \
        With PARENT, 0 if the delivery is stale", "O(log n)"),
    row!(106 "PUBLISH" 3 Flags::PUBSUB.union(FAST), NONE, LiveMessages, Never, live_messages::publish_live, "PUBLISH channel message",
        "Sends a message to all clients that are subscribed now, on all nodes. It is not stored; use PUB for messages that must not be lost.",
        "the number of receivers", "O(subscribers + patterns)"),
    row!(107 "PUBSUB" -2 Flags::PUBSUB, NONE, LiveMessages, Read, live_messages::pubsub,
        "PUBSUB CHANNELS [pattern] | NUMSUB [channel ...] | NUMPAT | SHARDCHANNELS [pattern] | SHARDNUMSUB [channel ...]",
        "Shows the channels and patterns with subscribers, over all nodes.", "as in Redis", "O(channels)"),
    row!(108 "PUNSUBSCRIBE" -1 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::unsubscribe_patterns, "PUNSUBSCRIBE [pattern ...]",
        "Ends subscriptions of patterns; without a pattern, all of them.",
        "for each pattern: punsubscribe, pattern, number of subscriptions", "O(log n) per pattern"),
    row!(30 "PURGE" 2 WRITE, ONE, Queues, SoleWriter, queues::purge, "PURGE topic",
        "Deletes all messages of a topic. Settings, groups and consumers stay.", "the number of deleted messages", "O(groups)"),
    row!(31 "QDEL" 2 WRITE, ONE, Queues, SoleWriter, queues::queue_del, "QDEL topic",
        "Deletes a topic with its messages, settings and groups.", "the number of deleted messages", "O(groups)"),
    row!(165 "QFIND" 3 READ, ONE, Queues, Read, history::find, "QFIND topic name",
        "Finds the job that holds a NAME or ID of PUB. It needs feature level 5.",
        "the first id of the job, as long as a PUB with this name would be a duplicate; otherwise nil", "O(log n)"),
    row!(169 "QFORGET" 4 WRITE, ONE, Queues, SoleWriter, history::forget, "QFORGET topic OLDER ms",
        "Frees the names of the jobs that ended at least ms ago, and the IDs that no PUB has used for that long. A PUB with one \
        of them is then a new job. The names of existing jobs stay. It needs feature level 6.",
        "after the last step: the number of freed names and IDs", "O(names), in small steps"),
    row!(135 "QGET" -3 READ, ONE, Queues, Read, jobs::get, "QGET topic id [MAXBODY n] [WAIT ms [RESULT key]]",
        "Describes a job, also if it has become a dead letter. MAXBODY cuts the body to n bytes. It needs feature level 3. With WAIT \
        (level 4), the reply comes as soon as the job is dead or gone, or else after ms. RESULT names a key that a worker sets in \
        the transaction of its ACK. The wait then also ends when the first of several groups has done that.",
        "a map: id, first_id, state, failures, reason, reason_age, age, key, priority, headers, size, body, groups, waits_for, \
        and tenant, steps, parent, name, worker, published_at, parent_gone and unread if it has them; \
        nil if the job is settled, removed or unknown. With RESULT: `[the value of the key, this reply]`", "O(groups * log n)"),
    row!(166 "QHISTORY" -2 READ, ONE, Queues, Read, history::list,
        "QHISTORY topic [CURSOR cursor] [COUNT n] [JOB id] [NAME name] [TENANT name] [KEY key] \
        [OUTCOME failed|done|dead|removed|expired] [CONTAINS text] [MAXBODY n] [SINCE unix-ms] [UNTIL unix-ms]",
        "Lists the events in the history of a topic that match all options, the newest first, by default 100. QSET HISTORY turns \
        the history on. MAXBODY cuts each body and value. It needs feature level 5. SINCE and UNTIL (level 6) select the \
        events from one time on, and before another.",
        "`[cursor, [map, ...]]`; a page may be empty before the cursor is 0. Each map has outcome, first_id, name, tenant, key, \
        group, attempt, worker, reason, published_at, started_at and ended_at; unless the outcome is failed, also headers, body, \
        size, parent, steps, entries and dlq, and result, result_size, result_too_large and unread if it has them", "O(log n) per event with JOB or NAME; otherwise O(events), page by page"),
    row!(23 "QINFO" 2 READ, ONE, Queues, Read, queues::queue_info, "QINFO topic", "Describes a topic and its groups.",
        "a map of counts, ages and settings, or nil if the topic does not exist", "O(groups)"),
    row!(133 "QLEASES" -2 READ, ONE, Queues, Read, queues::queue_leases, "QLEASES topic [FROM id] [COUNT n]",
        "Shows who has the leased messages of a topic, in the order of their ids, beginning with FROM. It shows no bodies, \
        and needs feature level 2.",
        "an array of maps: id, attempt, group, ttl (the rest of the lease), node, client, failures, max_deliver (nil for a \
        dead letter); at most COUNT (default 100)",
        "O(groups * COUNT)"),
    row!(27 "QLIST" -1 READ, NONE, Queues, Read, queues::queue_list, "QLIST [CURSOR cursor] [MATCH pattern] [COUNT n]",
        "Lists topics by name.", "an array of maps: topic, messages; at most COUNT from each shard (default 100). \
        With CURSOR: `[cursor, [map, ...]]`, a page of the whole list", "O(topics)"),
    row!(138 "QPAUSE" -2 WRITE, ONE, Queues, SoleWriter, jobs::pause, "QPAUSE topic [GROUP g | TENANT name]",
        "Stops the deliveries to all groups of a topic, or to one. PUB and running jobs go on. It needs feature level 3. \
        With TENANT (level 4), it stops only those of this tenant, in all groups.",
        "OK; -NOGROUP if the group does not exist", "O(groups)"),
    row!(136 "QREMOVE" -3 WRITE, ONE, Queues, SoleWriter, jobs::remove, "QREMOVE topic id [id ...] [FORGET] [CHILDREN] [DEADCHILDREN]",
        "Removes jobs in any state from all groups, with their dead letters. A consumer that has one can no longer \
        acknowledge it. It needs feature level 3. With FORGET (level 4), the ID or NAME of their PUB can be used again at once. \
        With CHILDREN (level 5), it also removes their open children, and theirs. DEADCHILDREN (level 6) does the same for open \
        and dead children.",
        "the number of removed jobs, with the children", "O(groups * log n) per job"),
    row!(170 "QREOPEN" 4 WRITE, ONE, Queues, No, steps::reopen, "QREOPEN topic id name",
        "Discards the message that a receive has taken, or else the signal with this name, so that the job waits for it again. \
        The job must not be leased, and must have stored nothing since. It needs feature level 7.",
        "1; 0 if the entry is open already; nil if the job is gone", "O(entries)"),
    row!(139 "QRESUME" -2 WRITE, ONE, Queues, SoleWriter, jobs::resume, "QRESUME topic [GROUP g | TENANT name]",
        "Ends the pause of all groups of a topic, or of one. It needs feature level 3. Only TENANT (level 4) ends the pause of a \
        tenant.",
        "OK; -NOGROUP if the group does not exist", "O(groups)"),
    row!(137 "QRETRY" -3 WRITE, ONE, Queues, No, jobs::retry, "QRETRY topic id [id ...] [CHILDREN]",
        "Makes delayed jobs ready, and returns dead letters to the groups in which they failed. It needs feature level 3. \
        With CHILDREN (level 5), their failed children run again too, and theirs.",
        "the number of jobs that have become ready, with the children that will run again", "O(groups * log n) per job"),
    row!(22 "QSET" -2 WRITE, ONE, Queues, SoleWriter, queues::queue_set,
        "QSET topic [LEASE ms] [MAXDELIVER n] [BACKOFF ms ...] [DLQ topic] [DEDUP ms] [MAXLEN n] [KEYLIMIT n] \
        [RATE n ms | RATE OFF] [MAXLEASED n | MAXLEASED OFF] [ONEXPIRY DROP|DEAD] [HISTORY n ms | HISTORY OFF] [ATLEAST] | \
        QSET topic TENANT name [RESET] [RATE n ms | RATE OFF] [MAXLEASED n | MAXLEASED OFF] [MAXLEN n | MAXLEN OFF]",
        "Changes the settings of a topic: the lease of a delivery (default 30 s), the number of failures that make a message a dead \
        letter (16), the delays before the next deliveries of a failed message (none), the topic for dead letters (topic.dlq), the \
        time for which the ID of a PUB is remembered (2 minutes), the maximum number of messages, and how many messages with the \
        same KEY are processed at a time (1). From feature level 3 on, RATE limits the deliveries to each group in any time \
        of ms, and MAXLEASED the messages that its consumers have at a time. From level 4 on, ONEXPIRY says whether a message \
        whose TTL is over is dropped (the default) or becomes a dead letter. With TENANT (level 4), it changes the limits of one \
        tenant, or for the name `*` the defaults, which apply to each. RESET first forgets the earlier values. \
        HISTORY (level 5) keeps the newest n failures and ends of jobs, with their bodies, each for at most ms. It is OFF by \
        default, and OFF deletes them. With ATLEAST (level 6), DEDUP and the time of HISTORY only rise, a history keeps its n, and \
        none begins after HISTORY OFF.",
        "OK; -CROSSSLOT if the DLQ belongs to another shard", "O(log n)"),
    row!(161 "QSIGNAL" -5 WRITE, ONE, Queues, No, steps::signal, "QSIGNAL topic id name value [INBOX]",
        "Sends a signal to a job, also before the job waits for it. It needs feature level 4. With INBOX (level 6), it appends \
        a message to the job's inbox instead, and the name is the ID of this message.",
        "1; 0 if the signal has a value already, or its deadline has passed, or the job has had this message; nil if the job is gone, \
        or for a new message if the inbox is closed", "O(log n)"),
    row!(132 "QSTATS" -1 READ, NONE, Queues, Read, queues::queue_stats, "QSTATS [CURSOR cursor] [MATCH pattern] [COUNT n]",
        "Describes the topics with the most messages, and counts what has happened to their messages. It needs feature level 2.",
        "an array of maps: topic, messages, age, published, acknowledged, redelivered, dead_letters, dead, is_dlq, groups; at most \
        COUNT from each shard (default 100). With CURSOR: `[cursor, [map, ...]]`, a page of all topics by name",
        "O(COUNT); with MATCH up to O(topics)"),
    row!(162 "QSTEP" 5 WRITE, ONE, Queues, Attempt, steps::step, "QSTEP topic id@attempt name value",
        "Stores a step of a job. In a transaction, it lets the other commands take effect exactly once. It needs feature level 4.",
        "1; 2 if the job has this step already, and 0 if the delivery is stale. Both abort a transaction", "O(log n)"),
    row!(163 "QSTEPS" -3 READ, ONE, Queues, Read, steps::list, "QSTEPS topic id [MAXBODY n] [KNOWN mark]",
        "Lists the steps, signals and children of a job, the oldest first. MAXBODY cuts each value. It needs feature level 4. \
        KNOWN (level 5) takes 0 or the mark of an earlier reply, and leaves out the entries that were closed then, if none has changed.",
        "an array of maps: kind, name, state, value, size, age, due_in, awaited, topic, id; nil if the job is gone. With KNOWN, a map: \
        mark, skipped (the number of entries that are left out) and entries (that array)", "O(entries)"),
    row!(160 "QTENANTS" -2 READ, ONE, Queues, Read, tenants::list, "QTENANTS topic [GROUP g] [CURSOR cursor] [MATCH pattern] [COUNT n]",
        "Lists the tenants of a topic by name, with their jobs in one group and their limits. It needs feature level 4.",
        "an array of maps: tenant, ready, delayed, leased, age, rate, maxleased, maxlen, held_by (pause, rate, maxleased or nil); \
        at most COUNT (default 100). With CURSOR: `[cursor, [map, ...]]`, a page of the whole list", "O(log n) per tenant"),
    row!(79 "QUIT" -1 FAST, NONE, Connection, Idempotent, connection::quit, "QUIT", "Closes the connection after all replies.", "OK", "O(1)"),
    row!(164 "QWAIT" -5 WRITE, ONE, Queues, Attempt, steps::wait,
        "QWAIT topic id@attempt SIGNAL name [TIMEOUT ms] | QWAIT topic id@attempt SLEEP name ms | \
        QWAIT topic id@attempt CHILDREN name [name ...] | QWAIT topic id@attempt INBOX name [TIMEOUT ms] [CLOSE]",
        "Returns entries of a job if none is open. Otherwise it ends the delivery without a failure, and the job is delivered again \
        when they are closed. The first QWAIT with a name fixes its deadline. It needs feature level 4. INBOX (level 6) takes the \
        oldest unread message of the job, and stores it under this name. With CLOSE (level 7), a receive that would time out \
        takes any unread message, or else closes the inbox. It waits only with TIMEOUT.",
        "an array with the maps of QSTEPS; nil if the job now waits; 0 if the delivery is stale", "O(log n) per name"),
    row!(130 "READY" 1 FAST, NONE, Cluster, Read, connection::ready, "READY",
        "Checks that this node serves clients, like `/readyz`. It needs no login.", "OK, or -LOADING with the reason", "O(1)"),
    row!(29 "REDRIVE" 2 WRITE, ONE, Queues, SoleWriter, queues::redrive, "REDRIVE dlq",
        "Moves dead letters back to the topics and groups from which they came, except those that are leased to a consumer.",
        "after the last move: the number of moved dead letters (at feature level 1: before the moves)", "O(messages), in small steps"),
    row!(125 "RENAME" 3 WRITE, (1, 2, 1), Keys, No, keys::rename, "RENAME key new-key",
        "Renames a key. An existing new key is replaced. Both names must belong to the same shard.",
        "OK, or an error if the key does not exist", "O(log n)"),
    row!(126 "RENAMENX" 3 WRITE, (1, 2, 1), Keys, No, keys::rename_nx, "RENAMENX key new-key",
        "Renames a key, unless the new key exists. Both names must belong to the same shard.",
        "1, or 0 if the new key exists", "O(log n)"),
    row!(3 "RENEW" -2 WRITE, NONE, Locks, OwnerToken, locks::renew, "RENEW name [OWNER id] [TOKEN n] [TTL ms]",
        "Extends the lease of a lock. The default is 30 s from now for a named owner, and no end for a connection.",
        "the new lease in milliseconds (30 days for no end), or nil if the lock is not held any more", "O(log n)"),
    row!(80 "RESET" 1 FAST, NONE, Connection, Idempotent, connection::reset, "RESET",
        "Makes the connection as good as a new one: releases its locks, messages and subscriptions, resets its name, \
        protocol version, transaction and tracking, and logs out.", "RESET", "O(1)"),
    row!(167 "ROLE" 1 FAST, NONE, Connection, Read, sentinel::role, "ROLE",
        "Lets a client of Redis Sentinel check that this node takes writes. It needs `--sentinel-master`.",
        "`[master, 0, []]`, or `[sentinel, []]` on a node that is not ready", "O(1)"),
    row!(97 "SCAN" -2 READ, NONE, Keys, Read, keys::scan, "SCAN cursor [MATCH pattern] [COUNT n] [TYPE type]",
        "Lists keys page by page. Begin with cursor 0, and continue with the returned cursor until it is 0. Keys that exist during \
        the whole scan are all returned.",
        "`[cursor, [key, ...]]`; a page may be empty", "O(COUNT); with MATCH or TYPE, up to 32,768 keys"),
    row!(118 "SCRIPT" -2 WRITE, NONE, Scripts, Idempotent, scripts::script, "SCRIPT LOAD script | EXISTS sha1 [sha1 ...] | FLUSH",
        "Stores a script, so that EVALSHA can run it on every node. The oldest scripts are removed when they need too much memory.",
        "LOAD: the SHA-1 of the script; EXISTS: 1 or 0 for each; FLUSH: OK", "O(log n)"),
    row!(81 "SELECT" 2 FAST, NONE, Connection, Idempotent, connection::select, "SELECT database",
        "Selects a database from 0 to 15 for the following commands on keys. If that is refused, these commands fail until a \
        SELECT succeeds.", "OK", "O(1)"),
    row!(168 "SENTINEL" -2 FAST, NONE, Connection, Read, sentinel::sentinel,
        "SENTINEL GET-MASTER-ADDR-BY-NAME name | MASTER name | MASTERS | SENTINELS name | REPLICAS name | SLAVES name | CKQUORUM name | MYID | HELP",
        "Tells a client of Redis Sentinel which node to use, and which other nodes it can ask. It needs `--sentinel-master`.",
        "as in Redis, without replicas. On a node that is not ready: nil or an empty list, and an error for MASTER and CKQUORUM. \
        With `--sentinel-fail-fast on`, a RESP connection that asks for the master or its Sentinels is closed instead", "O(nodes)"),
    row!(82 "SESSION" -2 FAST, NONE, Connection, No, connection::session, "SESSION OPEN [shard] | RESUME id | CLOSE id",
        "Opens, resumes or closes a client session (binary protocol). A request in a session takes effect once, even if it is sent again.",
        "OPEN: `[id, number of shards]`; RESUME: the id; CLOSE: OK", "O(log n)"),
    row!(33 "SET" -3 WRITE, ONE, Keys, IfVersion, keys::set,
        "SET key value [NX | XX | IFVER n | IFEQ value | IFNE value] [EX s | PX ms | EXAT unix-seconds | PXAT unix-ms | KEEPTTL] \
        [GET] [FENCE lock token] [JOB topic id]",
        "Writes a key. The reply comes after a majority has written the value to stable storage. FENCE rejects the write unless the \
        lock is held with this token. IFEQ and IFNE compare the present value, and need feature level 2. On a missing key, IFEQ fails and IFNE writes. \
        With JOB, which needs feature level 6, the key lasts as long as that job, and then for EX or PX unless its room is needed.",
        "OK, or nil if the condition does not hold; with GET the old value or nil; -FENCED if the token is stale", "O(log n)"),
    row!(127 "SETBIT" 4 WRITE, ONE, Keys, SoleWriter, keys::set_bit, "SETBIT key offset 0|1",
        "Writes a bit of a value. A gap before it is filled with zeros.", "the old bit", "O(written bytes), amortized"),
    row!(98 "SETEX" 4 WRITE, ONE, Keys, No, keys::set_ex, "SETEX key seconds value", "The same as SET with EX.", "OK", "O(log n)"),
    row!(99 "SETNX" 3 WRITE, ONE, Keys, No, keys::set_nx, "SETNX key value", "Writes a key if it does not exist.",
        "1, or 0 if the key exists", "O(log n)"),
    row!(100 "SETRANGE" 4 WRITE, ONE, Keys, SoleWriter, keys::set_range, "SETRANGE key offset value",
        "Overwrites a part of a value. A gap before the offset is filled with zero bytes.", "the new length", "O(written bytes), amortized"),
    row!(67 "SHARDS" 1 FAST, NONE, Cluster, Read, cluster::shards, "SHARDS", "Shows the leader and the replicas of each shard.",
        "a map for each shard: shard, leader, replicas, target (the nodes that should hold its replicas), lag (`[node, entries]` for \
        each replica: the committed entries that it lacks, as the leader last reported; empty if unknown), \
        chosen_leader (the node that MEMBER LEAD has named, or nil), learners (the replicas that do not vote yet; nil if \
        this node has no replica), spread_target (the target after MEMBER SPREAD, with the leader first)", "O(shards)"),
    row!(131 "SLOWLOG" -2 FAST, NONE, Connection, Idempotent, connection::slow_log, "SLOWLOG GET [count] | LEN | RESET | HELP",
        "Shows the slow commands of this node's clients, the newest first: 10 by default, and all with a count of -1. RESET forgets them.",
        "GET: `[[id, Unix time, microseconds, [command, argument, ...], client address, client name], ...]`; LEN: their number; RESET: OK",
        "O(entries)"),
    row!(69 "SNAPSHOT" -1 Flags::BLOCKING, NONE, Cluster, Idempotent, cluster::snapshot, "SNAPSHOT [LIST | READ shard index offset | SAVED]",
        "Writes a snapshot of every shard on this node, including all acknowledged writes. LIST and READ copy the snapshots; \
        `quorate snapshot save` does so. It then sends SAVED, which sets the time of the last backup in the metrics of this node.",
        "OK once all snapshots are on stable storage; LIST: `[[shard, index, term, shard time, bytes], ...]`; READ: up to 256 KiB \
        from the offset on, empty at the end, nil if the node does not have the snapshot any more; SAVED: OK",
        "O(data)"),
    row!(109 "SPUBLISH" 3 Flags::PUBSUB.union(FAST), NONE, LiveMessages, Never, live_messages::publish_sharded, "SPUBLISH channel message",
        "The same as PUBLISH, for subscribers of SSUBSCRIBE.", "the number of receivers", "O(subscribers)"),
    row!(110 "SSUBSCRIBE" -2 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::subscribe_sharded, "SSUBSCRIBE channel [channel ...]",
        "Subscribes to channels of SPUBLISH. Messages arrive as `smessage channel message`.",
        "for each channel: ssubscribe, channel, number of these subscriptions", "O(log n) per channel"),
    row!(64 "STATUS" -1 FAST, NONE, Cluster, Read, cluster::status, "STATUS [TOPICS]",
        "Shows the state of this node and of its replicas. TOPICS adds its largest topics, and needs the right to read all names.",
        "a map: node, cluster, boot, role, level (the cluster's feature level), reported_level (this node's; nil until the \
        cluster has stored it), session, stop (ok, or no and the reason), lost (shards whose replica on this node must be replaced), disk and memory (ok or \
        full), election_timeout_ms, links (node and round_trip_us for each node that answers), \
        zone and leader_zone (or nil), survives_zone_loss (ok, or no and the reason; nil without zones), \
        differing_settings (a text for each setting that is not the same on all members), \
        memory_usage and disk_usage (bytes by kind), memory_advice and disk_advice (nil, or the largest part and what to do), \
        capacity_warnings (a text for each loss that a lack of memory or disk space causes, or soon will), \
        spread_advice (nil, or what MEMBER SPREAD would improve), \
        and shards: for each its role, term, leader, commit and applied index, digest, snapshot index, level, \
        differs_from (nodes whose replica differs), writes (ok, or why new data is refused), lag (as in SHARDS; nil if unknown), \
        snapshot_bytes, and catch_up (nil, or the entries that it lacks, and fetched_bytes and total_bytes of a snapshot). \
        With TOPICS also topics: topic, memory_usage and disk_usage of the ten with the most memory, and with the most disk space",
        "O(shards)"),
    row!(159 "STRICT" 1 FAST, NONE, Connection, Never, keys::strict, "STRICT",
        "Anywhere between MULTI and EXEC: if any command of this transaction fails, none takes effect, and EXEC returns \
        -EXECABORT with that command and its error. It needs feature level 4.", "OK, among the replies of EXEC", "O(1)"),
    row!(101 "STRLEN" 2 READ, ONE, Keys, Read, keys::strlen, "STRLEN key", "Returns the length of a value.",
        "bytes; 0 if the key does not exist", "O(log n)"),
    row!(20 "SUB" -2 WRITE.union(Flags::PUBSUB), ONE, Queues, Idempotent, queues::subscribe, "SUB topic [GROUP g] [PREFETCH n] [LEASE ms] [FULL] [WORKER text]",
        "Subscribes to a topic. Messages arrive as `message topic id attempt body`, with at most PREFETCH (default 64) of them and about 16 MiB unacknowledged. \
        With FULL, they arrive as `delivery topic group map`, with the map of FETCH FULL. WORKER (level 5) is that of FETCH.",
        "OK, then the messages; -NOGROUP if the group does not exist", "O(log n)"),
    row!(111 "SUBSCRIBE" -2 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::subscribe_channels, "SUBSCRIBE channel [channel ...]",
        "Subscribes to channels. Messages arrive as `message channel message`.",
        "for each channel: subscribe, channel, number of subscriptions", "O(log n) per channel"),
    row!(102 "SUBSTR" 4 READ, ONE, Keys, Read, keys::get_range, "SUBSTR key start end", "The same as GETRANGE.",
        "the bytes; empty if there are none", "O(log n)"),
    row!(112 "SUNSUBSCRIBE" -1 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::unsubscribe_sharded, "SUNSUBSCRIBE [channel ...]",
        "Ends subscriptions of SSUBSCRIBE; without a channel, all of them.",
        "for each channel: sunsubscribe, channel, number of these subscriptions", "O(log n) per channel"),
    row!(83 "TIME" 1 FAST, NONE, Connection, Read, connection::time, "TIME", "Returns the time of the node's clock.",
        "`[seconds, microseconds]`", "O(1)"),
    row!(103 "TOUCH" -2 READ, ALL, Keys, Read, keys::exists, "TOUCH key [key ...]", "The same as EXISTS.",
        "the number of existing keys", "O(log n) per key"),
    row!(38 "TTL" 2 READ, ONE, Keys, Read, keys::ttl, "TTL key", "Returns the time until a key expires.",
        "seconds; -1 if the key has no deadline, -2 if it does not exist", "O(log n)"),
    row!(104 "TYPE" 2 READ, ONE, Keys, Read, keys::key_type, "TYPE key", "Returns the type of a key.",
        "string, hash, or none if the key does not exist", "O(log n)"),
    row!(44 "UNLINK" -2 WRITE, ALL, Keys, SoleWriter, keys::del, "UNLINK key [key ...]", "The same as DEL.",
        "the number of deleted keys", "O(log n) per key"),
    row!(2 "UNLOCK" -2 WRITE, NONE, Locks, OwnerToken, locks::unlock, "UNLOCK name [OWNER id] [TOKEN n]",
        "Releases a lock and grants it to the next waiter.",
        "1, or 0 if the lock is not held (with that token); -NOTOWNER if another owner holds it", "O(log n)"),
    row!(21 "UNSUB" -2 WRITE.union(Flags::PUBSUB), ONE, Queues, Idempotent, queues::unsubscribe, "UNSUB topic [GROUP g]",
        "Ends a subscription. Messages that were delivered keep their lease.", "1, or 0 if there was no subscription", "O(log n)"),
    row!(113 "UNSUBSCRIBE" -1 Flags::PUBSUB, NONE, LiveMessages, Idempotent, live_messages::unsubscribe_channels, "UNSUBSCRIBE [channel ...]",
        "Ends subscriptions of channels; without a channel, all of them.",
        "for each channel: unsubscribe, channel, number of subscriptions", "O(log n) per channel"),
    row!(87 "UNWATCH" 1 FAST, NONE, Connection, Idempotent, keys::unwatch, "UNWATCH", "Stops watching keys.", "OK", "O(1)"),
    row!(88 "WATCH" -2 READ, ALL, Connection, Idempotent, keys::watch, "WATCH key [key ...]",
        "Watches keys: the next EXEC does nothing if one of them has changed. They must belong to the shard of the queued commands.",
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
