//! Converts the command table into text for users: the replies to HELP and COMMAND, and the file
//! docs/commands.md.

use std::fmt::Write as _;

use bytes::Bytes;

use super::table::{Family, Resend, Spec, TABLE, find, later};
use crate::reply::Reply;

/// The number of commands.
#[must_use]
pub fn command_count() -> Reply {
    Reply::int(TABLE.len() as u64)
}

/// The reply to COMMAND LIST: the names of all commands.
#[must_use]
pub fn command_list() -> Reply {
    Reply::Array(TABLE.iter().map(|spec| lower(spec.name)).collect())
}

fn lower(name: &str) -> Reply {
    Reply::text(name.to_ascii_lowercase())
}

/// The reply to COMMAND and COMMAND INFO, in the format of Redis 7. If `names` is empty, the reply
/// lists all commands.
#[must_use]
pub fn command_info(names: &[Bytes]) -> Reply {
    if names.is_empty() {
        return Reply::Array(TABLE.iter().map(info_row).collect());
    }
    Reply::Array(names.iter().map(|name| find(name).map_or(Reply::Nil, info_row)).collect())
}

fn info_row(spec: &Spec) -> Reply {
    let flags = spec.flags.words().into_iter().map(Reply::text).collect();
    Reply::Array(vec![
        lower(spec.name),
        Reply::Int(spec.arity as i64),
        Reply::Array(flags),
        Reply::Int(spec.keys.0),
        Reply::Int(spec.keys.1),
        Reply::Int(spec.keys.2),
        Reply::Array(vec![Reply::text(format!("@{}", spec.family.title().to_ascii_lowercase()))]),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
    ])
}

/// The reply to COMMAND DOCS: a map from the name of a command to a map with its documentation. If
/// `names` is empty, the reply contains all commands. Unknown names are omitted, as in Redis.
#[must_use]
pub fn command_docs(names: &[Bytes]) -> Reply {
    let specs: Vec<&Spec> = if names.is_empty() {
        TABLE.iter().collect()
    } else {
        names.iter().filter_map(|name| find(name)).collect()
    };
    Reply::Map(specs.into_iter().map(|spec| (lower(spec.name), docs_row(spec))).collect())
}

fn docs_row(spec: &Spec) -> Reply {
    let fields = [
        ("summary", spec.summary),
        ("since", "0.1.0"),
        ("group", spec.family.title()),
        ("complexity", spec.complexity),
        ("syntax", spec.syntax),
        ("reply", spec.reply),
        ("resend", spec.resend.text()),
    ];
    Reply::Map(fields.into_iter().map(|(name, text)| (Reply::text(name), Reply::text(text))).collect())
}

/// The reply to HELP: readable text, one line for each command. Returns `None` if there is no
/// command with the given name.
#[must_use]
pub fn help(verb: Option<&[u8]>) -> Option<Reply> {
    let lines = match verb {
        Some(verb) => {
            let spec = find(verb)?;
            vec![
                spec.syntax.to_owned(),
                spec.summary.to_owned(),
                format!("reply: {}", spec.reply),
                format!("safe to send again: {}", spec.resend.text()),
            ]
        }
        None => TABLE.iter().map(|spec| spec.syntax.to_owned()).collect(),
    };
    Some(Reply::Array(lines.into_iter().map(Reply::text).collect()))
}

const INTRODUCTION: &str = "\
# Commands

<!-- Written by the command table (protocol/src/command/table.rs): QUORATE_BLESS=1 cargo test -p quorate-protocol -->

- Upper and lower case are the same in the names of commands and options.
- Options are `NAME value` pairs in any order. Each may be given once.
- Times are in milliseconds, unless the command says seconds.
- If the lock is held, the topic is empty or the key does not exist, the reply is **nil, not an error**.
- Every error begins with a code in upper case, and says what to do next.
- The name of a lock, key or owner has 1 byte to 1 KiB. The name of a topic has at most 1,020 bytes, because the topic
  for its dead letters has the same name with the suffix `.dlq`.
- A value or message has at most 8 MiB.
- Names with the same `{tag}` lie in the same shard, as in Redis Cluster.

