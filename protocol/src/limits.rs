//! All limits and defaults. If a request would exceed a limit, Quorate rejects the request with an
//! error.
//!
//! A constant that ends in `_MAX` is the highest allowed value. Sizes are in bytes and times in
//! milliseconds.

/// The maximum length of a name: of a lock, key or topic, of an owner, or of a message id chosen by
/// the client.
pub const NAME_MAX: usize = 1024;
/// The maximum length of a key.
pub const KEY_MAX: usize = 16 << 10;
/// The maximum length of a client's name, of its library's name, and of its library's version.
pub const CLIENT_NAME_MAX: usize = 128;
/// The highest value of `slowlog-max-len`.
pub const SLOW_LOG_ENTRIES_MAX: usize = 10_000;
/// SLOWLOG shows at most this many words of a command, as in Redis.
pub const SLOW_LOG_WORDS_MAX: usize = 32;
/// SLOWLOG shows at most this many bytes of a word, as in Redis.
pub const SLOW_LOG_WORD_BYTES_MAX: usize = 128;
/// The maximum length of a line of CLIENT LIST, without the client's name and the name and version
/// of its library.
pub const CLIENT_ROW_MAX: usize = 209 + USER_NAME_MAX;
/// The maximum length of a value or a message body.
pub const VALUE_MAX: usize = 8 << 20;
/// The length of the longest number that INCR reads or writes, with its minus sign.
pub const INTEGER_BYTES_MAX: usize = 20;
/// The numbers that INCRBYFLOAT reads and writes are shorter than this, as in Redis.
pub const NUMBER_BYTES_MAX: usize = 5120;
/// The maximum total length of the arguments of a request.
pub const REQUEST_MAX: usize = VALUE_MAX + (64 << 10);
/// The maximum number of arguments of a request.
pub const ARGS_MAX: usize = 1 << 20;
/// The maximum length of a line that a user sends with nc or telnet, with its line end.
pub const INLINE_MAX: usize = 64 << 10;
/// The maximum number of keys in one EXISTS, MGET or MSET, and in one step of DEL. A shard deletes
/// this many keys in about 10 ms.
pub const KEYS_PER_COMMAND_MAX: usize = 16_384;
/// The maximum number of message ids in one ACK, of owners in one KEEPALIVE, of channels in one
/// SUBSCRIBE, and of keys of a script.
pub const MANY_MAX: usize = 1024;
/// The maximum total length of the values in one reply, for example to MGET or EXEC.
pub const VALUES_MAX: usize = 16 << 20;
/// The maximum number of keys that all commands between MULTI and EXEC name together. A command
/// without a key, such as PUB, counts as one key.
pub const MULTI_MAX: usize = 4096;
/// The maximum work of a transaction, as the number of bytes that a node can examine in the same
/// time. That is about 100 ms. Beyond it, a busy node could be silent until an election begins.
pub const MULTI_WORK_MAX: usize = 512 << 20;
/// The number of positions that one log entry has for its commands. A transaction takes one for
/// each of its commands, and the position 0 is not used for commands.
pub const ENTRY_OFFSETS: u64 = 1 << 13;
/// The maximum number of keys that a connection watches (WATCH).
pub const WATCH_MAX: usize = MANY_MAX;
/// The maximum length of a Lua script (EVAL, SCRIPT LOAD). Compiling a long one can take very
/// long.
pub const SCRIPT_BYTES_MAX: usize = 32 << 10;
/// The maximum total length of the scripts that SCRIPT LOAD has stored. Beyond it, the scripts that
/// were loaded least recently are removed.
pub const SCRIPTS_BYTES_MAX: usize = 4 << 20;
/// A request to reserve the keys of scripts waits at most this long for earlier reservations and
/// writes. Then it only reads the keys.
pub const RESERVATION_WAIT: u64 = 400;
/// A reservation ends at most this long after its keys were read.
pub const RESERVATION_HOLD: u64 = 100;
/// The maximum number of keys in all reservations of a shard. Further requests only read the keys.
pub const RESERVED_KEYS_MAX: usize = 2 * MANY_MAX;
/// A page of LOCKS, LOCKWAITS, QLIST or QSTATS with CURSOR ends when its rows have this size.
pub const PAGE_BYTES: usize = 1 << 20;
/// A page of SCAN ends after this many names, even if the client requests more with COUNT.
pub const SCAN_MAX: u32 = 1024;
/// The maximum number of keys that a page of SCAN or a step of KEYS examines. That takes a few
/// milliseconds.
pub const SCANNED_KEYS_MAX: u32 = 32_768;
/// The number of databases.
pub const DATABASES: usize = 16;
/// The maximum number of fields that a command names, and the highest COUNT of HSCAN.
pub const FIELDS_PER_COMMAND_MAX: usize = 16_384;
/// The maximum number of fields in one reply, such as that to HGETALL. A node creates a reply in
/// one step, so other clients wait for it.
pub const FIELDS_PER_REPLY_MAX: usize = 262_144;
/// The maximum number of fields of a hash before `LevelChange::HashFieldsUnlimited`.
pub const HASH_FIELDS_MAX_AT_LEVEL_8: usize = 16_384;
/// The maximum number of bytes that one command, such as SCAN or KEYS, compares in a shard to find
/// the names that match a pattern. This limits the time for which the command delays others.
pub const MATCH_WORK: usize = 1 << 20;
/// The maximum number of client connections of a node, unless `--max-clients` sets another one.
pub const CONNECTIONS_MAX: usize = 10_000;
/// The maximum number of connections that a node accepts from other nodes. Each other node needs
/// three, and a fourth for a snapshot. The limit is higher, because after a failure a new
/// connection may arrive before the node has closed the old one.
pub const PEER_CONNECTIONS_MAX: usize = 5 * NODES_MAX;
/// The maximum number of connections to the admin port of a node.
pub const ADMIN_CONNECTIONS_MAX: usize = 64;
/// The maximum number of requests of a connection that have no reply yet. At this limit the node
/// reads no further request from the connection until it has sent a reply.
pub const PIPELINE_MAX: usize = 1024;
/// The maximum number of unanswered requests of a binary connection that may wait for a long time.
/// These are the commands with WAIT, BLOCK or FILL, and requests that the client has told the
/// server to execute only after one of these. Further requests of this kind get the error `-BUSY`.
///
/// This is half of `PIPELINE_MAX`. So the connection can always send other requests, such as the
/// UNLOCK for which another client waits.
pub const WAITS_MAX: usize = PIPELINE_MAX / 2;
/// The maximum total length of the requests of a connection that have no reply yet. At this limit
/// the node reads no further request from the connection until it has sent a reply.
pub const PIPELINE_BYTES_MAX: usize = 2 * REQUEST_MAX;
/// The maximum length of a reply. It is also the maximum total length of the replies that a shard
/// stores for a client session, in case the client sends a request again.
pub const REPLY_MAX: usize = 32 << 20;
/// The maximum total length of the replies that a shard stores for all client sessions. Above it,
/// the shard stores an error instead of a long reply.
pub const STORED_REPLIES_MAX: usize = 128 << 20;
/// The maximum total length of the messages that a client has not read yet: messages of its
/// subscriptions, and reports of changed keys (CLIENT TRACKING). If they exceed this limit, the
/// node closes the connection. Replies do not count; `CLIENT_MEMORY` limits them.
pub const PUSHES_MAX: usize = 32 << 20;
/// The approximate memory that a message between nodes takes in addition to its byte strings.
pub(crate) const MESSAGE_OVERHEAD_BYTES: usize = 128;
/// The memory that every client connection may always use, even if all connections together have
/// used up `CLIENT_MEMORY`. This is enough for small requests and replies.
pub const CLIENT_ALLOWANCE: usize = 64 << 10;
/// The memory that all client connections of a node may use together, in addition to
/// `CLIENT_ALLOWANCE` for each. If it is used up, requests that need more get the error `-BUSY`.
/// This is the default of the option `client-max-memory`.
pub const CLIENT_MEMORY: usize = 1 << 30;
/// The lowest value that the option `client-max-memory` accepts. A single client can need almost
/// this much memory if its requests and replies have the maximum length.
pub const CLIENT_MEMORY_MIN: usize = 64 << 20;
/// If a connection uses more memory than `CLIENT_ALLOWANCE` for this time without a break, the node
/// may close it. The node does this only while all client connections together have used up
/// `CLIENT_MEMORY`, and another connection needs memory.
pub const CLIENT_PATIENCE: u64 = 10_000;
/// Like `CLIENT_PATIENCE`, for a connection that waits for its client: the client has read nothing
/// for this time, or has no output to read and has sent nothing.
pub const CLIENT_STALL: u64 = 500;
/// The maximum number of requests that a node has received and not begun to execute. At this limit
/// the node stops reading from clients.
pub const ENGINE_QUEUE_REQUESTS_MAX: usize = 65_536;
/// The maximum total length of the requests and messages that a node has received and not begun to
/// process. At this limit the node stops reading from clients and other nodes.
pub const ENGINE_QUEUE_BYTES_MAX: usize = 256 << 20;
/// The maximum number of commands that a shard has accepted but not applied yet. Further commands
/// get the error `-BUSY`.
pub const IN_FLIGHT_MAX: usize = 65_536;
/// The maximum total length of the commands that a shard has accepted but not applied yet. Further
/// commands get the error `-BUSY`.
pub const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
/// The length at which the leader completes a log entry: it collects commands into one entry until
/// the entry has at least this length. So an entry can be longer than this by the length of its
/// last command.
pub const ENTRY_TARGET: usize = 1 << 20;
/// The maximum length of a frame between nodes.
pub const PEER_FRAME_MAX: usize = 64 << 20;
/// The length at which a node completes a frame for another node: it collects messages into one
/// frame until the frame has this length. A longer message gets its own frame.
pub const PEER_FRAME_TARGET: usize = 1 << 20;
/// A frame with more cache messages than this does not share a connection with heartbeats.
pub(crate) const URGENT_FRAME_MAX: usize = 128 << 10;
/// The maximum total length of the messages that wait to be sent to another node on one connection.
/// If they exceed it, Raft messages are dropped, because Raft works even if messages are lost. A
/// connection for forwarded requests is closed instead, because no request may be lost without
/// notice.
pub const PEER_OUTPUT_MAX: usize = 256 << 20;
/// The maximum total length of the snapshot data that waits to be sent to another node. Further
/// data is dropped, and the receiver requests it again. It may ask for 1 MiB of each shard.
pub const SNAPSHOT_OUTPUT_MAX: usize = (8 + SHARDS_MAX as usize) << 20;
/// The number of bytes that a node adds to a snapshot in one round of its event loop. The number is
/// so low that writing a snapshot delays client requests by far less than 10 ms.
pub const SNAPSHOT_SLICE: usize = 256 << 10;
/// The maximum number of bytes that one SNAPSHOT READ returns.
pub const SNAPSHOT_READ: usize = 256 << 10;
/// The maximum number of SNAPSHOT READ commands that a node executes at the same time. Further ones
/// get the error `-BUSY`.
pub const SNAPSHOT_READS_MAX: usize = 32;
/// The maximum number of SNAPSHOT commands that wait on a node until their snapshot is complete.
/// Further ones get the error `-BUSY`.
pub const SNAPSHOT_WAITERS_MAX: usize = 64;

