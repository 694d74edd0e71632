//! QSTEP, and what all entries of a job have in common: their limits, progress, and their end.
//!
//! Invariants:
//! - Only the newest delivery of a job adds steps, waits and children, until it has waited.
//! - A record ends when its job leaves the default group, unless it moves with a dead letter. Its
//!   entries follow within the work budget, and no command finds them meanwhile.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use quorate_protocol::limits::{ENTRIES_BYTES_MAX, ENTRIES_MAX};
use quorate_protocol::op::{DEFAULT_GROUP, Op, Receipt, SetEntry};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::label::Label;
use super::rows::{DeliveryKey, LongerTtl, NEVER, Suspicion};
use super::step_rows::{DEAD, Entry, EntryState, Kind, Record, RecordKey, record_key};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::work_budget::WorkBudget;

/// A job with at most this many entries takes them along at once.
const REMOVED_AT_ONCE_MAX: u16 = 16;
/// One unit of `WorkBudget` pays for the removal of this many entries.
const REMOVALS_PER_UNIT: usize = 2;

impl Entry {
    pub(super) fn new(ctx: &Ctx, state: EntryState, value: Option<&[u8]>) -> Self {
        Self { position: 0, state, time: ctx.time, value: value.map(Label::new), details: None }
    }
}

impl Queues {
    /// Applies QSTEP.
    pub(crate) fn step(&mut self, ctx: &Ctx, requester: &Requester, op: &SetEntry, out: &mut Outcomes) {
        let reply = self.store_step(ctx, op).map_or_else(|refusal| refusal, |()| Reply::Int(1));
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
    }

    fn store_step(&mut self, ctx: &Ctx, op: &SetEntry) -> Result<(), Reply> {
        let (key, label) = (self.running_job(&op.topic, &op.receipt)?, Kind::Step.label(&op.name));
        if self.steps.entry(record_key(key), &label).is_some() {
            return Err(Reply::Int(2));
        }
        self.admit_entry(record_key(key), op.name.len() + op.value.len())?;
        self.steps.put(record_key(key), label, Entry::new(ctx, EntryState::Done, Some(&op.value)));
        self.note_progress(key);
        Ok(())
    }

    /// Finds the delivery for which a command acts. As for ACK, its lease may have ended.
    pub(super) fn running_job(&self, topic: &Bytes, receipt: &Receipt) -> Result<DeliveryKey, Reply> {
        let key = self.find_group(topic, None)?.map(|group| (group, receipt.id));
        let key = key.filter(|key| self.may_answer(*key, receipt)).ok_or(Reply::Int(0))?;
        if self.is_dead_letter(key) {
            return Err(Reply::error(Code::Err, "a dead letter has no steps; publish a job for this work"));
        }
        Ok(key)
    }

    /// Returns true if a receipt names the newest delivery, and QWAIT has not ended it.
    #[inline]
    pub(super) fn may_answer(&self, key: DeliveryKey, receipt: &Receipt) -> bool {
        self.deliveries.get(key).is_some_and(|row| row.matches(receipt) && !self.has_waited(key, row.attempt))
    }

    #[inline]
    pub(super) fn has_waited(&self, key: DeliveryKey, attempt: u32) -> bool {
        self.record(key).is_some_and(|record| record.wait.attempt == attempt)
            && !self.bug.is(Bug::AckAfterWait)
    }

    #[inline]
    pub(super) fn record(&self, key: DeliveryKey) -> Option<&Record> {
        self.steps.records.get(&record_key(key))
    }

    /// The number of deliveries since the job has last made progress.
    pub(super) fn recent_attempts(&self, key: DeliveryKey, attempt: u32) -> u32 {
        attempt.saturating_sub(self.record(key).map_or(0, |record| record.spent_attempts))
    }

    /// Where the record of a job is or would be, if the default group or its dead letter has it.
    pub(super) fn find_record(&self, topic: &Bytes, id: u64) -> Option<RecordKey> {
        self.find_job(topic, id).find_map(|message| match self.backlogs.origin(message.id) {
            Some((_, group)) => (group == DEFAULT_GROUP).then_some((message.id, DEAD)),
            None => {
                let key = (self.find_group(topic, None).ok()??, message.id);
                self.is_unsettled(key).then_some(record_key(key))
            }
        })
    }

    /// Checks that a job has room for further entries and bytes.
    pub(super) fn check_entries(&self, key: RecordKey, entries: usize, bytes: usize) -> Result<(), String> {
        let record = self.steps.records.get(&key);
        if record.map_or(0, |record| usize::from(record.entries)) + entries > ENTRIES_MAX {
            return Err(format!(
                "a job can have at most {ENTRIES_MAX} steps, signals and children; give a part of the work to children"
            ));
        }
        if record.map_or(0, |record| record.bytes as usize) + bytes > ENTRIES_BYTES_MAX {
            return Err(format!(
                "a job can have at most {ENTRIES_BYTES_MAX} bytes in its steps, signals and children; keep large \
                 values elsewhere"
            ));
        }
        Ok(())
    }