`HELP LOCK` explains one command. `COMMAND DOCS` returns the documentation of all commands.

## Outcome and order

- `-CLUSTERDOWN`, `-TRYAGAIN`, `-BUSY`, `-LOADING` and `-OOM` mean that the command had no effect and never will. Send
  it again later.
- `-INDOUBT` means that the outcome is unknown: the command may or may not take effect. Read the data before you send
  the command again. Some commands can be sent again without a check: see *again* in the lists below.

On an inline or RESP connection:

- Replies come in the order of the commands. Commands to the same shard take effect in this order.
- If a command fails with `-CLUSTERDOWN`, `-TRYAGAIN`, `-BUSY` or `-LOADING`, the later commands that were already sent
  to the same shard fail too.
- LOCK WAIT, FETCH BLOCK and GETV FILL may wait. Later commands of the connection then wait as well.
- UNLOCK and RENEW with TOKEN, KEEPALIVE, and ACK, NACK and EXTEND of `id@attempt`, take effect even while an earlier
  command waits. Only their replies come later. So KEEPALIVE does not count a lock for which an earlier LOCK waits.
  Behind EVAL, WATCH, SUBSCRIBE or 1,024 unanswered commands, these commands wait too: then use a separate connection for
  LOCK WAIT.
- In a cluster with several shards, commands to different shards may overlap. But a lock command or EXEC starts only
  when every command that the connection sent earlier to another shard is answered.

On a binary connection, replies may come in any order. If a request must wait for another one, use the flag AFTER: see
[protocol.md](protocol.md).

## Rules of locks

Owners:

- The owner of a lock is a name (`OWNER id`) or, without OWNER, the connection.
- When a connection closes, the locks that it owns are released. If its node fails, this takes 10 s.
- Create a new random owner name for each unit of work. Do not use the name of a job: if the job is delivered twice,
  both workers have the same owner name, and both get the lock.
- If an owner requests a lock that it already holds, the owner gets the same token. Its lease may become longer, but
  not shorter; only RENEW can shorten it.
- LOCK is not counted: the first UNLOCK releases the lock.

Tokens and leases:

- Every grant has a fencing token, which is higher than all earlier tokens of the shard.
- UNLOCK and RENEW with the token work on any connection. With OWNER and TOKEN, both must match.
- DOWNGRADE gives a new token. If the reply is lost, `LOCK name SHARED` of the same owner returns this token.
- A lock is granted only when a majority of the replicas has stored the grant.
- With NOTIFY, the client gets the message `lost name token` if the lock ends without UNLOCK. The message goes to the
  connection that has last sent LOCK or RENEW for this lock. It may arrive twice. If a node or link fails, it may be
  missing: then RENEW returns nil.
- If LOCK WAIT returns nil, the request is no longer in the queue.
- A lease never ends early. It does not run while the shard has no leader.

Order of requests:

- Requests are granted in the order of their arrival. A later shared request does not overtake a waiting exclusive
  request.
- If a shared holder requests the lock exclusively, the request is an upgrade. An upgrade comes before all other
  requests, and the owner gets a new token.
- While an upgrade waits, a second upgrade with WAIT is rejected with `-DEADLOCK`.
- If an owner sends a second LOCK WAIT for the same lock, it replaces the first one, which gets `-INDOUBT`.

Deadlocks:

- If owners would wait for each other in a cycle, the last request is rejected. The error names the cycle:
  `-DEADLOCK a:L1 -> b:L2 -> a` means that a waits for L1, which b holds, and b waits for L2, which a holds. Release a
  lock and try again. The leader logs `DEADLOCK DETECTED` with the same cycle.
- The leader also logs `DEADLOCK DETECTED` if a lease ends while another owner wants the lock.
- A cycle over several shards is not detected. If an owner holds several locks together, give their names a common
  `{tag}`.

[locks.md](locks.md) shows how to use locks.

## Rules of queues

Delivery:

- Every message is delivered at least once to each consumer group of its topic, and to one consumer of the group at a
  time. A message is deleted when all groups have settled it: with ACK, as a dead letter, or with the end of its TTL.
