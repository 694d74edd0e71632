//! Replicas with a large state begin their snapshots at different times, and write them slowly.
//! They hurry for a client that waits, and before their memory or disk refuses a write. Under a
//! heavy load, the log hardly outgrows the data, also after a crash during a snapshot.

use quorate_engine::effect::{Input, NodeMemory};
use quorate_protocol::id::ShardId;
use quorate_protocol::wire::Added;

use super::cluster::{Cluster, Connection, RECOVERY_US, REPORT_US, STEP_US};
use crate::check::violation::CheckResult;

pub(crate) const PROPERTY: &str = "snapshots are paced by their urgency";

const KEYS: u64 = 256;
const VALUE_BYTES: usize = 32 << 10;
const DATA_BYTES: u64 = KEYS * VALUE_BYTES as u64;
/// The pace lets the log reach the size of the data. It does not count the unused parts of
/// segments, nor what is written while a slow disk syncs the snapshot.
const LOG_MAX_BYTES: u64 = DATA_BYTES + DATA_BYTES / 8;
/// A paced snapshot of the data takes about twice as long, and an urgent one a tenth.
const HURRIED_US: u64 = 500_000;
/// With this free space, a disk is not full yet.
const SHORT_DISK_BYTES: u64 = 120 << 20;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_paced_snapshots());
    cluster.wait_for_preferred_leaders()?;
    cluster.pipeline((0..KEYS).map(|key| format!("SETRANGE k{key} {VALUE_BYTES} x")).collect())?;
    (0..3).try_for_each(|at| cluster.write_snapshots(at))?;
    let leader = cluster.leader(ShardId::FIRST).ok_or("the shard has no leader")?;
    let mut load = Load { connection: cluster.connect(leader), unanswered: Vec::new() };

    let first = load.until_snapshot(cluster)?;
    cluster.run_for(HURRIED_US / 2)?;
    if writers(cluster) != [first] {
        return Err(format!("the nodes at {:?} write snapshots, and not that at {first}", writers(cluster)));
    }

    let at = load.until_snapshot(cluster)?;
    let begin_us = cluster.world.time;
    cluster.write_snapshots(at)?;
    if cluster.world.time > begin_us + HURRIED_US {
        return Err(format!("SNAPSHOT takes {} us", cluster.world.time - begin_us));
    }

    let at = load.until_snapshot(cluster)?;
    load.fill_memory(cluster, at)?;

    let at = load.until_snapshot(cluster)?;
    cluster.world.post(at, Input::DiskSpace(SHORT_DISK_BYTES));
    cluster.wait_until("a node with little space hurries", HURRIED_US, |it| !writers(it).contains(&at))?;
    cluster.world.post(at, Input::DiskSpace(u64::MAX));

    let at = load.until_snapshot(cluster)?;
    cluster.restart(at, REPORT_US / 2);
    cluster.run_for(RECOVERY_US)?;
    load.connection = cluster.connect(cluster.leader(ShardId::FIRST).ok_or("the shard has no leader")?);
    (0..KEYS * 5 / 4).try_for_each(|_| load.write(cluster))?;
    load.finish(cluster)
}

/// The nodes that have an unfinished snapshot.
fn writers(cluster: &Cluster) -> Vec<usize> {
    let world = &cluster.world;
    let writes = |at: &usize| {
        world.reports_of(*at).any(|it| world.nodes[*at].disk.last_snapshot(it.shard) > it.snapshot)
    };
    (0..3).filter(writes).collect()
}

/// A client that does not wait for its replies.
struct Load {
    connection: Connection,
    unanswered: Vec<(u64, u64)>,
}

impl Load {
    fn post(&mut self, cluster: &mut Cluster, line: &str) {
        self.unanswered.push(cluster.post(&mut self.connection, line));
    }

    fn write(&mut self, cluster: &mut Cluster) -> CheckResult {
        let line = format!("SET k{} {}", cluster.rng.below(KEYS), "v".repeat(VALUE_BYTES));
        self.post(cluster, &line);
        cluster.run_for(STEP_US)?;
        match cluster.world.nodes.iter().map(|node| node.disk.journal_bytes()).max() {
            Some(bytes) if bytes > LOG_MAX_BYTES => {
                Err(format!("a log has {bytes} bytes, which is too long"))
            }
            _ => Ok(()),
        }
    }

    /// All writes must succeed.
    fn finish(&mut self, cluster: &mut Cluster) -> CheckResult {
        for request in self.unanswered.drain(..) {
            let reply = match cluster.take_reply(request) {
                None => cluster.reply_within(request, RECOVERY_US)?,
                reply => reply,
            };
            if reply.as_ref().is_none_or(|reply| reply.failure().is_some()) {
                return Err(format!("a write gets {reply:?}"));
            }
        }
        Ok(())
    }

    /// Writes until a node begins a new snapshot, and returns this node.
    fn until_snapshot(&mut self, cluster: &mut Cluster) -> Result<usize, String> {
        cluster.wait_until("snapshots end without a load", 4 * HURRIED_US, |it| writers(it).is_empty())?;
        loop {
            if let Some(at) = writers(cluster).pop() {
                return Ok(at);
            }
            self.write(cluster)?;
            self.finish(cluster)?;
        }
    }

    /// Replaces long values by short commands, until the snapshot of a node is complete. This node
    /// has memory for half of the old values.
    fn fill_memory(&mut self, cluster: &mut Cluster, at: usize) -> CheckResult {
        for key in 0..KEYS {
            if !writers(cluster).contains(&at) {
                break;
            }
            let kept_bytes = key * VALUE_BYTES as u64;
            let memory = NodeMemory {
                capacity_bytes: 2 * DATA_BYTES,
                free_bytes: (DATA_BYTES / 2).saturating_sub(kept_bytes),
                excess_bytes: Added(Some(kept_bytes.saturating_sub(DATA_BYTES / 2))),
                is_exhausted: false,
            };
            cluster.world.post(at, Input::Memory(memory));
            self.post(cluster, &format!("APPEND k{key} x"));
            cluster.run_for(STEP_US)?;
        }
        cluster.world.post(at, Input::Memory(NodeMemory::UNLIMITED));
        self.finish(cluster)
    }
}
