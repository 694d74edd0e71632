//! A job spawns children without end, and has used all that the oldest job may take of the reserve.
//! Steady locks and the queued jobs of other topics must go on, and the tree can be removed.

use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::number;

pub(crate) const PROPERTY: &str = "a tree without end stops no other topic";

const RESERVE_BYTES: u64 = 1 << 20;
const CHILDREN: usize = 20;
const HEALTHY_JOBS: usize = 5;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_catch_up());
    cluster.wait_for_preferred_leaders()?;
    let root = number(&cluster.succeed("PUB tree root")?);
    let delivery = cluster.next_delivery("tree", 1000)?.ok_or("the root is not delivered")?;
    let spawn = |name| format!("PUB tree child PARENT tree {delivery} child{name}");
    cluster.pipeline((0..CHILDREN).map(spawn).collect())?;
    cluster.pipeline(vec!["PUB mail job".into(); HEALTHY_JOBS])?;

    cluster.capacity_bytes = 3 * RESERVE_BYTES;
    let excess_bytes = cluster.rng.between(RESERVE_BYTES / 32 * 13..RESERVE_BYTES / 32 * 14);
    cluster.small_node = Some((cluster.any_node(), cluster.capacity_bytes + excess_bytes));
    cluster.run_for(REPORT_US)?;
    // Any of these jobs may be the oldest.
    let child = cluster.next_delivery("tree", 1000)?;
    for job in child.iter().chain([&delivery]) {
        if cluster.ask_once(&format!("PUB tree child PARENT tree {job} further"))?.failure().is_none() {
            return Err("the tree grows beyond the share of the oldest job".into());
        }
    }
    cluster.run_for(REPORT_US)?;
    if cluster.rng.chance(500) {
        cluster.restart_leader_of("tree")?;
        cluster.wait_for_preferred_leaders()?;
    }

    for number in 0..HEALTHY_JOBS {
        let job = cluster.next_delivery("mail", 5000)?.ok_or("a healthy job is not delivered")?;
        cluster.succeed("LOCK mailbox OWNER o TTL 60000")?;
        cluster.succeed(&format!("QSTEP mail {job} sent yes"))?;
        cluster.succeed(&format!("SET result{number} done; ACK mail {job}"))?;
        cluster.succeed("UNLOCK mailbox OWNER o")?;
    }
    cluster.ask(&format!("QREMOVE tree {root} CHILDREN"))?;
    cluster.expect("FETCH tree", &Reply::Nil)
}
