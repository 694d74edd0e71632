//! Tests the limits of histories and of the option CHILDREN, their rights, and events in files.

use quorate_protocol::acl::NamePattern;
use quorate_protocol::limits::{ENTRY_VALUE_MAX, EVENT_MESSAGE_BYTES_MAX};
use quorate_protocol::op::{DeadLetterRights, HistoryLimits, TimeRange};
use quorate_protocol::peer::HistorySize;

use super::files::move_to_files;
use super::*;
use crate::state::activity::DropCause;
use crate::state::outcome::Outcome;
use crate::state::test_commands::text;

fn values(reply: &str, name: &str) -> Vec<String> {
    quorate_transcript::field(reply, name).lines().map(String::from).collect()
}

fn bodies(q: &mut Script<Queues>, topic: &str) -> Vec<String> {
    values(&q.send(1, &format!("QHISTORY {topic}")), "body")
}

fn add_events(q: &mut Script<Queues>, topic: &str, count: usize) {
    for n in 0..count {
        let id = q.send_unchecked(1, &format!("PUB {topic} m{n} NAME n{n}"));
        q.send_unchecked(1, &format!("QREMOVE {topic} {id} FORGET"));
    }
}

/// Publishes a job and fetches it.
fn running(q: &mut Script<Queues>, topic: &str, rest: &str) -> String {
    let id = q.send_unchecked(1, &format!("PUB {topic} {rest}"));
    q.send_unchecked(1, &format!("FETCH {topic}"));
    id
}

/// Sends a command for a user who has rights only to these topics.
fn send_with_rights(q: &mut Script<Queues>, topics: &[&str], line: &str) -> String {
    let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_string())).collect();
    let Ok(Command::Op(mut op)) = parse(&words) else { panic!("{line} is valid") };
    let pattern = |topic: &&str| NamePattern { text: (*topic).to_string(), is_prefix: false };
    let rights = DeadLetterRights(Some(topics.iter().map(pattern).collect()));
    match &mut op {
        Op::ListEvents(op) => op.rights = rights,
        Op::RemoveJobs(op) | Op::RetryJobs(op) => op.rights = rights,
        _ => panic!("{line} has no rights"),
    }
    let mut out = Outcomes::new();
    q.next_entry();
    q.state.apply(&q.ctx, &Requester { conn: conn(1), request: 0, client: None }, op, &mut out);
    let Some(Outcome::Reply { reply, .. }) = out.last() else { panic!("{line} has no reply") };
    text(reply)
}

#[test]
fn events_in_files_are_found_and_dropped_like_those_in_memory() {
    let mut q = queues();
    q.send(1, "QSET t HISTORY 30 60000");
    q.send(1, "PUB t stays");
    add_events(&mut q, "t", 25);
    q.event(|queues, _, _| move_to_files(queues, 1));
    add_events(&mut q, "t", 10);
    assert_eq!(values(&q.send(1, "QHISTORY t NAME n7"), "body"), ["m7", "m7"]);
    assert_eq!(values(&q.send(1, "QHISTORY t NAME n4"), "body"), ["m4"], "the older one is dropped");
    assert_eq!((q.state.view().items(), q.state.message_count()), (1, 1), "events are no messages");
    q.send(1, "QSET t HISTORY OFF");
    q.advance(1);
    assert_eq!((q.state.store().len(), q.state.rows(TableId::Histories)), (1, 0));
    assert_eq!(q.state.view().history_size(), HistorySize::default());
}

#[test]
fn an_event_leaves_out_a_long_message_and_has_only_the_first_entries() {
    let mut q = queues();
    q.send(1, "QSET t HISTORY 9 60000");
    let id = running(&mut q, "t", &format!("{} TENANT acme", "x".repeat(EVENT_MESSAGE_BYTES_MAX + 1)));
    q.send_unchecked(1, &format!("QSIGNAL t {id} early yes"));
    for n in 100..200 {
        q.send_unchecked(1, &format!("QSTEP t {id}@1 s{n} {}", "v".repeat(5000)));
    }
    move_to_files(&mut q.state, 1);
    assert_eq!(q.send_unchecked(1, &format!("ACK t {id}")), "1");
    assert_eq!(q.state.store().newest_read_file(), 0, "the message was not read");
    let event = q.send(1, "QHISTORY t TENANT acme");
    assert_eq!([values(&event, "body"), values(&event, "steps")], [["(nil)"], ["101"]]);
    assert_eq!(values(&event, "kind"), ["step"; 59]);
    assert_eq!(values(&event, "size")[..2], ["16385", "5000"]);
    assert_eq!(values(&event, "value")[0].len(), 1024);
}

