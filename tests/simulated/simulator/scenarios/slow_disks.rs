//! Disks need 1.5 s for each sync. Leadership leaves such a disk if that makes writes faster, and
//! returns when the disk has recovered. Otherwise there is no election, and the writes succeed.

use quorate_protocol::id::{ShardId, Term};
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;

pub(crate) const PROPERTY: &str = "slow disks cause only useful elections";
pub(crate) const FIRST_LOCK: &str = "the first lock in a shard outlasts a slow sync";

const SYNC_US: u64 = 1_500_000;
/// More clients than a leader serves without collecting their writes.
const WRITERS: usize = 12;
/// Longer than the time after which a node tests its disk again.
const SLOW_US: u64 = 25_000_000;
/// The node that the cluster prefers as the leader of shard 0.
const PREFERRED: usize = 0;

fn start(cluster: &mut Cluster, shards: u16) -> CheckResult {
    cluster.world.plan.shards = shards;
    cluster.replace_plan(cluster.world.plan.for_slow_disks());
    // Appends keep their order, as on TCP. Each rejected one would cost two more slow writes.
    cluster.world.network.quality.delay = 0;
    cluster.wait_for_preferred_leaders()?;
    let phase_us = cluster.rng.below(2 * REPORT_US);
    cluster.run_for(phase_us)
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    start(cluster, cluster.world.plan.shards)?;
    match cluster.rng.below(5) {
        0 => keep_leader(cluster, &[0, 1, 2]),
        1 => keep_leader(cluster, &[1, 2]),
        2 => replace_leader(cluster),
        3 => leave_and_return(cluster),
        _ => stay_away(cluster),
    }
}

/// A node opens its session in a shard other than 0 on first use, so this LOCK needs two commits.
pub(super) fn grant_first_lock(cluster: &mut Cluster) -> CheckResult {
    start(cluster, 2)?;
    let (line, mut requests) = (format!("LOCK {}", cluster.new_name(ShardId(1))), Vec::new());
    for at in 0..cluster.world.nodes.len() {
        slow_down(cluster, at, u64::MAX);
        let mut connection = cluster.connect(at);
        requests.push(cluster.post(&mut connection, &line));
    }
    let mut replies = Vec::new();
    for request in requests {
        replies.push(cluster.reply_within(request, SLOW_US)?.ok_or("a LOCK gets no reply")?);
    }
    match Vec::from_iter(replies.iter().filter(|reply| **reply != Reply::Nil))[..] {
        [Reply::Int(_)] => Ok(()),
        _ => Err(format!("exactly one client must get the lock, but the replies are {replies:?}")),
    }
}

fn slow_down(cluster: &mut Cluster, at: usize, for_us: u64) {
    let node = &mut cluster.world.nodes[at];
    (node.slow_until, node.slow_sync_us) =
        (cluster.world.time.saturating_add(for_us), SYNC_US..SYNC_US + 1000);
}

/// The highest term of each shard. Each election raises it.
fn terms(cluster: &Cluster) -> Vec<Term> {
    let reports = || (0..cluster.world.nodes.len()).flat_map(|at| cluster.world.reports_of(at));
    let term_of = |shard| reports().filter(|it| it.shard == ShardId(shard)).map(|it| it.term).max();
    (0..cluster.world.plan.shards).filter_map(term_of).collect()
}

fn check_elections(cluster: &Cluster, before: &[Term], most: u64, when: &str) -> CheckResult {
    let elections = terms(cluster).iter().zip(before).map(|(now, before)| now - before).max().unwrap_or(0);
    if elections <= most { Ok(()) } else { Err(format!("a shard has had {elections} elections {when}")) }
}

/// Each write needs a slow disk, whichever node leads.
fn keep_leader(cluster: &mut Cluster, slow: &[usize]) -> CheckResult {
    let before = terms(cluster);
    for at in slow {
        slow_down(cluster, *at, u64::MAX);
    }
    let written = write(cluster, &[0, 1, 2]);
    check_elections(cluster, &before, 0, &format!("with {} slow disks of 3", slow.len())).and(written)
}

/// Like `keep_leader`, but the leader has a slow disk. Then it is killed, and the fast node needs
/// the vote of the other slow one.
fn replace_leader(cluster: &mut Cluster) -> CheckResult {
    keep_leader(cluster, &[PREFERRED, 1])?;
    let before = terms(cluster);
    cluster.world.crash(PREFERRED, false, false);
    cluster.run_for(SLOW_US)?;
    // The slow node may campaign too, and then the vote is split.
    check_elections(cluster, &before, 3, "after the end of a slow leader")?;
    cluster.leader(ShardId::FIRST).map(drop).ok_or("the shard has no leader".into())
}

fn write(cluster: &mut Cluster, nodes: &[usize]) -> CheckResult {
    let mut writers = Vec::new();
    for number in 0..WRITERS {
        let mut connection = cluster.connect(nodes[number % nodes.len()]);
        let request = cluster.post(&mut connection, "INCR count");
        writers.push((connection, request));
        cluster.run_for(REPORT_US / 10)?;
    }
    let (end_us, mut errors, mut written) = (cluster.world.time + SLOW_US, Vec::new(), 0);
    while cluster.world.time < end_us {
        cluster.run_for(REPORT_US / 10)?;
        for (connection, request) in &mut writers {
            let Some(reply) = cluster.take_reply(*request) else { continue };
            if reply.failure().is_some() {
                errors.push(reply)
            } else {
                written += 1
            }
            *request = cluster.post(connection, "INCR count");
        }
    }
    match errors.first() {
        None if written >= WRITERS => Ok(()),
        first => {
            Err(format!("{written} writes succeed, and {} fail; the first with {first:?}", errors.len()))
        }
    }
}

fn leave_and_return(cluster: &mut Cluster) -> CheckResult {
    slow_down(cluster, PREFERRED, u64::MAX);
    let has_left = |cluster: &Cluster| cluster.leader(ShardId::FIRST).is_some_and(|at| at != PREFERRED);
    cluster.wait_until("the leadership leaves a slow disk", 5 * REPORT_US, has_left)?;
    // The first successor may pass the leadership on to the second choice of the balancer.
    cluster.run_for(6 * REPORT_US)?;
    let before = terms(cluster);
    write(cluster, &[1, 2])?;
    check_elections(cluster, &before, 0, "while one disk stays slow")?;
    slow_down(cluster, PREFERRED, 0);
    cluster.wait_until("the leadership returns to a recovered disk", SLOW_US, Cluster::has_preferred_leaders)
}

/// The disk stalls again soon after its recovery. Then the leadership does not return so soon.
fn stay_away(cluster: &mut Cluster) -> CheckResult {
    for _ in 0..2 {
        slow_down(cluster, PREFERRED, 3 * REPORT_US);
        cluster.run_for(SLOW_US)?;
    }
    if cluster.leader(ShardId::FIRST) == Some(PREFERRED) {
        return Err("the leadership returns each time to a disk that stalls now and then".into());
    }
    cluster.wait_until(
        "the leadership returns after the last stall",
        3 * SLOW_US,
        Cluster::has_preferred_leaders,
    )
}
