//! The results of the soak test: acknowledged operations, times without service, and violations.
//!
//! Each kind of load has its own records in addition (`registers`, `counters`, `locks`, `queues`).
//!
//! Invariant: the ledger uses a limited amount of memory, however long the test runs. For example,
//! it counts all violations, but stores only the first ones.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_client::Error;
use quorate_client::reply::Code;
use quorate_harness::millis;
use quorate_protocol::op::shard_of;

/// Only this many violations are stored and printed. The others are just counted.
const VIOLATIONS_MAX: usize = 40;
/// The number of digests (hashes of the state) that are stored for each shard, to compare them with
/// those of other nodes.
const DIGESTS_MAX: usize = 256;

/// A kind of acknowledged operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Set,
    HugeSet,
    Get,
    Incr,
    PlainIncr,
    Lock,
    NotGranted,
    Unlock,
    Publish,
    Republish,
    /// PUB UNIQUE that stored nothing, because an equal message waited.
    NotUnique,
    Deliver,
    DeliverDead,
    Ack,
    Nack,
    NackKeep,
    Redrive,
    Digest,
}

/// The phase of the test. Each client reads it before its next operation, to know if it should
/// continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Work,
    /// Clients write nothing new. Consumers continue until all topics are empty.
    Drain,
    End,
}

/// For each log index of a shard: the node that first reported a digest (a hash of the state after
/// this log entry), and the digest. All other nodes must report the same one.
type Digests = BTreeMap<u64, (u64, String)>;

/// What all clients of the test have recorded: acknowledged operations, times without service, and
/// violations.
#[derive(Debug)]
pub(super) struct Ledger {
    /// The number of shards of the cluster.
    pub(super) shards: u16,
    /// True if the nodes have a limit of memory. Otherwise `-OOM` is a violation.
    has_memory_limit: bool,
    start: u64,
    draining: AtomicBool,
    ended: AtomicBool,
    violation_count: AtomicU64,
    violations: Mutex<Vec<String>>,
    operations: Mutex<BTreeMap<Operation, u64>>,
    doubts: AtomicU64,
    /// The number of operations of clients without a session whose outcome is unknown.
    plain_doubts: AtomicU64,
    refused: AtomicU64,
    refused_for_memory: AtomicU64,
    /// The size of the values and messages that the clients have sent.
    sent_bytes: AtomicU64,
    /// For each shard, the time of its last successful reply to a client.
    served: Vec<AtomicU64>,
    /// For each shard, the longest time without a successful reply since the test called
    /// `open_window`, which it does before each fault.
    longest: Vec<AtomicU64>,
    digests: Mutex<BTreeMap<u64, Digests>>,
}

impl Ledger {
    pub(super) fn new(shards: u16) -> Self {
        let now = millis();
        Self {
            shards,
            has_memory_limit: false,
            start: now,
            draining: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            violation_count: AtomicU64::new(0),
            violations: Mutex::default(),
            operations: Mutex::default(),
            doubts: AtomicU64::new(0),
            plain_doubts: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            refused_for_memory: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            served: (0..shards).map(|_| AtomicU64::new(now)).collect(),
            longest: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            digests: Mutex::default(),
        }
    }

    pub(super) fn with_memory_limit(self) -> Self {
        Self { has_memory_limit: true, ..self }
    }

    pub(super) fn shard_of(&self, name: &str) -> u16 {
        shard_of(name.as_bytes(), self.shards).0
    }

    /// Returns the time since the beginning of the test, as text.
    pub(super) fn clock(&self) -> String {
        let tenths = (millis() - self.start) / 100;
        format!("{}.{} s", tenths / 10, tenths % 10)
    }

    /// Returns the time since the beginning of the test, in milliseconds.
    pub(super) fn elapsed(&self) -> u64 {
        millis() - self.start
    }

    pub(super) fn phase(&self) -> Phase {
        match (self.ended.load(Ordering::SeqCst), self.draining.load(Ordering::SeqCst)) {
            (true, _) => Phase::End,
            (false, true) => Phase::Drain,
            (false, false) => Phase::Work,
        }
    }

    pub(super) fn drain(&self) {
        self.draining.store(true, Ordering::SeqCst);
    }

    pub(super) fn end(&self) {
        self.ended.store(true, Ordering::SeqCst);
    }

    /// Lets new clients work on a restored cluster, whose log has nothing to do with the old one.
    pub(super) fn resume(&self) {
        lock(&self.digests).clear();
        self.draining.store(false, Ordering::SeqCst);
        self.ended.store(false, Ordering::SeqCst);
    }

    /// Counts a violation of a guarantee, for example a lost write. Stores and prints the first
    /// ones.
    pub(super) fn violation(&self, what: &str) {
        let line = format!("{}: {what}", self.clock());
        self.violation_count.fetch_add(1, Ordering::SeqCst);
        let mut stored = lock(&self.violations);
        let is_repeated = stored.iter().any(|earlier| earlier.ends_with(what));
        if stored.len() < VIOLATIONS_MAX && !is_repeated {
            println!("VIOLATION at {line}");
            stored.push(line);
        }
    }

    pub(super) fn has_no_violation(&self) -> bool {
        self.violation_count.load(Ordering::SeqCst) == 0
    }