/// The maximum number of requests that wait for one lock. Further requests get the error `-ERR`.
/// The error `-BUSY` would be wrong, because it promises that the command was not written to the
/// log. But the shard checks this limit when it applies the command, which is then in the log.
pub const LOCK_WAITERS_MAX: usize = 65_536;
/// The maximum number of owners that hold one lock together (LOCK SHARED). Further requests wait.
pub const LOCK_HOLDERS_MAX: usize = 4096;
/// The maximum number of slots of a lock (LOCK SLOTS). Each slot can have one owner.
pub const LOCK_SLOTS_MAX: u32 = 4096;
const _: () = assert!(LOCK_SLOTS_MAX as usize <= LOCK_HOLDERS_MAX, "all slots can be held");
/// The maximum number of outer locks that one LOCK names with WITHIN.
pub const LOCK_WITHIN_MAX: usize = 16;
/// The maximum number of locks that one KEEPALIVE extends in a shard. This limits the time for
/// which the command delays others.
pub const KEEPALIVE_LOCKS_MAX: usize = 4096;
/// The number of lock holders that LOCKS lists for each shard, unless the client sends the option
/// COUNT.
pub const LOCKS_COUNT: u32 = 100;
/// The maximum number of lock holders that LOCKS lists for each shard. The option COUNT cannot be
/// higher.
pub const LOCKS_COUNT_MAX: u32 = 10_000;
/// The maximum number of owners, and also of waiting requests, that LOCKINFO lists. It is also the
/// maximum number of waiting requests that LOCKWAITS lists for each shard.
pub const LOCKINFO_MAX: usize = 1000;
/// The maximum number of locks in a shard that are held or waited for.
pub const LOCKS_MAX: usize = 4 << 20;
/// The default time after which a lock with a named owner is released, unless the owner renews it.
pub const LOCK_TTL: u64 = 30_000;
/// The longest WAIT, BLOCK, LEASE, or TTL of a lock: 30 days. A longer one is an error.
pub const DURATION_MAX: u64 = 30 * 24 * 3600 * 1000;
/// The longest DELAY, BACKOFF, DEDUP, time of RATE, or TTL of a message: 400 days. Before
/// `LevelChange::QueueLimitsRaised`, it is `DURATION_MAX`.
pub const DELAY_MAX: u64 = 400 * 24 * 3600 * 1000;

