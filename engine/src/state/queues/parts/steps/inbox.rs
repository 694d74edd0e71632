//! The inbox of a job. A message is an open entry until a receive takes its value. The closed entry
//! stays, so that a repetition of the message is recognized by its ID.
//!
//! Invariants:
//! - `DurableJob::unread` counts the open entries of messages.
//! - The value of a message is in exactly one entry: its own, or that of one receive.

use alloc::format;
use alloc::string::String;
use quorate_protocol::limits::{UNREAD_BYTES_MAX, UNREAD_MAX};

use super::Steps;
use super::rows::{JobKey, StepEntry, StepEntryKind, StepEntryState, Unread, kind_and_name};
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
        let row = self.job(job).filter(|row| row.unread.is_some())?;
        let mut unread =
            self.entries_of_kind(row.number, StepEntryKind::Message).filter(|(_, entry)| entry.is_open());
        if self.bug.is(Bug::InboxOutOfOrder) {
            return unread.next();
        }
        unread.min_by_key(|(_, entry)| entry.position)
    }

    /// Closes a receive with the value of the unread message `label`.
    pub(crate) fn receive(&mut self, job: JobKey, receive: Label, label: Label, now: u64) {
        let Some(message) = self.entry(job, &label) else { return };
        let received = StepEntry { state: StepEntryState::Done, time: now, ..message.clone() };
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
