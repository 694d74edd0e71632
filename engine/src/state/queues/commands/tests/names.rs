//! Tests that hashed names and IDs follow the rules of those that level 5 stores as texts.

use super::*;
use crate::state::id_hash::IdHash;

const COMMANDS: [&str; 18] = [
    "PUB $topic m NAME $name FULL",
    "PUB $topic m NAME $name FULL",
    "PUB $topic m NAME $name FULL",
    "PUB $topic m ID $name FULL",
    "PUB $topic m ID $name UNIQUE u FULL",
    "QFIND $topic $name",
    "QFIND $topic $name",
    "QINFO $topic",
    "FETCH $topic COUNT 9",
    "ACK $topic $id",
    "NACK $topic $id DEAD",
    "QREMOVE $topic $id",
    "QREMOVE $topic $id FORGET",
    "QREMOVE $topic.dlq $id FORGET",
    "QSET $topic DEDUP $time",
    "QSET $topic DEDUP $time",
    "REDRIVE $topic.dlq",
    "$rare $topic",
];

#[test]
fn random_commands_get_the_same_replies_with_texts_and_with_hashes() {
    let mut hashed = 0;
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let mut shards = [queues(), queues()];
        let mut ids = Vec::from([String::from("1")]);
        for round in 0..400 {
            shards[0].ctx.level = FeatureLevel(5);
            shards[1].ctx.level = FeatureLevel(if round < seed * 10 { 5 } else { 6 });
            let mut below = |n: usize| usize::try_from(random.below(n as u64)).unwrap();
            let command = COMMANDS[below(COMMANDS.len())]
                .replace("$rare", ["QDEL", "PURGE", "PURGE"][below(3)])
                .replace("$topic", ["t", "t", "u"][below(3)])
                .replace("$name", &"name".repeat(1 + below(12)))
                .replace("$time", ["20", "150", "3000"][below(3)])
                .replace("$id", &ids[ids.len().saturating_sub(1 + below(4))]);
            let pause_ms = random.below(8);
            let [texts, hashes] = shards.each_mut().map(|q| {
                q.advance(pause_ms);
                // Ages are rounded differently from level 6 on.
                let reply = q.send(1, &command);
                Vec::from_iter(reply.lines().filter(|line| !line.contains("age:")).map(String::from))
            });
            assert_eq!(texts, hashes, "seed {seed}: {command}");
            ids.extend(texts[0].strip_prefix("id: ").map(String::from));
        }
        assert!(shards[1].state.publisher_ids.first_old_text().is_none());
        hashed += shards[1].state.publisher_ids.hashes().len();
    }
    assert!(hashed > 20, "{hashed}");
}

#[test]
fn ids_that_share_the_entries_of_both_indexes_stay_apart() {
    let [one, other] = ["69235", "95303"];
    assert_eq!(IdHash::of(one.as_bytes()).fingerprint(0), IdHash::of(other.as_bytes()).fingerprint(0));
    assert_ne!(IdHash::of(one.as_bytes()).fingerprint(7), IdHash::of(other.as_bytes()).fingerprint(7));
    let mut q = queues();
    let id = q.send(1, &format!("PUB t m UNIQUE u ID {one}"));
    assert_eq!(q.send(1, &format!("QFIND t {other}")), "(nil)");
    q.send(1, &format!("PUB t m UNIQUE u ID {other}"));
    q.advance(10);
    q.send(1, &format!("PUB t m ID {one}"));
    assert_eq!(q.send(1, &format!("QFIND t {other}")), id);
    q.send(1, &format!("QREMOVE t {id} FORGET"));
    assert_eq!(q.state.publisher_ids.len(), 0);
}
