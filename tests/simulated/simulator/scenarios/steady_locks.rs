//! The buffers of a full node take more of the reserve than new locks may use. Clients that release
//! their locks still get them, also from a restarted leader. A client that keeps all is refused.

use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Code;

use super::cluster::{Cluster, RECOVERY_US, REPORT_US};
use crate::check::violation::CheckResult;

pub(crate) const PROPERTY: &str = "a full node refuses only locks that grow";

const RESERVE_BYTES: u64 = 1 << 20;
const OLD_LOCKS: usize = 200;
/// Locks of this number would take a sixteenth of the reserve.
const NEW_LOCKS_MAX: usize = 256;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_catch_up());
    cluster.wait_for_preferred_leaders()?;
    let locks = Vec::from_iter((0..OLD_LOCKS).map(|_| lock(&cluster.random_text())));
    locks.chunks(10).try_for_each(|lines| cluster.pipeline(lines.to_vec()).map(drop))?;

    cluster.capacity_bytes = 3 * RESERVE_BYTES;
    let buffer_bytes = cluster.rng.between(RESERVE_BYTES / 6..RESERVE_BYTES / 3);
    cluster.small_node = Some((cluster.any_node(), cluster.capacity_bytes + buffer_bytes));
    cluster.run_for(REPORT_US)?;
    if cluster.rng.chance(500) {
        let leader = cluster.leader(ShardId::FIRST).ok_or("the shard has no leader")?;
        cluster.restart(leader, REPORT_US);
        cluster.run_for(RECOVERY_US)?;
        cluster.wait_for_preferred_leaders()?;
    }
    lock_and_release(cluster)?;

    let granted = lock_until_refused(cluster)?;
    cluster.pipeline(granted.iter().take(5).map(|name| unlock(name)).collect())?;
    lock_with_long_names(cluster)?;
    for name in granted.iter().skip(5) {
        cluster.pipeline(vec![unlock(name)])?;
    }
    lock_and_release(cluster)
}

fn lock(name: &str) -> String {
    format!("LOCK {name} OWNER o TTL 3600000")
}

fn unlock(name: &str) -> String {
    format!("UNLOCK {name} OWNER o")
}

fn lock_and_release(cluster: &mut Cluster) -> CheckResult {
    for _ in 0..10 {
        let names = Vec::from_iter((0..5).map(|_| cluster.random_text()));
        cluster.pipeline(names.iter().map(|name| lock(name)).collect())?;
        cluster.pipeline(names.iter().map(|name| unlock(name)).collect())?;
    }
    Ok(())
}

/// Five locks with long names must not fit into the room of five short ones.
fn lock_with_long_names(cluster: &mut Cluster) -> CheckResult {
    for _ in 0..5 {
        let name = format!("{:x<1024}", cluster.random_text());
        if cluster.ask_once(&lock(&name))?.failure().is_some_and(|failure| failure.code == Code::Oom) {
            return Ok(());
        }
    }
    Err("long names take more memory than the released locks".into())
}

/// Returns the names of the granted locks.
fn lock_until_refused(cluster: &mut Cluster) -> Result<Vec<String>, String> {
    let mut granted = Vec::new();
    while granted.len() < NEW_LOCKS_MAX {
        let name = cluster.random_text();
        match cluster.ask_once(&lock(&name))?.failure() {
            None => granted.push(name),
            Some(failure) if failure.code == Code::Oom => return Ok(granted),
            Some(failure) => return Err(format!("LOCK gets {failure:?}")),
        }
    }
    Err(format!("the full node has granted {NEW_LOCKS_MAX} further locks"))
}
