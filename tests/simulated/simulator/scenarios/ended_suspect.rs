//! A worker has a suspect of one topic, and waits for a suspect of another one. It must get the
//! second as soon as it has acknowledged the first.

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::history::message_of;
use crate::replies::elements;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.ask("PUB {t}first m ID 1")?;
    cluster.ask("PUB {t}second m ID 1")?;
    cluster.run_for(5_000_000)?;
    // Each of these connections closes without an answer.
    for topic in ["{t}first", "{t}second", "{t}first", "{t}second"] {
        cluster.ask(&format!("FETCH {topic} BLOCK 10000"))?;
        cluster.run_for(REPORT_US)?;
    }
    let at = cluster.any_node();
    let mut worker = cluster.connect(at);
    let first = cluster.send(&mut worker, "FETCH {t}first")?;
    let (id, attempt, _) =
        elements(&first).first().and_then(message_of).ok_or("the first job is not ready")?;
    let waiting = cluster.post(&mut worker, "FETCH {t}second BLOCK 60000");
    if let Some(reply) = cluster.reply_within(waiting, REPORT_US)? {
        return Err(format!("a worker with a suspect gets {reply:?}"));
    }
    cluster.ask(&format!("ACK {{t}}first {id}@{attempt}"))?;
    match cluster.reply_within(waiting, 3 * REPORT_US)? {
        Some(reply) if elements(&reply).len() == 1 => Ok(()),
        reply => Err(format!("after the end of its suspect, the worker gets {reply:?}")),
    }
}
