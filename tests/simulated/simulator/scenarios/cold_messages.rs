//! The jobs of a topic lie in files, between those of another one, and the disks are slow. Whatever
//! clients do with them, no event loop reads more than a few cold messages. Other shards go on, no
//! election happens, and a search delays no write.

use std::collections::BTreeSet;

use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::history::message_of;
use crate::replies::{elements, number};

pub(crate) const PROPERTY: &str = "no turn waits for cold messages";

const JOBS: usize = 48;
/// Each job has a page of its own.
const PADDING_BYTES: usize = 4200;
/// A load takes longer than an election timeout.
const LOAD_US: u64 = 400_000;
/// After this time, all replicas have applied a phase, and its pages count as cold again.
const COOLING_US: u64 = 2_100_000;
/// The estimate of the next deliveries may miss so many on one node, in each phase.
const COLD_READS_MAX: u64 = 4;
const SHARDS: [ShardId; 2] = [ShardId(0), ShardId(1)];

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    let mut plan = cluster.world.plan.for_large_data();
    plan.message_memory = 200;
    cluster.replace_plan(plan);
    cluster.wait_for_preferred_leaders()?;
    let topic = cluster.new_name(SHARDS[1]);
    cluster.ask(&format!("QSET {topic} HISTORY 1000 3600000 MAXDELIVER 1"))?;
    publish(cluster, &topic)?;
    for node in &mut cluster.world.nodes {
        node.page_load_us = LOAD_US;
    }
    let elections = count_elections(cluster);

    phase(cluster, "a search", |cluster| search(cluster, &topic))?;
    let mut receipts = Vec::new();
    phase(cluster, "FETCH", |cluster| {
        for count in [JOBS / 2, JOBS / 2] {
            let line = format!("FETCH {topic} COUNT {count} LEASE 3600000 DETACHED");
            let reply = beside_a_write(cluster, &line, SHARDS[0])?;
            receipts
                .extend(elements(&reply).iter().filter_map(message_of).map(|(id, n, _)| format!("{id}@{n}")));
        }
        expect("deliveries", BTreeSet::from_iter(&receipts).len(), JOBS)
    })?;
    let (done, failed) = receipts.split_at(JOBS / 2);
    phase(cluster, "ACK and NACK", |cluster| {
        cluster.ask(&format!("ACK {topic} {}", done.join(" ")))?;
        let lines = failed.iter().map(|receipt| format!("NACK {topic} {receipt}"));
        cluster.pipeline(lines.collect()).map(drop)
    })?;
    phase(cluster, "REDRIVE and QHISTORY", |cluster| {
        let moved = cluster.ask(&format!("REDRIVE {topic}.dlq"))?;
        expect("returned dead letters", number(&moved), failed.len() as u64)?;
        let page = cluster.ask(&format!("QHISTORY {topic} CONTAINS order"))?;
        expect("events", elements(&elements(&page)[1]).len(), JOBS)
    })?;
    phase(cluster, "SUB", |cluster| {
        let at = cluster.any_node();
        let mut connection = cluster.connect(at);
        cluster.send(&mut connection, &format!("SUB {topic} PREFETCH {JOBS} LEASE 3600000"))?;
        expect("leases", elements(&cluster.ask(&format!("QLEASES {topic}"))?).len(), failed.len())
    })?;
    expect("elections", count_elections(cluster), elections)
}

fn expect<T: PartialEq + std::fmt::Debug>(what: &str, found: T, expected: T) -> CheckResult {
    if found == expected { Ok(()) } else { Err(format!("{found:?} {what} instead of {expected:?}")) }
}

fn count_elections(cluster: &Cluster) -> u64 {
    cluster
        .world
        .nodes
        .iter()
        .filter_map(|node| node.engine.as_ref())
        .map(|engine| engine.metrics().led)
        .sum()
}

/// The options make the order of the deliveries differ from that in the files.
fn publish(cluster: &mut Cluster, topic: &str) -> CheckResult {
    let [has_tenants, has_keys, has_priorities] = [0; 3].map(|_| cluster.rng.chance(500));
    let mut lines = Vec::new();
    for job in 0..JOBS {
        let mut line = format!("PUB {topic} order{job}");
        if has_tenants && cluster.rng.chance(800) {
            line += &format!(" TENANT t{}", cluster.rng.below(5));
        }
        if has_keys && cluster.rng.chance(500) {
            line += &format!(" KEY k{job}");
        }
        if has_priorities && cluster.rng.chance(500) {
            line += &format!(" PRIORITY {}", cluster.rng.below(10));
        }
        lines.extend([line, format!("PUB {topic}:mails {}", "m".repeat(PADDING_BYTES))]);
    }
    cluster.pipeline(lines)?;
    cluster.run_for(REPORT_US)
}

/// Runs `work` on cold files.
fn phase(cluster: &mut Cluster, name: &str, work: impl FnOnce(&mut Cluster) -> CheckResult) -> CheckResult {
    let cold_reads = |cluster: &Cluster| -> Vec<u64> {
        cluster
            .world
            .nodes
            .iter()
            .filter_map(|node| Some(node.engine.as_ref()?.metrics().cold_reads))
            .collect()
    };
    let before = cold_reads(cluster);
    work(cluster).map_err(|why| format!("{name}: {why}"))?;
    cluster.run_for(COOLING_US)?;
    let reads: Vec<u64> =
        cold_reads(cluster).iter().zip(before).map(|(after, before)| after - before).collect();
    if reads.iter().any(|reads| *reads > COLD_READS_MAX) {
        return Err(format!("for {name}, the event loops read {reads:?} cold messages"));
    }
    Ok(())
}

fn search(cluster: &mut Cluster, topic: &str) -> CheckResult {
    let page = beside_a_write(cluster, &format!("PEEK {topic} CURSOR 0 CONTAINS order1"), SHARDS[1])?;
    expect("matches", elements(&elements(&page)[1]).len(), 11)
}

/// Sends a command that needs the disk. A write to `shard` must succeed before a load could end.
fn beside_a_write(cluster: &mut Cluster, line: &str, shard: ShardId) -> Result<Reply, String> {
    let (at, key) = (cluster.any_node(), cluster.new_name(shard));
    let (mut slow, mut quick) = (cluster.connect(at), cluster.connect(at));
    let request = cluster.post(&mut slow, line);
    cluster.run_for(LOAD_US / 20)?;
    let write = cluster.post(&mut quick, &format!("SET {key} v"));
    if cluster.reply_within(write, LOAD_US * 9 / 10)? != Some(Reply::OK) {
        return Err(format!("a write to shard {} waits for {line}", shard.0));
    }
    cluster.reply_within(request, 3 * REPORT_US)?.ok_or_else(|| format!("{line} gets no reply"))
}
