//! Tests the subscriptions of a connection: their limits, and messages that may have been lost.

use super::*;

#[test]
fn a_subscriber_need_not_answer_messages_that_may_have_been_lost() {
    let mut q = queues();
    assert_eq!(q.send(1, "SUB jobs PREFETCH 1 LEASE 100"), "+OK");
    let id = q.send(9, "PUB jobs m");
    assert_eq!(q.take_output(), [format!("push 1: {id} 1 m")]);
    q.event(|queues, ctx, _| queues.note_lost_pushes(ctx.at.index + 1));
    q.advance(101);
    assert_eq!(q.take_output(), [format!("push 1: {id} 2 m")], "the first delivery may have been lost");
    q.event(|queues, ctx, _| queues.note_lost_pushes(ctx.at.index));
    q.advance(101);
    assert_eq!(q.take_output(), [""; 0], "the client has got the second one, and has not answered it");
    // The failure may have been noticed only after the lease.
    q.event(|queues, ctx, _| queues.note_lost_pushes(ctx.at.index + 1));
    q.advance(0);
    assert_eq!(q.take_output(), [format!("push 1: {id} 3 m")]);
}

#[test]
fn the_unsettled_messages_of_all_subscriptions_of_a_connection_are_limited_together() {
    let mut q = queues();
    let topics = ["a", "b", "c"];
    let body = "m".repeat(FETCH_BYTES_MAX / 2);
    let ids = topics.map(|topic| q.send(9, &format!("PUB {topic} {body}")));
    for topic in topics {
        q.next_entry();
        assert_eq!(q.send(1, &format!("SUB {topic}")), "+OK");
    }
    assert_eq!(q.take_output().len(), 2, "the third message would exceed the limit");
    assert_eq!(q.send(1, &format!("ACK a {}", ids[0])), "1");
    assert_eq!(q.take_output(), [format!("push 1: {} 1 {body}", ids[2])]);
}

#[test]
fn while_a_consumer_extends_a_message_its_later_messages_do_not_expire() {
    let mut q = queues();
    assert_eq!(q.send(1, "SUB jobs PREFETCH 3 LEASE 1000"), "+OK");
    let ids: Vec<String> = (0..3).map(|n| q.send(9, &format!("PUB jobs m{n}"))).collect();
    q.advance(900);
    assert_eq!(q.send(1, &format!("EXTEND jobs {} LEASE 5000", ids[0])), "5000");
    q.advance(4900);
    assert_eq!(fetched(&mut q, 2, "jobs"), "(nil)");
    assert_eq!(q.send(1, &format!("ACK jobs {}", ids[0])), "1");
    q.advance(900);
    assert_eq!(fetched(&mut q, 2, "jobs"), "(nil)", "the other leases began again");
    q.advance(200);
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m1", ids[1]));
}

#[test]
fn an_answer_restarts_the_leases_of_all_topics_of_the_consumer() {
    let mut q = queues();
    for topic in ["a", "b"] {
        assert_eq!(q.send(1, &format!("SUB {topic} LEASE 1000")), "+OK");
    }
    let ids: Vec<String> = (0..3).map(|n| q.send(9, &format!("PUB a m{n}"))).collect();
    let last = q.send(9, "PUB b m3");
    for id in ids {
        q.advance(900);
        assert_eq!(q.send(1, &format!("ACK a {id}")), "1");
    }
    q.advance(900);
    assert_eq!(q.send(1, &format!("ACK b {last}")), "1", "the consumer could not begin with it before");
}

#[test]
fn a_late_ack_restarts_the_leases_of_the_other_messages() {
    let mut q = queues();
    let ids: Vec<String> = (0..2).map(|n| q.send(9, &format!("PUB jobs m{n}"))).collect();
    q.send(1, "FETCH jobs LEASE 1000");
    q.advance(900);
    q.send(1, "FETCH jobs LEASE 1000");
    q.advance(600);
    assert_eq!(q.send(1, &format!("ACK jobs {}", ids[0])), "1");
    q.advance(900);
    assert_eq!(fetched(&mut q, 2, "jobs"), "(nil)");
    q.advance(100);
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m1", ids[1]));
}

#[test]
fn several_workers_can_share_a_connection_with_thousands_of_messages() {
    let mut q = queues();
    let ids: Vec<String> = (0..3000).map(|n| q.send_unchecked(9, &format!("PUB jobs m{n}"))).collect();
    for _ in 0..3 {
        q.send(1, "FETCH jobs COUNT 1000 LEASE 1000");
    }
    // One worker processes every tenth message. Another one begins with the last message.
    for n in 1..270 {
        q.advance(9);
        assert_eq!(q.send_unchecked(1, &format!("ACK jobs {}", ids[10 * n])), "1");
        q.send_unchecked(1, &format!("ACK jobs {}", ids[2999 - n]));
    }
    // Now it is 2421. The leases of the first 10 messages have ended at 1000. The answer to message
    // 10 n came at 9 n, and the leases of the 9 messages behind it end 1000 ms later, or a little
    // earlier, because not all of these answers are stored.
    let ready: usize = field(&mut q, "jobs", "ready").parse().unwrap();
    let exact = 10 + 157 * 9;
    assert!((exact..exact + 90).contains(&ready), "{ready}");
}

