//! Measures how a node that has missed gigabytes of writes catches up, and how much memory the
//! nodes need for a large log.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_harness::resp::{RespClient, Value};
use quorate_harness::{Client, Cluster, memory_bytes, millis};

/// The size of a message, in bytes.
const MESSAGE_BYTES: usize = 1 << 20;
/// The client sends this many messages before it reads the first reply.
const WINDOW: usize = 8;

/// While a node catches up, a client continues to write: it sends `WINDOW` messages at this
/// interval, in milliseconds.
const WINDOW_INTERVAL_MS: u64 = 500;

/// The node that has missed writes must catch up within this time, in milliseconds.
const CATCH_UP_MAX_MS: u64 = 1_200_000;

/// Returns the memory that a process uses, without mapped files, in MiB.
fn memory(pid: u32) -> Option<usize> {
    Some(memory_bytes(pid, "RssAnon")? >> 20)
}

/// Returns the index of the last log entry that a node has applied in shard 0.
fn applied(address: SocketAddr) -> Option<u64> {
    let text = Client::try_new(address)?.try_ask_all("STATUS")?;
    text.split_once("applied: ")?.1.split_whitespace().next()?.parse().ok()
}

fn publish(client: &mut RespClient, count: usize) {
    let payload = "m".repeat(MESSAGE_BYTES);
    for _ in 0..count.div_ceil(WINDOW) {
        for _ in 0..WINDOW {
            client.send(["PUB", "log", &payload]);
        }
        for _ in 0..WINDOW {
            let reply = client.read();
            assert!(matches!(reply, Value::Int(_)), "a write was rejected: {reply}");
        }
    }
}

pub(crate) fn measure(gib: usize) {
    let mut cluster = Cluster::plan(3).with_default_timing().spawned();
    let leader = cluster.leader(1);
    let (late, follower) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.kill(late);
    let over = AtomicBool::new(false);
    let highest = |pids: Vec<u32>| {
        let mut highest = 0;
        while !over.load(Ordering::Relaxed) {
            highest = pids.iter().filter_map(|&pid| memory(pid)).fold(highest, usize::max);
            std::thread::park_timeout(Duration::from_millis(100));
        }
        highest
    };
    let pids = vec![cluster.pid(leader), cluster.pid(follower)];
    std::thread::scope(|scope| {
        let memory = scope.spawn(|| highest(pids));
        let start = millis();
        publish(&mut cluster.resp_client(leader), gib << 10);
        let seconds = (millis() - start) as f64 / 1000.0;
        over.store(true, Ordering::Relaxed);
        let memory = memory.join().expect("the thread reads /proc");
        println!("two nodes stored {gib} GiB in {seconds:.0} s, with at most {memory} MiB of memory");
    });
    let start = millis();
    cluster.spawn(late);
    let mut writer = cluster.resp_client(leader);
    let (mut windows, mut is_behind) = (0, true);
    while is_behind {
        let elapsed = millis() - start;
        assert!(elapsed < CATCH_UP_MAX_MS, "the node that was away still lacks entries");
        // All nodes share one disk here. So the client writes only at intervals, to leave disk time
        // for the node that catches up.
        if windows * WINDOW_INTERVAL_MS <= elapsed {
            publish(&mut writer, WINDOW);
            windows += 1;
        }
        let (newest, reached) = (applied(cluster.address(leader)), applied(cluster.address(late)));
        is_behind = newest.zip(reached).is_none_or(|(newest, reached)| reached + 20 < newest);
        std::thread::park_timeout(Duration::from_millis(50));
    }
    let memory = memory(cluster.pid(late)).unwrap_or_default();
    let seconds = (millis() - start) / 1000;
    println!("the third node caught up in {seconds} s, during further writes, and uses {memory} MiB");
}
