//! Tests which deliveries count as failures when a node or a link fails.

use super::*;

fn queues_with_job() -> Script<Queues> {
    let mut q = queues();
    q.send(1, "QSET jobs MAXDELIVER 1 BACKOFF 1000");
    q.send(1, "PUB jobs a");
    q
}

#[test]
fn a_connection_that_its_node_ends_never_fails_a_job() {
    let mut q = queues_with_job();
    for attempt in 1..40 {
        assert_eq!(fetched(&mut q, 1, "jobs"), format!("2 {attempt} a"));
        q.event(|queues, ctx, out| queues.close(ctx, conn(1), EndedBy::Node, out));
    }
    fetched(&mut q, 1, "jobs");
    q.event(|queues, ctx, out| queues.close(ctx, conn(1), EndedBy::Client, out));
    assert_eq!(field(&mut q, "jobs.dlq", "messages"), "1");
}

#[test]
fn a_job_that_takes_its_node_down_becomes_a_dead_letter_in_the_end() {
    let mut q = queues_with_job();
    for attempt in 1..=17 {
        assert_eq!(fetched(&mut q, 1, "jobs"), format!("2 {attempt} a"));
        q.event(|queues, ctx, out| queues.end_session(ctx, NodeId(1), SessionId(1), out));
    }
    assert_eq!(field(&mut q, "jobs.dlq", "messages"), "1");
}

#[test]
fn a_push_that_may_have_been_lost_is_no_failure() {
    let mut q = queues_with_job();
    q.send(1, "SUB jobs LEASE 10");
    q.next_entry();
    q.event(|queues, ctx, _| queues.note_lost_pushes(ctx.at.index));
    q.advance(10);
    assert_eq!(q.take_output(), ["push 1: 2 1 a", "push 1: 2 2 a"]);
    q.advance(11);
    assert_eq!(field(&mut q, "jobs.dlq", "messages"), "1", "the second push has arrived");
}
