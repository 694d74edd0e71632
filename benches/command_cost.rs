//! Measures whether commands get slower among many tenants or jobs, in the engine of a single node:
//! `cargo bench -p quorate-benches --bench command_cost`.

#[path = "../engine/tests/simulated_cluster/mod.rs"]
mod simulated_cluster;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;
use simulated_cluster::{SimulatedCluster, op};

struct Node(SimulatedCluster);

impl Node {
    fn new() -> Self {
        let mut cluster = SimulatedCluster::new(1);
        cluster.run(20);
        Self(cluster)
    }

    /// Returns the last reply.
    fn submit(&mut self, ops: Vec<Op>) -> Reply {
        let count = ops.len();
        self.0.replies.clear();
        self.0.submit_next(1, ops);
        while self.0.replies.len() < count {
            self.0.run_one();
        }
        let (.., reply) = self.0.replies.pop().expect("there is a command");
        reply
    }
}

/// Fetches 64 messages together, and acknowledges them.
fn process_messages(node: &mut Node, fetch: &Op) {
    let Reply::Array(messages) = node.submit(vec![fetch.clone()]) else {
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
            for batch in publish.chunks(64) {
                node.submit(batch.to_vec());
            }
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
            for first in (0..jobs).step_by(100) {
                node.submit((first..first + 100).map(publish).collect());
            }
            node
        };
        group.bench_function(format!("{jobs} jobs"), |b| {
            let node = node.get_or_insert_with(fill);
            b.iter(|| node.submit(peeks.clone()));
        });
    }
    group.finish();
}

criterion_group!(benches, tenants, search);
criterion_main!(benches);
