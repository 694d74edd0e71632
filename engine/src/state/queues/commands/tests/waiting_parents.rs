//! Tests one worker whose handlers all wait for a job that kills it.

use quorate_protocol::limits::SUSPECT_HOLD;

use super::leftovers::Shard;
use super::*;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::EndedBy;

/// Returns the crashes until the child is a dead letter, and the number of dead parents.
fn run(parents: usize, bug: Option<Bug>) -> (usize, usize) {
    let mut shard = Shard::new();
    for (topic, count) in [("parents", parents), ("child", 1)] {
        shard.send(&format!("QSET {topic} MAXDELIVER 5"));
        shard.repeat(count, &format!("PUB {topic} m"));
    }
    let mut crashes = 0;
    while shard.queues.stored("child") > 0 && crashes < 100 {
        shard.send("FETCH parents COUNT 100");
        shard.ctx.time += SUSPECT_HOLD + 1;
        shard.finish();
        // Before its last attempt, the child waits in vain for the worker to finish its jobs.
        if !shard.send("FETCH child").starts_with("1) ") {
            shard.ctx.time += SUSPECT_HOLD + 1;
            shard.finish();
            assert!(shard.send("FETCH child").starts_with("1) "));
        }
        shard.queues.set_bug(ActiveBug(bug));
        shard.queues.close(&shard.ctx, conn(1), EndedBy::Client, &mut Outcomes::new());
        shard.finish();
        crashes += 1;
        // Without a completed job, the crashes would slow the parents down.
        let done = shard.send("PUB parents m PRIORITY 9");
        shard.send("FETCH parents");
        assert_eq!(shard.send(&format!("ACK parents {done}")), "1");
    }
    (crashes, shard.queues.stored("parents.dlq"))
}

#[test]
fn a_guilty_child_dies_before_its_parents() {
    for parents in 1..=12 {
        let (crashes, dead) = run(parents, None);
        assert!(
            (5..=11).contains(&crashes) && dead == 0,
            "{parents} parents: {crashes} crashes, {dead} dead"
        );
    }
    let (crashes, dead) = run(12, Some(Bug::SuspectAlwaysExcused));
    assert!(crashes > 40 && dead > 6, "{crashes} crashes, {dead} dead");
}
