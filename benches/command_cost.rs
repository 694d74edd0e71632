//! Measures the cost of commands in the engine alone, on a single node without disk or sockets:
//! `cargo bench -p quorate-benches --bench command_cost`.
//!
//! One iteration consists of `TURNS` turns of the engine on a new node. In each turn, the engine
//! gets a batch of commands and returns the replies. Each iteration needs a new node, because a
//! node without a disk never removes log entries, so memory would run out.

use std::collections::BTreeMap;
use std::hint::black_box;

use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use quorate_engine::effect::{Effect, Effects, Input, Now, Request, RequestKind, TICK};
use quorate_engine::engine::{Config, Engine};
use quorate_engine::journal::{
    COMMANDS, Contents, Entry, File, Io, Journal, Meta, Options, Persist, Recovered, SEGMENT_SIZE, found,
    recover,
};
use quorate_protocol::command::{Command, parse};
use quorate_protocol::id::{Boot, ClusterId, Identity, NodeId, ShardId};
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

const TURNS: u64 = 50;

struct Node {
    engine: Engine,
    now: Now,
    fx: Effects,
    next: u64,
    replies: u64,
    last_reply: Reply,
}

impl Node {
    fn new() -> Self {
        let now = Now { mono: 1_000_000, wall: 0 };
        let recovered = Recovered {
            meta: meta(),
            records: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            messages: BTreeMap::new(),
            entries: BTreeMap::new(),
            damage: Vec::new(),
            members: None,
            lockout_us: 0,
        };
        let engine = Engine::new(now, Config::new(1, String::new()), recovered);
        let mut this = Self { engine, now, fx: Effects::new(), next: 1, replies: 0, last_reply: Reply::Nil };
        this.step(Input::Connected { conn: 1, ordered: false, user: None });
        for _ in 0..20 {
            this.now.mono += TICK;
            this.step(Input::Tick);
            this.turn();
        }
        this
    }

    fn step(&mut self, input: Input) {
        self.engine.step(self.now, input, &mut self.fx);
    }

    /// Ends the engine's turn. The benchmark has no disk, so it then reports at once that the new
    /// log entries are durable. Only after that, the engine applies them and returns the replies.
    fn turn(&mut self) {
        self.end_turn();
        while !self.fx.is_empty() {
            let mut durable = None;
            for effect in std::mem::take(&mut self.fx) {
                match effect {
                    Effect::Persist(persist) => durable = Some(persist.seq),
                    Effect::Reply { reply, .. } => {
                        self.replies += 1;
                        self.last_reply = reply;
                    }
                    _ => {}
                }
            }
            let Some(seq) = durable else { break };
            self.step(Input::Persisted(seq));
            self.end_turn();
        }
    }

    fn end_turn(&mut self) {
        self.step(Input::EndOfTurn);
        while self.engine.has_deferred_work() {
            self.step(Input::EndOfTurn);
        }
    }

    fn submit(&mut self, ops: Vec<Op>) {
        let count = ops.len() as u64;
        let request = |(id, op)| Request { id, kind: RequestKind::from(op), client: None, after: None };
        let requests = (self.next..).zip(ops).map(request).collect();
        self.next += count;
        let before = self.replies;
        self.step(Input::Requests { conn: 1, requests });
        self.turn();
        // Before the first FETCH or LOCK, the node opens a session. This takes a few more turns.
        while self.replies - before < count {
            self.now.mono += TICK;
            self.step(Input::Tick);
            self.turn();
        }
    }
}

