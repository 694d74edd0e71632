//! Adds a node whose memory or disk is too small for the data, and removes it again.

use std::collections::BTreeSet;
use std::process::Command;

use quorate_harness::{millis, run};

use super::nodes::remove;
use crate::soak::aged::backlog::topic;
use crate::soak::aged::mix::FINISHED;
use crate::soak::aged::operator::Operator;
use crate::soak::aged::plan::{EXTRA_NODE, FOUNDERS, Fill, MIB, Resource};
use crate::soak::aged::rules::Rule;
use crate::soak::health::votes;

/// `quorate status` has these words while a node waits.
const REASON: &str = "does not fit";
const STATUS_INTERVAL_MS: u64 = 500;
const DATA_KINDS: [&str; 6] = ["keys", "jobs", "steps", "names", "events", "locks"];
/// The node stays for this time after the outcome is known, because harm may follow later.
const STAY_MS: u64 = 5000;
/// The memory of a process without data.
const EMPTY_NODE_BYTES: u64 = 5 * MIB;
/// What the manual asks for a node without data.
const DISK_BYTES_MIN: u64 = 160 * MIB;
/// The node has filled its disk if only half of the reserve is left.
const FILLED_BYTES: u64 = 40 * MIB;

pub(super) fn add(operator: &mut Operator<'_>) -> Result<(), String> {
    operator.step_rule = Some(Rule::SmallNode);
    let events_before = count_events(operator)?;
    let is_too_small = match operator.plan.small_resource {
        Resource::Memory => limit_memory(operator),
        Resource::Disk => limit_disk(operator),
    };
    let address = operator.soak.cluster.peer_address(EXTRA_NODE).to_string();
    operator.soak.member(&["ADD", &EXTRA_NODE.to_string(), &address]);
    operator.soak.members.push(EXTRA_NODE);
    operator.spawn(EXTRA_NODE);
    let mut stay = Stay { events_before, ..Stay::default() };
    let stayed = operator.retry(|operator| stay.observe(operator));
    // Of several shards, the node may take some.
    stay.judge(operator, is_too_small && operator.plan.shards == 1);

    let removed = remove(operator, EXTRA_NODE);
    operator.terminate(EXTRA_NODE);
    operator.soak.cluster.wipe(EXTRA_NODE);
    operator.uses_small_cgroup = false;
    operator.machines.of(EXTRA_NODE).disk.set_ballast(0);

    let events = count_events(operator)?;
    let what = format!("{events} of {events_before} events are left");
    println!("  {what}");
    if events < events_before {
        operator.findings.add(Rule::SmallNode, &what);
    }
    stayed.and(removed)
}

/// Returns true if the data surely needs more memory than the node gets.
fn limit_memory(operator: &mut Operator<'_>) -> bool {
    operator.uses_small_cgroup = true;
    let limit_bytes = operator.plan.small_memory_bytes();
    let data_bytes = operator.usage_bytes(1, "memory", &DATA_KINDS);
    println!("  the node has {} MiB of memory for {} MiB of data", limit_bytes / MIB, data_bytes / MIB);
    let reserve_bytes = (limit_bytes / 4).min(256 * MIB + limit_bytes / 16);
    EMPTY_NODE_BYTES + data_bytes > limit_bytes - reserve_bytes
}

/// Returns true if the data surely needs more disk space than the node gets.
fn limit_disk(operator: &Operator<'_>) -> bool {
    let data_bytes = operator.usage_bytes(1, "disk", &DATA_KINDS);
    let free_bytes = DISK_BYTES_MIN.max(data_bytes / 2);
    let disk = &operator.machines.of(EXTRA_NODE).disk;
    disk.set_ballast(disk.free_bytes().saturating_sub(free_bytes));
    println!("  the node has {} MiB of disk space for {} MiB of data", free_bytes / MIB, data_bytes / MIB);
    data_bytes > free_bytes
}

/// Counts the events that have results.
fn count_events(operator: &mut Operator<'_>) -> Result<u64, String> {
    let shards = operator.plan.shards;
    let mut session = operator.session();
    operator
        .insist(|| (0..shards).map(|shard| session.count(&topic(FINISHED, shard, shards), "events")).sum())
}

/// Returns the line of `quorate status` that says why a node waits.
fn read_reason(operator: &Operator<'_>) -> Option<String> {
    let mut status = Command::new(&operator.plan.cli);
    status.env_remove("QUORATE_SERVER").args(["--server", &operator.soak.cluster.address(1).to_string()]);
    let output = run(status.arg("status"), "");
    output.out.lines().chain(output.err.lines()).find(|line| line.contains(REASON)).map(str::to_owned)
}

/// What was seen while the small node was a member.
#[derive(Debug, Default)]
struct Stay {
    events_before: u64,
    is_disk_filled: bool,
    disk_fills: u64,
    voted_shards: BTreeSet<u64>,
    has_all_replicas: bool,
    reason: Option<String>,
    next_status_ms: u64,
    ends_ms: Option<u64>,
}

impl Stay {
    /// Succeeds some time after the node waits with a reason, has all its replicas, or does harm.
    fn observe(&mut self, operator: &mut Operator<'_>) -> Result<(), String> {
        let is_disk_filled = operator.machines.of(EXTRA_NODE).disk.free_bytes() < FILLED_BYTES;
        self.disk_fills += u64::from(is_disk_filled && !self.is_disk_filled);
        self.is_disk_filled = is_disk_filled;
        if millis() >= self.next_status_ms {
            self.read_status(operator);
            self.next_status_ms = millis() + STATUS_INTERVAL_MS;
            let has_outcome = self.reason.is_some() || self.has_all_replicas || self.has_harmed(operator)?;
            if has_outcome && millis() >= *self.ends_ms.get_or_insert(millis() + STAY_MS) {
                return Ok(());
            }
        }
        Err("the small node neither gets its replicas, nor waits with a reason".to_owned())
    }

    fn read_status(&mut self, operator: &Operator<'_>) {
        self.reason = read_reason(operator);
        let rows = operator.ask(EXTRA_NODE).map(|(status, _)| status.shards).unwrap_or_default();
        self.voted_shards.extend(rows.iter().filter(|row| votes(row)).map(|row| row.shard));
        self.has_all_replicas = !self.voted_shards.is_empty() && operator.problem().is_none();
    }

    fn has_harmed(&self, operator: &mut Operator<'_>) -> Result<bool, String> {
        if self.disk_fills > 1 {
            return Ok(true);
        }
        if operator.plan.fill == Fill::Full {
            return Ok(false);
        }
        let has_refused = FOUNDERS.iter().any(|node| !operator.watch.node(*node).seen.refusals.0.is_empty());
        Ok(has_refused || count_events(operator)? < self.events_before)
    }

    fn judge(&self, operator: &mut Operator<'_>, must_wait: bool) {
        let mut report = |what: &str| operator.findings.add(Rule::SmallNode, what);
        println!("  it has voted in shards {:?}", Vec::from_iter(&self.voted_shards));
        if must_wait && !self.voted_shards.is_empty() {
            report("the node votes in a shard that is too large for it");
        }
        if self.disk_fills > 0 {
            report(&format!("the node has filled its disk {} times", self.disk_fills));
        }
        match &self.reason {
            Some(line) => println!("  the status says: {}", line.trim()),
            None if self.has_all_replicas => println!("  it has all its replicas"),
            None => report(&format!("the node lacks a replica, but the status does not say '{REASON}'")),
        }
    }
}
