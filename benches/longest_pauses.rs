//! Measures the longest pauses that the engine causes on a node with 1 GiB of state: `cargo bench
//! -p quorate-benches --bench longest_pauses [-- ROUNDS] [SCENARIO…]`.
//!
//! The engine works in turns. In one turn, it handles all inputs that wait for it, and new inputs
//! must wait until the turn ends. No turn should take 10 ms.
//!
//! Three engines run on a perfect network, with disks in memory. For each turn, the benchmark
//! measures the CPU time of the thread, because CPU time excludes other work on the machine.
//!
//! Subtlety: the host of a virtual machine may interrupt it, and other processes may replace the
//! contents of the CPU caches. Both increase the measured time. Each round has exactly the same
//! turns. So with several rounds, the benchmark reports the shortest time of each turn.
#![allow(clippy::print_stdout, reason = "the program prints its results")]

#[path = "../engine/tests/simulated_cluster/mod.rs"]
mod simulated_cluster;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::id::NodeId;
use quorate_protocol::op::{Expiry, Fetch, Lock, LockMode, Op, Pub, Set, When};
use rustix::time::{ClockId, clock_gettime};
use simulated_cluster::{SimulatedCluster, Watch};

/// The approximate amount of data that a scenario writes, in bytes. It includes the memory that a
/// shard needs for each key or message besides its contents.
const LIVE_BYTES: usize = 1 << 30;
/// The approximate memory that a shard needs for a key or message besides its contents, in bytes.
const ROW_BYTES: usize = 128;
/// The number of commands that a scenario sends to a node in one turn.
const COMMANDS_PER_TURN: usize = 128;

fn thread_cpu_us() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let (seconds, nanos) = (time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs());
    seconds * 1_000_000 + nanos / 1000
}

/// The data that a scenario writes: the size of each value, whether the data is spread over all
/// shards or is in a single one, and whether it consists of queue messages or keys.
#[derive(Clone, Copy)]
struct Load {
    size: usize,
    spread: bool,
    queue: bool,
}

impl Load {
    fn count(self) -> usize {
        // Returns how many keys or messages fit into `LIVE_BYTES`. 1/16 of this memory, and 80
        // bytes for each message, are left for the names of keys and topics and for indexes.
        LIVE_BYTES * 15 / 16 / (self.size + ROW_BYTES + if self.queue { 80 } else { 0 })
    }

    fn op(self, n: usize, expiry: Expiry) -> Op {
        let name = if self.spread { format!("key-{n}") } else { format!("{{one}}-{n}") };
        let body = Bytes::from(vec![u8::try_from(n % 251).expect("the remainder fits a byte"); self.size]);
        if self.queue {
            let topic = if self.spread { format!("topic-{}", n % 64) } else { format!("{{one}}-{}", n % 4) };
            return Op::Pub(Pub::new(topic, body).into());
        }
        Op::Set(Set { key: name.into(), value: body, when: When::Always, expiry, get: false })
    }
}

struct Bench {
    cluster: SimulatedCluster,
}

impl Bench {
    fn new(phase: &'static str) -> Self {
        Self::bounded(phase, (u64::MAX, false))
    }

    /// Creates a cluster with a memory limit for keys. `store` contains the limit in bytes, and
    /// true if the cluster evicts keys when it reaches the limit.
    fn bounded(phase: &'static str, store: (u64, bool)) -> Self {
        let mut cluster = SimulatedCluster::with_bounds(3, 64 << 20, store);
        cluster.gathers = true;
        cluster.run(30);
        cluster.watch = Some(Watch { clock: thread_cpu_us, phase, turns: Vec::new() });
        Self { cluster }
    }

    fn phase(&mut self, phase: &'static str) {
        self.cluster.watch.as_mut().expect("the cluster has a watch").phase = phase;
    }

    fn submit(&mut self, ops: Vec<Op>) {
        self.cluster.submit_next(1, ops);
        self.cluster.run(1);
        let refused = self.cluster.replies.iter().find(|reply| reply.3.failure().is_some());
        assert!(refused.is_none(), "{refused:?}");
        self.cluster.replies.clear();
        self.cluster.disks.values_mut().for_each(simulated_cluster::Disk::compact);
    }

    /// Sends the command `op(n)` for each number `n` of a range, with `COMMANDS_PER_TURN` in each
    /// turn.
    fn run_all(&mut self, range: std::ops::Range<usize>, op: impl Fn(usize) -> Op) {
        let mut next = range.start;
        while next < range.end {
            let end = (next + COMMANDS_PER_TURN).min(range.end);
            self.submit((next..end).map(&op).collect());
            next = end;
        }
    }

