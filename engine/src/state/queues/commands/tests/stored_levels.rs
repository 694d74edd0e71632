//! Tests rules that only stored logs still use, where the recorded logs do not reach their limits.

use quorate_protocol::feature_level::FeatureLevel;

use super::*;

/// Returns a shard at this level, and a leased job with so many steps.
fn job_with_steps(level: u16, steps: usize) -> (Script<Queues>, String) {
    let mut q = queues();
    q.ctx.level = FeatureLevel(level);
    let job = q.send(1, "PUB t job");
    q.send(1, "FETCH t LEASE 3600000 DETACHED");
    (0..steps).for_each(|n| assert_eq!(q.send_unchecked(1, &format!("QSTEP t {job}@1 s{n} v")), "1"));
    (q, job)
}

fn receives(q: &mut Script<Queues>, job: &str, name: &str) -> bool {
    q.send(1, &format!("QWAIT t {job}@1 INBOX {name}")).contains("value: v")
}

#[test]
fn at_level_7_a_send_leaves_room_for_the_receives_and_a_close_which_no_limit_refuses_later() {
    let (mut q, job) = job_with_steps(7, 9994);
    let sent = ["m1", "m2", "m3"].map(|name| q.send(1, &format!("QSIGNAL t {job} {name} v INBOX")));
    assert_eq!(sent[..2], ["1", "1"]);
    assert!(sent[2].contains("no room to receive another message"), "{}", sent[2]);
    let stored = (0..5).filter(|n| q.send(1, &format!("QSTEP t {job}@1 more{n} v")) == "1").count();
    assert_eq!(stored, 4);
    assert!(receives(&mut q, &job, "r1") && receives(&mut q, &job, "r2"));
    assert!(q.send(1, &format!("QWAIT t {job}@1 INBOX r3")).starts_with("-TOOBIG"));
    assert!(q.send(1, &format!("QWAIT t {job}@1 INBOX r3 CLOSE")).contains("closed: 1"));
}

#[test]
fn the_messages_that_level_6_has_accepted_without_room_can_be_received_after_the_rise() {
    let (mut q, job) = job_with_steps(6, 9998);
    for name in ["m1", "m2"] {
        assert_eq!(q.send(1, &format!("QSIGNAL t {job} {name} v INBOX")), "1");
    }
    assert!(q.send(1, &format!("QWAIT t {job}@1 INBOX r1")).starts_with("-TOOBIG"));
    q.ctx.level = FeatureLevel::FLOOR;
    assert!(receives(&mut q, &job, "r1") && receives(&mut q, &job, "r2"));
}

#[test]
fn a_name_of_level_8_gets_its_tenant_from_the_job_or_its_event() {
    let mut q = queues();
    q.ctx.level = FeatureLevel(8);
    q.send(1, "QSET h HISTORY 10 60000");
    let jobs = ["h", "t"].map(|topic| {
        let job = q.send(1, &format!("PUB {topic} job NAME x TENANT a"));
        assert_eq!(q.send(1, &format!("PUB {topic} job NAME x TENANT b")), job);
        job
    });
    q.ctx.level = FeatureLevel::NEWEST;
    for (topic, job) in ["h", "t"].into_iter().zip(jobs) {
        let [own, other] = ["a", "b"].map(|tenant| format!("PUB {topic} job NAME x TENANT {tenant}"));
        assert!(q.send(1, &other).contains("another tenant"));
        q.send(1, &format!("FETCH {topic}"));
        assert_eq!(q.send(1, &format!("ACK {topic} {job}")), "1");
        assert_eq!(q.send(1, &own), job);
        // Without an event, nothing tells this from a repeated request, which must not fail.
        assert_eq!(q.send(1, &other).contains("another tenant"), topic == "h");
    }
}

#[test]
fn at_level_8_unread_messages_go_and_redrive_runs_each_child() {
    let (mut q, job) = job_with_steps(8, 0);
    catch_dead_child(&mut q, &job);
    assert!(!q.send(1, &format!("QWAIT t {job}@1 CHILDREN a")).contains("body_crc"));
    assert_eq!(q.send(1, "REDRIVE c.dlq"), "1");
    q.send(1, &format!("QSIGNAL t {job} m v INBOX"));
    assert_eq!(q.send(1, &format!("ACK t {job}")), "1");
    assert_eq!(q.send(1, "FETCH t.dlq"), "(nil)");
}

#[test]
fn a_failure_that_a_parent_has_stored_at_level_8_keeps_its_child_from_redrive() {
    let (mut q, job) = job_with_steps(8, 0);
    catch_dead_child(&mut q, &job);
    q.ctx.level = FeatureLevel::NEWEST;
    assert_eq!(q.send(1, "REDRIVE c.dlq"), "0");
}

fn catch_dead_child(q: &mut Script<Queues>, job: &str) {
    let child = q.send(1, &format!("PUB c x PARENT t {job}@1 a"));
    q.send(1, "FETCH c");
    assert_eq!(q.send(1, &format!("NACK c {child} DEAD")), "1");
    assert_eq!(q.send(1, &format!("QSTEP t {job}@1 a error:")), "1");
}
