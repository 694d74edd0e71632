//! Counts unnecessary elections: changes of the Raft term while three nodes are under full load and
//! none of them fails.
//!
//! The load is 64 connections with 16 pending writes of 128 bytes each, and two connections that
//! write 1 MiB at a time. The connections are spread over the nodes.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_harness::resp::{RespClient, Value};
use quorate_harness::{Client, Cluster, millis};

use crate::leaders_and_terms::{settle, terms};

const WRITERS: usize = 64;
const PIPELINE: usize = 16;

/// Sends SET commands in batches of `pipeline` until `over` is true. Counts the acknowledged writes
/// in `done[0]` and the rejected ones in `done[1]`.
fn write(
    to: SocketAddr,
    size: usize,
    pipeline: usize,
    seed: usize,
    over: &AtomicBool,
    done: &[AtomicU64; 2],
) {
    let mut client = RespClient::new(to);
    let value = "v".repeat(size);
    for batch in 0.. {
        if over.load(Ordering::Relaxed) {
            return;
        }
        let key_count = if size > 1000 { 16 } else { 100_000 };
        let key = |n| format!("key-{}", (seed * 7919 + batch * pipeline + n) % key_count);
        let keys: Vec<String> = (0..pipeline).map(key).collect();
        for reply in client.pipeline(keys.iter().map(|key| ["SET", key, &value])) {
            let is_rejected = !matches!(&reply, Value::Status(status) if status == "OK");
            done[usize::from(is_rejected)].fetch_add(1, Ordering::Relaxed);
            if is_rejected && done[1].load(Ordering::Relaxed) < 5 {
                println!("rejected: {reply}");
            }
        }
        if size > 1000 {
            // Without pauses, these large writes would fill the disk with log entries.
            std::thread::park_timeout(Duration::from_millis(500));
        }
    }
}

pub(crate) fn measure(seconds: u64) {
    let cluster = Cluster::plan(3).sharded().with_default_timing().spawned();
    settle(&cluster);
    let read_terms = |id| terms(&mut Client::try_new(cluster.address(id))?);
    let before: Vec<_> = (1..=3).map(|id| read_terms(id).expect("the node serves")).collect();
    let lines = |id| cluster.log(id).matches("this node leads").count();
    let (over, done) = (AtomicBool::new(false), [AtomicU64::new(0), AtomicU64::new(0)]);
    let lines_before: Vec<usize> = (1..=3).map(lines).collect();
    let (mut changes, mut missing_replies) = (0, 0);
    std::thread::scope(|scope| {
        for n in 0..WRITERS + 2 {
            let (to, over, done) = (cluster.address(n % 3 + 1), &over, &done);
            let (size, pipeline) = if n < WRITERS { (128, PIPELINE) } else { (1 << 20, 1) };
            scope.spawn(move || write(to, size, pipeline, n, over, done));
        }
        let start = millis();
        let mut last = before.clone();
        while millis() < start + seconds * 1000 {
            std::thread::park_timeout(Duration::from_secs(1));
            for id in 1..=3 {
                let Some(now) = read_terms(id) else {
                    missing_replies += 1;
                    continue;
                };
                for (shard, term) in &now {
                    let old = last[id - 1].get(shard).copied().unwrap_or(*term);
                    if *term != old {
                        println!(
                            "{} s: node {id}, shard {shard}: term {old} → {term}",
                            (millis() - start) / 1000
                        );
                        changes += 1;
                    }
                }
                last[id - 1] = now;
            }
        }
        over.store(true, Ordering::Relaxed);
    });
    let [acknowledged, refused] = done.map(AtomicU64::into_inner);
    println!(
        "{seconds} s: {acknowledged} writes acknowledged ({}/s), {refused} rejected",
        acknowledged / seconds
    );
    println!(
        "changes of term, counted on each of three nodes: {changes}; STATUS requests without a reply: {missing_replies}"
    );
    for id in 1..=3 {
        println!("node {id}: {} log lines about leadership", lines(id) - lines_before[id - 1]);
    }
}
