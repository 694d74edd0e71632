//! Restarts, upgrades, adds and replaces nodes.

use std::process::Command;

use quorate_harness::releases::{levels, status_field};
use quorate_harness::{Cluster, run};

use crate::soak::aged::operator::Operator;
use crate::soak::aged::plan::{EXTRA_NODE, FOUNDERS, MIB};
use crate::soak::aged::rules::{Rule, fetched_bytes_max};
use crate::soak::faults::wait;

/// For 10 s, a leader treats a silent node as a slow one, and keeps its log for that reason.
const ABSENCE_MS: u64 = 10_500;

pub(super) fn upgrade(operator: &mut Operator<'_>) -> Result<(), String> {
    operator.soak.cluster.set_program(EXTRA_NODE, &operator.plan.server);
    for node in FOUNDERS {
        operator.stop(node)?;
        operator.soak.cluster.set_program(node, &operator.plan.server);
        operator.bring_up(node, &format!("upgrade of node {node}"))?;
    }
    operator.retry(|operator| {
        let cluster = &operator.soak.cluster;
        let has_risen = |node: &usize| {
            let reported = status_field(cluster, *node, "reported_level");
            levels(cluster, *node).iter().all(|level| level.to_string() == reported)
        };
        if FOUNDERS.iter().all(has_risen) { Ok(()) } else { Err("the level has not risen".to_owned()) }
    })
}

pub(super) fn restart(operator: &mut Operator<'_>) -> Result<(), String> {
    let node = operator.leader()?;
    operator.stop(node)?;
    operator.bring_up(node, "start")
}

/// The replicas keep the log of an absent node up to half the size of their data. The node misses
/// half of that, which is still more than they keep otherwise.
pub(super) fn catch_up(operator: &mut Operator<'_>) -> Result<(), String> {
    let node = operator.rng.pick(&FOUNDERS);
    let data_bytes = FOUNDERS.iter().map(|node| operator.machines.of(*node).data_bytes()).min().unwrap_or(0);
    let sent_before = operator.soak.ledger.sent_bytes();
    operator.stop(node)?;
    wait(ABSENCE_MS);
    operator.overwrite_keys(data_bytes / 4)?;
    operator.bring_up(node, "start and catch-up")?;
    let fetched_bytes = bytes_from_peers(&operator.soak.cluster, node)?;
    let missed_bytes = data_bytes / 4 + operator.soak.ledger.sent_bytes() - sent_before;
    let what =
        format!("node {node} has missed {} MiB, and fetched {} MiB", missed_bytes / MIB, fetched_bytes / MIB);
    println!("  {what}");
    if fetched_bytes > fetched_bytes_max(missed_bytes) {
        operator.findings.add(Rule::CatchUp, &what);
    }
    Ok(())
}

/// Returns what a node has received on its present connections with other nodes.
fn bytes_from_peers(cluster: &Cluster, node: usize) -> Result<u64, String> {
    let ports = FOUNDERS.map(|node| format!("sport = :{0} or dport = :{0}", cluster.peer_port(node)));
    let sockets = run(Command::new("ss").args(["-HOtinp", &ports.join(" or ")]), "");
    let owner = format!("pid={},", cluster.pid(node));
    let words = sockets.out.lines().filter(|line| line.contains(&owner)).flat_map(str::split_whitespace);
    let bytes = words.filter_map(|word| word.strip_prefix("bytes_received:")?.parse::<u64>().ok()).sum();
    if bytes > 0 { Ok(bytes) } else { Err(format!("ss shows no connection of node {node}: {}", sockets.err)) }
}

pub(super) fn add(operator: &mut Operator<'_>) -> Result<(), String> {
    let name = EXTRA_NODE.to_string();
    operator.soak.member(&["ADD", &name, &operator.soak.cluster.peer_address(EXTRA_NODE).to_string()]);
    operator.soak.members.push(EXTRA_NODE);
    operator.bring_up(EXTRA_NODE, "catch-up of a new node")?;
    operator.watch.node(EXTRA_NODE).has_bystander = false;
    operator.soak.member(&["DRAIN", &name]);
    remove(operator, EXTRA_NODE)?;
    operator.terminate(EXTRA_NODE);
    operator.soak.cluster.wipe(EXTRA_NODE);
    Ok(())
}

pub(super) fn replace(operator: &mut Operator<'_>) -> Result<(), String> {
    let node = operator.rng.pick(&FOUNDERS);
    operator.stop(node)?;
    operator.soak.cluster.wipe(node);
    remove(operator, node)?;
    operator.soak.member(&["ADD", &node.to_string(), &operator.soak.cluster.peer_address(node).to_string()]);
    operator.soak.members.push(node);
    operator.bring_up(node, "catch-up of a replacement")
}

pub(super) fn remove(operator: &mut Operator<'_>, node: usize) -> Result<(), String> {
    operator.soak.remove(node);
    operator.soak.members.retain(|member| *member != node);
    operator.wait_for_replicas()?;
    operator.settle_leaders()
}
