//! Measures the time of a commit: from the submission of a write until it is on stable storage.
//!
//! `cargo bench -p quorate-benches --bench commit_latency`

use std::sync::mpsc::{Sender, channel};

use criterion::{Criterion, criterion_group, criterion_main};
use quorate_engine::journal::{Entry, File, HardState, Persist, ReplicaRecord, Standing};
use quorate_protocol::id::{ClusterId, NodeId, ShardId};
use quorate_server::storage::{DataDir, Founding, Listener, StorageThreads};

/// When a batch of writes is on stable storage, sends its number to the benchmark, which waits for
/// it.
struct Durable(Sender<u64>);

impl Listener for Durable {
    fn durable(&self, seq: u64) {
        // An error is ignored: it only means that the benchmark has ended and receives no more
        // numbers.
        let _ = self.0.send(seq);
    }
    fn background_done(&self, _: u64) {}
    fn mapped(&self, _: File, _: Option<bytes::Bytes>) {}
    fn log_read(&self, _: ShardId, _: u64, _: Option<Vec<Entry>>) {}
    fn free_space_changed(&self, _: u64) {}
    fn failed(&self, why: String) {
        panic!("{why}");
    }
}

fn commits(c: &mut Criterion) {
    let path = std::env::temp_dir().join(format!("quorate-commit-{}", std::process::id()));
    let founders = vec![(NodeId(1), "a:1".to_owned())];
    let founding = Founding { cluster: ClusterId(9), node: NodeId(1), shards: 1, founders, life: 0 };
    let (dir, _, journal) = DataDir::open(&path, &founding).expect("the directory can be created");
    let (sender, durable) = channel();
    let thread = StorageThreads::start(dir, journal, Durable(sender));
    let record = ReplicaRecord {
        hard: HardState { term: 1, ..HardState::default() },
        standing: Standing::Whole,
        ..ReplicaRecord::default()
    };
    let mut batch = Persist { seq: 1, records: vec![(ShardId(1), record)], ..Persist::default() };
    let mut index = 0;
    for size in [128, 4096, 65_536] {
        c.bench_function(&format!("commit of {size} B"), |b| {
            b.iter(|| {
                index += 1;
                let data = vec![7; size].into();
                batch.entries.push(Entry { shard: ShardId(1), term: 1, index, kind: 0, data });
                let seq = batch.seq;
                let next = Persist { seq: seq + 1, ..Persist::default() };
                thread.submit(std::mem::replace(&mut batch, next));
                while durable.recv().expect("the journal thread runs") < seq {}
            });
        });
    }
    thread.close();
    std::fs::remove_dir_all(path).expect("the benchmark owns the directory");
}

criterion_group!(benches, commits);
criterion_main!(benches);
