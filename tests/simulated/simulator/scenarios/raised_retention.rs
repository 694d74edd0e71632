//! An operator and a library set up one topic in turns, and once all nodes restart between them.
//! QSET ATLEAST never lowers a time, and never undoes the operator's HISTORY OFF.

use quorate_protocol::limits::DEDUPE_WINDOW;
use quorate_protocol::reply::Reply;

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::field;

pub(super) const PROPERTY: &str = "ATLEAST only raises the retention";

const ROUNDS: u64 = 12;

struct Retention {
    dedup_ms: u64,
    history_ms: u64,
    is_history_off: bool,
}

const OF_NEW_TOPIC: Retention = Retention { dedup_ms: DEDUPE_WINDOW, history_ms: 0, is_history_off: false };

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_catch_up());
    let restart_round = cluster.rng.below(ROUNDS);
    let mut retention = OF_NEW_TOPIC;
    for round in 0..ROUNDS {
        for _ in 0..cluster.rng.below(3) {
            retention = operate(cluster, &retention)?;
        }
        if round == restart_round {
            cluster.wait_for_preferred_leaders()?;
            cluster.restart_all(0)?;
        }
        let [dedup_ms, history_ms] = random_times_ms(cluster);
        let line = format!("QSET t DEDUP {dedup_ms} HISTORY 1000 {history_ms} ATLEAST");
        cluster.ask(&line)?;
        retention.dedup_ms = retention.dedup_ms.max(dedup_ms);
        if !retention.is_history_off {
            retention.history_ms = retention.history_ms.max(history_ms);
        }
        let expected = Reply::Array([retention.dedup_ms, retention.history_ms].map(Reply::int).into());
        let info = cluster.ask("QINFO t")?;
        if *field(&info, "retention") != expected {
            return Err(format!("after {line}, the retention is not {expected:?}: {info:?}"));
        }
    }
    Ok(())
}

fn random_times_ms(cluster: &mut Cluster) -> [u64; 2] {
    [(); 2].map(|()| cluster.rng.between(1000..4 * DEDUPE_WINDOW))
}

fn operate(cluster: &mut Cluster, before: &Retention) -> Result<Retention, String> {
    let [dedup_ms, history_ms] = random_times_ms(cluster);
    let (line, after) = match cluster.rng.below(3) {
        0 => ("QDEL t".into(), OF_NEW_TOPIC),
        1 => ("QSET t HISTORY OFF".into(), Retention { history_ms: 0, is_history_off: true, ..*before }),
        _ => (
            format!("QSET t DEDUP {dedup_ms} HISTORY 10 {history_ms}"),
            Retention { dedup_ms, history_ms, is_history_off: false },
        ),
    };
    cluster.ask(&line)?;
    Ok(after)
}