/// The default time that a consumer has to acknowledge a message. After that, the message is
/// delivered again.
pub const MESSAGE_LEASE: u64 = 30_000;
/// The default number of failures after which a message becomes a dead letter.
pub const MAX_DELIVER: u32 = 16;
/// The lowest MAXCRASHES. Below this MAXDELIVER, no failure is excused: such a setting asks for a
/// dead letter rather than a further attempt.
pub const FAILURES_EXCUSED_FROM: u32 = 3;
/// The default of MAXCRASHES. It applies only to a job that its worker has declared ALONE.
pub const MAX_CRASHES: u32 = 3;
/// The highest MAXCRASHES.
pub const MAX_CRASHES_MAX: u32 = 1000;
/// The time after its delivery for which a suspect keeps other messages from its connection.
pub const SUSPECT_HOLD: u64 = 10_000;
/// The default priority of a message.
pub const PRIORITY: u8 = 4;
/// The highest priority of a message.
pub const PRIORITY_MAX: u8 = 9;
/// The maximum number of headers of a message.
pub const HEADERS_MAX: usize = 32;
/// The maximum length of the names and values of a message's headers together.
pub const HEADERS_BYTES_MAX: usize = 8 << 10;
/// The maximum length of the name of a header.
pub const HEADER_NAME_MAX: usize = 128;
/// A longer reason of a NACK is cut.
pub const REASON_BYTES_MAX: usize = 4 << 10;
/// When the reasons of the messages that will be retried have this size in all shards together,
/// further ones are cut to `SHORT_REASON_BYTES`.
pub const REASONS_BYTES_MAX: usize = 16 << 20;
/// See `REASONS_BYTES_MAX`.
pub const SHORT_REASON_BYTES: usize = 128;
/// The maximum length of the name of a step, a signal or a child.
pub const ENTRY_NAME_MAX: usize = 256;
/// The maximum length of its value.
pub const ENTRY_VALUE_MAX: usize = 1 << 20;
/// The maximum number of such entries of a job.
pub const ENTRIES_MAX: usize = 10_000;
/// The maximum length of their names and values together.
pub const ENTRIES_BYTES_MAX: usize = 8 << 20;
/// The maximum number of unread messages in the inbox of a job. The job needs the other entries.
pub const UNREAD_MAX: usize = ENTRIES_MAX / 4;
/// The maximum length of their IDs and values together.
pub const UNREAD_BYTES_MAX: usize = ENTRIES_BYTES_MAX / 4;
/// The receives that empty and close an inbox may exceed the limits of their job, up to this number
/// of entries. It is above `ENTRIES_MAX + UNREAD_MAX`.
pub const ENTRIES_WITH_RECEIVES_MAX: usize = 13_000;
/// The entry of a child counts at least this much for its value, so that a reason always fits.
pub const CHILD_REASON_BYTES: usize = 256;
/// The maximum length of the option WORKER of FETCH and SUB, and of the name in QSERVE.
pub const WORKER_NAME_MAX: usize = 128;
/// QWORKERS examines this many topics, requests and leases of a connection, and a page ends after
/// as many.
pub const WORKER_ITEMS_MAX: usize = 10_000;
/// QWORKERS lists this many jobs of a worker.
pub const WORKER_JOBS_MAX: usize = 256;
/// The maximum number of events in the history of a topic.
pub const EVENTS_MAX: u32 = 64 << 20;
/// An event leaves out a message whose body and headers are longer than this.
pub const EVENT_MESSAGE_BYTES_MAX: usize = 16 << 10;
/// The steps, signals and children of a job fill its event up to this size.
pub const EVENT_BYTES_MAX: usize = 64 << 10;
/// An event has at most this many bytes of each of their values.
pub const EVENT_VALUE_BYTES_MAX: usize = 1 << 10;
/// An event keeps a result of at most this length.
pub const EVENT_RESULT_BYTES_MAX: usize = 64 << 10;
/// The upper bounds of the buckets in the field `run_times` of QSTATS. A last one takes the rest.
pub const RUN_TIME_BOUNDS_MS: [u64; 11] =
    [100, 250, 500, 1000, 2500, 5000, 10_000, 30_000, 60_000, 300_000, 1_800_000];
