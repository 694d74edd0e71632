//! The inbox of a job. A message is an open entry until a receive takes its value. The closed entry
//! stays, so that a repetition of the message is recognized by its ID.
//!
//! Invariants:
//! - `DurableJob::unread` counts the open entries of messages.
//! - The value of a message is in exactly one entry: its own, or that of one receive. Only
//!   QREOPEN discards it.
//! - A closed inbox has no unread message, and never opens again.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::{ENTRIES_MAX, ENTRIES_WITH_RECEIVES_MAX, UNREAD_BYTES_MAX, UNREAD_MAX};
use quorate_protocol::op::Awaited;

use super::Steps;
use super::rows::{DurableJob, JobKey, StepEntry, StepEntryKind, StepEntryState, Unread, kind_and_name};
use crate::deliberate_bugs::Bug;
use crate::state::queues::types::Label;

fn unread_bytes(label: &Label, message: &StepEntry) -> u32 {
    u32::try_from(kind_and_name(label).1.len() + message.bytes()).expect("an entry has a limit")
}

impl Steps {
    /// Checks that the inbox of a job has room for further messages and bytes.
    pub(crate) fn check_inbox(&self, job: JobKey, messages: usize, bytes: usize) -> Result<(), String> {
        let unread = self.job(job).and_then(|row| row.unread.0).unwrap_or_default();
        if usize::from(unread.messages) + messages > UNREAD_MAX
            || unread.bytes as usize + bytes > UNREAD_BYTES_MAX
        {
            return Err(format!(
                "the inbox of a job holds at most {UNREAD_MAX} unread messages of {UNREAD_BYTES_MAX} bytes together; \
                 send again when the job has received some"
            ));
        }
        Ok(())
    }

    /// Checks that a job with further `entries`, of which some are `messages`, still has an entry
    /// for the receive of each unread message, and one for a close. Only logs of level 7 need it.
    pub(crate) fn check_room_for_receives(
        &self,
        level: FeatureLevel,
        job: JobKey,
        entries: usize,
        messages: usize,
    ) -> Result<(), String> {
        let reserves =
            level.has(LevelChange::MessagesReceivable) && !level.has(LevelChange::ReceivesNotReserved);
        if !reserves && !self.bug.is(Bug::SendReservesReceives) {
            return Ok(());
        }
        let stored = self.job(job).map_or(0, |row| usize::from(row.entries));
        let receives = self.unread_count(job) + messages + 1;
        if stored + entries + receives > ENTRIES_MAX {
            return Err(format!(
                "a job can have at most {ENTRIES_MAX} steps, signals and children, and this one has no room to \
                 receive another message; let it close its inbox and continue as a new job"
            ));
        }
        Ok(())
    }

    /// Returns true if the new entry of a QWAIT may exceed the limits of its job. A job must be
    /// able to receive each message that it has accepted.
    pub(crate) fn may_exceed_limits(&self, level: FeatureLevel, job: JobKey, awaited: &Awaited) -> bool {
        if !level.has(LevelChange::MessagesReceivable) || self.bug.is(Bug::FullJobCannotReceive) {
            return false;
        }
        let empties_or_closes = match awaited {
            Awaited::InboxOrClose(_) => true,
            Awaited::Inbox(_) => self.unread_count(job) > 0 || self.is_inbox_closed(job),
            _ => false,
        };
        empties_or_closes
            && self.job(job).is_some_and(|row| usize::from(row.entries) < ENTRIES_WITH_RECEIVES_MAX)
    }

    fn unread_count(&self, job: JobKey) -> usize {
        self.job(job).and_then(DurableJob::unread_messages).map_or(0, usize::from)
    }

    pub(crate) fn is_inbox_closed(&self, job: JobKey) -> bool {
        self.job(job).is_some_and(|row| *row.unread == Some(Unread::CLOSED))
    }

    /// Returns true if a QWAIT with a new name closes the inbox without a wait.
    pub(crate) fn closes_at_once(&self, job: JobKey, awaited: &Awaited) -> bool {
        let is_open_and_empty = self.job(job).is_none_or(|row| row.unread.is_none());
        is_open_and_empty && matches!(awaited, Awaited::InboxOrClose((_, None | Some(0))))
    }

    /// Closes an empty inbox, unless it is closed already, and stores this result in a receive.
    pub(crate) fn close_inbox(&mut self, job: JobKey, receive: Label, now: u64) {
        self.jobs.change(&job, |row| row.unread.0 = Some(Unread::CLOSED));
        self.put(job, receive, StepEntry::new(StepEntryState::InboxClosed, None, now));
    }

    /// Appends a message with a new ID to the inbox of a durable job.
    pub(crate) fn add_message(&mut self, job: JobKey, label: Label, value: &[u8], now: u64) {
        let message = StepEntry::new(StepEntryState::Open, Some(value), now);
        self.change_unread(job, |unread| {
            unread.messages += 1;
            unread.bytes += unread_bytes(&label, &message);
        });
        self.put(job, label, message);
    }

    pub(crate) fn oldest_unread(&self, job: JobKey) -> Option<(&Label, &StepEntry)> {
        let row = self.job(job).filter(|row| row.unread_messages().is_some())?;
        let mut unread =
            self.entries_of_kind(row.number, StepEntryKind::Message).filter(|(_, entry)| entry.is_open());
        if self.bug.is(Bug::InboxOutOfOrder) {
            return unread.next();
        }
        unread.min_by_key(|(_, entry)| entry.position)
    }

    /// The IDs and values of the unread messages, the oldest first.
    #[inline]
    pub(crate) fn unread(&self, job: JobKey) -> Vec<(&[u8], &[u8])> {
        let Some(row) = self.job(job).filter(|row| row.unread_messages().is_some()) else {
            return Vec::new();
        };
        let messages = self.entries_of_kind(row.number, StepEntryKind::Message);
        let mut unread = Vec::from_iter(messages.filter(|(_, entry)| entry.is_open()));
        unread.sort_by_key(|(_, entry)| entry.position);
        unread
            .into_iter()
            .map(|(label, entry)| (kind_and_name(label).1, entry.value.as_deref().unwrap_or_default()))
            .collect()
    }

    /// Closes a receive with the value of the unread message `label`.
    pub(crate) fn receive(&mut self, job: JobKey, receive: Label, label: Label, now: u64) {
        let Some(message) = self.entry(job, &label) else { return };
        let mut received = StepEntry { state: StepEntryState::Done, time: now, ..message.clone() };
        if let Some(reopenings) = self.entry(job, &receive).and_then(StepEntry::reopenings) {
            received.details_mut().reopenings.0 = Some(reopenings);
        }
        if !self.bug.is(Bug::MessageReceivedTwice) {
            self.mark_read(job, label, now);
        }
        self.put(job, receive, received);
    }

    pub(crate) fn mark_read(&mut self, job: JobKey, label: Label, now: u64) {
        let Some(message) = self.entry(job, &label).cloned() else { return };
        self.change_unread(job, |unread| {
            unread.messages -= 1;
            unread.bytes -= unread_bytes(&label, &message);
        });
        self.put(job, label, StepEntry::new(StepEntryState::Done, None, now));
    }

    fn change_unread(&mut self, job: JobKey, change: impl FnOnce(&mut Unread)) {
        self.jobs.change(&job, |row| {
            change(row.unread.0.get_or_insert_default());
            row.unread.0.take_if(|unread| unread.messages == 0);
        });
    }
}