- The consumer has the message for a lease. If the lease ends, if the connection closes, or after NACK, the message is
  delivered again. It keeps its place before later messages, but other keys still get their turns.
- *attempt* is the number of the delivery. `id@attempt` names one delivery, and works on any connection. In ACK, a plain
  `id` names the last delivery. In NACK and EXTEND, a plain `id` works only on the connection that received the message.
- A late ACK counts until the message is delivered again or becomes a dead letter. After that, an ACK of the old
  `id@attempt` returns 0.
- An ACK, or a NACK in time, restarts the leases of the messages that the same consumer received later, from all topics.
  After an EXTEND, these leases end no earlier than the extended one. So messages do not expire while they wait for a slow
  job.
- FETCH without BLOCK may return nil although a message is ready, if more than 1,000 messages before it expire or become
  dead letters at this moment. The next FETCH continues behind them.
- Messages of FETCH DETACHED stay leased when the connection closes. Answers to other messages do not restart their
  leases.

Subscriptions:

- SUB needs an inline, RESP3 or binary connection. RESP2 clients use FETCH.
- A message arrives as `message topic id attempt body`. If the group is not the default group, its name follows.
- A subscriber has at most PREFETCH unacknowledged messages. If a lease ends without an answer, the subscriber gets no
  further messages until it answers this delivery. A late ACK or NACK is enough, even if it returns 0.
- If the consumer group is deleted, the subscriber gets the message `ended topic`, followed by the name of the group if
  it is not the default group.

Failures and dead letters:

- These are failures: a NACK without KEEP, and a lease that ends. If a connection closes, only the oldest delivery in
  each topic and group is a failure. The stop or crash of a node is none; work-queues.md has the details.
- After a failure, the message waits for the time that NACK DELAY or QSET BACKOFF sets. Without them, it is ready at once.
- After MAXDELIVER failures (default 16), or after NACK DEAD, a message becomes a dead letter: it moves to the topic
  `topic.dlq`. The move is atomic. `QSET topic DLQ other` selects another topic of the same shard. A lower MAXDELIVER also
  applies to earlier failures: such a message moves before QSET replies, or when its consumer returns it.
- Dead letters stay until they are acknowledged. REDRIVE returns them to the topic and group in which they failed, with
  a new id, without failures, UNIQUE and TTL.

Order:

- Messages with a higher PRIORITY come first. The default is 4.
- Messages with the same KEY are delivered in the order of their publication, one at a time. A message that has failed
  delays the later messages of its key, and so does one with DELAY or AT. So publish reminders without a KEY. With a
  KEYLIMIT above 1, several are delivered at a time, and their order is not guaranteed.
- Keys take turns. So a key with a million messages does not delay a key with three. All messages without a key take
  turns with the keys as if they had one key, but any number of them is delivered at a time.

Groups:

- Commands without GROUP use the group `default`. It exists until `GROUPDEL topic default`.
- A message belongs to the groups that exist when it is published. Each group counts its own failures. If a topic has no
  group at all, its messages are not stored.
- A command with an unknown group returns `-NOGROUP`.
- If you delete a group and then add one with FROM START, *attempt* of the old messages continues above all numbers that
  the deleted group has used. So a late ACK of a former consumer's `id@attempt` settles nothing.

Duplicates, time and room:

- `PUB ID i` returns the id of the first message with this ID, even if that message is settled. The topic forgets the ID
  when it was not used for 2 minutes (QSET DEDUP).
- `PUB UNIQUE u`: while a message with this text waits for its first delivery, PUB returns its id and stores nothing.
  After that, one more is stored, and is delivered when all groups have settled the first. With both options, ID is
  checked first. The message lives as long as each PUB that it stands for has asked; its other options are those of the
  first PUB.
- The time of PUB TTL starts when the message is ready. It runs while earlier messages with the same KEY are processed.
  Messages that a consumer has do not expire, nor do dead letters. If a message is returned after its time is over, it is
  dropped and not delivered again. QINFO counts them, also for an hour after the last one if the topic is empty.
- If a topic has MAXLEN messages, PUB returns `-QFULL`. Returned messages and dead letters always have room.

[work-queues.md](work-queues.md) shows how to use queues.