    /// Returns the number of violations, and descriptions of the first ones.
    pub(super) fn violations(&self) -> (u64, Vec<String>) {
        (self.violation_count.load(Ordering::SeqCst), lock(&self.violations).clone())
    }

    /// Counts an acknowledged operation.
    pub(super) fn acknowledged(&self, what: Operation) {
        *lock(&self.operations).entry(what).or_default() += 1;
    }

    /// Records that a shard has just sent a successful reply to a client.
    pub(super) fn served(&self, shard: u16) {
        let (now, shard) = (millis(), usize::from(shard));
        let before = self.served[shard].swap(now, Ordering::SeqCst);
        self.longest[shard].fetch_max(now.saturating_sub(before), Ordering::SeqCst);
    }

    /// Counts a failed command. Returns true if the command may have taken effect. All commands of
    /// the test are valid, so an error that a retry cannot solve is a violation.
    pub(super) fn failed(&self, what: &str, error: &Error) -> bool {
        let in_doubt = matches!(error, Error::InDoubt(_)) || error.code() == Some(Code::InDoubt);
        let is_temporary =
            matches!(error, Error::Timeout | Error::Unreachable(_) | Error::Lost(_) | Error::Closed)
                || is_ended_session(error);
        if in_doubt {
            self.doubts.fetch_add(1, Ordering::SeqCst);
        } else if is_temporary || error.is_retryable() {
            self.refused.fetch_add(1, Ordering::SeqCst);
        } else if error.code() == Some(Code::Oom) {
            self.out_of_memory(what);
        } else {
            self.violation(&format!("{what}: {error}"));
        }
        in_doubt
    }

    /// Counts a command that got `-OOM`.
    pub(super) fn out_of_memory(&self, what: &str) {
        self.refused_for_memory.fetch_add(1, Ordering::SeqCst);
        if !self.has_memory_limit {
            self.violation(&format!("{what} got -OOM"));
        }
    }

    /// Returns the number of commands that got `-OOM` since the last call.
    pub(super) fn take_out_of_memory(&self) -> u64 {
        self.refused_for_memory.swap(0, Ordering::SeqCst)
    }

    /// Counts the size of a value or message that a client sends.
    pub(super) fn sends(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::SeqCst);
    }

    pub(super) fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::SeqCst)
    }

    /// Counts a failed command of a client without a session. `in_doubt` is true if the command may
    /// have taken effect.
    pub(super) fn plain_failure(&self, in_doubt: bool) {
        if in_doubt { &self.plain_doubts } else { &self.refused }.fetch_add(1, Ordering::SeqCst);
    }

    /// The number of acknowledged operations of each kind.
    pub(super) fn operations(&self) -> BTreeMap<Operation, u64> {
        lock(&self.operations).clone()
    }

    /// The numbers of failed operations, as text.
    pub(super) fn failures(&self) -> String {
        let [sessions, plain, refused] =
            [&self.doubts, &self.plain_doubts, &self.refused].map(|count| count.load(Ordering::SeqCst));
        format!(
            "in doubt: {sessions} in client sessions, {plain} on plain connections; temporarily rejected: \
             {refused}"
        )
    }

    /// Resets the longest times without service. The test does this before each fault, to measure
    /// how long the fault interrupts the service.
    pub(super) fn open_window(&self) {
        self.longest.iter().for_each(|longest| longest.store(0, Ordering::SeqCst));
    }

    /// Returns the longest time in which any shard sent no successful reply since `open_window` was
    /// called, in milliseconds.
    pub(super) fn longest_gap(&self) -> u64 {
        let now = millis();
        let each = self.longest.iter().zip(&self.served).map(|(longest, served)| {
            longest.load(Ordering::SeqCst).max(now.saturating_sub(served.load(Ordering::SeqCst)))
        });
        each.max().unwrap_or(0)
    }

    /// Returns the shards that have not served a client since the time `then`.
    pub(super) fn silent_since(&self, then: u64) -> Vec<usize> {
        (0..self.served.len()).filter(|shard| self.served[*shard].load(Ordering::SeqCst) <= then).collect()
    }

    /// Checks that a node has reported the same digest (a hash of the state) as other nodes for
    /// this shard and log index.
    pub(super) fn digest(&self, node: u64, shard: u64, applied: u64, digest: String) {
        let mut all = lock(&self.digests);
        let rows = all.entry(shard).or_default();
        if let Some((other, other_digest)) = rows.get(&applied) {
            if *other_digest != digest {
                let (other, other_digest) = (*other, other_digest.clone());
                drop(all);
                self.violation(&format!(
                    "shard {shard} at {applied}: node {other} has digest {other_digest}, node {node} {digest}"
                ));
            } else if *other != node {
                drop(all);
                self.acknowledged(Operation::Digest);
            }
            return;
        }
        rows.insert(applied, (node, digest));
        if rows.len() > DIGESTS_MAX {
            rows.pop_first();
        }
    }
}

/// Returns true if a command was rejected because the node was cut off from the cluster for so long
/// that its session ended. The command had no effect, and the client must connect again.
pub(super) fn is_ended_session(error: &Error) -> bool {
    let text = "the session of this connection's node has ended";
    matches!(error, Error::Refused(failure) if failure.text.starts_with(text))
}

/// Locks a mutex, even if another thread has panicked while it held the mutex. The data is still
/// consistent, because no change can stop halfway.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
