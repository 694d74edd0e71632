//! Each limit of a tenant must hold back this tenant alone, also after a change of leader, and no
//! longer than it must.

use quorate_protocol::cause::Cause;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, RECOVERY_US};
use crate::check::violation::CheckResult;
use crate::clock::ClockRates;
use crate::replies::{elements, field, number};

/// Longer than a restart with its recovery.
const WINDOW_MS: u64 = 15_000;
const FETCH: &str = "FETCH t COUNT 99 LEASE 3600000 DETACHED FULL";

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.ask("QPAUSE t TENANT paused")?;
    cluster.run_for(RECOVERY_US)?;
    cluster.ask("QSET t TENANT busy RATE OFF")?;
    publish(cluster, &["busy", "busy", "busy", "paused", "rated"])?;
    // These tenants have messages already.
    cluster.ask(&format!("QSET t TENANT * MAXLEASED 2 MAXLEN 3 RATE 1 {WINDOW_MS}"))?;
    check_lengths(cluster)?;
    let first_us = cluster.world.time;
    let reply = cluster.ask(FETCH)?;
    let jobs = expect(&reply, &["busy", "busy", "other", "rated"])?;
    // The tenant has no message for a moment.
    cluster.ask(&format!("ACK t {}", jobs[3]))?;
    publish(cluster, &["rated"])?;
    cluster.restart_leader_of("t")?;
    expect(&cluster.ask(FETCH)?, &[])?;
    expect(&wait(cluster, None)?, &["rated"])?;
    let waited_ms = (cluster.world.time - first_us) / 1000;
    if waited_ms * 1000 < ClockRates::ANY.shortest_us(WINDOW_MS * 1000) {
        return Err(format!("a rate of 1 in {WINDOW_MS} ms gives two jobs within {waited_ms} ms"));
    }
    expect(&wait(cluster, Some(&format!("ACK t {}", jobs[0])))?, &["busy"])?;
    expect(&wait(cluster, Some("QRESUME t TENANT paused"))?, &["paused"]).map(drop)
}

fn publish(cluster: &mut Cluster, tenants: &[&str]) -> CheckResult {
    tenants.iter().try_for_each(|tenant| {
        cluster.ask(&format!("PUB t {tenant} ID {} TENANT {tenant}", cluster.world.time)).map(drop)
    })
}

fn check_lengths(cluster: &mut Cluster) -> CheckResult {
    let at = cluster.any_node();
    let mut publisher = cluster.connect(at);
    for (tenant, cause) in [("busy", Some(Cause::TenantFull)), ("other", None)] {
        let reply = cluster.send(&mut publisher, &format!("PUB t {tenant} TENANT {tenant}"))?;
        if reply.failure().map(|failure| failure.cause()) != cause.map(Some) {
            return Err(format!("a PUB for the tenant {tenant} gets {reply:?}"));
        }
    }
    Ok(())
}

/// Sends a FETCH that waits, and then perhaps a command that must wake it.
fn wait(cluster: &mut Cluster, command: Option<&str>) -> Result<Reply, String> {
    let at = cluster.any_node();
    let mut worker = cluster.connect(at);
    let request = cluster.post(&mut worker, &format!("{FETCH} BLOCK 3600000"));
    if let Some(command) = command {
        cluster.run_for(100_000)?;
        cluster.ask(command)?;
    }
    let patience_us = if command.is_some() { 1_000_000 } else { 1000 * WINDOW_MS };
    cluster
        .reply_within(request, patience_us)?
        .ok_or_else(|| format!("a FETCH still waits after {command:?}"))
}

/// Compares the tenants of the fetched jobs in the order of their names, and returns their IDs.
fn expect(reply: &Reply, tenants: &[&str]) -> Result<Vec<u64>, String> {
    let mut jobs: Vec<_> =
        elements(reply).iter().map(|job| (field(job, "tenant"), number(field(job, "id")))).collect();
    jobs.sort_by_key(|(tenant, _)| format!("{tenant:?}"));
    if jobs.iter().map(|(tenant, _)| (*tenant).clone()).eq(tenants.iter().copied().map(Reply::text)) {
        return Ok(jobs.into_iter().map(|(_, id)| id).collect());
    }
    Err(format!("instead of jobs of {tenants:?}, FETCH returns {reply:?}"))
}
