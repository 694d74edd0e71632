//! Tests GROUPADD FROM START with more messages than one log entry copies.

use super::leftovers::Shard;
use super::*;

fn step(shard: &mut Shard, mut budget: WorkBudget) {
    shard.ctx.at.index += 1;
    shard.queues.expire(&shard.ctx, CLOCK, |_| true, &mut budget, &mut Outcomes::new());
}

/// Fetches and acknowledges all messages of the group `new`. Returns their bodies.
fn drain(shard: &mut Shard) -> Vec<String> {
    let next = || {
        let reply = shard.send("FETCH t GROUP new");
        let [_, id, _, body] = reply.split(' ').collect::<Vec<_>>()[..] else { return None };
        assert_eq!(shard.send(&format!("ACK t {id} GROUP new")), "1");
        Some(body.to_string())
    };
    core::iter::from_fn(next).collect()
}

#[test]
fn a_new_group_gets_many_delayed_jobs_in_short_steps() {
    let mut shard = Shard::new();
    shard.repeat(30_000, "PUB t m DELAY 1000");
    assert_eq!(shard.send("GROUPADD t new FROM START"), "");
    assert_eq!(shard.queues.view().remaining_backfill_rows(), 30_000 - 256);
    step(&mut shard, WorkBudget::of_entry(0, 0));
    assert_eq!(shard.queues.view().remaining_backfill_rows(), 30_000 - 256 - 1024);
    assert_eq!(shard.finish(), ["+OK"]);
    assert_eq!(shard.send("QINFO t").matches("delayed: 30000").count(), 2);
}

#[test]
fn a_backfill_continues_after_a_restore_and_before_a_deletion() {
    let mut shard = Shard::new();
    shard.repeat(2000, "PUB t # KEY k");
    shard.send("GROUPADD t new FROM START");
    shard.queues.restore(shard.ctx.level);
    assert_eq!(shard.send("GROUPDEL t default"), "");
    assert_eq!(shard.finish(), ["1"]);
    assert_eq!(drain(&mut shard), Vec::from_iter((0..2000).map(|n| n.to_string())));
}

#[test]
fn a_waiting_consumer_gets_the_first_message_when_the_group_is_complete() {
    let mut shard = Shard::new();
    shard.repeat(1000, "PUB t m KEY #");
    let urgent = shard.send("PUB t urgent PRIORITY 9");
    assert_eq!([shard.send("GROUPADD t new FROM START"), shard.send("FETCH t GROUP new BLOCK 9")], ["", ""]);
    assert_eq!(shard.finish(), [format!("1) {urgent} 1 urgent"), "+OK".into()]);
}

/// Adds a group at this level, while the other group works. Returns all that clients see.
fn add_beside_random_commands(seed: u64, level: u16, bug: ActiveBug) -> Vec<String> {
    const OPTIONS: [&str; 6] =
        ["KEY #", "KEY # PRIORITY 7", "DELAY 9000", "PRIORITY 4", "PRIORITY 8 UNIQUE #", "PRIORITY 6 TTL 60"];
    const COMMANDS: [&str; 7] = [
        "ACK t #",
        "NACK t # DEAD",
        "NACK t # DELAY 9000",
        "QREMOVE t #",
        "QRETRY t #",
        "PUB t later KEY 7",
        "PUB t again UNIQUE 7",
    ];
    let (mut shard, mut random) = (Shard::new(), Random::new(seed));
    let mut below = |n: usize| usize::try_from(random.below(n as u64)).unwrap();
    shard.queues.set_bug(bug);
    shard.send("QSET t ONEXPIRY DEAD");
    shard.repeat(600, "PUB t first# PRIORITY 0");
    let publish =
        |n| shard.send(&format!("PUB t {n} {}", OPTIONS[below(6)].replace('#', &below(20).to_string())));
    let ids: Vec<String> = (0..200).map(publish).collect();
    shard.send(&format!("FETCH t COUNT {}", 1 + below(150)));
    shard.ctx.level = FeatureLevel(level);
    assert_eq!(shard.send("GROUPADD t new FROM START").is_empty(), level == 4);
    shard.ctx.level = FeatureLevel::NEWEST;
    let mut seen = Vec::new();
    for _ in 0..300 {
        seen.push(shard.send(&COMMANDS[below(7)].replace('#', &ids[below(200)])));
        shard.ctx.time += 1;
        // One unit is too little for the backfill, so deadlines end alike at both levels.
        step(&mut shard, WorkBudget::of_units(1));
        if below(5) == 0 {
            shard.queues.continue_backfills(&shard.ctx, &mut WorkBudget::of_units(1));
        }
    }
    shard.finish();
    shard.ctx.time += 10_000;
    shard.finish();
    seen.extend(drain(&mut shard));
    seen.extend(["t", "t.dlq"].map(|topic| shard.queues.stored(topic).to_string()));
    seen
}

#[test]
fn a_backfill_in_steps_has_the_result_of_one_in_a_single_entry() {
    for seed in 0..12 {
        let run = |level| add_beside_random_commands(seed, level, ActiveBug::default());
        assert_eq!(run(4), run(3), "seed {seed}");
    }
}

#[test]
fn a_missed_message_is_found() {
    let bug = ActiveBug(Some(crate::deliberate_bugs::Bug::BackfillMissesSettled));
    assert!(
        (0..12)
            .any(|seed| add_beside_random_commands(seed, 4, bug) != add_beside_random_commands(seed, 3, bug))
    );
}
