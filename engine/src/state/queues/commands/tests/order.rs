//! Tests keys, priorities and unique messages.

use super::*;

#[test]
fn messages_of_a_key_are_processed_one_after_another() {
    let mut q = queues();
    let ids: Vec<String> = ["a1", "a2", "b1", "c"]
        .iter()
        .map(|body| {
            let key = if *body == "c" { String::new() } else { format!(" KEY {}", &body[..1]) };
            q.send(1, &format!("PUB jobs {body}{key}"))
        })
        .collect();
    let row = |n: usize, attempt: u32, body: &str| format!("{} {attempt} {body}", ids[n]);
    let all = q.send(2, "FETCH jobs COUNT 9");
    assert_eq!(all, format!("1) {}\n2) {}\n3) {}", row(0, 1, "a1"), row(2, 1, "b1"), row(3, 1, "c")));
    assert_eq!(q.send(2, &format!("NACK jobs {} DELAY 100", ids[0])), "1");
    assert_eq!(
        q.send(2, "FETCH jobs"),
        "(nil)",
        "a message that waits for its next attempt holds up its key"
    );
    q.advance(100);
    assert_eq!(fetched(&mut q, 2, "jobs"), row(0, 2, "a1"));
    assert_eq!(q.send(2, "FETCH jobs"), "(nil)");
    assert_eq!(q.send(2, "QSET jobs KEYLIMIT 2"), "+OK");
    assert_eq!(fetched(&mut q, 2, "jobs"), row(1, 1, "a2"), "a higher limit takes effect at once");
}

#[test]
fn keys_take_turns() {
    let mut q = queues();
    q.send(1, "QSET jobs KEYLIMIT 100");
    for n in 0..20 {
        q.send(1, &format!("PUB jobs big{n} KEY big"));
    }
    for n in 0..3 {
        q.send(1, &format!("PUB jobs small{n} KEY small"));
    }
    let mut order = Vec::new();
    for _ in 0..6 {
        let message = fetched(&mut q, 1, "jobs");
        order.push(message.rsplit(' ').next().unwrap().to_string());
    }
    assert_eq!(order, ["big0", "small0", "big1", "small1", "big2", "small2"]);
    q.send(1, "PUB jobs plain1");
    q.send(1, "PUB jobs plain2");
    q.send(1, "PUB jobs small3 KEY small");
    let batch = q.send(1, "FETCH jobs COUNT 5");
    let bodies: Vec<&str> = batch.lines().map(|line| line.rsplit(' ').next().unwrap()).collect();
    assert_eq!(bodies, ["big3", "plain1", "small3", "big4", "plain2"], "keys take turns within a batch too");
}

#[test]
fn higher_priorities_come_first() {
    let mut q = queues();
    for (body, priority) in [("low", 0), ("normal", 4), ("high", 9), ("higher", 9)] {
        q.send(1, &format!("PUB jobs {body} PRIORITY {priority}"));
    }
    q.send(1, "PUB jobs keyed KEY k PRIORITY 5");
    let bodies: Vec<String> =
        (0..5).map(|_| fetched(&mut q, 1, "jobs").rsplit(' ').next().unwrap().to_string()).collect();
    assert_eq!(bodies, ["high", "higher", "keyed", "normal", "low"]);
}

#[test]
fn a_unique_message_is_stored_once_while_it_waits() {
    let mut q = queues();
    let a = q.send(1, "PUB jobs a UNIQUE u");
    assert_eq!(q.send(1, "PUB jobs b UNIQUE u"), a);
    assert_ne!(q.send(1, "PUB other b UNIQUE u"), a);
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 1 a"));
    let c = q.send(1, "PUB jobs c UNIQUE u");
    assert_ne!(c, a, "while the first message is processed, one more is stored");
    assert_eq!(q.send(1, "PUB jobs d UNIQUE u"), c);
    assert_eq!(q.send(1, "FETCH jobs"), "(nil)", "it is delivered after the first one");
    assert_eq!(q.send(2, "SUB jobs"), "+OK");
    assert_eq!(q.send(1, &format!("ACK jobs {a}")), "1");
    assert_eq!(q.take_output(), [format!("push 2: {c} 1 c")]);
    assert_eq!(q.send(2, &format!("ACK jobs {c}")), "1");
    assert_eq!(q.state.rows(TableId::Uniques), 1, "only the row of the other topic is left");
}

#[test]
fn the_publisher_of_a_unique_message_never_gets_the_id_of_one_that_a_late_ack_can_settle() {
    let mut q = queues();
    let a = q.send(1, "PUB jobs a UNIQUE u ID i");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 1 a"));
    assert_eq!(q.send(1, &format!("NACK jobs {a}")), "1");
    let b = q.send(1, "PUB jobs b UNIQUE u");
    assert_ne!(b, a, "the first consumer may still finish its work");
    assert_eq!(q.send(1, &format!("ACK jobs {a}@1")), "1");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{b} 1 b"));
    assert_eq!(q.send(1, "PUB jobs b UNIQUE u ID i"), a, "ID is checked first");
}

#[test]
fn a_unique_message_that_waits_for_another_group_keeps_its_place_among_its_key() {
    let mut q = queues();
    assert_eq!(q.send(9, "GROUPADD jobs audit"), "+OK");
    let first = q.send(9, "PUB jobs v1 KEY k UNIQUE u");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{first} 1 v1"));
    assert_eq!(q.send(1, &format!("ACK jobs {first}")), "1");
    let second = q.send(9, "PUB jobs v2 KEY k UNIQUE u");
    let third = q.send(9, "PUB jobs v3 KEY k");
    assert_eq!(fetched(&mut q, 1, "jobs"), "(nil)", "the second message comes first");
    q.send(2, "FETCH jobs GROUP audit");
    assert_eq!(q.send(2, &format!("ACK jobs {first} GROUP audit")), "1");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{second} 1 v2"));
    assert_eq!(q.send(1, &format!("ACK jobs {second}")), "1");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{third} 1 v3"));
}

#[test]
fn a_message_that_returns_again_and_again_does_not_starve_other_keys() {
    for (option, delay) in [("KEY a", 0), ("KEY a", 5), ("", 0), ("", 5)] {
        let mut q = queues();
        let returning = q.send(1, format!("PUB jobs a PRIORITY 7 {option}").trim_end());
        let other = q.send(1, "PUB jobs b KEY b PRIORITY 7");
        assert_eq!(fetched(&mut q, 1, "jobs"), format!("{returning} 1 a"));
        q.send(1, &format!("EXTEND jobs {returning} LEASE 5000"));
        assert_eq!(q.send(1, &format!("NACK jobs {returning} KEEP DELAY {delay}")), "1");
        q.advance(delay);
        assert_eq!(fetched(&mut q, 1, "jobs"), format!("{other} 1 b"), "{option}, {delay}");
        assert_eq!(fetched(&mut q, 1, "jobs"), format!("{returning} 2 a"));
    }
}