/// The maximum length of the name of a tenant.
pub const TENANT_NAME_MAX: usize = 128;
/// The maximum number of tenants that a topic has at a time.
pub const TENANTS_MAX: usize = 1 << 20;
/// The highest number of QSET RATE and QSET MAXLEASED.
pub const THROTTLE_MAX: u32 = 1_000_000_000;
/// The default COUNT of PEEK with CURSOR.
pub const JOBS_COUNT: u32 = 100;
/// The maximum number of delays in QSET BACKOFF.
pub const BACKOFF_MAX: usize = 16;
/// The maximum number of consumer groups of a topic. There is a limit because PUB must add its
/// message to every group, so each group makes PUB slower.
pub const GROUPS_MAX: usize = 64;
/// The default number of messages with the same key (PUB KEY) that consumers may process at the
/// same time.
pub const KEY_LIMIT: u32 = 1;
/// The number of topics that QLIST and QSTATS list for each shard, without the option COUNT.
pub const TOPICS_COUNT: u32 = 100;
/// The highest COUNT of QLIST and QSTATS.
pub const TOPICS_COUNT_MAX: u32 = 10_000;
/// The number of leases that QLEASES lists without the option COUNT.
pub const LEASES_COUNT: u32 = 100;
/// The highest COUNT of QLEASES.
pub const LEASES_COUNT_MAX: u32 = 1000;
/// The maximum number of messages that one FETCH returns.
pub const FETCH_MAX: u32 = 1024;
/// The maximum total length of the messages that one FETCH returns. If the first message alone is
/// longer, FETCH returns only this message.
pub const FETCH_BYTES_MAX: usize = 16 << 20;
/// The default of the option PREFETCH of SUB. While this number of delivered messages is
/// unacknowledged, a subscription gets no further message.
pub const PREFETCH: u32 = 64;
/// The highest value of the option PREFETCH of SUB.
pub const PREFETCH_MAX: u32 = 4096;
/// The maximum number of channels and patterns to which a connection subscribes with SUBSCRIBE,
/// PSUBSCRIBE and SSUBSCRIBE.
pub const CHANNELS_MAX: usize = 10_000;
/// A node begins no further PUBLISH or PUBSUB while the unanswered ones hold this much memory. So
/// publishers are not faster than the slowest node that replies. The commands that change
/// subscriptions have a separate window of this size.
pub const LIVE_WINDOW_BYTES: usize = 4 << 20;
/// The maximum memory of the live messages of another node that a node has not delivered yet. It
/// drops further ones. The same limit applies to the waiting commands of closed connections.
pub const LIVE_BACKLOG_BYTES_MAX: usize = 64 << 20;
/// The maximum number of topics to which an inline or RESP connection subscribes with SUB.
pub const SUBSCRIPTIONS_MAX: usize = 1024;
/// The maximum number of messages of a topic. If it is reached, PUB gets the error `-QFULL`. The
/// bodies of old messages are only on the disk, but each message still needs about 48 bytes of
/// memory.
pub const TOPIC_MESSAGES_MAX: usize = 64 << 20;
/// The maximum number of queue messages in all shards together. Shards remember the IDs of earlier
/// PUBs to recognize a repeated PUB, and each of these IDs also counts as a message. Each shard has
/// an equal share of this limit. If a shard has reached its share, PUB gets the error `-QFULL`.
pub const MESSAGES_MAX: u64 = 256 << 20;
/// The maximum number of topics of a shard. Dead letters and consumers may create further ones.
pub const TOPICS_MAX: usize = 1 << 20;
/// `TOPICS_MAX` in stored logs from before `LevelChange::QueueLimitsRaised`.
pub const LEVEL_3_TOPICS_MAX: usize = 65_536;
/// The maximum number of subscriptions and waiting FETCH commands of a consumer group. Further ones
/// get the error `-ERR`. The error `-BUSY` would be wrong, because it promises that the command was
/// not written to the log. But the shard checks this limit when it applies the command, which is
/// then in the log.
pub const CONSUMERS_MAX: usize = 65_536;
/// The maximum number of REDRIVEs that are in progress in a shard. Further ones get `-ERR`.
pub const REDRIVES_MAX: usize = 1024;
/// Nodes and clients wait this long for the reply to a REDRIVE, which comes after its last move.
pub const REDRIVE_TIMEOUT: u64 = 600_000;
/// The default time for which a shard remembers the ID of a PUB. If a client sends a PUB with the
/// same ID within this time, the message is not published again.
pub const DEDUPE_WINDOW: u64 = 120_000;
/// The maximum number of PUB IDs that a topic remembers in stored logs from before
/// `LevelChange::QueueLimitsRaised`.
/// At this limit a PUB with an ID gets the error `-QFULL` until old IDs expire.
pub const LEVEL_3_DEDUPE_MAX: usize = 1 << 20;

