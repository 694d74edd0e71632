//! What jobs have stored beyond their messages: steps, signals, children and parents.
//!
//! A *durable job* is a job that has a parent, or at least one *step entry*: a step, a signal, a
//! child, a message or a receive. Only the default group has such jobs.
//!
//! | file | purpose |
//! |---|---|
//! | `rows.rs` | the rows |
//! | `waits.rs` | how a job waits for signals and children |
//! | `inbox.rs` | the messages to a job |
//! | `reopen.rs` | how the value of a receive or a signal is discarded |
//! | `ends.rs` | how a job ends, becomes a dead letter, and returns |
//! | `abandoned.rs` | which children their parents have given up |
//! | `counts.rs` | the sizes by group |
//! | `marks.rs` | which entries a worker does not know yet |
//!
//! Invariants:
//! - Each of `entries` has the `DurableJob::number` of one of `jobs`, or a key of `ended`.
//! - `DurableJob::entries` and `DurableJob::bytes` count the `entries` of that job.
//! - A job that waits has `JobWait::open` open entries with `wait == JobWait::number`. Only
//!   `close_entry` closes them, and it reports the last one. So no wake-up is lost.
//! - No command finds the entries of a job in `ended`.
//! - Each key of `abandoned` is the number of one of `jobs`, or a key of `ended`.

mod abandoned;
mod counts;
mod ends;
mod inbox;
mod marks;
mod reopen;
mod rows;
mod waits;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::{CHILD_REASON_BYTES, ENTRIES_BYTES_MAX, ENTRIES_MAX, ENTRY_VALUE_MAX};
use quorate_protocol::wire::Added;

use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::ActiveBug;
use crate::state::ordered_table::{ORDINARY_ROW_BYTES, ROW_MEMORY_BYTES, Rows, Table};
use crate::state::queues::types::{GroupNumber, Label, Seniority};
use crate::state::table_id::TableId;
use crate::state::tables::tables;
use counts::GroupCounts;
pub(crate) use counts::StepCounts;
use rows::StepEntryKey;
pub(crate) use rows::{
    Abandoned, DEAD, DurableJob, JobKey, JobWait, Parent, StepEntry, StepEntryKind, StepEntryState, WaitKind,
    job_key, kind_and_name,
};

/// The length of an encoded entry without its name and its value.
const ENTRY_FIXED_BYTES: u64 = 32;

tables! {
    pub(crate) struct Steps {
        replicated {
            jobs: Table<JobKey, DurableJob> = Table::new(TableId::DurableJobs),
            entries: Table<StepEntryKey, StepEntry> = Table::new(TableId::StepEntries),
            /// The numbers of jobs that are gone, while they have entries, or a parent that must
            /// still learn of their end.
            ended: Table<u64, Option<Box<Parent>>> = Table::new(TableId::EndedDurableJobs),
            /// By `DurableJob::number`.
            abandoned: Table<u64, Abandoned> = Table::new(TableId::AbandonedJobs),
        }
        local {
            counts: GroupCounts,
            bug: ActiveBug,
        }
    }
}

impl Steps {
    pub(crate) fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    #[inline]
    pub(crate) fn job(&self, job: JobKey) -> Option<&DurableJob> {
        self.jobs.get(&job)
    }

    pub(crate) fn jobs(&self) -> impl Iterator<Item = (JobKey, &DurableJob)> {
        self.jobs.iter().map(|(key, row)| (*key, row))
    }

    /// The durable jobs of a message, in any group.
    fn jobs_of(&self, id: u64) -> impl Iterator<Item = (JobKey, &DurableJob)> {
        let keys = JobKey { id, group: 0 }..=JobKey { id, group: GroupNumber::MAX };
        self.jobs.range(keys).map(|(key, row)| (*key, row))
    }

    /// The number of entries of all jobs.
    pub(crate) fn entry_count(&self) -> usize {
        self.entries.len()
    }

