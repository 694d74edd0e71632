//! The keys, locks and topics that the workload uses, and the checks examine.

use bytes::Bytes;

/// The number of registers (`r0`, `r1`, …): keys that clients read and write, and whose values the
/// checks examine.
pub const REGISTERS: u64 = 3;
/// Two more keys whose values are checked. They are in the same shard, so one transaction can
/// change both.
pub const PAIR: [&str; 2] = ["r8{pair}", "r9{pair}"];
/// The number of counters (`n0`, `n1`, …), which clients change with INCR.
pub const COUNTERS: u64 = 2;
/// The number of keys (`rf0`, `rf1`, …) that clients read with GETV FILL: if several clients find
/// that such a key is missing, only one of them is asked to write it.
pub const FILLED: u64 = 2;
/// The number of locks (`l0`, `l1`, …). For each lock there is a key that its holders write with
/// their fencing tokens (`fenced_key`).
pub const LOCKS: u64 = 3;
/// The number of topics (`q0`, `q1`, …) for queue messages.
pub const TOPICS: u64 = 2;
/// How many unacknowledged messages a subscription to such a topic may have (SUB … PREFETCH).
pub const PREFETCH: u32 = 3;
/// The topic for dead letters of topic `q0`, if a client has configured it: messages that were
/// delivered too often move there.
pub const DEAD_TOPIC: &[u8] = b"{q0}dead";
/// The topic of jobs that are not complete. A worker completes a job in one transaction, which
/// acknowledges the job, publishes it to `DONE` and increments `STEPS`.
pub const JOBS: &[u8] = b"{s}jobs";
/// The topic to which workers publish the jobs that they have completed.
pub const DONE: &[u8] = b"{s}done";
/// The key that counts completed jobs.
pub const STEPS: &[u8] = b"{s}steps";
/// Some workers acquire this lock before they complete a job. They then also write a key with the
/// fencing token of the lock.
pub const WORK_LOCK: &[u8] = b"{s}lock";

/// Returns the key that holders of this lock write with their fencing tokens. Because of the
/// braces, the key is in the same shard as the lock.
#[must_use]
pub fn fenced_key(lock: &[u8]) -> Bytes {
    [b"r{", lock, b"}"].concat().into()
}

/// Returns a name of this kind, for example `r2` for kind `r` and number 2.
#[must_use]
pub fn name(kind: &str, number: u64) -> Bytes {
    format!("{kind}{number}").into()
}

/// The topic to which all messages of this workload go.
pub const ORDERED: &[u8] = b"ordered";
/// The second consumer group of the topic `ORDERED`. Usually, a client adds it early in the run.
pub const SECOND_GROUP: &[u8] = b"second";
/// How many unacknowledged messages a subscription to the topic `ORDERED` may have (SUB …
/// PREFETCH).
pub const ORDERED_PREFETCH: u32 = 2;

/// The topic to which all messages of this workload go.
pub const TURNS: &[u8] = b"turns";
/// The MAXDELIVER of the topic `TURNS`. Each client sets it before it fetches a message.
pub const FAILURES_MAX: u32 = 2;