## Rules of live messages

PUBLISH sends a message to all clients that are subscribed at this moment, as in Redis. Use it where a lost message does
no harm; use [queues](work-queues.md) for everything else.

- A message reaches subscribers on all nodes. If a node cannot be reached, its subscribers miss it. A node that
  does not respond delays PUBLISH by one second, once.
- PUBLISH takes effect after all earlier commands of its connection. So a subscriber that reads a key after the message
  sees what the publisher had written before. PUBLISH in MULTI sends its message after EXEC has committed.
- The messages of one connection arrive in their order.
- If a subscriber does not read its messages, its subscriptions end when 32 MiB are waiting. Its last output is an
  error with the reason. If it reads nothing for 30 s, or if other clients need the memory, only the log has the reason.
- A connection has at most 10,000 subscriptions. A RESP2 connection with a subscription accepts only commands that
  change subscriptions, PING, RESET and QUIT.
- SSUBSCRIBE and SPUBLISH have channels of their own. They also reach all nodes.

## Rules of keys

Reads and writes:

- After a SET has returned OK, no GET on any node returns an older value.
- Every write gives the key a higher version. A version is never used again. `IFVER 0` means that the key does not
  exist.
- If you send the same `SET IFVER` twice, the second one returns nil even if the first one was successful. Read the key
  to learn the result.
- `SET key value FENCE lock token` takes effect only while the lock is held with this token. Otherwise the reply is
  `-FENCED`. So a client whose lease ended during a pause cannot overwrite the data of the next holder. The lock and the
  key must lie in the same shard.
- MSET, MGET and DEL are atomic within each shard, but not across several shards.
- SCAN returns every key that exists during the whole scan. A page may be empty although more pages follow. A cursor
  works on every node, never expires, and is below 2^53.

Expiry:

- TTL and PTTL use the clock of the shard's leader. If a key has expired for one reader, it has expired for all later
  readers.
- The times of EX, PX and EXPIRE do not run while the shard has no leader.
- EXAT, PXAT and EXPIREAT set a wall clock time. This time also passes while the cluster is down.
- A time above 2^50 ms (35,000 years) counts as 2^50 ms.

## Rules of transactions

- MULTI starts a transaction, and the commands after it are queued. EXEC executes all of them at one moment, or none.
- A transaction may contain commands that name their keys, PUB, FETCH without BLOCK, ACK, NACK, EXTEND, LOCK without
  WAIT, UNLOCK, RENEW, FENCE and PUBLISH. Between MULTI and EXEC, PING, ECHO, SELECT and UNWATCH are allowed too.
- All names in the transaction, and all keys of WATCH, must lie in one shard. Otherwise EXEC returns `-CROSSSLOT`.
- A watched key that did not exist, and does not exist again, counts as unchanged.
- ACK, NACK and EXTEND take effect first, then the other commands in their order. Name each message and each lock in only
  one command that changes it.
- EXEC first checks all fencing tokens, that each requested lock is free, that the deliveries of ACK, NACK and EXTEND
  are current, and that there is enough memory. If a check fails, nothing changes. The error `-EXECABORT` then names the
  command and the reason.
- The check for `-OOM` counts the memory that DEL, GETDEL or a shorter value frees, unless another write of the same
  key is in progress. If a shard is at its maximum of 16 GiB, such a command must come first.
- EXEC returns nil only if a watched key has changed.
- If a command on a key fails (INCR of a text), or if its condition does not hold (NX), only the reply of this command
  shows it. The other commands take effect, as in Redis.
- A command with wrong arguments is rejected at once, and EXEC then returns `-EXECABORT`.
- A transaction has at most 4,096 names and 8 MiB. The replies of one EXEC or MGET have at most 16 MiB.
- [exactly-once.md](exactly-once.md) shows how a worker finishes a job exactly once.

## Rules of scripts

EVAL and EVALSHA are for client libraries that send Lua scripts, for example for the lock of redis-py (`r.lock('name')`).
For your own work, LOCK, SET IFVER and MULTI are simpler and faster.