#[test]
fn an_extended_lease_delays_only_the_deliveries_that_existed_then() {
    let mut q = queues();
    let ids: Vec<String> = (0..4).map(|n| q.send(9, &format!("PUB jobs m{n}"))).collect();
    q.send(1, "FETCH jobs COUNT 3 LEASE 1000");
    assert_eq!(q.send(1, &format!("EXTEND jobs {} LEASE 9000", ids[1])), "9000");
    q.next_entry();
    q.send(1, "FETCH jobs LEASE 1000");
    assert_eq!(q.send(1, &format!("ACK jobs {}", ids[0])), "1");
    q.advance(1000);
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m3", ids[3]));
    q.advance(7990);
    assert_eq!(fetched(&mut q, 2, "jobs"), "(nil)", "the consumer may still process m1");
    q.advance(10);
    assert_eq!(field(&mut q, "jobs", "ready"), "2");
}

#[test]
fn a_message_stays_leased_while_the_one_before_it_is_extended_several_times() {
    let mut q = queues();
    let ids: Vec<String> = (0..2).map(|n| q.send(9, &format!("PUB jobs m{n}"))).collect();
    q.send(1, "FETCH jobs COUNT 2 LEASE 500");
    for _ in 0..4 {
        q.next_entry();
        assert_eq!(q.send(1, &format!("EXTEND jobs {} LEASE 3000", ids[0])), "3000");
        q.advance(2900);
        assert_eq!(fetched(&mut q, 2, "jobs"), "(nil)");
    }
    assert_eq!(q.send(1, &format!("ACK jobs {}", ids[0])), "1");
    q.advance(500);
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m1", ids[1]));
}

#[test]
fn every_extension_protects_the_deliveries_behind_it() {
    let mut q = queues();
    let ids: Vec<String> = (0..4).map(|n| q.send(9, &format!("PUB jobs m{n}"))).collect();
    q.send(1, "FETCH jobs COUNT 4 LEASE 500");
    assert_eq!(q.send(1, &format!("EXTEND jobs {} LEASE 9000", ids[2])), "9000");
    assert_eq!(q.send(1, &format!("EXTEND jobs {} LEASE 3000", ids[0])), "3000");
    q.advance(2900);
    assert_eq!(fetched(&mut q, 2, "jobs"), "(nil)");
    q.advance(100);
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m0", ids[0]));
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m1", ids[1]));
    assert_eq!(fetched(&mut q, 2, "jobs"), "(nil)", "the extension of m2 also protects m3");
    q.advance(6000);
    assert_eq!(field(&mut q, "jobs", "ready"), "2");
}

#[test]
fn only_the_answer_to_an_extended_delivery_ends_its_protection() {
    let mut q = queues();
    let ids: Vec<String> = (0..5).map(|n| q.send(9, &format!("PUB jobs m{n}"))).collect();
    q.send(1, "FETCH jobs COUNT 5 LEASE 500");
    for (at, lease) in [(2, 9000), (0, 9500)] {
        assert_eq!(q.send(1, &format!("EXTEND jobs {} LEASE {lease}", ids[at])), lease.to_string());
    }
    assert_eq!(q.send(1, &format!("ACK jobs {}", ids[0])), "1");
    q.advance(501);
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m1", ids[1]), "its worker hangs");
    assert_eq!(fetched(&mut q, 2, "jobs"), "(nil)", "the worker of m2 still needs time");
    assert_eq!(q.send(1, &format!("ACK jobs {}@1 {}", ids[1], ids[2])), "1", "m1 was delivered again");
    q.advance(499);
    assert_eq!(fetched(&mut q, 2, "jobs"), "(nil)");
    q.advance(2);
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m3", ids[3]));
}

#[test]
fn an_extended_lease_does_not_delay_an_earlier_delivery() {
    let mut q = queues();
    let ids: Vec<String> = (0..4).map(|n| q.send(9, &format!("PUB jobs m{n}"))).collect();
    q.send(1, "FETCH jobs COUNT 4 LEASE 1000");
    assert_eq!(q.send(1, &format!("EXTEND jobs {} LEASE 9000", ids[2])), "9000");
    assert_eq!(q.send(1, &format!("ACK jobs {}", ids[0])), "1");
    q.advance(1001);
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m1", ids[1]), "its worker hangs");
}

#[test]
fn a_message_whose_consumer_has_died_waits_for_its_backoff() {
    let mut q = queues();
    q.send(1, "QSET jobs BACKOFF 5000");
    let ids: Vec<String> = (0..2).map(|n| q.send(9, &format!("PUB jobs m{n}"))).collect();
    q.send(1, "FETCH jobs COUNT 2");
    q.event(|queues, ctx, out| queues.close(ctx, conn(1), EndedBy::Client, out));
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m1", ids[1]), "the consumer had not begun with it");
    assert_eq!(fetched(&mut q, 2, "jobs"), "(nil)");
    q.advance(5000);
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m0", ids[0]));
}

#[test]
fn a_connection_that_is_released_in_several_steps_has_one_failure() {
    let mut q = queues();
    q.send(1, "QSET jobs MAXDELIVER 1");
    for n in 0..1000 {
        q.send(9, &format!("PUB jobs m{n}"));
    }
    q.send(1, "FETCH jobs COUNT 1000");
    let mut steps = 0;
    while steps == 0 || q.state.is_disconnecting(conn(1)) {
        q.event(|queues, ctx, out| queues.close(ctx, conn(1), EndedBy::Client, out));
        steps += 1;
    }
    assert!(steps > 1, "RESET repeats the command until everything is released");
    assert_eq!(field(&mut q, "jobs.dlq", "messages"), "1");
}
