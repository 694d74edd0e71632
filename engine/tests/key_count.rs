//! DBSIZE leaves out expired keys that still have a row, and counts them in slices.

use quorate_engine::state::outcome::Outcomes;
use quorate_engine::state::work_budget::WorkBudget;
use quorate_protocol::database::Database;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use crate::single_shard::{Choices, SingleShard};

#[test]
fn the_count_in_slices_equals_the_number_of_listed_keys() {
    let mut unfinished = 0;
    for seed in 0..20 {
        let (mut shard, mut choices) = (SingleShard::new(None), Choices::new(seed));
        for _ in 0..400 {
            let (key, ms) = (choices.below(60), 1 + choices.below(30));
            match choices.below(20) {
                0..6 => drop(shard.send(1, &format!("SET k{key} v PX {ms}"))),
                6..11 => drop(shard.send(1, &format!("SET k{key} v PXAT {}", shard.ctx.time + ms))),
                11 => drop(shard.send(1, &format!("SET k{key} v"))),
                12 => drop(shard.send(1, &format!("DEL k{key}"))),
                13 => drop(shard.apply(1, 0, Work::SetClock(choices.pick(&[0, 10, 25])))),
                14 => shard.state.keys.expire(&shard.ctx, &mut WorkBudget::of_units(2), &mut Outcomes::new()),
                15 if key == 0 => drop(shard.send(1, "FLUSHDB")),
                _ => shard.next_entry(ms),
            }
            let Reply::Array(listed) = shard.read("KEYS *") else { panic!("no list") };
            match shard.state.keys.count_live(Database::FIRST, shard.ctx.time, 1) {
                Some(count) => assert_eq!(count, listed.len(), "seed {seed}"),
                None => unfinished += 1,
            }
        }
    }
    assert!((100..4000).contains(&unfinished), "{unfinished}");
}

#[test]
fn each_expired_key_is_counted_once() {
    let mut shard = SingleShard::new(None);
    for key in 0..1000 {
        shard.send(1, &format!("SET k{key} v PX 5"));
    }
    shard.send(1, "SET lasting v");
    shard.next_entry(10);
    let count = |max| shard.state.keys.count_live(Database::FIRST, shard.ctx.time, max);
    assert_eq!([400, 400, 400, 0].map(count), [None, None, Some(1), Some(1)]);
}