- A script sees its keys as they were at one moment, and its own changes. Its changes take effect together.
- **A script that ends in an error changes nothing.** In Redis, its earlier changes remain.
- [scripts.md](scripts.md) describes the commands and libraries of scripts, their limits, and the differences from Redis.

## Rules of tracking

CLIENT TRACKING is for clients that cache values themselves, for example redis-py with `CacheConfig`. The node sends
such a client an invalidation when a cached key changes, even if the write came through another node. `invalidate [key]`
means that the client must drop this key. `invalidate nil` means that the client must drop all keys.

Connections:

- Tracking needs RESP3. The option REDIRECT is not supported.
- HELLO 2 and RESET end the tracking.
- When a client loses its connection, the client must drop all cached values.
- A client gets no invalidations from a node that hangs or is unreachable. To detect this, the client sends PING. If no
  reply comes, the client closes the connection.
- If a client does not read its invalidations, the node disconnects it like a [slow subscriber](#rules-of-live-messages).

Guarantees:

- An invalidation comes after the reply with the old value, never before it. So no client keeps an old value forever.
- An invalidation needs some time to arrive. So a client may use its cached value for a short time after another
  client's SET has returned OK. A GET that the node answers never returns an old value.

Default mode:

- A client can cache the replies of GET and MGET, but only for keys that the node itself caches. GET makes the node
  cache the key. MGET does not.
- For all other reads, the invalidation follows the reply at once. Examples are STRLEN, TTL, EXEC, a key that is being
  written, and a node whose `cache.max-memory` is too small. Caching such a reply is useless but harmless.
- The client also gets an invalidation if the node drops a key without a write. The node does this to free memory, when
  the key expires, and when the leader of the shard has failed or cannot be reached.
- If the node drops more than 128 keys at once, the client gets `invalidate nil`.
- A node remembers 1,048,576 tracked keys. A key counts once for each client that has read it. Above this limit, the
  node invalidates the key that was not read for the longest time.

BCAST:

- The client gets an invalidation for every written key that starts with one of its prefixes, even if the client never
  read the key. A connection has at most 64 prefixes.
- An expired key is reported within about one second.
- A write that may have changed a key is reported, even if it did not change the key.
- The client gets `invalidate nil` when the node begins to receive the writes of a shard, and when the node may have
  missed some. So the client gets some of them soon after CLIENT TRACKING ON.

NOLOOP:

- The client gets no invalidations for its own writes.
- The default mode has an exception: if the reply to a write does not prove that the key was written, the client gets an
  invalidation. Examples of such replies are an error, the reply to `SET … IFVER n GET`, and the reply to a DEL that
  counts fewer keys than the command names.
- In the default mode, the node stops tracking a key for a client that writes it. Tracking begins again when the client
  reads the key, as in Redis.
";

/// The content of the file docs/commands.md. A test compares the file with this text.
#[must_use]
pub fn markdown() -> String {
    let mut text = INTRODUCTION.to_owned();
    for family in [
        Family::Locks,
        Family::Queues,
        Family::LiveMessages,
        Family::Keys,
        Family::Scripts,
        Family::Cluster,
        Family::Connection,
    ] {
        let _ = writeln!(text, "\n## {}\n", family.title());
        let mut specs: Vec<_> = TABLE.iter().filter(|spec| spec.family == family).collect();
        specs.sort_by_key(|spec| spec.number);
        for spec in specs {
            let _ = writeln!(text, "- `{}`  \n  {}  \n  *replies* {}", spec.syntax, spec.summary, spec.reply);
            if spec.resend != Resend::Read || spec.family != Family::Connection {
                let _ = write!(text, "; *again*: {}", spec.resend.text());
            }
            let _ = writeln!(text, "; *number* {}", spec.number);
        }
    }
    text.push_str("\n## Not built yet\n\nThese commands and options return an error that says so:\n\n");
    let verbs: Vec<_> = later().map(|(name, _)| format!("`{name}`")).collect();
    let _ = writeln!(text, "{}", verbs.join(" "));
    text.push('\n');
    for spec in TABLE.iter().filter(|spec| !spec.later.is_empty()) {
        let _ = writeln!(text, "- `{}`: {}", spec.name, spec.later.join(", "));
    }
    text
}