/// The maximum memory for the keys of one shard. If it is used up, writes get the error `-OOM`. The
/// option `store-max-memory` can set a lower limit.
pub const STORE_MAX: u64 = 1 << 40;
/// `STORE_MAX` in stored logs from before `LevelChange::KeyLimitRaised`.
pub const STORE_MAX_AT_LEVEL_6: u64 = 16 << 30;
/// The default of the option `store-max-memory`, which limits the memory for the keys of all shards
/// together, if keys are evicted.
pub const STORE_MEMORY: u64 = 16 << 30;
/// The default without eviction, at which only `STORE_MAX` and the memory of the nodes apply.
pub const STORE_MEMORY_UNLIMITED: u64 = STORE_MAX * SHARDS_MAX as u64;
/// The memory that a key takes in addition to the bytes of its name and value.
pub const STORE_ROW: u64 = 104;
/// The maximum number of keys that a shard evicts in one turn, which is one round of the node's
/// event loop. It is so low that eviction delays client requests by far less than 10 ms.
pub const EVICTED_AT_ONCE: usize = 64;
/// The maximum number of keys that a shard examines in one turn (one round of the node's event
/// loop) to find keys for eviction. If it has not found enough, it continues in the next turn.
pub const EXAMINED_PER_TURN_MAX: usize = 64 * EVICTED_AT_ONCE;
/// The maximum number of waiting commands that a shard continues in one turn, which is one round of
/// the node's event loop. The others continue in the next turn. A command waits, for example, until
/// other nodes have removed its key from their caches, or until memory is free.
pub const CONTINUED_PER_TURN_MAX: usize = 1024;