    /// Prepares a job for a new entry. A transaction has checked the limits before.
    pub(super) fn admit_entry(&mut self, key: RecordKey, bytes: usize) -> Result<u64, Reply> {
        if !self.in_transaction {
            self.check_entries(key, 1, bytes).map_err(|text| Reply::error(Code::TooBig, text))?;
        }
        Ok(self.steps.records.get(&key).map(|record| record.number).unwrap_or_else(|| {
            let number = self.counters.next_number();
            self.steps.records.insert(key, Record { number, ..Record::default() });
            number
        }))
    }

    /// A job that gets further begins anew: it has no failures, is no suspect, and never expires.
    pub(super) fn note_progress(&mut self, key: DeliveryKey) {
        let Some(row) = self.deliveries.get(key) else { return };
        let spent_attempts = row.attempt.saturating_sub(1);
        if (row.failures > 0 || row.suspicion != Suspicion::None) && !self.bug.is(Bug::ProgressKeepsFailures)
        {
            self.change_delivery(key, |row| {
                (row.failures, row.is_retried, row.suspicion, row.lingers) =
                    (0, false, Suspicion::None, false);
            });
        }
        if self.record(key).is_some_and(|it| it.spent_attempts != spent_attempts || it.last_timeout.is_some())
        {
            self.steps.records.change(&record_key(key), |record| {
                (record.spent_attempts, record.last_timeout) = (spent_attempts, None);
            });
        }
        self.reasons.remove(key);
        if let Some(options) = self.backlogs.options(key.1).filter(|options| options.ttl.is_some()) {
            self.ttls.extend(key.1, options, LongerTtl { length_ms: NEVER, until: NEVER });
        }
    }

    /// How many quarters of the reserve for results a command may use on a full node. Jobs that
    /// have begun get more than new ones, because only their end frees memory. `None`: it needs
    /// no memory.
    pub(crate) fn reserve_quarters(&self, op: &Op) -> Option<u64> {
        let record_of = |topic, receipt: &Receipt| self.find_record(topic, receipt.id);
        let quarters = |key: Option<RecordKey>| {
            if key.is_some_and(|key| self.steps.records.contains(&key)) { 3 } else { 2 }
        };
        Some(match op {
            Op::Ack(_) => 4,
            Op::SetTenant(op) if self.steers_known_tenant(&op.topic, op.tenant.as_ref()) => return None,
            Op::Pause(op)
                if op.tenant.is_some() && self.steers_known_tenant(&op.topic, op.tenant.as_ref()) =>
            {
                return None;
            }
            Op::Step(op) => quarters(record_of(&op.topic, &op.receipt)),
            Op::Spawn(op) => quarters(record_of(&op.topic, &op.receipt)),
            Op::AwaitEntries(op) => match record_of(&op.topic, &op.receipt) {
                Some(key) if self.has_entries_for(key, &op.awaited) => return None,
                key => quarters(key),
            },
            Op::Signal(op) => {
                let entry = record_of(&op.topic, &op.receipt)
                    .and_then(|key| self.steps.entry(key, &Kind::Signal.label(&op.name)));
                if entry.is_some() { 4 } else { 0 }
            }
            _ => 0,
        })
    }

    /// Called when a job leaves a group.
    #[inline]
    pub(super) fn end_record(&mut self, key: RecordKey) {
        if !self.steps.records.is_empty() {
            self.steps.records.remove(&key).into_iter().for_each(|record| self.retire(key, record));
        }
    }

    /// Called when a message is deleted.
    #[inline]
    pub(super) fn end_records_of(&mut self, id: u64) {
        while !self.steps.records.is_empty() {
            let Some((key, _)) = self.steps.records_of(id).next() else { return };
            self.end_record(key);
        }
    }

    fn retire(&mut self, (_, group): RecordKey, record: Record) {
        // The parent of a dead letter knows why it has died.
        let parent = record.parent.filter(|_| group != DEAD && !self.bug.is(Bug::RemovedChildUnreported));
        if parent.is_some() || record.entries > REMOVED_AT_ONCE_MAX {
            self.steps.ended.insert(record.number, parent);
        } else if !self.bug.is(Bug::EntriesOutliveJob) {
            while self.steps.remove_entry_of(record.number) {}
        }
    }

    /// Tells parents of children that are gone, and removes the entries of such jobs.
    pub(super) fn continue_retirements(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        if self.steps.ended.is_empty() {
            return;
        }
        budget.spend_in_parts(REMOVALS_PER_UNIT, |parts| {
            while let Some((&number, parent)) = self.steps.ended.first().filter(|_| parts.take(1)) {
                if let Some(parent) = parent.clone() {
                    parts.take(2 * REMOVALS_PER_UNIT);
                    self.steps.ended.insert(number, None);
                    self.fail_child(ctx, &parent, b"the child was removed, or has expired");
                } else if !self.steps.remove_entry_of(number) {
                    self.steps.ended.remove(&number);
                }
            }
        });
    }
}
