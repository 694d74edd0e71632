//! A node joins whose memory or disk is too small for a shard. While three voters work, it fetches
//! nothing, and costs no event and no write, also across a restart of the leader. It gets its
//! replica when it has room, or when the shard has lost a voter and the history has got a
//! count. If its keys do not fit even then, it goes on waiting, and the shard takes writes.

use quorate_engine::consensus::Role;
use quorate_engine::effect::RequestKind;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::op::{MemberAdd, MemberOp, Op};

use super::cluster::{Cluster, RECOVERY_US, REPORT_US};
use crate::check::violation::CheckResult;
use crate::parts::event::Event;
use crate::replies::{elements, field, number};

pub(crate) const PROPERTY: &str = "a learner that does not fit waits";
pub(crate) const TOO_SMALL: &str = "a learner that cannot fit costs no write";

const NEW: usize = 3;
const RESERVE_BYTES: u64 = 1 << 20;
const EVENTS: usize = 600;
const BODY_BYTES: usize = 2000;
/// Each holds about half of the events.
const MEMORY_BYTES: u64 = 64 << 10;
const DISK_BYTES: u64 = 19 << 17;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    let mut plan = cluster.world.plan.for_large_data();
    plan.disk_reserve = Some(RESERVE_BYTES);
    plan.shards = 1;
    plan.spares = 1;
    cluster.replace_plan(plan);
    cluster.wait_for_preferred_leaders()?;
    cluster.ask_at(Some(0), "QSET jobs HISTORY 100000 3600000")?;
    let publish = vec![format!("PUB jobs {}", "m".repeat(BODY_BYTES)); EVENTS / 10].join("; ");
    for _ in 0..10 {
        let ids = cluster.ask_at(Some(0), &publish)?;
        let ids: Vec<String> = elements(&ids).iter().map(|id| number(id).to_string()).collect();
        cluster.ask_at(Some(0), &format!("QREMOVE jobs {}", ids.join(" ")))?;
    }
    (0..NEW).try_for_each(|at| cluster.write_snapshots(at))?;
    cluster.run_for(REPORT_US)?;

    if cluster.rng.chance(500) {
        cluster.capacity_bytes = MEMORY_BYTES;
        cluster.small_node = Some((NEW, 0));
    } else {
        cluster.small_disks = vec![(NEW, DISK_BYTES)];
    }
    join(cluster)?;
    cluster.run_for(RECOVERY_US / 2)?;
    cluster.restart(0, 3 * REPORT_US);
    cluster.run_for(RECOVERY_US)?;
    // The replica would now fit in memory, but not beside the buffers that come with it.
    cluster.capacity_bytes = cluster.history_bytes() * 11 / 4;
    cluster.run_for(RECOVERY_US / 2)?;
    cluster.pipeline(vec!["PUB other m".into()])?;
    let events = number(field(&cluster.ask("QINFO jobs")?, "events"));
    let fetched_bytes = cluster.world.nodes[NEW].fetched_bytes;
    if events != EVENTS as u64 || fetched_bytes > 0 || votes(cluster) {
        return Err(format!("the learner has fetched {fetched_bytes} bytes, and {events} events are left"));
    }

    if cluster.rng.chance(500) {
        cluster.capacity_bytes = 1 << 30;
        cluster.small_disks = vec![(NEW, 1 << 30)];
    } else {
        cluster.world.crash(2, false, false);
        cluster.run_for(5 * RECOVERY_US)?;
        let events = number(field(&cluster.ask("QINFO jobs")?, "events"));
        if events != EVENTS as u64 {
            return Err(format!("without a voter, {events} events are left"));
        }
        cluster.ask(&format!("QSET jobs HISTORY {} 3600000", EVENTS / 4))?;
    }
    cluster.wait_until("the new node votes", 8 * RECOVERY_US, votes)
}

pub(super) fn lose_voter(cluster: &mut Cluster) -> CheckResult {
    let mut plan = cluster.world.plan.for_large_data();
    plan.shards = 1;
    plan.spares = 1;
    cluster.replace_plan(plan);
    cluster.wait_for_preferred_leaders()?;
    let keys = Vec::from_iter((0..100).map(|number| format!("key{number}")));
    cluster
        .pipeline_at(0, keys.iter().map(|key| format!("SET {key} {}", "v".repeat(BODY_BYTES))).collect())?;
    (0..NEW).try_for_each(|at| cluster.write_snapshots(at))?;
    cluster.capacity_bytes = MEMORY_BYTES;
    cluster.small_node = Some((NEW, 0));
    join(cluster)?;
    cluster.run_for(REPORT_US)?;

    cluster.world.crash(2, false, false);
    for _ in 0..50 {
        cluster.run_for(1_000_000)?;
        cluster.pipeline_at(0, vec!["PUB jobs m".into()])?;
    }
    if let bytes @ 1.. = cluster.world.nodes[NEW].fetched_bytes {
        return Err(format!("the learner has fetched {bytes} bytes"));
    }

    if cluster.rng.chance(500) {
        cluster.capacity_bytes = 1 << 30;
    } else {
        cluster.pipeline_at(0, keys.iter().map(|key| format!("DEL {key}")).collect())?;
    }
    cluster.wait_until("the new node votes", 8 * RECOVERY_US, votes)
}

fn join(cluster: &mut Cluster) -> CheckResult {
    let join = MemberOp::Join(MemberAdd { node: NodeId(4), peer_address: "peer-4:1".into() });
    let mut connection = cluster.connect(0);
    let request = cluster.post_kind(&mut connection, RequestKind::Op(Op::Member(join).into()));
    cluster.reply_within(request, RECOVERY_US)?.ok_or("the node cannot join")?;
    cluster.world.nodes[NEW].member = Some(0);
    cluster.world.schedule(cluster.world.time + 1, Event::Start { node: NEW });
    Ok(())
}

fn votes(cluster: &Cluster) -> bool {
    cluster.world.reports_of(NEW).any(|report| report.shard == ShardId::FIRST && report.role != Role::Learner)
}