/// The maximum number of clients that wait for the same missing key (GETV FILL), until another
/// client has written it. Further ones get the error `-BUSY`.
pub const FILL_WAITERS_MAX: usize = 4096;
/// The maximum number of clients that wait for missing keys of a shard (GETV FILL), until other
/// clients have written these keys. The same limit applies to the number of these keys. Further
/// GETV FILL requests get the error `-BUSY`.
pub const FILLS_MAX: usize = 65_536;
/// The highest ticket of a fill. A double holds each ticket exactly.
pub const TICKET_MAX: u64 = (1 << 53) - 1;
/// The maximum number of GETV and LOCKINFO requests with AFTER in a shard. Further ones get the
/// error `-BUSY`.
pub const WAITING_READS_MAX: usize = 65_536;
/// The replies to such requests are sent at once if they have at most about this length.
pub const WAITING_REPLY_SMALL: usize = 2 << 10;
/// A shard sends this many bytes of longer replies in each tick of 20 ms. A link of 1 Gbit/s can
/// carry that.
pub const WAITING_REPLY_BYTES_PER_TICK: usize = 2 << 20;

/// The maximum number of keys of a GETPREFIX. Their names and values may have `VALUES_MAX` bytes.
pub const PREFIX_KEYS_MAX: usize = 65_536;
/// The leader of a shard keeps the index of a prefix for this many milliseconds after its last use.
pub const PREFIX_IDLE: u64 = 60_000;
/// The most memory for the indexes of all prefixes in a shard.
pub const PREFIX_MEMORY_MAX: usize = 256 << 20;
/// They may also use only one part in this many of a node's memory.
pub const PREFIX_MEMORY_PARTS: u64 = 8;

