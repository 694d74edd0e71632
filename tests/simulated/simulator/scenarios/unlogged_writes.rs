//! Writes that change nothing add no entry to the log, and are linearizable all the same: in a
//! pipeline, and if a client has repeated them while their first attempt was on its way.

use quorate_engine::effect::RequestKind;
use quorate_protocol::id::{ClientId, ShardId};
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, RECOVERY_US};
use crate::check::violation::CheckResult;
use crate::parts::programs::command;
use crate::replies::{elements, number};

pub(crate) const PROPERTY: &str = "a write that changes nothing is not logged, and is linearizable";

const ROUNDS: u64 = 40;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.without_deletions());
    cluster.wait_for_preferred_leaders()?;
    let shard = ShardId(cluster.rng.pick(&Vec::from_iter(0..cluster.world.plan.shards)));
    let name = cluster.new_name(shard);
    cluster.succeed(&format!("SET {name} first"))?;
    cluster.succeed(&format!("LOCK {name} OWNER holder TTL 600000"))?;
    write_nothing(cluster, shard, &name)?;
    keep_order(cluster, &name)?;
    repeat(cluster, shard, &name)?;
    lose_reply(cluster, shard, &name)
}

fn write_nothing(cluster: &mut Cluster, shard: ShardId, name: &str) -> CheckResult {
    let at = cluster.any_node();
    let mut connection = cluster.connect_in_any_way(at, shard)?;
    let leader = cluster.leader(shard).ok_or("the shard has no leader")?;
    let (before, began_us) = (cluster.applied(leader, shard), cluster.world.time);
    for _ in 0..ROUNDS {
        for line in [
            format!("SET {name} late NX"),
            format!("LOCK {name} OWNER other TTL 1000"),
            format!("FETCH {name}"),
        ] {
            let reply = cluster.send(&mut connection, &line)?;
            if reply != Reply::Nil {
                return Err(format!("{line} gets {reply:?}"));
            }
        }
    }
    // The nodes renew their sessions meanwhile.
    let renewals = (cluster.world.time - began_us) / 1_000_000 * cluster.world.nodes.len() as u64;
    let entries = cluster.applied(leader, shard) - before;
    // With such clocks, leaders do not trust their lease.
    if entries > renewals + ROUNDS / 2 && !cluster.world.plan.stopping_clocks {
        return Err(format!("{} requests have added {entries} entries", 3 * ROUNDS));
    }
    Ok(())
}

fn keep_order(cluster: &mut Cluster, name: &str) -> CheckResult {
    let lines = vec![format!("DEL {name}"), format!("SET {name} second NX"), format!("SET {name} third NX")];
    let replies = cluster.pipeline(lines)?;
    if replies == [Reply::Int(1), Reply::OK, Reply::Nil] {
        Ok(())
    } else {
        Err(format!("DEL and two SET NX get {replies:?}"))
    }
}

/// The reply to a failed SET NX is lost with its leader, while the DEL behind it is committed.
fn lose_reply(cluster: &mut Cluster, shard: ShardId, name: &str) -> CheckResult {
    cluster.succeed(&format!("SET {name} first"))?;
    let (leader, holders) = (cluster.leader(shard).ok_or("the shard has no leader")?, cluster.holders(shard));
    let Some(&at) = holders.iter().find(|at| **at != leader && holders.len() >= 3) else { return Ok(()) };
    let mut connection = cluster.connect(at);
    cluster.world.network.blocked[leader][at] = true;
    let failing = cluster.post(&mut connection, &format!("SET {name} late NX"));
    let deleting = cluster.post(&mut connection, &format!("DEL {name}"));
    cluster.run_for(50_000)?;
    cluster.restart(leader, 2_000_000);
    let reply = cluster.reply_within(failing, RECOVERY_US)?;
    cluster.world.network.heal();
    if reply == Some(Reply::OK) {
        return Err(format!(
            "SET NX succeeds after the DEL behind it, which gets {:?}",
            cluster.take_reply(deleting)
        ));
    }
    Ok(())
}

/// The first attempt of a SET NX arrives after its repetition has failed, and the key is gone.
fn repeat(cluster: &mut Cluster, shard: ShardId, name: &str) -> CheckResult {
    let (line, nodes) = (format!("SET {name} repeated NX"), [cluster.any_node(), cluster.any_node()]);
    let [mut first, mut second] = nodes.map(|at| cluster.open(at, false));
    let opening = cluster.post_kind(&mut first, RequestKind::OpenClient(shard));
    let opened = cluster.reply_within(opening, RECOVERY_US)?.unwrap_or(Reply::Nil);
    let session = ClientId(elements(&opened).first().map_or(0, number));
    let resuming = cluster.post_kind(&mut second, RequestKind::ResumeClient(session));
    cluster.reply_within(resuming, RECOVERY_US)?;
    for (connection, attempt) in [(&mut second, "the repetition"), (&mut first, "the late first attempt")] {
        let request = cluster.post_at(connection, command(&line), Some((session, 1)));
        let reply = cluster.reply_within(request, RECOVERY_US)?;
        if reply != Some(Reply::Nil) {
            return Err(format!("{attempt} of {line} gets {reply:?}"));
        }
        cluster.succeed(&format!("DEL {name}"))?;
    }
    Ok(())
}
