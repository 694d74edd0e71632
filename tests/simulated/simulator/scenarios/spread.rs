//! Six founders spread their shards under faults. They restart, lose their volumes, and are
//! restored from a backup. No shard may get a second Raft group, or lose a key.

use quorate_engine::effect::{NodeCommand, RequestKind};
use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::parts::event::Event;
use crate::replies::{elements, field};

pub(crate) const PROPERTY: &str = "shards spread evenly, and are founded once";

const MOVE_MAX_US: u64 = 40_000_000;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    let mut plan = cluster.world.plan.for_handovers();
    plan.nodes = 6;
    plan.shards = cluster.rng.pick(&[4, 6, 6, 7]);
    cluster.replace_plan(plan);
    let mut keys = Vec::new();
    if cluster.rng.chance(300) {
        spread_before_a_founder_starts(cluster, &mut keys)?;
    } else {
        spread_without_a_majority(cluster, &mut keys)?;
    }
    for _ in 0..3 {
        inject_fault(cluster)?;
    }
    write(cluster, &mut keys)?;
    check(cluster, &keys, &[])?;
    match cluster.rng.below(3) {
        0 => restore(cluster)?,
        1 => {
            let keeper = cluster.any_node();
            cluster.world.unmount_all_but(keeper);
            cluster.run_for(2 * REPORT_US)?;
            (0..6).for_each(|at| cluster.world.remount(at));
        }
        _ => (0..6).for_each(|at| cluster.restart(at, REPORT_US)),
    }
    check(cluster, &keys, &[])
}

fn spread_before_a_founder_starts(cluster: &mut Cluster, keys: &mut Vec<String>) -> CheckResult {
    let node = cluster.any_node();
    cluster.world.plan.absent_founders = true;
    let member = cluster.world.nodes[node].member.take();
    write(cluster, keys)?;
    cluster.ask("MEMBER SPREAD")?;
    cluster.run_for(REPORT_US)?;
    cluster.world.nodes[node].member = member;
    cluster.world.schedule(cluster.world.time, Event::Start { node });
    Ok(())
}

/// The plan gives a shard two new nodes, while it has no leader that could add them. If they
/// founded the shard at their restart, they would be the majority of an empty group.
fn spread_without_a_majority(cluster: &mut Cluster, keys: &mut Vec<String>) -> CheckResult {
    write(cluster, keys)?;
    let shard = ShardId(cluster.rng.pick(&[1, 2, 3]));
    let holders = cluster.holders(shard);
    let drained = Vec::from_iter(holders.iter().copied().take(2));
    for at in &drained {
        cluster.world.crash(*at, true, false);
    }
    cluster.ask("MEMBER SPREAD")?;
    cancel_unfinished_drains(cluster, &drained)?;
    for at in &drained {
        cluster.ask(&format!("MEMBER DRAIN {}", at + 1))?;
    }
    cluster.run_for(REPORT_US / 2)?;
    let others = Vec::from_iter((0..6).filter(|at| !holders.contains(at)));
    for at in others {
        cluster.restart(at, 1000);
        let started =
            cluster.wait_until("the node starts", MOVE_MAX_US, |cluster| cluster.world.nodes[at].is_up());
        if cluster.holders(shard).contains(&at) {
            // The checks of the log may have seen a consequence already. This is the cause.
            let consequence = cluster.world.checks.violation.take();
            return Err(format!("node {} founds shard {} again: {consequence:?}", at + 1, shard.0));
        }
        started?;
    }
    for at in &drained {
        cluster.restart(*at, REPORT_US);
    }
    check(cluster, keys, &drained)?;
    drained.iter().try_for_each(|at| cluster.ask(&format!("MEMBER CANCEL {}", at + 1)).map(drop))
}