#[test]
fn the_longest_history_loses_its_oldest_events_and_the_log_has_their_sum() {
    let mut q = queues();
    for (topic, count) in [("long", 6), ("short", 2)] {
        q.send(1, &format!("QSET {topic} HISTORY 9 60000"));
        add_events(&mut q, topic, count);
    }
    let one = q.state.view().history_size().memory_bytes / 8;
    let drop = |q: &mut Script<Queues>, memory_bytes, disk_bytes, expected| {
        let size = q.state.view().history_size();
        let kept = HistorySize {
            memory_bytes: size.memory_bytes.saturating_sub(memory_bytes),
            disk_bytes: size.disk_bytes.saturating_sub(disk_bytes),
        };
        q.event(|queues, ctx, out| assert_eq!(queues.drop_events(ctx, kept, out), expected));
    };
    drop(&mut q, 2 * one + 1, 0, 3);
    assert_eq!([bodies(&mut q, "long").join(" "), bodies(&mut q, "short").join(" ")], ["m5 m4 m3", "m1 m0"]);
    assert!(
        matches!(&q.take_output()[..], [line] if line.contains("3 history events") && line.contains("\"long\""))
    );
    drop(&mut q, 0, 1, 1);
    drop(&mut q, 0, u64::MAX, 4);
    assert_eq!(q.take_output(), [""; 0]);
    q.advance(10_000);
    assert!(matches!(&q.take_output()[..], [line] if line.contains("5 history events")));
    assert_eq!(q.state.take_counts().dropped[DropCause::HistoryRoom as usize], 8);
}

#[test]
fn a_long_history_is_removed_by_many_log_entries() {
    let mut q = queues();
    q.send(1, "QSET t HISTORY 5000 60000");
    add_events(&mut q, "t", 3000);
    q.send_unchecked(1, "QDEL t");
    let mut entries = 0;
    while q.state.view().next_deadline(CLOCK).is_some() {
        q.next_entry();
        Queues::expire(
            &mut q.state,
            &q.ctx,
            CLOCK,
            |_| true,
            &mut WorkBudget::of_entry(0, 0),
            &mut Outcomes::new(),
        );
        entries += 1;
    }
    assert_eq!((entries, q.state.store().len()), (6, 0));
}

#[test]
fn the_copy_of_a_dead_letter_needs_the_right_to_its_topic() {
    let mut q = queues();
    q.send(1, "QSET t HISTORY 9 60000");
    let id = running(&mut q, "t", "secret HEADER h secret");
    q.send(1, &format!("QSTEP t {id}@1 s secret"));
    q.send(1, &format!("NACK t {id}@1 DEAD REASON broken"));
    let hidden = send_with_rights(&mut q, &["t"], "QHISTORY t");
    assert!(hidden.contains("broken") && !hidden.contains("secret"), "{hidden}");
    assert!(!send_with_rights(&mut q, &["t"], "QHISTORY t CONTAINS secret").contains("dead"));
    let shown = send_with_rights(&mut q, &["t", "t.dlq"], "QHISTORY t CONTAINS secret");
    assert_eq!(shown.matches("secret").count(), 3, "{shown}");
}

#[test]
fn the_option_children_does_nothing_without_the_rights_to_all() {
    let mut q = queues();
    let parent = running(&mut q, "p", "parent");
    let child = running(&mut q, "c", &format!("child PARENT p {parent}@1 c"));
    let grandchild = running(&mut q, "g", &format!("grandchild PARENT c {child}@1 g"));
    let before = q.state.digest();
    let refusal = send_with_rights(&mut q, &["p", "c"], &format!("QREMOVE p {parent} CHILDREN"));
    assert_eq!(refusal, "-NOPERM the user has no permissions for the children in 'g'");
    assert_eq!(q.state.digest(), before);
    for (topic, id) in [("g", &grandchild), ("c", &child), ("p", &parent)] {
        q.send(1, &format!("NACK {topic} {id}@1 DEAD"));
    }
    let (before, retry) = (q.state.digest(), format!("QRETRY p {parent} CHILDREN"));
    let refusal = send_with_rights(&mut q, &["p", "p.dlq", "c", "c.dlq", "g"], &retry);
    assert_eq!(refusal, "-NOPERM the user has no permissions for the dead letters in 'g.dlq'");
    assert_eq!(q.state.digest(), before);
    assert_eq!(q.send(1, &retry), "3");
}

