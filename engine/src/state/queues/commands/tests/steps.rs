//! Tests steps with random commands. `replies/steps.txt` of the suites has the rules.

use quorate_protocol::op::EntriesMark;

use super::*;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::queues::parts::steps::{DEAD, JobKey, StepEntry, Steps};
use crate::state::queues::types::{Label, NEVER};

const COMMANDS: [&str; 22] = [
    "PUB t m $option",
    "FETCH t LEASE 60",
    "FETCH t LEASE 60",
    "FETCH t LEASE 60",
    "FETCH t LEASE 60",
    "QSTEP t $delivery $name v",
    "PUB t m $option PARENT t $delivery $name",
    "PUB t m PARENT t $delivery $name",
    "PUB t m PARENT t $delivery $name",
    "QWAIT t $delivery CHILDREN $name",
    "QWAIT t $delivery CHILDREN $name",
    "QWAIT t $delivery CHILDREN a b",
    "QWAIT t $delivery SIGNAL $name",
    "QWAIT t $delivery SIGNAL $name TIMEOUT 40",
    "QWAIT t $delivery SLEEP $name 30",
    "QSIGNAL t $id $name v",
    "ACK t $delivery RESULT v",
    "NACK t $delivery DELAY 20",
    "NACK t $delivery DEAD",
    "QRETRY t $id",
    "$rare",
    "$rare",
];
const RARE_COMMANDS: [&str; 14] = [
    "ACK t $id",
    "QREMOVE t $id",
    "QREMOVE t $id",
    "REDRIVE t.dlq",
    "REDRIVE t.dlq",
    "PURGE t.dlq",
    "QSET t MAXDELIVER 1",
    "QSET t ONEXPIRY DEAD",
    "GROUPADD t audit FROM START",
    "GROUPADD t default FROM START",
    "GROUPADD t default FROM START",
    "GROUPDEL t default",
    "PURGE t",
    "QDEL t",
];

impl Queues {
    /// Returns the number of jobs that wait for children.
    fn check_steps(&self) -> usize {
        let (steps, mut counted, mut parents) = (&self.steps, 0, 0);
        for (JobKey { id, group }, job) in steps.jobs() {
            let entries = Vec::from_iter(steps.entries_of(job.number));
            let bytes: usize =
                entries.iter().map(|((_, label), entry)| label.len() - 1 + entry.bytes()).sum();
            assert_eq!((entries.len(), bytes), (job.entries.into(), job.bytes as usize));
            counted += entries.len();
            let open = entries.iter().filter(|(_, entry)| entry.is_open());
            let details =
                Vec::from_iter(open.filter_map(|(key, entry)| Some((*key, entry.details.as_ref()?))));
            for (key, _) in details.iter().filter(|(_, details)| details.child.is_some()) {
                let mut children = steps.jobs().filter(|(JobKey { group, .. }, _)| *group != DEAD);
                assert!(children.any(|(_, child)| child.parent.as_ref().is_some_and(|it| &it.entry == *key)));
            }
            let awaited = details.iter().filter(|(_, details)| details.wait == job.wait.number);
            let wait = self.view().current_wait(JobKey { id, group });
            assert!(wait.is_none_or(|wait| usize::from(wait.open) == awaited.clone().count()));
            parents += usize::from(wait.is_some() && awaited.clone().any(|(_, it)| it.child.is_some()));
            let state = self.deliveries.get(DeliveryKey { group, id }).map(|row| &row.state);
            assert!(wait.is_some() || state != Some(&MessageState::Delayed(NEVER)), "nothing wakes job {id}");
            assert!(self.messages.contains(id));
        }
        assert_eq!(counted, steps.entry_count(), "each entry has its job");
        let abandoned = steps.jobs().filter(|(_, job)| steps.abandoned(job.number).is_some());
        assert_eq!(abandoned.count(), steps.abandoned_count(), "each mark has its job");
        parents
    }
}

/// Workers that keep the closed entries of each job, and use QSTEPS with KNOWN.
#[derive(Default)]
struct Workers {
    jobs: BTreeMap<u64, (EntriesMark, BTreeMap<Label, StepEntry>)>,
    skipped: usize,
}