    /// An estimate of the memory of all jobs and their entries.
    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.jobs.len() + self.entries.len()) as u64 * ROW_MEMORY_BYTES + self.entries.excess_bytes()
    }

    pub(crate) fn counts_of(&self, group: GroupNumber) -> StepCounts {
        self.counts.of(group)
    }

    /// This includes the entries that ended jobs have left.
    pub(crate) fn all_counts(&self) -> StepCounts {
        let (total, entries) = (self.counts.total(), self.entries.len());
        // A child counts a reason that it may never get, so the lengths of the rows are a limit.
        let bytes_max =
            self.entries.excess_bytes() + entries as u64 * (ORDINARY_ROW_BYTES - ENTRY_FIXED_BYTES);
        StepCounts { entries, bytes: total.bytes.min(bytes_max), ..total }
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        self.counts.discard(deferred);
    }

    pub(crate) fn mean_job_bytes(&self) -> u64 {
        self.memory_bytes() / self.jobs.len().max(1) as u64
    }

    /// The entries of the job with this `DurableJob::number`, in the order of their labels.
    pub(crate) fn entries_of(&self, number: u64) -> impl Iterator<Item = (&StepEntryKey, &StepEntry)> {
        self.entries.range((number, Label::new(b""))..).take_while(move |((other, _), _)| *other == number)
    }

    /// The entries of the children of a job, in the order of their names.
    pub(crate) fn children_of(&self, number: u64) -> impl Iterator<Item = (&Label, &StepEntry)> {
        self.entries_of_kind(number, StepEntryKind::Child)
    }

    fn entries_of_kind(
        &self,
        number: u64,
        kind: StepEntryKind,
    ) -> impl Iterator<Item = (&Label, &StepEntry)> {
        let keys = (number, Label::new(&[kind as u8]))..(number, Label::new(&[kind as u8 + 1]));
        self.entries.range(keys).map(|((_, label), entry)| (label, entry))
    }

    pub(crate) fn entry(&self, job: JobKey, label: &Label) -> Option<&StepEntry> {
        self.entries.get(&(self.job(job)?.number, label.clone()))
    }

    /// Finds a parent, unless it is gone. `ids` are the IDs that it may have now.
    pub(crate) fn find_parent(&self, parent: &Parent, ids: impl Iterator<Item = u64>) -> Option<JobKey> {
        ids.flat_map(|id| self.jobs_of(id)).find(|(_, row)| row.number == parent.entry.0).map(|(key, _)| key)
    }

    /// The number of deliveries since a job has last made progress. `attempt` is its latest one.
    pub(crate) fn recent_attempts(&self, job: JobKey, attempt: u32) -> u32 {
        attempt.saturating_sub(self.job(job).map_or(0, |row| row.spent_attempts))
    }

    /// Checks that a job has room for further entries and bytes.
    pub(crate) fn check_room(
        &self,
        level: FeatureLevel,
        job: JobKey,
        entries: usize,
        bytes: usize,
    ) -> Result<(), String> {
        let row = self.job(job);
        let mut used_entries = row.map_or(0, |row| usize::from(row.entries));
        let mut used_bytes = row.map_or(0, |row| row.bytes as usize);
        // Receives may have exceeded a limit. That must not refuse what adds nothing to it.
        if level.has(LevelChange::MessagesReceivable) {
            used_entries = used_entries.min(ENTRIES_MAX);
            used_bytes = used_bytes.min(ENTRIES_BYTES_MAX);
        }
        if used_entries + entries > ENTRIES_MAX {
            return Err(format!(
                "a job can have at most {ENTRIES_MAX} steps, signals and children; give a part of the work to children"
            ));
        }
        if used_bytes + bytes > ENTRIES_BYTES_MAX {
            return Err(format!(
                "a job can have at most {ENTRIES_BYTES_MAX} bytes in its steps, signals and children; keep large \
                 values elsewhere"
            ));
        }
        Ok(())
    }

    /// Checks that a parent has room for a result of this length from one of its children.
    pub(crate) fn check_result(
        &self,
        level: FeatureLevel,
        parent: JobKey,
        bytes: usize,
    ) -> Result<(), String> {
        if bytes > ENTRY_VALUE_MAX {
            return Err(format!("its {bytes} bytes exceed the limit of {ENTRY_VALUE_MAX}"));
        }
        // The entry of the child has reserved room for a reason.
        self.check_room(level, parent, 0, bytes.saturating_sub(CHILD_REASON_BYTES))
    }

    /// Makes a job durable if it is not yet, and returns its `DurableJob::number`.
    pub(crate) fn open(&mut self, job: JobKey, new_number: impl FnOnce() -> u64) -> u64 {
        if let Some(row) = self.job(job) {
            return row.number;
        }
        let number = new_number();
        self.insert_job(job, DurableJob { number, ..DurableJob::default() });
        number
    }

    /// Stores a new step of a durable job, or a signal for which it has not waited yet.
    pub(crate) fn add_value(&mut self, job: JobKey, label: Label, value: &[u8], now: u64) {
        self.put(job, label, StepEntry::new(StepEntryState::Done, Some(value), now));
    }

    /// Stores the open entry of a new child, with the topic and the ID of the child.
    pub(crate) fn add_child(
        &mut self,
        job: JobKey,
        label: Label,
        (topic, id): (&[u8], u64),
        body_crc: Option<u32>,
        now: u64,
    ) {
        let mut entry = StepEntry::new(StepEntryState::Open, None, now);
        entry.details_mut().body_crc.0 = body_crc;
        entry.details_mut().child = Some((Label::new(topic), id));
        self.put(job, label, entry);
    }

    /// Makes a new child durable, so that its end reaches its parent.
    pub(crate) fn open_child(
        &mut self,
        child: JobKey,
        number: u64,
        parent: Parent,
        seniority: Option<Seniority>,
    ) {
        let (parent, child_seniority) = (Some(Box::new(parent)), Added(seniority));
        self.insert_job(child, DurableJob { number, child_seniority, parent, ..DurableJob::default() });
    }

    pub(crate) fn load_job(&mut self, job: JobKey, row: DurableJob) {
        self.insert_job(job, row);
    }

    fn insert_job(&mut self, job: JobKey, row: DurableJob) {
        let new = StepCounts::of(&row);
        let old = self.jobs.insert(job, row).as_ref().map(StepCounts::of).unwrap_or_default();
        self.counts.replace(job.group, old, new);
    }

    /// Notes that the delivery `attempt` of a job has made progress, so earlier ones do not count.
    pub(crate) fn note_progress(&mut self, job: JobKey, attempt: u32) {
        let spent_attempts = attempt.saturating_sub(1);
        if self.job(job).is_some_and(|row| row.spent_attempts != spent_attempts || row.last_timeout.is_some())
        {
            self.jobs.change(&job, |row| {
                row.spent_attempts = spent_attempts;
                row.last_timeout = None;
            });
        }
    }

    /// Adds or replaces an entry of a durable job.
    fn put(&mut self, job: JobKey, label: Label, mut entry: StepEntry) {
        let entries = &mut self.entries;
        self.jobs.change(&job, |row| {
            let (key, before) = ((row.number, label), StepCounts::of(row));
            let (freed, added) = match entries.get(&key) {
                Some(old) => {
                    entry.position = old.position;
                    (old.bytes(), entry.bytes())
                }
                None => {
                    entry.position = row.entries;
                    row.entries = row.entries.saturating_add(1);
                    (0, entry.bytes() + key.1.len().saturating_sub(1))
                }
            };
            row.bytes = u32::try_from((row.bytes as usize + added).saturating_sub(freed)).unwrap_or(u32::MAX);
            entries.insert(key, entry);
            self.counts.replace(job.group, before, StepCounts::of(row));
        });
    }
}

#[cfg(test)]
mod tests;
