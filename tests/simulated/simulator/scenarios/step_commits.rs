//! The transaction of a step must take effect once, however often its job fails, dies or sends it,
//! and the entries must end with the job.

use quorate_protocol::cause::Cause;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, RECOVERY_US};
use crate::check::violation::CheckResult;
use crate::replies::number;

const STEPS: u64 = 4;

pub(super) fn commit_once(cluster: &mut Cluster) -> CheckResult {
    cluster.ask("QSET t MAXDELIVER 2")?;
    cluster.run_for(RECOVERY_US)?;
    let id = number(&cluster.ask("PUB t job")?);
    let (fault_at, death_at) = (cluster.rng.below(STEPS), cluster.rng.below(STEPS - 1));
    for last in 0..STEPS {
        let delivery = cluster.next_delivery("t", 2000)?.ok_or("a job that makes progress has died")?;
        let transaction = |step| format!("INCR {{t}}commits; QSTEP t {delivery} s{step} v");
        if last == fault_at {
            cluster.lose_reply("t", &transaction(last))?;
        }
        // This worker never reads the stored steps.
        for step in 0..=last {
            let reply = cluster.ask_once(&transaction(step))?;
            if reply.failure().is_some_and(|failure| failure.cause() != Some(Cause::StepStored)) {
                return Err(format!("step {step} gets {reply:?}"));
            }
        }
        cluster.ask(&format!("NACK t {delivery} {}", if last == death_at { "DEAD" } else { "" }))?;
        if last == death_at {
            cluster.ask(&format!("QRETRY t {id}"))?;
        }
    }
    let commits = cluster.ask("INCRBY {t}commits 0")?;
    if commits != Reply::int(STEPS) {
        return Err(format!("{STEPS} steps have made {commits:?} commits"));
    }
    Ok(())
}

pub(super) fn end_with_job(cluster: &mut Cluster) -> CheckResult {
    const ENDS: [&[&str]; 7] = [
        &["ACK t #"],
        &["QREMOVE t #"],
        &["PURGE t"],
        &["GROUPDEL t default", "GROUPADD t default"],
        &["NACK t ^ DEAD", "PURGE t.dlq"],
        &["NACK t ^ DEAD", "QREMOVE t #"],
        &["QDEL t"],
    ];
    cluster.ask("GROUPADD t other")?;
    cluster.run_for(RECOVERY_US)?;
    for commands in ENDS {
        let id = number(&cluster.ask("PUB t job")?);
        let delivery = cluster.next_delivery("t", 2000)?.ok_or("the job is not delivered")?;
        // The entries of a large job end in the background.
        let steps = if cluster.rng.chance(300) { 40 } else { 1 };
        let all = Vec::from_iter((0..steps).map(|step| format!("QSTEP t {delivery} s{step} v")));
        cluster.ask(&all.join(";"))?;
        await_entries(cluster, steps)?;
        for command in commands {
            cluster.ask(&command.replace('#', &id.to_string()).replace('^', &delivery))?;
        }
        await_entries(cluster, 0).map_err(|why| format!("after {commands:?}, {why}"))?;
    }
    Ok(())
}

fn await_entries(cluster: &mut Cluster, expected: u64) -> CheckResult {
    let mut count = 0;
    for _ in 0..40 {
        let engines = cluster.world.nodes.iter().filter_map(|node| node.engine.as_ref());
        count = engines.map(|engine| engine.metrics().activity.step_entries).sum();
        if count == expected {
            return Ok(());
        }
        cluster.run_for(50_000)?;
    }
    Err(format!("the cluster has {count} entries instead of {expected}"))
}
