//! Two crashes of a worker make suspects of a job and of the job for which its handler waits. The
//! only worker must get both: not together, but soon after `SUSPECT_HOLD`.

use quorate_protocol::limits::SUSPECT_HOLD;

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

const FETCH: &str = "FETCH t COUNT 2 FULL LEASE 600000 BLOCK 1000";
/// Shard time stands still during an election.
const LATE_MS: u64 = 10_000;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.ask("PUB t parent ID parent")?;
    cluster.ask("PUB t child ID child")?;
    cluster.run_for(5_000_000)?;
    for _ in 0..2 {
        cluster.ask(FETCH)?;
        cluster.run_for(1_000_000)?;
    }
    let (at, restarted) = (cluster.any_node(), cluster.any_node());
    let (mut worker, start_us) = (cluster.connect(at), cluster.world.time);
    let first = cluster.send(&mut worker, FETCH)?;
    if !matches!(elements(&first), [job] if number(field(job, "failures")) == 2) {
        return Err(format!("instead of one suspect, the worker gets {first:?}"));
    }
    if restarted != at {
        cluster.restart(restarted, 3_000_000);
    }
    loop {
        let has_second = !elements(&cluster.send(&mut worker, FETCH)?).is_empty();
        let waited_ms = (cluster.world.time - start_us) / 1000;
        if waited_ms > SUSPECT_HOLD + LATE_MS {
            return Err(format!("the second job waits for more than {waited_ms} ms"));
        }
        if has_second {
            let is_early = waited_ms < SUSPECT_HOLD * 9 / 10;
            return if is_early { Err(format!("two suspects meet after {waited_ms} ms")) } else { Ok(()) };
        }
    }
}
