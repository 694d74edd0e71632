//! Clocks run 8.4 % fast or slow, as while chrony corrects them. No node may answer a read with an
//! old value, and cached keys must stay cached.
//!
//! The node that answers has the slowest clock, and the nodes that wait for it have the fastest.

use bytes::Bytes;
use quorate_engine::consensus::Role;
use quorate_protocol::id::ShardId;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, REPORT_US, STEP_US};
use crate::check::violation::CheckResult;
use crate::clock::{FASTEST_RATE, SLOWEST_RATE};

pub(crate) const FOLLOWER: &str = "a follower with a slewed clock serves no overwritten value";
pub(crate) const LEADER: &str = "a leader with a slewed clock serves no overwritten value";
pub(crate) const EXPIRY: &str = "a follower with a slewed clock serves no expired value";
pub(crate) const LOCAL_READS: &str = "reads stay local with slewed clocks";

const KEY: &str = "k";
/// Each round begins at another time between two renewals.
const ROUNDS: u32 = 5;

pub(super) fn cut_off_follower(cluster: &mut Cluster) -> CheckResult {
    start(cluster, 0)?;
    for _ in 0..ROUNDS {
        let (leader, follower) = leader_and_follower(cluster)?;
        overwrite_without(cluster, follower, leader)?;
    }
    Ok(())
}

pub(super) fn cut_off_leader(cluster: &mut Cluster) -> CheckResult {
    start(cluster, 0)?;
    for _ in 0..ROUNDS {
        let (leader, follower) = leader_and_follower(cluster)?;
        overwrite_without(cluster, leader, follower)?;
    }
    Ok(())
}

pub(super) fn expire(cluster: &mut Cluster) -> CheckResult {
    start(cluster, 0)?;
    let (leader, follower) = leader_and_follower(cluster)?;
    slow_down(cluster, follower);
    let ttl_ms = cluster.rng.between(1000..5000);
    cluster.ask(&format!("SET {KEY} old PX {ttl_ms}"))?;
    cache(cluster, follower)?;
    while cluster.ask_at(Some(leader), &format!("GET {KEY}"))? != Reply::Nil {}
    expect_no_local_value(cluster, follower)
}

/// A pause of the follower stands for a packet that TCP must repeat.
pub(super) fn read_locally(cluster: &mut Cluster) -> CheckResult {
    let round_trip_us = cluster.rng.pick(&[0, 30_000, 150_000, 400_000, 400_000]);
    start(cluster, round_trip_us)?;
    let (_, follower) = leader_and_follower(cluster)?;
    cluster.ask(&format!("SET {KEY} old"))?;
    cache(cluster, follower)?;
    // A new lease has no renewals on their way yet.
    cluster.run_for(REPORT_US)?;
    for _ in 0..2 * ROUNDS {
        for node in &mut cluster.world.nodes {
            node.clock.slew(cluster.world.time, cluster.rng.pick(&[SLOWEST_RATE, FASTEST_RATE]));
        }
        let pause_us = (round_trip_us * 7 / 10).max(50_000);
        cluster.world.nodes[follower].paused_until = cluster.world.time + pause_us;
        for _ in 0..cluster.rng.between(REPORT_US..2 * REPORT_US) / STEP_US {
            cluster.run_for(STEP_US)?;
            if local_value(cluster, follower).is_none() {
                return Err(format!(
                    "node {} loses its copy at a round trip of {round_trip_us} us",
                    follower + 1
                ));
            }
        }
    }
    Ok(())
}

fn start(cluster: &mut Cluster, round_trip_us: u64) -> CheckResult {
    let mut plan = cluster.world.plan.for_catch_up();
    (plan.stopping_clocks, plan.cache_memory, plan.slow_links) = (false, 1 << 20, round_trip_us > 0);
    cluster.replace_plan(plan);
    cluster.wait_for_preferred_leaders()?;
    if let Some(wires) = &mut cluster.world.network.wires {
        wires.set_round_trip(round_trip_us);
        cluster.run_for(10 * REPORT_US)?;
    }
    Ok(())
}

fn leader_and_follower(cluster: &mut Cluster) -> Result<(usize, usize), String> {
    cluster.wait_for_preferred_leaders()?;
    let leader = cluster.leader(ShardId::FIRST).ok_or("the shard has no leader")?;
    Ok((leader, (leader + 1 + cluster.rng.index(2)) % cluster.world.nodes.len()))
}

/// Gives one node the slowest clock, and all others the fastest.
fn slow_down(cluster: &mut Cluster, slow: usize) {
    for (at, node) in cluster.world.nodes.iter_mut().enumerate() {
        node.clock.slew(cluster.world.time, if at == slow { SLOWEST_RATE } else { FASTEST_RATE });
    }
}

/// Cuts off a node that has a copy of the key, and changes the key through the node `writer`.
fn overwrite_without(cluster: &mut Cluster, reader: usize, writer: usize) -> CheckResult {
    slow_down(cluster, reader);
    cluster.ask(&format!("SET {KEY} old"))?;
    cache(cluster, reader)?;
    let delay_us = cluster.rng.below(200_000);
    cluster.run_for(delay_us)?;

    let blocked = &mut cluster.world.network.blocked;
    for other in (0..blocked.len()).filter(|other| *other != reader) {
        (blocked[reader][other], blocked[other][reader]) = (true, true);
    }
    // A write that has gone to the former leader would wait for its answer.
    let has_leader = |cluster: &Cluster| {
        let leads = |at| cluster.world.reports_of(at).any(|report| report.role == Role::Leader);
        (0..cluster.world.nodes.len()).any(|at| at != reader && leads(at))
    };
    let deadline_us = cluster.world.time + 5 * REPORT_US;
    while !has_leader(cluster) && cluster.world.time < deadline_us {
        cluster.run_for(STEP_US)?;
    }
    cluster.ask_at(Some(writer), &format!("SET {KEY} new"))?;
    expect_no_local_value(cluster, reader)?;
    cluster.world.network.blocked.iter_mut().for_each(|row| row.fill(false));
    Ok(())
}

fn cache(cluster: &mut Cluster, at: usize) -> CheckResult {
    for _ in 0..20 {
        cluster.ask_at(Some(at), &format!("GET {KEY}"))?;
        if local_value(cluster, at).is_some() {
            return Ok(());
        }
    }
    Err(format!("node {} does not cache the key", at + 1))
}

fn expect_no_local_value(cluster: &mut Cluster, at: usize) -> CheckResult {
    match local_value(cluster, at) {
        Some(value) => Err(format!("node {} still serves {value:?}", at + 1)),
        None => Ok(()),
    }
}

/// Returns the value with which a node would answer a GET without asking another node.
fn local_value(cluster: &mut Cluster, at: usize) -> Option<Reply> {
    let node = &mut cluster.world.nodes[at];
    let (now, get) = (node.clock.read(cluster.world.time).mono, Op::Get(Bytes::from_static(KEY.as_bytes())));
    let cached = node.read_cache.reply(&get, |_| true, || now);
    cached.or_else(|| node.engine.as_mut()?.read_directly(now, &get)).filter(|reply| *reply != Reply::Nil)
}
