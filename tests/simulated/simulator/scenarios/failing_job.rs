//! A job fails with NACK BACKOFF again and again, and returns without a failure in between. Each
//! delay must follow from its failures alone, and the job must come neither earlier nor much later.

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

/// Shard time stands still during an election.
const LATE_MS: u64 = 10_000;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.ask("PUB t job ID job")?;
    let mut receipt = fetch(cluster)?;
    for base_ms in [1000, 2000, 4000] {
        cluster.ask(&format!("NACK t {receipt} KEEP"))?;
        receipt = fetch(cluster)?;
        let failed_at_us = cluster.world.time;
        let reply = cluster.ask(&format!("NACK t {receipt} BACKOFF FULL"))?;
        let due_ms = number(field(&reply, "due_in"));
        if !(base_ms..base_ms * 5 / 4).contains(&due_ms) {
            return Err(format!("instead of a delay of about {base_ms} ms, NACK returns {reply:?}"));
        }
        if base_ms == 4000 {
            let node = cluster.any_node();
            cluster.restart(node, 1_000_000);
        }
        receipt = fetch(cluster)?;
        let waited_ms = (cluster.world.time - failed_at_us) / 1000;
        if waited_ms < due_ms * 9 / 10 || waited_ms > due_ms + LATE_MS {
            return Err(format!("after a delay of {due_ms} ms, the job comes after {waited_ms} ms"));
        }
    }
    Ok(())
}

/// Returns `id@attempt` of the next delivery. If its reply is lost, the lease ends soon.
fn fetch(cluster: &mut Cluster) -> Result<String, String> {
    for _ in 0..60 {
        if let [job] = elements(&cluster.ask("FETCH t BLOCK 500 LEASE 2000 DETACHED FULL")?) {
            return Ok(format!("{}@{}", number(field(job, "id")), number(field(job, "attempt"))));
        }
    }
    Err("the job does not come again".into())
}