#[test]
fn a_child_with_too_large_a_result_does_not_run_again() {
    let mut q = queues();
    let parent = running(&mut q, "p", "parent");
    let child = running(&mut q, "c", &format!("child PARENT p {parent}@1 c"));
    q.send(1, &format!("ACK c {child}@1 RESULT {}", "r".repeat(ENTRY_VALUE_MAX + 1)));
    q.send(1, &format!("NACK p {parent}@1 DEAD"));
    assert_eq!(q.send(1, &format!("QRETRY p {parent} CHILDREN")), "1");
    assert_eq!(values(&q.send(1, &format!("QSTEPS p {parent}")), "state"), ["failed"]);
}

#[test]
fn too_many_children_are_refused_as_a_whole() {
    let mut q = queues();
    for group in 1..64 {
        q.send(1, &format!("GROUPADD c g{group}"));
    }
    q.send(1, "QSET c HISTORY 9 60000");
    let parent = running(&mut q, "p", "parent");
    for n in 0..120 {
        q.send_unchecked(1, &format!("PUB c {} PARENT p {parent}@1 c{n}", "x".repeat(16_000)));
    }
    let (before, removal) = (q.state.digest(), format!("QREMOVE p {parent} CHILDREN"));
    assert!(q.send_unchecked(1, &removal).starts_with("-TOOBIG nothing was done"));
    assert_eq!(q.state.digest(), before);
    q.send_unchecked(1, "QSET c HISTORY OFF");
    assert_eq!(q.send(1, &removal), "121");
}

#[test]
fn an_event_keeps_a_result_up_to_the_limit_and_reports_a_longer_one() {
    let mut q = queues();
    q.send(1, "QSET t HISTORY 1 60000");
    for (bytes, field, value) in [(65_536, "result_size", "65536"), (65_537, "result_too_large", "1")] {
        let id = running(&mut q, "t", "m");
        q.send(1, &format!("ACK t {id} RESULT {} HISTORY", "x".repeat(bytes)));
        assert_eq!(values(&q.send(1, "QHISTORY t"), field), [value]);
    }
}

#[test]
fn a_range_of_time_examines_only_its_events_although_the_wall_clock_jumps() {
    let mut q = queues();
    q.send(1, "QSET t HISTORY 1 60000");
    add_events(&mut q, "t", 1);
    let mut event = q.state.view().read_event(q.state.store().last_id()).unwrap();
    let Ok(Command::Op(Op::ListEvents(mut op))) = parse(&["QHISTORY".into(), "t".into()]) else { panic!() };
    let mut random = Random::new(1);
    let (mut events, mut clock) = (Vec::new(), 0);
    for id in 1..300 {
        if random.below(10) == 0 {
            clock = 50 * random.below(3);
        }
        event.time += random.below(3);
        event.ended_at = event.time + clock;
        events.push((id, event.clone()));
    }
    let mut loaded = events.clone();
    loaded.sort_by_cached_key(|_| random.below(1000));
    let mut history = History::default();
    history.set_limits(1, HistoryLimits { events: 300, age_ms: 1 }, || 2);
    loaded.iter().for_each(|(id, event)| history.add(2, *id, event));
    while !events.is_empty() {
        let since = random.below(400);
        let until = (since + random.below(200)).saturating_sub(10);
        op.range.0 = Some(TimeRange { since, until });
        op.last = random.below(600);
        let wanted =
            events.iter().rev().filter(|(id, it)| *id <= op.last && (since..until).contains(&it.ended_at));
        assert!(history.events(2).candidates(&op, 0).eq(wanted.map(|(id, _)| (*id, true))), "{op:?}");
        assert_eq!(history.remove_oldest(2), Some(events.remove(0).0));
    }
}

#[test]
fn a_load_indexes_the_names_of_several_histories_in_slices() {
    let mut q = queues();
    for topic in ["a", "b"] {
        q.send(1, &format!("QSET {topic} HISTORY 1000 60000"));
    }
    for n in 0..300 {
        let topic = ["a", "b", "b"][n % 3];
        let id = q.send_unchecked(1, &format!("PUB {topic} m NAME n{n}"));
        q.send_unchecked(1, &format!("FETCH {topic}"));
        q.send_unchecked(1, &format!("ACK {topic} {id}"));
        if n == 250 {
            move_to_files(&mut q.state, 1);
        }
    }
    let mut copy = q.state.reloaded_without_indexes();
    let slices = (1..).find(|_| copy.finish_load(&mut 1)).unwrap();
    assert!(slices >= 10, "{slices}");
    assert!(copy.publisher_ids == q.state.publisher_ids && copy.history == q.state.history);
}