/// The default of the option `cache-max-memory`, which limits the memory for keys that a node
/// caches.
pub const CACHE_MEMORY: usize = 256 << 20;
/// The maximum number of cached keys that the leader of a shard remembers, in order to invalidate
/// them before a write. At this limit the leader does not allow the nodes to cache further keys.
pub const DIRECTORY_LINES_MAX: usize = 2 << 20;
/// The maximum number of keys that a node remembers for CLIENT TRACKING. A key counts once for each
/// connection that has read it. At this limit the node forgets the key that was not read for the
/// longest time. It first reports this key as changed, so that the clients remove it from their own
/// caches.
pub const TRACKED_MAX: usize = 1 << 20;
/// The maximum number of key prefixes that a connection tracks (CLIENT TRACKING with PREFIX).
pub const PREFIXES_MAX: usize = 64;
/// The maximum number of written keys that the leader of a shard has reported to a node and that
/// the node has not confirmed yet. The leader sends such reports to nodes whose clients use CLIENT
/// TRACKING with BCAST. If the limit is exceeded, the leader does not renew the node's cache lease,
/// and the clients then remove all keys from their own caches.
pub const UNCONFIRMED_KEYS_MAX: usize = 65_536;

/// The session of a node in a shard proves to the shard that the node is alive. If the node does
/// not renew the session for this time, the session ends. The shard then releases everything that
/// the node's client connections own, such as locks.
pub const SESSION_LEASE: u64 = 10_000;
/// The time after which a client session ends if the client is not connected to any node. While the
/// client is connected, its node renews the session.
pub const CLIENT_LEASE: u64 = 60_000;
/// The maximum number of open client sessions of a shard.
pub const CLIENTS_MAX: usize = 262_144;
/// The same limit in stored logs from before `LevelChange::ClientSessionsRaised`.
pub const CLIENTS_MAX_AT_LEVEL_3: usize = 16_384;
/// The same limit in stored logs from before `LevelChange::MoreClientSessions`.
pub const CLIENTS_MAX_AT_LEVEL_1: usize = 4096;
/// The number of requests that a client may send in its session, counted from the oldest request
/// whose reply the client has not received. Further requests get the error `-BUSY` until the client
/// has received this reply. So the shard stores only a limited number of replies, which it needs if
/// the client sends a request again.
pub const CLIENT_WINDOW: u64 = 1024;