/// No reply shows whether a QWAIT has named a closed entry.
fn as_shown((label, entry): (&Label, &StepEntry)) -> (Label, StepEntry) {
    let mut shown = entry.clone();
    if let Some(details) = shown.details.as_mut().filter(|_| !entry.is_open()) {
        details.wait = 0;
    }
    (label.clone(), shown)
}

impl Workers {
    fn update(&mut self, steps: &Steps) {
        for (job, row) in steps.jobs() {
            let (mark, known) = self.jobs.entry(row.number).or_default();
            let (new_mark, entries) = steps.entries_after(job, *mark);
            if entries.len() == usize::from(row.entries) {
                known.clear();
            }
            self.skipped += known.len();
            known.extend(entries.into_iter().map(as_shown));
            let present = steps.all_entries(job).into_iter().map(as_shown);
            assert!(known.clone().into_iter().eq(present), "a worker has wrong entries");
            known.retain(|_, entry| !entry.is_open());
            *mark = new_mark;
        }
    }
}

#[test]
fn a_worker_learns_that_a_retry_has_removed_an_entry() {
    retry_without_a_child(None);
}

#[should_panic(expected = "a worker has wrong entries")]
#[test]
fn a_skipped_change_of_an_entry_is_found() {
    retry_without_a_child(Some(Bug::ChangedEntrySkipped));
}

/// Only the checksum of a mark shows this change, because no entry is new or open afterwards.
fn retry_without_a_child(bug: Option<Bug>) {
    let (mut q, mut workers) = (queues(), Workers::default());
    q.state.set_bug(ActiveBug(bug));
    let id = q.send(9, "PUB t m");
    q.send(9, "FETCH t");
    q.send(9, &format!("QSTEP t {id}@1 a v"));
    let child = q.send(9, &format!("PUB t m PARENT t {id}@1 b"));
    for (command, entries) in [
        (format!("QREMOVE t {child}"), 2),
        (format!("NACK t {id}@1 DEAD"), 2),
        (format!("QRETRY t {id} CHILDREN"), 1),
    ] {
        q.send(9, &command);
        q.advance(1);
        assert_eq!(q.state.steps.entry_count(), entries, "after {command}");
        workers.update(&q.state.steps);
    }
}

#[test]
fn random_commands_lose_no_wake_up_and_leave_no_entry_behind() {
    let (mut parents, mut skipped) = (0, 0);
    for seed in 0..30 {
        let (mut random, mut q, mut deliveries) =
            (Random::new(seed), queues(), Vec::from([String::from("1@1")]));
        let mut workers = Workers::default();
        for _ in 0..300 {
            let recent = deliveries.len().saturating_sub(1 + usize::from(random.below(3) == 0));
            let any = usize::try_from(random.below(deliveries.len() as u64)).unwrap();
            let mut pick =
                |words: &[&'static str]| words[usize::try_from(random.below(words.len() as u64)).unwrap()];
            let words = [
                ("$rare", pick(&RARE_COMMANDS)),
                ("$name", pick(&["a", "b"])),
                ("$option", pick(&["PRIORITY 9", "DELAY 30", "TTL 50", "TENANT a"])),
                ("$delivery", &deliveries[recent]),
                ("$id", deliveries[any].split('@').next().unwrap()),
            ];
            let command =
                words.iter().fold(pick(&COMMANDS).to_string(), |text, (name, word)| text.replace(name, word));
            let reply = q.send(9, &command);
            if let ["1)", id, attempt, "m"] = Vec::from_iter(reply.split(' '))[..] {
                deliveries.push(format!("{id}@{attempt}"));
            }
            // A parent learns of an expired child in the next entry.
            for ms in [1 + random.below(10), 0] {
                q.advance(ms);
            }
            parents += q.state.check_steps();
            if random.below(2) == 0 {
                workers.update(&q.state.steps);
            }
        }
        skipped += workers.skipped;
        for command in ["PURGE t", "PURGE t.dlq"] {
            q.send(9, command);
        }
        q.advance(1);
        let tables = [TableId::DurableJobs, TableId::StepEntries, TableId::EndedDurableJobs];
        assert_eq!(tables.map(|table| q.state.rows(table)), [0; 3], "seed {seed}");
    }
    assert!(parents > 100, "only {parents} times has a job waited for children");
    assert!(skipped > 1000, "workers have known only {skipped} entries");
}
