//! Tests the limits of topics, publisher IDs and delays.

use quorate_protocol::limits::LEVEL_3_TOPICS_MAX;

use super::leftovers::Shard;
use super::*;

#[test]
fn level_4_permits_more_topics() {
    let mut shard = Shard::new();
    shard.ctx.level = FeatureLevel(3);
    for n in 0..LEVEL_3_TOPICS_MAX {
        shard.queues.open_topic(&n.to_string().into());
    }
    assert!(shard.send("PUB more m").starts_with("-QFULL this shard has 65536 topics"));
    assert!(shard.send("SUB more").starts_with("-ERR this shard has 65536 topics"));
    shard.ctx.level = FeatureLevel(4);
    let id = shard.send("PUB more m");
    assert_eq!(shard.send("FETCH more"), format!("1) {id} 1 m"));
}

#[test]
fn workers_and_dead_letters_go_on_at_the_limit_of_topics() {
    let mut q = queues();
    q.state.limits.topics = 1;
    let id = q.send(1, "PUB t m");
    q.send(1, "PUB t stays");
    assert!(q.send(1, "PUB more m").starts_with("-QFULL this shard has 1 topics"));
    assert_eq!([q.send(2, "SUB empty"), q.send(3, "FETCH quiet BLOCK 10")], ["+OK", ""]);
    q.advance(10);
    let pushed = q.send(1, "PUB empty m");
    assert_eq!(q.take_output(), ["3: (nil)".to_string(), format!("push 2: {pushed} 1 m")]);
    q.send(1, "FETCH t");
    assert_eq!([q.send(1, &format!("NACK t {id} DEAD")), q.send(1, "REDRIVE t.dlq")], ["1", "1"]);
}

#[test]
fn qdel_frees_publisher_ids_in_steps_and_keeps_later_ones() {
    let mut shard = Shard::new();
    shard.repeat(2000, "PUB t m ID #");
    shard.repeat(10, "PUB other m ID #");
    shard.send("QDEL t");
    assert!(shard.queues.publisher_ids.len() > 1800);
    let id = shard.send("PUB t m ID 999");
    shard.finish();
    assert_eq!((shard.queues.publisher_ids.len(), shard.send("PUB t m ID 999")), (11, id));
    shard.send("QDEL t");
    assert_eq!((shard.queues.publisher_ids.len(), shard.queues.len()), (10, 1));
}

#[test]
fn listings_find_a_name_and_a_prefix_among_many_similar_ones() {
    let (mut shard, name) = (Shard::new(), "t".repeat(900));
    shard.repeat(1500, &format!("PUB {name}# m"));
    shard.repeat(2, &format!("PUB {name}999 m"));
    shard.repeat(2, &format!("PUB {name} m"));
    shard.repeat(4, "PUB u m");
    shard.finish();
    assert!(shard.send(&format!("QSTATS MATCH {name}")).contains("messages: 2\n"));
    assert!(shard.send(&format!("QLIST MATCH {name}")).ends_with("messages: 2"));
    assert!(shard.send("QSTATS MATCH t* COUNT 1").contains("messages: 3\n"));
}

const DAY: u64 = 86_400_000;

#[test]
fn times_above_30_days_need_level_4_and_end_at_400_days() {
    for line in [
        "PUB t m DELAY",
        "PUB t m TTL",
        "NACK t 1 DELAY",
        "QSET t BACKOFF 1",
        "QSET t DEDUP",
        "QSET t RATE 1",
    ] {
        let is_accepted = |ms: u64| {
            let words = Vec::from_iter(line.split(' ').map(Bytes::from).chain([ms.to_string().into()]));
            parse(&words).is_ok()
        };
        assert_eq!([400 * DAY, 400 * DAY + 1].map(is_accepted), [true, false], "{line}");
    }
}

#[test]
fn a_job_comes_after_400_days() {
    let mut q = queues();
    q.send(1, &format!("QSET t BACKOFF {}", 400 * DAY));
    let id = q.send(1, &format!("PUB t m DELAY {}", 400 * DAY));
    for attempt in 1..=2 {
        q.advance(400 * DAY - 1);
        assert_eq!(fetched(&mut q, 1, "t"), "(nil)");
        q.advance(1);
        assert_eq!(fetched(&mut q, 1, "t"), format!("{id} {attempt} m"));
        q.send(1, &format!("NACK t {id}"));
    }
}