/// The maximum number of users, without `root`.
pub const USERS_MAX: usize = 1024;
/// The maximum length of a user's name.
pub const USER_NAME_MAX: usize = 64;
/// The maximum number of patterns of a user, for names and channels together.
pub const USER_PATTERNS_MAX: usize = 64;
/// The maximum length of such a pattern.
pub const USER_PATTERN_BYTES_MAX: usize = 256;
/// The maximum number of passwords that a user has at the same time.
pub const USER_PASSWORDS_MAX: usize = 8;
/// The maximum number of rules about commands and categories that are stored for a user.
pub const USER_COMMAND_RULES_MAX: usize = 256;
/// The maximum number of rules in one ACL SETUSER.
pub const USER_RULES_MAX: usize = 512;
/// The maximum number of changes of users whose replies wait for the confirmation of a node.
pub const USER_CHANGES_MAX: usize = 4096;
/// Nodes and clients wait this long for the reply to a change of users. It may come only when the
/// session of a failed node has ended, and shard time stands still during elections.
pub const USER_CHANGE_TIMEOUT: u64 = 3 * SESSION_LEASE;
/// The minimum length of a password. Passwords are stored with a fast hash, so they must be too
/// long to guess.
pub const PASSWORD_BYTES_MIN: usize = 16;
/// The maximum length of a password: that of the longest one from ACL GENPASS.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// The maximum size of a request before the login, and of the output that the client has not read.
pub const BEFORE_LOGIN_BYTES_MAX: usize = 16 << 10;
/// The maximum number of words of a request before the login.
pub const BEFORE_LOGIN_ARGS_MAX: usize = 10;
/// A connection ends if its client has not logged in after this time.
pub const LOGIN_TIMEOUT: u64 = 60_000;
/// The reply to a failed login is delayed by this time.
pub const LOGIN_FAILURE_DELAY: u64 = 250;
/// A connection ends with this number of failed logins.
pub const LOGIN_FAILURES_MAX: u8 = 3;

/// The number of shards of a new cluster without `--shards`.
pub const SHARDS: u16 = 1;
/// The maximum number of shards of a cluster. The manifest, a file of fixed size in the data
/// directory, has space for this many.
pub const SHARDS_MAX: u16 = 64;
/// The number of replicas of a shard, if the cluster has enough nodes.
pub const REPLICAS: usize = 3;
/// The maximum number of voting replicas of shard 0.
pub const FIRST_SHARD_VOTERS: usize = 5;
/// The maximum number of nodes of a cluster.
pub const NODES_MAX: usize = 64;
/// The maximum number of different node ids that a cluster uses in its lifetime. At this limit a
/// new node must use the id of a removed one.
pub const NODES_EVER_MAX: usize = 1024;
/// The maximum number of data directories of removed nodes that a cluster remembers. The cluster
/// rejects a node that returns with one of these directories. At this limit it forgets the oldest
/// directory.
pub const RETIRED_MAX: usize = 1024;
/// The highest node id. Node ids have only 32 bits, because a replica is identified by 64 bits: the
/// id of its node, and a 32-bit number that distinguishes it from earlier replicas on this node.
pub const NODE_ID_MAX: u64 = u32::MAX as u64;
/// The maximum length of a node's address, `host:port`.
pub const ADDRESS_MAX: usize = 261;

const _: () = assert!(REQUEST_MAX < PEER_FRAME_MAX, "a forwarded request fits a peer frame");
const _: () = assert!(
    ENTRY_TARGET + REQUEST_MAX < PEER_FRAME_MAX / 2,
    "an append with the longest entry fits a peer frame"
);
const _: () = assert!(PEER_FRAME_TARGET + REPLY_MAX < PEER_FRAME_MAX, "the longest reply fits a peer frame");
const _: () = assert!(
    REQUEST_MAX + PIPELINE_BYTES_MAX + REPLY_MAX < CLIENT_MEMORY_MIN && CLIENT_MEMORY_MIN <= CLIENT_MEMORY,
    "the memory for clients suffices for one client with the longest requests and reply"
);
const _: () = assert!(PREFETCH <= PREFETCH_MAX, "the default is below the maximum");
const _: () = assert!(FETCH_BYTES_MAX + VALUE_MAX <= REPLY_MAX, "the reply to a FETCH is not too long");
const _: () = assert!(NAME_MAX < INLINE_MAX, "a name fits an inline request");
const _: () = assert!(
    CONNECTIONS_MAX * (CLIENT_ROW_MAX + 3 * CLIENT_NAME_MAX) <= VALUE_MAX,
    "the reply to CLIENT LIST is not longer than a value"
);
const _: () = assert!(VALUES_MAX + VALUE_MAX <= REPLY_MAX, "the reply to an MGET is not too long");
