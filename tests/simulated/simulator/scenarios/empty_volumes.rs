//! All nodes but one start on empty volumes while that one is down. They must grant no lock, also
//! after it returns. With their own volumes, the cluster goes on with its locks.

use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, RECOVERY_US, REPORT_US};
use crate::check::violation::CheckResult;
use crate::parts::event::Event;

pub(crate) const PROPERTY: &str = "empty volumes found no second cluster";

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.wait_for_preferred_leaders()?;
    cluster.ask("LOCK held OWNER first TTL 3600000")?;
    let keeper = cluster.any_node();
    let others = Vec::from_iter((0..cluster.world.nodes.len()).filter(|at| *at != keeper));
    cluster.world.crash(keeper, false, false);
    for &node in &others {
        cluster.world.unmount(node);
        let start_us = cluster.world.time + 1 + cluster.rng.below(REPORT_US);
        cluster.world.schedule(start_us, Event::Start { node });
    }
    grant_nothing(cluster, &others)?;
    cluster.world.schedule(cluster.world.time, Event::Start { node: keeper });
    grant_nothing(cluster, &others)?;
    others.iter().for_each(|at| cluster.world.remount(*at));
    cluster.expect("LOCK held OWNER second TTL 1000", &Reply::Nil)
}

fn grant_nothing(cluster: &mut Cluster, nodes: &[usize]) -> CheckResult {
    cluster.run_for(RECOVERY_US)?;
    for &at in nodes {
        if let Some(reply) = cluster.try_at(at, "LOCK held OWNER second TTL 1000")? {
            return Err(format!("node {} has an empty volume, and answers LOCK with {reply:?}", at + 1));
        }
    }
    Ok(())
}