/// Fetches 64 messages together, and acknowledges them.
fn process_messages(node: &mut Node, fetch: &Op) {
    node.submit(vec![fetch.clone()]);
    let Reply::Array(messages) = std::mem::replace(&mut node.last_reply, Reply::Nil) else {
        panic!("FETCH returns messages");
    };
    let ids = messages.iter().map(|message| match message {
        Reply::Array(fields) => match &fields[..] {
            [Reply::Int(id), ..] => id.to_string(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    });
    let ids: Vec<String> = ids.collect();
    assert_eq!(ids.len(), 64);
    node.submit(vec![op(&format!("ACK q {}", ids.join(" ")))]);
}

fn meta() -> Meta {
    let founders = vec![(NodeId(1), String::new())];
    Meta {
        cluster: ClusterId(1),
        node: NodeId(1),
        identity: Identity(1),
        boot: Boot(1),
        shards: 16,
        founders,
    }
}

fn op(line: &str) -> Op {
    let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    match parse(&words) {
        Ok(Command::Op(op)) => op,
        other => panic!("{line}: {other:?}"),
    }
}

fn turns(c: &mut Criterion) {
    let value = "v".repeat(128);
    let batches: [(&str, Vec<Op>); 5] = [
        ("SET 128 B, 1 a turn", vec![op(&format!("SET key:1 {value}"))]),
        ("SET 128 B, 64 a turn", (0..64).map(|n| op(&format!("SET key:{n} {value}"))).collect()),
        ("GET, 64 a turn", (0..64).map(|n| op(&format!("GET key:{n}"))).collect()),
        (
            "LOCK + UNLOCK, 64 names a turn",
            (0..64)
                .flat_map(|n| [op(&format!("LOCK l{n} OWNER o")), op(&format!("UNLOCK l{n} OWNER o"))])
                .collect(),
        ),
        (
            "PUB 128 B + FETCH, 64 a turn",
            (0..64).flat_map(|n| [op(&format!("PUB q{n} {value}")), op(&format!("FETCH q{n}"))]).collect(),
        ),
    ];
    let mut group = c.benchmark_group("turn");
    for (name, ops) in batches {
        group.throughput(Throughput::Elements(TURNS * ops.len() as u64));
        group.bench_function(name, |b| {
            let run = |mut node: Node| {
                for _ in 0..TURNS {
                    node.submit(black_box(ops.clone()));
                }
                node
            };
            b.iter_batched(Node::new, run, BatchSize::LargeInput);
        });
    }
    let publish = vec![op(&format!("PUB q {value}")); 64];
    let fetch = op("FETCH q COUNT 64");
    group.throughput(Throughput::Elements(TURNS * 64));
    group.bench_function("PUB, FETCH and ACK of 64 messages in one topic", |b| {
        let run = |mut node: Node| {
            for _ in 0..TURNS {
                node.submit(black_box(publish.clone()));
                process_messages(&mut node, &fetch);
            }
            node
        };
        b.iter_batched(Node::new, run, BatchSize::LargeInput);
    });
    group.finish();
}

/// Delivers the first 32,000 of 128,000 messages, which belong to the tenants in turn.
fn tenants(c: &mut Criterion) {
    const BATCHES: u64 = 500;
    let (mut group, fetch) = (c.benchmark_group("FETCH and ACK"), op("FETCH q COUNT 64"));
    group.sample_size(10).throughput(Throughput::Elements(BATCHES * 64));
    for tenants in [0, 50, 50_000] {
        let option =
            |n: u64| n.checked_rem(tenants).map(|n| format!(" TENANT customer-{n}")).unwrap_or_default();
        let publish = Vec::from_iter((0..4 * BATCHES * 64).map(|n| op(&format!("PUB q m{}", option(n)))));
        let fill = || {
            let mut node = Node::new();
            publish.chunks(64).for_each(|batch| node.submit(batch.to_vec()));
            node
        };
        let run = |mut node: Node| {
            (0..BATCHES).for_each(|_| process_messages(&mut node, &fetch));
            node
        };
        group.bench_function(format!("{tenants} tenants"), |b| {
            b.iter_batched(fill, run, BatchSize::PerIteration)
        });
    }
    group.finish();
}

/// Finds the job with a key among many with other keys, 64 times.
fn search(c: &mut Criterion) {
    let mut group = c.benchmark_group("PEEK with TENANT and KEY");
    group.throughput(Throughput::Elements(64));
    for jobs in [1000, 1_000_000] {
        let (mut node, labels) = (None, |n: u64| format!("TENANT customer-{} KEY order-{n}", n % 50));
        let peeks =
            Vec::from_iter((0..64).map(|n| op(&format!("PEEK q CURSOR 0 {}", labels(n * jobs / 64)))));
        let fill = || {
            let mut node = Node::new();
            let publish = |n| op(&format!("PUB q m {}", labels(n)));
            (0..jobs).step_by(100).for_each(|first| node.submit((first..first + 100).map(publish).collect()));
            node
        };
        group.bench_function(format!("{jobs} jobs"), |b| {
            let node = node.get_or_insert_with(fill);
            b.iter(|| node.submit(peeks.clone()));
        });
    }
    group.finish();
}

/// Creates the journal (the write-ahead log) of a new node. Nothing is written to a disk.
fn fresh_journal() -> Journal {
    let mut ios = Vec::new();
    found(&meta(), 0, &mut ios);
    let mut file = Vec::new();
    for io in ios {
        if let Io::Write { file: File::Meta, offset, bytes } = io {
            file.resize(usize::try_from(offset).expect("the file is small"), 0);
            file.extend_from_slice(&bytes);
        }
    }
    let contents = Contents { meta: Some(file.into()), ..Contents::default() };
    let (_, journal, _) = recover(&contents, &Options::new(SEGMENT_SIZE)).expect("the directory is valid");
    journal
}

fn entry(index: u64) -> Entry {
    Entry { shard: ShardId(1), term: 1, index, kind: COMMANDS, data: Bytes::from(vec![7; 4096]) }
}

fn journal(c: &mut Criterion) {
    let mut group = c.benchmark_group("journal");
    group.throughput(Throughput::Elements(TURNS));
    group.bench_function("plan a commit of one 4 KiB entry", |b| {
        let run = |mut journal: Journal| {
            let mut ios = Vec::new();
            for seq in 1..=TURNS {
                ios.clear();
                journal.plan(&[Persist { seq, entries: vec![entry(seq)], ..Persist::default() }], &mut ios);
                journal.done();
            }
            journal
        };
        b.iter_batched(fresh_journal, run, BatchSize::LargeInput);
    });
    group.finish();
}

criterion_group!(benches, turns, tenants, search, journal);
criterion_main!(benches);
