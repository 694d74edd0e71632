//! Tests consumer groups, PURGE and QDEL.

use super::*;

#[test]
fn every_group_gets_every_message() {
    let mut q = queues();
    let before = q.send(1, "PUB jobs before");
    assert_eq!(q.send(1, "GROUPADD jobs new"), "+OK");
    assert_eq!(q.send(1, "GROUPADD jobs all FROM START"), "+OK");
    assert_eq!(q.send(1, "GROUPADD jobs all FROM NOW"), "+OK", "an existing group does not change");
    let after = q.send(1, "PUB jobs after");
    assert_eq!(q.send(1, "FETCH jobs GROUP new COUNT 9"), format!("1) {after} 1 after"));
    let both = format!("1) {before} 1 before\n2) {after} 1 after");
    assert_eq!(q.send(1, "FETCH jobs GROUP all COUNT 9"), both);
    assert_eq!(q.send(1, "FETCH jobs GROUP default COUNT 9"), both);
    assert_eq!(q.send(1, &format!("ACK jobs {before} {after}")), "2");
    assert_eq!(q.send(1, &format!("ACK jobs {before} {after}")), "0", "each group settles a message once");
    assert_eq!(q.send(1, &format!("ACK jobs {after} GROUP new")), "1");
    assert_eq!(field(&mut q, "jobs", "messages"), "2", "one group still needs both messages");
    assert_eq!(q.send(1, &format!("ACK jobs {before} {after} GROUP all")), "2");
    assert_eq!(field(&mut q, "jobs", "messages"), "0");
}

#[test]
fn an_unknown_group_is_an_error() {
    let mut q = queues();
    for command in ["FETCH jobs GROUP g", "SUB jobs GROUP g", "ACK jobs 1 GROUP g", "NACK jobs 1 GROUP g"] {
        let reply = q.send(1, command);
        assert!(reply.starts_with("-NOGROUP") && reply.contains("GROUPADD jobs g"), "{reply}");
    }
    assert_eq!(q.send(1, "GROUPDEL jobs g"), "0");
    assert_eq!(q.send(1, "QINFO jobs"), "(nil)", "nothing was created");
    assert_eq!(q.send(1, "GROUPADD jobs g"), "+OK");
    assert_eq!(q.send(1, "GROUPDEL jobs default"), "1");
    assert!(q.send(1, "FETCH jobs").starts_with("-NOGROUP"));
}

#[test]
fn a_deleted_group_frees_its_messages() {
    let mut q = queues();
    q.send(1, "GROUPADD jobs slow");
    let ids: Vec<String> =
        (0..5).map(|n| q.send(1, &format!("PUB jobs m{n} PRIORITY {}", 3 + n % 2))).collect();
    q.send(1, "FETCH jobs COUNT 9");
    q.send(1, &format!("ACK jobs {}", ids.join(" ")));
    q.send(2, "FETCH jobs GROUP slow COUNT 2");
    q.send(3, "SUB jobs GROUP slow PREFETCH 1");
    assert_eq!(field(&mut q, "jobs", "messages"), "5");
    assert_eq!(q.send(1, "GROUPDEL jobs slow"), "1");
    q.advance(1);
    assert_eq!(q.state.store().ids().len(), 0);
    assert_eq!(q.send(1, "QINFO jobs"), "(nil)");
}

#[test]
fn the_last_group_may_be_deleted() {
    let mut q = queues();
    q.send(1, "GROUPADD jobs g");
    q.send(1, "GROUPDEL jobs default");
    q.send(1, "GROUPDEL jobs g");
    q.advance(1);
    assert!(!q.send(1, "PUB jobs a").starts_with('-'));
    assert_eq!(q.state.store().ids().len(), 0, "no group needs the message");
    assert_eq!(q.send(1, "GROUPADD jobs default"), "+OK");
    let b = q.send(1, "PUB jobs b");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{b} 1 b"));
}

#[test]
fn purge_deletes_all_messages_but_no_consumers() {
    let mut q = queues();
    q.send(1, "GROUPADD jobs g");
    q.send(1, "QSET jobs LEASE 500");
    for option in ["", " KEY k", " DELAY 10", " UNIQUE u", " TTL 50"] {
        q.send(1, &format!("PUB jobs m{option}"));
    }
    let taken = fetched(&mut q, 1, "jobs");
    q.send(2, "SUB jobs GROUP g PREFETCH 1");
    q.send(1, "PUB jobs next UNIQUE u");
    assert_eq!(q.send(1, "PURGE jobs"), "5");
    q.take_output();
    assert_eq!(field(&mut q, "jobs", "messages"), "0");
    let id = taken.split(' ').next().unwrap();
    assert_eq!(q.send(1, &format!("ACK jobs {id}")), "0");
    q.advance(100);
    assert_eq!(q.state.store().ids().len(), 0);
    let a = q.send(1, "PUB jobs a UNIQUE u");
    assert_eq!(q.take_output(), [format!("push 2: {a} 1 a")], "subscriptions stay");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 1 a"));
    assert_eq!(field(&mut q, "jobs", "lease"), "500");
    assert_eq!(q.send(1, "PURGE other"), "0");
}

#[test]
fn qdel_deletes_messages_settings_and_groups() {
    let mut q = queues();
    q.send(1, "GROUPADD jobs g");
    q.send(1, "QSET jobs LEASE 500 KEYLIMIT 7");
    q.send(1, "PUB jobs a");
    assert_eq!(q.send(2, "FETCH jobs GROUP g BLOCK 1000 COUNT 1").lines().count(), 1);
    assert_eq!(q.send(2, "FETCH jobs GROUP g BLOCK 1000"), "");
    assert_eq!(q.send(1, "QDEL jobs"), "1");
    assert!(q.take_output()[0].starts_with("2: -NOGROUP"));
    q.advance(1);
    assert_eq!(q.send(1, "QINFO jobs"), "(nil)");
    assert_eq!(q.send(1, "QDEL jobs"), "0");
}

