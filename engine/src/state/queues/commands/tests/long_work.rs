//! Tests that the work of one command does not grow with the number of messages that a consumer
//! has. Otherwise the command would delay all other clients.

use super::*;
use crate::state::outcome::Outcome;

/// Applies a command without the checks of `Script`, which take long if there are many messages.
fn apply(queues: &mut Queues, ctx: &mut Ctx, counter: u64, line: &str) -> Outcomes {
    let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_string())).collect();
    let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is not a command for the shard") };
    ctx.at.index += 1;
    let requester = Requester { conn: conn(counter), request: 1, client: None };
    let mut out = Outcomes::new();
    queues.apply(ctx, &requester, op, &mut out);
    out
}

/// Returns a shard on which 20 clients have each left 1000 deliveries unanswered.
fn silent_subscribers() -> (Queues, Ctx) {
    let (mut queues, mut ctx) =
        (Queues::new(1), Ctx { at: LogPos { index: 0, offset: 0 }, time: 0, level: FeatureLevel::NEWEST });
    for client in 1..=20 {
        apply(&mut queues, &mut ctx, client, "SUB jobs PREFETCH 1000 LEASE 10");
    }
    for _ in 0..20_000 {
        apply(&mut queues, &mut ctx, 99, "PUB jobs m");
    }
    ctx.time = 100;
    queues.expire(&ctx, CLOCK, |_| true, &mut WorkBudget::endless(), &mut Outcomes::new());
    assert_eq!(queues.rows(TableId::Unanswered), 20_000);
    (queues, ctx)
}

/// Applies log entries without commands until nothing is left to do. Checks that each of them
/// removes only a limited number of unanswered deliveries.
fn finish(queues: &mut Queues, ctx: &mut Ctx) {
    while queues.view().next_deadline(CLOCK) == Some(0) {
        let before = queues.rows(TableId::Unanswered);
        ctx.at.index += 1;
        queues.expire(ctx, CLOCK, |_| true, &mut WorkBudget::of_entry(0, 0), &mut Outcomes::new());
        assert!(before - queues.rows(TableId::Unanswered) <= 2048);
    }
    queues.check();
}

#[test]
fn purge_leaves_unanswered_deliveries_to_later_log_entries() {
    let (mut queues, mut ctx) = silent_subscribers();
    apply(&mut queues, &mut ctx, 99, "PURGE jobs");
    queues.check();
    assert!(queues.rows(TableId::Unanswered) > 19_000);
    finish(&mut queues, &mut ctx);
    assert_eq!(queues.rows(TableId::Unanswered), 20, "each client must still answer one delivery");
    assert_eq!(apply(&mut queues, &mut ctx, 99, "PUB jobs m").len(), 1, "no client gets the message");
    let (client, group) = queues.consumers.subscriptions().first_of_conns(conn(1)..=conn(1)).unwrap();
    let (_, (id, attempt)) = queues.consumers.subscriptions().unanswered_of((group, client)).next().unwrap();
    let out = apply(&mut queues, &mut ctx, client.conn_number, &format!("ACK jobs {id}@{attempt}"));
    assert_eq!(out.len(), 2, "the client gets the message after its answer");
    apply(&mut queues, &mut ctx, 99, "QDEL jobs");
    finish(&mut queues, &mut ctx);
}

#[test]
fn closed_connections_leave_unanswered_deliveries_to_later_log_entries() {
    let (mut queues, mut ctx) = silent_subscribers();
    let mut out = Outcomes::new();
    for client in 1..=20 {
        queues.close(&ctx, conn(client), EndedBy::Client, &mut out);
    }
    queues.check();
    assert!(queues.rows(TableId::Unanswered) > 15_000);
    finish(&mut queues, &mut ctx);
    assert!(queues.rows(TableId::Unanswered) == 0 && queues.consumers.subscriptions().is_empty());
    assert!(out.is_empty(), "no closed connection gets a message");
}

#[test]
fn after_a_change_of_the_leader_each_log_entry_delivers_a_part_of_the_messages() {
    let (mut queues, mut ctx) = silent_subscribers();
    queues.note_lost_pushes(ctx.at.index + 1);
    assert_eq!(queues.rows(TableId::Unanswered), 0);
    let mut delivered = 0;
    while queues.view().next_deadline(CLOCK) == Some(0) {
        let mut out = Outcomes::new();
        ctx.at.index += 1;
        queues.expire(&ctx, CLOCK, |_| true, &mut WorkBudget::of_entry(0, 0), &mut out);
        assert!(out.len() <= 1024);
        delivered += out.len();
        let out = apply(&mut queues, &mut ctx, 99, "PUB jobs m");
        assert!(out.len() <= 3, "a reply, and few of the deliveries");
        delivered += out.len() - 1;
    }
    assert_eq!(delivered, 20_000);
    queues.check();
}

#[test]
fn peek_does_not_read_the_deliveries_that_consumers_have() {
    let (mut queues, mut ctx) =
        (Queues::new(1), Ctx { at: LogPos { index: 0, offset: 0 }, time: 0, level: FeatureLevel::NEWEST });
    for _ in 0..1000 {
        apply(&mut queues, &mut ctx, 99, "PUB jobs m");
    }
    for _ in 0..10 {
        apply(&mut queues, &mut ctx, 1, "FETCH jobs COUNT 100");
    }
    let last = queues.deliveries.iter().last().unwrap().0;
    apply(&mut queues, &mut ctx, 1, &format!("NACK jobs {}", last.id));
    queues.check();
    // If PEEK searched for the returned message among the rows, then it would not find it now.
    queues.table(TableId::Deliveries).unwrap().clear();
    let out = apply(&mut queues, &mut ctx, 99, "PEEK jobs");
    let Outcome::Reply { reply: Reply::Array(messages), .. } = &out[0] else { panic!("{out:?}") };
    assert_eq!(messages.len(), 1);
}

#[test]
fn a_lower_maxdeliver_leaves_most_messages_to_later_log_entries() {
    let (mut queues, mut ctx) = silent_subscribers();
    // Each message has failed once. With a pause, no attempt to deliver it can move it.
    let waiting: Vec<DeliveryKey> = queues.deliveries.iter().map(|(key, _)| key).collect();
    for key in waiting {
        queues.change_delivery(key, |delivery| delivery.state = MessageState::Delayed(1_000_000));
    }
    apply(&mut queues, &mut ctx, 99, "QSET jobs MAXDELIVER 1");
    assert!((1..100).contains(&queues.stored("jobs.dlq")));
    finish(&mut queues, &mut ctx);
    assert_eq!(queues.stored("jobs.dlq"), 20_000);
}

#[test]
fn messages_that_must_become_dead_letters_are_neither_delivered_nor_moved_after_purge() {
    let (mut queues, mut ctx) = silent_subscribers();
    // At later levels, PURGE waits for the moves.
    ctx.level = FeatureLevel::FIRST;
    apply(&mut queues, &mut ctx, 99, "QSET jobs MAXDELIVER 1");
    let before = queues.stored("jobs.dlq");
    let fetched = apply(&mut queues, &mut ctx, 99, "FETCH jobs");
    assert!(matches!(fetched[..], [Outcome::Reply { reply: Reply::Nil, .. }]));
    assert_eq!(queues.stored("jobs.dlq"), before + 1000, "one log entry moves a limited number");
    apply(&mut queues, &mut ctx, 99, "PURGE jobs");
    finish(&mut queues, &mut ctx);
    assert_eq!(queues.stored("jobs.dlq"), before + 1000);
}
