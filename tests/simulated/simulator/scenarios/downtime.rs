//! A shard has no leader for a while: all nodes are down, or all but one. One wall clock may be
//! wrong. The downtime must count for all that should expire, from the first reply on, and must end
//! nothing else.

use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::parts::event::Event;
use crate::replies::{elements, field, number};

pub(crate) const COUNTS: &str = "what expires in a downtime is gone";
pub(crate) const SPARES: &str = "a downtime ends nothing early";

const DOWN_US: u64 = 20_000_000;
/// Ends in the downtime, even if the election after it has to wait.
const SHORT_MS: u64 = 15_000;
const LONG_MS: u64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * 3_600_000;

pub(super) fn count(cluster: &mut Cluster) -> CheckResult {
    let (tag, shard) = start(cluster)?;
    if cluster.world.nodes.len() > 1 && cluster.rng.chance(500) {
        let (at, error_ms) = (cluster.any_node(), cluster.rng.pick(&[YEAR_MS, -YEAR_MS, 5000, -5000]));
        cluster.world.nodes[at].clock.set_wrong(error_ms);
    }
    cluster.ask(&format!("QSET {tag}ended HISTORY 10 {SHORT_MS}"))?;
    cluster.ask(&format!("QSET {tag}ended.dlq DEADTTL {SHORT_MS}"))?;
    cluster.ask(&format!("PUB {tag}ended m"))?;
    let job = cluster.next_delivery(&format!("{tag}ended"), 1000)?.ok_or("the job does not run")?;
    cluster.pipeline(vec![
        format!("NACK {tag}ended {job} DEAD"),
        format!("SET {tag}code 1 PX {SHORT_MS}"),
        format!("PUB {tag}mortal m TTL {SHORT_MS}"),
        format!("PUB {tag}late m DELAY {} TTL 3000", SHORT_MS - 3000),
        format!("PUB {tag}delayed m DELAY {SHORT_MS}"),
    ])?;
    stop(cluster, shard);
    cluster.run_for(DOWN_US)?;
    // Each of them may be the first command after the downtime.
    let mut questions = vec![("GET", "code"), ("FETCH", "mortal"), ("FETCH", "late"), ("FETCH", "ended.dlq")];
    while !questions.is_empty() {
        let (verb, name) = questions.swap_remove(cluster.rng.index(questions.len()));
        cluster.expect(&format!("{verb} {tag}{name}"), &Reply::Nil)?;
    }
    let events = cluster.events(&format!("{tag}ended"), "")?;
    if !events.is_empty() {
        return Err(format!("the history still has {events:?}"));
    }
    let info = cluster.ask(&format!("QINFO {tag}delayed"))?;
    let waits = |group: &Reply| number(field(group, "delayed")) > 0;
    if elements(field(&info, "groups")).iter().any(waits) {
        return Err(format!("the delay has not ended: {info:?}"));
    }
    Ok(())
}

pub(super) fn spare(cluster: &mut Cluster) -> CheckResult {
    let (tag, shard) = start(cluster)?;
    let begun_us = cluster.world.time;
    cluster
        .pipeline(vec![format!("SET {tag}key v PX {LONG_MS}"), format!("PUB {tag}kept m TTL {LONG_MS}")])?;
    // The first leader after the downtime is usually the same.
    let leader = cluster.leader(shard).ok_or("the shard has no leader")?;
    let is_single = cluster.world.nodes.len() == 1;
    if is_single || cluster.rng.chance(500) {
        // The leader logs a wrong time, or it has only two clocks to choose from.
        let error_ms = if is_single { YEAR_MS } else { -YEAR_MS };
        cluster.world.nodes[leader].clock.set_wrong(error_ms);
        if let Some(other) = cluster.holders(shard).into_iter().find(|at| *at != leader) {
            cluster.world.crash(other, false, false);
        }
        cluster.run_for(DOWN_US)?;
    }
    let replies = cluster.pipeline_at(
        leader,
        vec![
            format!("LOCK {tag}lock OWNER me TTL {SHORT_MS}"),
            format!("QSET {tag}jobs DEDUP {SHORT_MS}"),
            format!("PUB {tag}jobs m ID once"),
            format!("FETCH {tag}jobs LEASE {SHORT_MS} DETACHED"),
        ],
    )?;
    stop(cluster, shard);
    // With most clocks wrong, only leases are safe.
    let are_all_wrong = cluster.rng.chance(200);
    for (at, node) in cluster.world.nodes.iter_mut().enumerate() {
        if are_all_wrong || at == leader {
            node.clock.set_wrong(YEAR_MS);
        }
    }
    cluster.run_for(DOWN_US)?;
    cluster.expect(&format!("LOCK {tag}lock OWNER other"), &Reply::Nil)?;
    cluster.expect(&format!("FETCH {tag}jobs"), &Reply::Nil)?;
    cluster.expect(&format!("PUB {tag}jobs m ID once"), &replies[2])?;
    if !are_all_wrong {
        let left = cluster.ask(&format!("PTTL {tag}key"))?;
        let is_early =
            |ms| cluster.world.time < cluster.world.plan.rates.earliest_end(begun_us, LONG_MS - ms);
        if !matches!(left, Reply::Int(ms @ 0..) if !is_early(ms.unsigned_abs())) {
            return Err(format!(
                "after {} us, a key of {LONG_MS} ms has {left:?}",
                cluster.world.time - begun_us
            ));
        }
        if elements(&cluster.ask(&format!("PEEK {tag}kept"))?).is_empty() {
            return Err("a message has expired early".into());
        }
    }
    cluster.run_for(cluster.world.plan.rates.longest_us(SHORT_MS * 1000) + REPORT_US)?;
    let has_ended = cluster.ask(&format!("LOCK {tag}lock OWNER other"))? != Reply::Nil
        && cluster.next_delivery(&format!("{tag}jobs"), 5000)?.is_some();
    if has_ended { Ok(()) } else { Err("a lease does not end after the downtime".into()) }
}

/// Starts a cluster with right clocks. Returns a tag and its shard.
fn start(cluster: &mut Cluster) -> Result<(String, ShardId), String> {
    if cluster.rng.chance(200) {
        let mut plan = cluster.world.plan.clone();
        plan.nodes = 1;
        cluster.replace_plan(plan);
    }
    cluster.world.nodes.iter_mut().for_each(|node| node.clock.set_right());
    cluster.wait_for_preferred_leaders()?;
    let shard = cluster.rng.pick(&Vec::from_iter((0..cluster.world.plan.shards).map(ShardId)));
    Ok((cluster.new_name(shard), shard))
}

/// Stops all nodes for `DOWN_US`, or all but one, which may be the leader.
fn stop(cluster: &mut Cluster, shard: ShardId) {
    let holders = cluster.holders(shard);
    let survivor = (holders.len() > 1 && cluster.rng.chance(400)).then(|| cluster.rng.pick(&holders));
    for node in (0..cluster.world.nodes.len()).filter(|node| Some(*node) != survivor) {
        cluster.world.crash(node, cluster.rng.chance(500), false);
        let start_us = cluster.world.time + DOWN_US + cluster.rng.below(REPORT_US / 2);
        cluster.world.schedule(start_us, Event::Start { node });
    }
}