#[test]
fn a_topic_without_settings_and_groups_can_be_deleted() {
    let mut q = queues();
    q.send(1, "PUB jobs a");
    assert_eq!(q.send(1, "QDEL jobs"), "1");
    assert_eq!(q.send(1, "QINFO jobs"), "(nil)");
    q.send(1, "PUB jobs a");
    assert_eq!(q.send(1, "PURGE jobs"), "1");
    assert_eq!(q.send(1, "QINFO jobs"), "(nil)");
}

#[test]
fn a_group_from_the_start_gets_messages_with_keys_too() {
    let mut q = queues();
    let a = q.send(1, "PUB jobs a KEY k");
    let b = q.send(1, "PUB jobs b KEY k");
    q.send(1, "FETCH jobs");
    assert_eq!(q.send(1, "GROUPADD jobs g FROM START"), "+OK");
    assert_eq!(q.send(1, "FETCH jobs GROUP g COUNT 9"), format!("1) {a} 1 a"));
    q.send(1, &format!("ACK jobs {a} GROUP g"));
    assert_eq!(q.send(1, "FETCH jobs GROUP g COUNT 9"), format!("1) {b} 1 b"));
}

#[test]
fn a_new_group_gets_neither_deleted_nor_redriven_messages() {
    let mut q = queues();
    for n in 0..3000 {
        q.send_unchecked(1, &format!("PUB jobs m{n} PRIORITY {}", 4 + n % 2));
    }
    assert_eq!(q.send(1, "GROUPDEL jobs default"), "1");
    assert_eq!(q.send(1, "GROUPADD jobs new FROM START"), "+OK");
    assert_eq!(q.send(1, "FETCH jobs GROUP new"), "(nil)", "the last group is deleted with its messages");

    let id = q.send(1, "PUB mails m");
    q.send(1, "FETCH mails");
    assert_eq!(q.send(1, &format!("NACK mails {id} DEAD")), "1");
    assert_eq!(q.send(1, "REDRIVE mails.dlq"), "1");
    assert_eq!(q.send(1, "GROUPADD mails audit FROM START"), "+OK");
    assert_eq!(q.send(1, "FETCH mails GROUP audit"), "(nil)", "a redriven message belongs to one group");
    assert!(q.send(1, "FETCH mails").ends_with(" 1 m"));
}

#[test]
fn a_new_group_does_not_get_a_unique_message_that_waited_before_it() {
    let mut q = queues();
    let first = q.send(1, "PUB jobs a UNIQUE u");
    q.send(1, "FETCH jobs");
    let second = q.send(1, "PUB jobs b UNIQUE u");
    q.send(1, "GROUPADD jobs audit FROM NOW");
    assert_eq!(q.send(1, &format!("ACK jobs {first}")), "1");
    assert_eq!(q.send(1, "FETCH jobs GROUP audit"), "(nil)");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{second} 1 b"));

    let third = q.send(1, "PUB jobs c UNIQUE u");
    q.send(1, "GROUPADD jobs late FROM NOW");
    assert_eq!(q.send(1, "PUB jobs d UNIQUE u"), third);
    assert_eq!(q.send(1, &format!("ACK jobs {second}")), "1");
    assert_eq!(
        q.send(1, "FETCH jobs GROUP late"),
        format!("1) {third} 1 c"),
        "the group exists at the last PUB"
    );
}

#[test]
fn a_purged_unique_message_does_not_come_back() {
    let mut q = queues();
    for n in 0..100 {
        q.send(1, &format!("PUB jobs m{n} KEY k"));
    }
    q.send(1, "PUB jobs a UNIQUE u");
    q.send(1, "FETCH jobs COUNT 9");
    let waiting = q.send(1, "PUB jobs b UNIQUE u ID x");
    q.send(1, "PURGE jobs");
    assert_eq!(q.send(1, "PUB jobs b UNIQUE u ID x"), waiting, "the publisher repeats its command");
    for _ in 0..10 {
        q.advance(1);
    }
    assert_ne!(q.send(1, "PUB jobs c UNIQUE u"), waiting);
    assert!(fetched(&mut q, 1, "jobs").ends_with(" c"));
}

#[test]
fn a_group_that_is_added_again_repeats_no_number_of_a_delivery() {
    for option in ["", " KEY k"] {
        let mut q = queues();
        q.send(1, "GROUPADD jobs g");
        let old = q.send(1, &format!("PUB jobs old{option}"));
        for attempt in [1, 3, 5] {
            assert_eq!(q.send(1, "FETCH jobs GROUP g"), format!("1) {old} {attempt} old"));
            assert_eq!(q.send(1, &format!("NACK jobs {old} GROUP g KEEP")), "1");
            assert_eq!(q.send(1, "FETCH jobs GROUP g"), format!("1) {old} {} old", attempt + 1));
            assert_eq!(q.send(1, "GROUPDEL jobs g"), "1");
            assert_eq!(q.send(1, "GROUPADD jobs g FROM START"), "+OK");
        }
        let new = q.send(1, "PUB jobs new");
        assert_eq!(q.send(2, "FETCH jobs GROUP g COUNT 2"), format!("1) {old} 7 old\n2) {new} 1 new"));
        assert_eq!(q.send(1, &format!("ACK jobs {old}@1 {old}@6 GROUP g")), "0");
        assert_eq!(fetched(&mut q, 1, "jobs"), format!("{old} 1 old"), "older groups are not affected");
    }
}