/// The data is known to fit where it was, so the old targets must return.
fn cancel_unfinished_drains(cluster: &mut Cluster, drained: &[usize]) -> CheckResult {
    let running = (0..6).find(|at| !drained.contains(at)).ok_or("no node runs")?;
    let targets = |cluster: &mut Cluster| {
        cluster.run_for(2 * REPORT_US)?;
        let mut connection = cluster.connect(running);
        let request = cluster.post_kind(&mut connection, RequestKind::Node(NodeCommand::Shards));
        let shards = cluster.reply_within(request, MOVE_MAX_US)?.ok_or("SHARDS gets no reply")?;
        Ok::<_, String>(Vec::from_iter(elements(&shards).iter().map(|shard| field(shard, "target").clone())))
    };
    let before = targets(cluster)?;
    for verb in ["DRAIN", "CANCEL"] {
        for at in drained {
            cluster.ask(&format!("MEMBER {verb} {}", at + 1))?;
        }
        cluster.run_for(REPORT_US / 2)?;
    }
    let after = targets(cluster)?;
    if after == before {
        Ok(())
    } else {
        Err(format!("after CANCEL, the targets are {after:?}, not {before:?}"))
    }
}

fn inject_fault(cluster: &mut Cluster) -> CheckResult {
    let at = cluster.any_node();
    if cluster.rng.chance(600) {
        cluster.restart(at, REPORT_US);
    } else {
        for other in (0..6).filter(|other| *other != at) {
            cluster.world.network.blocked[at][other] = true;
        }
    }
    let time_us = cluster.rng.below(REPORT_US / 2);
    cluster.run_for(time_us)?;
    cluster.world.network.heal();
    Ok(())
}

/// The restored cluster, on the same or fewer nodes, is founded by its ring, and then spread.
fn restore(cluster: &mut Cluster) -> CheckResult {
    cluster.world.backup_step();
    cluster.wait_until("the backup is complete", MOVE_MAX_US, |cluster| {
        cluster.world.backup.as_ref().is_some_and(|backup| backup.ended.is_some())
    })?;
    let backup = cluster.world.backup.take().ok_or("there is no backup")?;
    cluster.world.plan.nodes = cluster.rng.pick(&[4, 6]);
    let restored = cluster.world.restore_from(&backup.parts)?;
    if cluster.world.checks.violation.is_some() {
        return Err("another check has failed".into());
    }
    cluster.world = restored;
    cluster.world.load_stopped = true;
    cluster.wait_for_preferred_leaders()?;
    if cluster
        .world
        .plan
        .voters()
        .any(|(shard, voters)| cluster.holders(shard).iter().any(|at| !voters.contains(at)))
    {
        return Err("the restored cluster follows the plan of the old one".into());
    }
    cluster.ask("MEMBER SPREAD").map(drop)
}

fn write(cluster: &mut Cluster, keys: &mut Vec<String>) -> CheckResult {
    for shard in (0..cluster.world.plan.shards).map(ShardId) {
        let key = cluster.new_name(shard);
        cluster.ask(&format!("SET {key} {key}"))?;
        keys.push(key);
    }
    Ok(())
}

fn check(cluster: &mut Cluster, keys: &[String], drained: &[usize]) -> CheckResult {
    let active = Vec::from_iter((0..cluster.world.nodes.len()).filter(|at| !drained.contains(at)));
    let is_even = |places: Vec<usize>, total: usize| {
        let counts = || active.iter().map(|at| places.iter().filter(|place| *place == at).count());
        places.len() == total
            && counts().sum::<usize>() == total
            && counts().max() <= counts().min().map(|min| min + 1)
    };
    cluster.wait_until("replicas and leaders are even", MOVE_MAX_US, |cluster| {
        let shards = || (0..cluster.world.plan.shards).map(ShardId);
        let replicas = active.len().min(5) + 3 * (shards().len() - 1);
        is_even(shards().flat_map(|shard| cluster.holders(shard)).collect(), replicas)
            && is_even(shards().filter_map(|shard| cluster.leader(shard)).collect(), shards().len())
    })?;
    keys.iter().try_for_each(|key| cluster.expect(&format!("GET {key}"), &Reply::text(key.as_str())))
}
