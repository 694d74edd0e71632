//! Measures how many keys three nodes hold, and how many six hold after MEMBER SPREAD.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_harness::{Cluster, millis, poll, quorate, quorate_command};

const VALUE_BYTES: usize = 4096;
const BATCH: usize = 64;
/// The cluster is full when it has refused a part of so many batches in a row.
const REFUSALS: usize = 10;

#[derive(Debug, clap::Args)]
pub(crate) struct Flags {
    /// The memory limit of each node
    #[arg(long, default_value = "256m")]
    max_memory: String,
    /// How full the three nodes are while the cluster grows, in per cent
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u8).range(1..=100))]
    full: u8,
}

pub(crate) fn measure(flags: &Flags) {
    let of_three = fill(&start(flags), 0, usize::MAX);
    println!("three nodes hold {of_three} keys of {VALUE_BYTES} bytes");
    let mut cluster = start(flags);
    let stored = fill(&cluster, 0, of_three * usize::from(flags.full) / 100);
    let mut client = cluster.client(1);
    let mut errors: BTreeMap<String, u64> = BTreeMap::new();
    let mut requests = 0;
    let mut slowest_ms = 0;
    let start_ms = millis();
    std::thread::scope(|scope| {
        let growth = scope.spawn(|| grow(&mut cluster));
        while !growth.is_finished() {
            for verb in ["INCR", "GET"] {
                let sent_ms = millis();
                let reply = client.ask(&format!("{verb} counter{}", requests / 2 % 100));
                if reply.starts_with('-') {
                    *errors.entry(reply.chars().take(60).collect()).or_default() += 1;
                }
                requests += 1;
                slowest_ms = slowest_ms.max(millis() - sent_ms);
            }
            std::thread::park_timeout(Duration::from_millis(5));
        }
    });
    println!("{stored} keys spread in {} ms", millis() - start_ms);
    println!("{requests} requests meanwhile, the slowest in {slowest_ms} ms; errors: {errors:?}");
    let of_six = fill(&cluster, stored, usize::MAX);
    print!("{}", quorate(&cluster, 1, &["members"]).out);
    println!("six nodes hold {of_six} keys, {} % of what three hold", 100 * of_six / of_three);
}

fn start(flags: &Flags) -> Cluster {
    let mut cluster = Cluster::plan(3);
    cluster.shards = 12;
    cluster.flags = vec!["--max-memory", flags.max_memory.clone().leak(), "--store-eviction", "none"];
    cluster.spawn_all();
    spread(&cluster);
    cluster
}

fn spread(cluster: &Cluster) {
    let output = quorate_command(cluster, 1, &["member", "spread", "--wait"]).output().expect("the CLI runs");
    assert!(output.status.success(), "{output:?}");
}

fn grow(cluster: &mut Cluster) {
    for _ in 0..3 {
        let id = cluster.plan_node();
        cluster.spawn(id);
    }
    poll("six members", || {
        (cluster.client(1).ask_all("MEMBERS").matches("active").count() == 6).then_some(())
    });
    spread(cluster);
}

/// Writes keys from number `stored` on, and returns how many there are then. A refused key is
/// repeated, so the fullest node ends the count.
fn fill(cluster: &Cluster, mut stored: usize, limit: usize) -> usize {
    let mut client = cluster.resp_client(1);
    let value = "v".repeat(VALUE_BYTES);
    while stored < limit {
        let mut missing = Vec::from_iter((stored..stored + BATCH).map(|n| format!("key{n}")));
        for attempt in 1.. {
            missing.iter().for_each(|key| client.send(["SET", key, &value]));
            missing.retain(|_| client.read().text() != "OK");
            if missing.is_empty() {
                break;
            }
            if attempt == REFUSALS {
                return stored;
            }
            std::thread::park_timeout(Duration::from_millis(500));
        }
        stored += BATCH;
    }
    stored
}
