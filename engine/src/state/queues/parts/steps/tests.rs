//! Tests `Steps` alone.

use alloc::vec::Vec;

use quorate_protocol::op::Awaited;

use super::*;
use crate::state::queues::types::{MessageState, NEVER};
use crate::state::work_budget::WorkBudget;

const PARENT: JobKey = JobKey { id: 10, group: 1 };
const CHILD: JobKey = JobKey { id: 11, group: 1 };

fn child_label(name: &str) -> Label {
    StepEntryKind::Child.label(name.as_bytes())
}

/// A parent whose first delivery has ended with a wait for the children `a` and `b`. `CHILD` is
/// the child `a`.
fn waiting_parent() -> Steps {
    let mut steps = Steps::default();
    let number = steps.open(PARENT, || 100);
    for (name, id) in [("a", 11), ("b", 12)] {
        steps.add_child(PARENT, child_label(name), (b"t", id), None, 0);
    }
    steps.open_child(CHILD, 101, Parent { first_id: PARENT.id, entry: (number, child_label("a")) }, None);
    let awaited = Awaited::Children(["a".into(), "b".into()].into());
    let open = steps.awaited_entries(PARENT, &awaited).unwrap();
    assert_eq!(steps.begin_wait(PARENT, 1, WaitKind::Children, open), Some(MessageState::Delayed(NEVER)));
    steps
}

#[test]
fn only_the_last_open_entry_wakes_a_job() {
    let mut steps = waiting_parent();
    assert_eq!([1, 2].map(|attempt| steps.has_waited(PARENT, attempt)), [true, false]);
    let mut close =
        |name| steps.close_entry(PARENT, child_label(name), (StepEntryState::Done, None), 0, Some(1));
    assert_eq!(["a", "a", "b"].map(&mut close), [false, false, true]);
}

#[test]
fn a_parent_learns_of_a_child_that_ends_without_a_result() {
    let mut steps = waiting_parent();
    steps.end(FeatureLevel::NEWEST, CHILD);
    let parents = steps.remove_ended(FeatureLevel::NEWEST, &mut WorkBudget::of_units(10)).parents;
    assert_eq!(
        Vec::from_iter(parents.iter().map(|parent| steps.find_parent(parent, [10].into_iter()))),
        [Some(PARENT)]
    );
    assert!(!steps.has_ended_jobs());

    let mut steps = waiting_parent();
    assert!(steps.take_parent(CHILD).is_some());
    steps.end(FeatureLevel::NEWEST, CHILD);
    assert!(!steps.has_ended_jobs(), "the caller has given the parent its result");
}

#[test]
fn the_entries_of_a_long_job_are_removed_in_slices() {
    let mut steps = Steps::default();
    steps.open(PARENT, || 100);
    for name in 0..40 {
        steps.add_value(PARENT, StepEntryKind::Step.label(&[name]), b"value", 0);
    }
    assert_eq!(steps.job(PARENT).map(|job| (job.entries, job.bytes)), Some((40, 40 * 6)));
    assert!(
        steps.check_room(FeatureLevel::NEWEST, PARENT, ENTRIES_MAX - 40, 0).is_ok()
            && steps.check_room(FeatureLevel::NEWEST, PARENT, ENTRIES_MAX - 39, 0).is_err()
    );
    steps.end(FeatureLevel::NEWEST, PARENT);
    assert_eq!(steps.entry(PARENT, &StepEntryKind::Step.label(&[0])), None);
    steps.remove_ended(FeatureLevel::NEWEST, &mut WorkBudget::of_units(5));
    assert_eq!(steps.entry_count(), 30);
    steps.remove_ended(FeatureLevel::NEWEST, &mut WorkBudget::of_units(100));
    assert_eq!((steps.entry_count(), steps.has_ended_jobs()), (0, false));
}

#[test]
fn a_job_that_has_died_of_a_timeout_waits_again_after_its_return() {
    let (mut steps, label) = (Steps::default(), StepEntryKind::Signal.label(b"paid"));
    steps.open(PARENT, || 100);
    for now in [0, 40, 51] {
        steps.open_signal(PARENT, label.clone(), (WaitKind::Signal, Some(50)), now, 0);
    }
    assert_eq!(
        steps.entry(PARENT, &label).unwrap().state,
        StepEntryState::Timeout,
        "the first QWAIT sets the deadline"
    );
    let job = steps.take(PARENT).unwrap();
    steps.add_dead_letter(20, job);
    steps.revive(20, JobKey { id: 30, group: 1 }, 60);
    assert!(steps.needs_deadline(JobKey { id: 30, group: 1 }, &label));
    assert_eq!(steps.entry_count(), 1);
}

#[test]
fn a_mark_notices_a_message_that_is_replaced_within_a_millisecond() {
    let mut steps = Steps::default();
    let receive = StepEntryKind::Receive.label(b"r");
    steps.open(PARENT, || 100);
    let mut known = quorate_protocol::op::EntriesMark::default();
    for id in [b"a", b"b", b"c"] {
        steps.add_message(PARENT, StepEntryKind::Message.label(id), id, 7);
        steps.receive(PARENT, receive.clone(), StepEntryKind::Message.label(id), 7);
        let (mark, entries) = steps.entries_after(PARENT, known);
        assert!(entries.iter().any(|(label, _)| **label == receive));
        known = mark;
        steps.reopen(PARENT, receive.clone(), 7);
    }
}