    fn turns(self) -> Turns {
        self.cluster.watch.expect("the cluster has a watch").turns
    }
}

/// The measured turns of all engines, in order. Each has a kind (phase of the scenario, node, and
/// kinds of inputs) and a duration in microseconds.
type Turns = Vec<((&'static str, u64, String), u64)>;

fn report(name: &str, turns: Turns) {
    let mut kinds: BTreeMap<_, (u64, u64)> = BTreeMap::new();
    let mut over: BTreeMap<&str, u64> = BTreeMap::new();
    for (kind, took) in turns {
        *over.entry(kind.0).or_default() += u64::from(took > 10_000);
        let (count, longest) = kinds.entry(kind).or_default();
        (*count, *longest) = (*count + 1, took.max(*longest));
    }
    let mut kinds: Vec<_> = kinds.into_iter().collect();
    kinds.sort_by_key(|(_, (_, longest))| std::cmp::Reverse(*longest));
    let mut phases: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for ((phase, node, what), (count, longest)) in kinds {
        let (whole, part) = (longest / 1000, longest % 1000 / 10);
        phases.entry(phase).or_default().push(format!("{whole}.{part:02} ms node {node} ({what}, {count})"));
    }
    for (phase, lines) in phases {
        println!(
            "{name} | {phase} | {} over 10 ms | {}",
            over[phase],
            lines[..lines.len().min(3)].join("; ")
        );
    }
}

/// Runs a scenario `rounds` times, and reports for each turn of an engine the shortest time that it
/// took. Longer times are caused by other work on the machine.
fn measure(name: &str, rounds: usize, run: impl Fn() -> Turns) {
    let mut best = run();
    for _ in 1..rounds {
        let again = run();
        let same = again.len() == best.len() && again.iter().zip(&best).all(|(a, b)| a.0 == b.0);
        assert!(same, "equal runs have equal turns");
        best.iter_mut().zip(again).for_each(|(best, again)| best.1 = best.1.min(again.1));
    }
    report(name, best);
}

/// Scenario: the third node is cut off while the other two are filled with data. When it is
/// connected again, it must install their snapshots. If the data consists of keys, the scenario
/// does the same once more, but overwrites most of the keys instead of writing new ones.
fn snapshots(load: Load) -> Turns {
    let mut bench = Bench::new("1 fill, with snapshots");
    bench.cluster.cut_off.insert(NodeId(3));
    let count = load.count();
    bench.run_all(0..count, |n| load.op(n, Expiry::Never));
    bench.phase("2 the third node installs snapshots");
    bench.cluster.cut_off.clear();
    bench.cluster.run_until("node 3 has caught up", |cluster| cluster.agree(&[1, 2, 3]));
    if !load.queue {
        bench.phase("3 overwrite, with snapshots");
        bench.cluster.cut_off.insert(NodeId(3));
        bench.run_all(0..count * 3 / 4, |n| load.op(n * 4 / 3, Expiry::Never));
        bench.phase("4 the third node replaces its state by snapshots");
        bench.cluster.cut_off.clear();
        bench.cluster.run_until("node 3 has caught up", |cluster| cluster.agree(&[1, 2, 3]));
    }
    bench.turns()
}

/// Scenario: a node was cut off while the others wrote 48 MiB. The logs of the others still contain
/// these writes, so the node catches up from the log, without a snapshot.
fn log(load: Load) -> Turns {
    let mut bench = Bench::new("1 fill 48 MiB");
    bench.cluster.cut_off.insert(NodeId(3));
    bench.cluster.run(60);
    let few = (48 << 20) / (load.size + ROW_BYTES);
    bench.run_all(0..few, |n| load.op(n, Expiry::Never));
    bench.phase("2 the third node catches up");
    bench.cluster.cut_off.clear();
    bench.cluster.run_until("node 3 has caught up", |cluster| cluster.agree(&[1, 2, 3]));
    bench.turns()
}

/// Scenario: all keys of a shard expire at the same time, so the shard must remove a million keys.
fn expiry() -> Turns {
    let load = Load { size: 100, spread: false, queue: false };
    let mut bench = Bench::new("1 fill");
    let wait = 10_000_000;
    let count = 1 << 20;
    bench.run_all(0..count, |n| load.op(n, Expiry::After(wait)));
    bench.phase("2 a million keys expire");
    bench.cluster.now.mono += wait * 1000;
    bench.cluster.run(1);
    bench.cluster.run_until("all have expired", |cluster| cluster.agree(&[1, 2, 3]));
    bench.cluster.run(500);
    bench.turns()
}

/// Scenario: a node loses a client connection that holds many locks and unacknowledged messages.
/// The shards must release all of them.
fn disconnect() -> Turns {
    let mut bench = Bench::new("1 fill");
    let many = 1 << 18;
    let lock = |n: usize| {
        let name = format!("lock-{n}").into();
        Op::Lock(Lock {
            name,
            owner: None,
            ttl: 100_000_000,
            wait: 0,
            mode: LockMode::Exclusive,
            notify: false,
            standby: false,
            within: Vec::new(),
        })
    };
    bench.run_all(0..many, lock);
    let load = Load { size: 100, spread: false, queue: true };
    bench.run_all(0..many, |n| load.op(n, Expiry::Never));
    let fetch = |n: usize| {
        let topic = format!("{{one}}-{}", n % 4);
        Op::Fetch(Fetch { lease: Some(100_000_000), ..Fetch::new(topic, 1024) })
    };
    for n in 0..many / 1024 {
        bench.submit(vec![fetch(n)]);
    }
    bench.phase("2 the connection closes");
    bench.cluster.post(1, quorate_engine::effect::Input::Disconnected { conn: 1 });
    bench.cluster.run(500);
    bench.turns()
}

/// Scenario: a shard whose memory is full evicts keys to store new ones: first small keys, then
/// values of the maximum size.
fn eviction() -> Turns {
    let load = Load { size: 100, spread: false, queue: false };
    let mut bench = Bench::bounded("1 fill", (16 * (128 << 20), true));
    let count = (128 << 20) / 220;
    bench.run_all(0..count, |n| load.op(n, Expiry::Never));
    bench.phase("2 new small keys");
    bench.run_all(count..count + count / 4, |n| load.op(n, Expiry::Never));
    bench.phase("3 new values of 8 MiB");
    let large = Load { size: 8 << 20, ..load };
    for n in 0..4 {
        let id = bench.cluster.submit_next(1, vec![large.op(2 * count + n, Expiry::Never)]);
        bench.cluster.run_until("the value is stored", |cluster| cluster.answer(1, id).is_some());
        assert_eq!(bench.cluster.answer(1, id), Some(quorate_protocol::reply::Reply::OK));
    }
    let counts = bench.cluster.engine(1).metrics();
    println!(
        "eviction | {} keys evicted, {} of {} bytes used",
        counts.evicted,
        counts.store_bytes,
        128 << 20
    );
    bench.turns()
}

/// Scenario: a connection sends many writes at once to a full shard. The first one is a value of 8
/// MiB, for which the shard must evict many keys. The small keys behind it wait, and each of them
/// needs an eviction too.
fn waiting() -> Turns {
    let load = Load { size: 100, spread: false, queue: false };
    let mut bench = Bench::bounded("1 fill", (16 * (128 << 20), true));
    let count = (128 << 20) / 220;
    bench.run_all(0..count, |n| load.op(n, Expiry::Never));
    let large = Load { size: 8 << 20, ..load };
    let mut next = count;
    for phase in ["2 a thousand small keys wait", "3 sixty thousand small keys wait"] {
        bench.phase(phase);
        let many = if phase.starts_with('2') { 1000 } else { 60_000 };
        let mut ops = vec![large.op(2 * count + next, Expiry::Never)];
        ops.extend((next..next + many).map(|n| load.op(n, Expiry::Never)));
        next += many;
        let last = bench.cluster.submit_next(1, ops) + many as u64;
        bench.cluster.run_until("all keys are stored", |cluster| cluster.answer(1, last).is_some());
        bench.cluster.replies.clear();
    }
    bench.turns()
}

fn main() {
    let args = std::env::args().skip(1).filter(|arg| !arg.starts_with('-'));
    let (rounds, args): (Vec<String>, Vec<String>) = args.partition(|arg| arg.parse::<usize>().is_ok());
    let rounds = rounds.first().map_or(1, |rounds| rounds.parse().expect("the argument is a number"));
    let wanted = |name: &str| args.is_empty() || args.iter().any(|arg| arg == name);
    for (name, size, spread, queue) in [
        ("one-1k", 1024, false, false),
        ("spread-1k", 1024, true, false),
        ("one-100", 100, false, false),
        ("queue-100", 100, false, true),
    ] {
        if wanted(name) {
            measure(name, rounds, || snapshots(Load { size, spread, queue }));
        }
    }
    if wanted("log") {
        measure("log", rounds, || log(Load { size: 100, spread: false, queue: false }));
    }
    if wanted("expiry") {
        measure("expiry", rounds, expiry);
    }
    if wanted("eviction") {
        measure("eviction", rounds, eviction);
    }
    if wanted("waiting") {
        measure("waiting", rounds, waiting);
    }
    if wanted("closing") {
        measure("closing", rounds, disconnect);
    }
}
