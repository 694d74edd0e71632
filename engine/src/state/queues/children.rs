//! PUB with PARENT, and what a parent learns of the fate of a child.
//!
//! Invariant: the entry of a child is open while the default group has the child. Its ACK and its
//! death close the entry at once, and any other end within the work budget.

use alloc::boxed::Box;
use alloc::format;
use core::iter;

use bytes::Bytes;
use quorate_protocol::limits::{CHILD_REASON_BYTES, ENTRY_VALUE_MAX};
use quorate_protocol::op::{Spawn, cut_text, holds_dead_letters};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::label::Label;
use super::rows::{DeliveryKey, Reason};
use super::step_rows::{DEAD, Entry, EntryState, Kind, Parent, Record, RecordKey, record_key};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

impl Queues {
    /// Applies PUB with PARENT.
    pub(crate) fn spawn(&mut self, ctx: &Ctx, requester: &Requester, op: Spawn, out: &mut Outcomes) {
        let reply = self.store_child(ctx, op).map_or_else(|refusal| refusal, Reply::int);
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
    }

    fn store_child(&mut self, ctx: &Ctx, Spawn { topic, receipt, name, child }: Spawn) -> Result<u64, Reply> {
        let (key, label) = (self.running_job(&topic, &receipt)?, Kind::Child.label(&name));
        let known = self
            .steps
            .entry(record_key(key), &label)
            .and_then(|entry| entry.details.as_ref()?.child.as_ref());
        if let Some(&(_, id)) = known.filter(|_| !self.bug.is(Bug::ChildSpawnedTwice)) {
            return Ok(id);
        }
        if holds_dead_letters(&child.topic) {
            return Err(Reply::error(
                Code::Err,
                "a topic for dead letters takes no children; name another one",
            ));
        }
        self.find_group(&child.topic, None)?;
        self.check_child(ctx, &child).map_err(|full| Reply::error(Code::QFull, full))?;
        let number = self.admit_entry(record_key(key), name.len() + CHILD_REASON_BYTES)?;
        let (child_topic, id) = (child.topic.clone(), self.counters.next_published_id(ctx));
        // With a row from the beginning, it cannot leave its group unnoticed.
        self.store_message(ctx, id, child, true);
        let mut entry = Entry::new(ctx, EntryState::Open, None);
        entry.details_mut().child = Some((Label::new(&child_topic), id));
        self.steps.put(record_key(key), label.clone(), entry);
        self.note_progress(key);
        let first_id = self.backlogs.options(key.1).and_then(|options| options.first_id()).unwrap_or(key.1);
        let parent = Some(Box::new(Parent { first_id, entry: (number, label) }));
        if let Some(group) = self.find_group(&child_topic, None)? {
            let record = Record { number: self.counters.next_number(), parent, ..Record::default() };
            self.steps.records.insert((id, group), record);
        }
        Ok(id)
    }

    /// The record of a parent, unless that is gone.
    pub(super) fn find_parent(&self, parent: &Parent) -> Option<RecordKey> {
        let ids = iter::once(parent.first_id).chain(self.backlogs.moved_from(parent.first_id));
        let mut records = ids.flat_map(|id| self.steps.records_of(id));
        records.find(|(_, record)| record.number == parent.entry.0).map(|(key, _)| key)
    }

    /// Called before an ACK settles a job.
    #[inline]
    pub(super) fn complete_child(&mut self, ctx: &Ctx, key: DeliveryKey, result: Option<&Bytes>) {
        if self.record(key).is_some_and(|record| record.parent.is_some()) {
            let parent = self.steps.records.change(&record_key(key), |record| record.parent.take()).flatten();
            parent.into_iter().for_each(|parent| self.give_result(ctx, &parent, result));
        }
    }

    fn give_result(&mut self, ctx: &Ctx, parent: &Parent, result: Option<&Bytes>) {
        let (Some(place), bytes) = (self.find_parent(parent), result.map_or(0, Bytes::len)) else { return };
        let fits = if bytes > ENTRY_VALUE_MAX {
            Err(format!("its {bytes} bytes exceed the limit of {ENTRY_VALUE_MAX}"))
        } else {
            self.check_entries(place, 0, bytes.saturating_sub(CHILD_REASON_BYTES))
        };
        match fits {
            Ok(()) => self.close_entry(
                ctx,
                place,
                parent.entry.1.clone(),
                EntryState::Done,
                result.map(|it| &it[..]),
            ),
            Err(why) => self.fail_child(
                ctx,
                parent,
                format!("the result of the child is too large: {why}").as_bytes(),
            ),
        }
    }

    pub(super) fn fail_child(&mut self, ctx: &Ctx, parent: &Parent, reason: &[u8]) {
        if let Some(place) = self.find_parent(parent) {
            let reason = cut_text(reason, CHILD_REASON_BYTES);
            self.close_entry(ctx, place, parent.entry.1.clone(), EntryState::Failed, Some(&reason));
        }
    }

    /// Stores the record of a job that has become the dead letter `id`.
    pub(super) fn move_record_to_dead(
        &mut self,
        ctx: &Ctx,
        mut record: Record,
        id: u64,
        reason: Option<&Reason>,
    ) {
        (record.spent_attempts, record.wait.attempt, record.wait.open) = (0, 0, 0);
        if let Some(parent) = &record.parent {
            self.fail_child(ctx, parent, reason.map_or(b"the child has died", |reason| &reason.text));
        }
        self.steps.records.insert((id, DEAD), record);
        if self.bug.is(Bug::DeadLetterLosesSteps) {
            self.end_record((id, DEAD));
        }
    }

    /// Called when the dead letter `id` has returned to its group.
    pub(super) fn revive_record(&mut self, ctx: &Ctx, id: u64, key: DeliveryKey) {
        let Some(record) = self.steps.records.remove(&(id, DEAD)) else { return };
        let parent = record.parent.clone();
        self.steps.records.insert(record_key(key), record);
        self.reopen_last_timeout(ctx, record_key(key));
        // So it does not matter whether an operator retries the child or its parent first.
        if let Some(parent) = parent
            && let Some(place) = self.find_parent(&parent)
            && let Some(mut entry) = self.steps.entries.get(&parent.entry).cloned()
        {
            (entry.state, entry.time, entry.value, entry.details_mut().wait) =
                (EntryState::Open, ctx.time, None, 0);
            self.steps.put(place, parent.entry.1, entry);
        }
    }
}
