//! Estimates the work and the memory that commands need.
//!
//! The constants say what a command counts toward `MULTI_WORK_MAX`. 5 KiB stand for about a
//! microsecond. They decide the results of transactions, so any change is a `LevelChange`.

use bytes::Bytes;
use core::slice;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::{FETCH_BYTES_MAX, MULTI_WORK_MAX};
use quorate_protocol::op::{Ack, JobIds, Nack, OnExpiry, Op, Receipt, Serve};

use crate::state::queues::parts::steps::JobKey;
use crate::state::queues::parts::topic_work::Stage;
use crate::state::queues::types::DeliveryKey;
use crate::state::queues::views::View;
use crate::state::queues::views::jobs::{JobAction, Located};
use crate::state::work_budget::NEW_BYTE_WORK;

/// The work of adding, changing or removing the row of a message in one group.
pub(crate) const ROW_WORK: usize = 3 << 10;
/// The work of examining or copying a step entry.
pub(crate) const ENTRY_WORK: usize = 512;
/// The work of finding a child, and of telling its parent, beside that for its messages.
pub(crate) const CHILD_WORK: usize = 3 * ROW_WORK;
/// The work of leasing a message, and of its part of the reply.
const LEASE_WORK: usize = 6 << 10;
/// The work of finding out whether a group still needs a message.
const GROUP_WORK: usize = 384;
/// The further work for a message with KEY, and for each byte of the key. TENANT counts alike.
const KEY_WORK: usize = 4 << 10;
const KEY_BYTE_WORK: usize = 8;
/// The work of encoding a byte of an unread message as JSON.
const UNREAD_BYTE_WORK: usize = 32;

fn key_work(key: Option<&[u8]>) -> usize {
    key.map_or(0, |key| KEY_WORK + KEY_BYTE_WORK * key.len())
}

impl View<'_> {
    /// The work of a command beyond that of its own bytes. FETCH has a `FetchBudget` instead.
    pub(crate) fn work_of(&self, op: &Op) -> usize {
        match op {
            Op::Pub(op) if op.needs_deliveries() => {
                self.group_count(&op.topic)
                    * (ROW_WORK + key_work(op.key.as_deref()) + key_work(op.tenant.as_deref()))
            }
            Op::Ack(op) => {
                self.settlement_work(&op.topic, op.group.as_ref(), &op.receipts)
                    + op.result.as_ref().map_or(0, |result| 4 * ROW_WORK + NEW_BYTE_WORK * result.len())
            }
            Op::Step(op) | Op::Signal(op) | Op::AddToInbox(op) => {
                4 * ROW_WORK + NEW_BYTE_WORK * op.value.len()
            }
            Op::Nack(op) => {
                self.settlement_work(&op.topic, op.group.as_ref(), slice::from_ref(&op.receipt))
                    + self.dead_letter_work(op)
            }
            Op::RemoveJobs(op) => self.jobs_work(op, JobAction::Remove),
            Op::RetryJobs(op) => self.jobs_work(op, JobAction::Retry),
            _ => 0,
        }
    }

    /// The work of the dead letters in which an ACK keeps unread messages.
    #[inline]
    pub(crate) fn unread_work(&self, level: FeatureLevel, op: &Op) -> usize {
        if let Op::Ack(op) = op { self.unread_work_of_ack(level, op) } else { 0 }
    }

    #[inline]
    pub(crate) fn unread_work_of_ack(&self, level: FeatureLevel, op: &Ack) -> usize {
        if self.steps.entry_count() == 0 || !level.has(LevelChange::UnreadMessagesKept) {
            return 0;
        }
        let Ok(Some(group)) = self.topics.find_group(&op.topic, op.group.as_ref()) else { return 0 };
        let work = |receipt: &Receipt| {
            let row = self.steps.job(JobKey { id: receipt.id, group })?;
            let bytes = row.unread.filter(|unread| unread.messages > 0)?.bytes as usize;
            Some(8 * ROW_WORK + ROW_WORK * usize::from(row.entries) + UNREAD_BYTE_WORK * bytes)
        };
        op.receipts.iter().filter_map(work).sum()
    }

    /// Stops counting above `MULTI_WORK_MAX`.
    fn jobs_work(&self, op: &JobIds, action: JobAction) -> usize {
        self.named_jobs_work(op, action) + self.descendants(op, action).work
    }

    /// Like `jobs_work`, without the children.
    pub(crate) fn named_jobs_work(&self, op: &JobIds, action: JobAction) -> usize {
        let mut work = op.ids.len() * (ROW_WORK + self.group_count(&op.topic) * 4 * GROUP_WORK);
        let forgotten = op.ids.iter().flat_map(|id| self.forgotten_ids(op, *id));
        work += ROW_WORK * forgotten.take(MULTI_WORK_MAX / ROW_WORK).count();
        for message in op.ids.iter().flat_map(|id| self.find_job(&op.topic, *id)) {
            work += self.message_work(message, action);
            if work > MULTI_WORK_MAX {
                break;
            }
        }
        work
    }

    /// The work of QREMOVE or QRETRY for a message that it has found.
    pub(crate) fn message_work(&self, message: Located, action: JobAction) -> usize {
        let mut keys = self
            .topics
            .groups_of(message.topic)
            .iter()
            .map(|group| DeliveryKey { group: *group, id: message.id });
        let work =
            keys.clone().map(|key| ROW_WORK + self.key_work(key) + self.event_work(key)).sum::<usize>();
        if action == JobAction::Remove {
            work + keys.len() * keys.next().and_then(|key| self.successor_work(key)).unwrap_or(0)
        } else if self.messages.origin(message.id).is_some() {
            work + 8 * ROW_WORK
                + NEW_BYTE_WORK * self.messages.payload_bytes(message.id).unwrap_or(0) as usize
        } else {
            work
        }
    }

    /// The work of the events that the answers to these deliveries may add.
    #[inline(always)]
    pub(crate) fn events_work(&self, topic: &Bytes, group: Option<&Bytes>, receipts: &[Receipt]) -> usize {
        if self.history.is_unused() {
            return 0;
        }
        let Ok(Some(group)) = self.topics.find_group(topic, group) else { return 0 };
        receipts.iter().map(|receipt| self.event_work(DeliveryKey { group, id: receipt.id })).sum()
    }

    fn event_work(&self, key: DeliveryKey) -> usize {
        self.history_of_group(key.group).map_or(0, |_| {
            let (bytes, entries) = self.event_contents(key);
            2 * ROW_WORK + NEW_BYTE_WORK * bytes + ENTRY_WORK * entries
        })
    }

    /// The work of moving the message, if a NACK makes it a dead letter.
    pub(crate) fn dead_letter_work(&self, op: &Nack) -> usize {
        let group = self.topics.find_group(&op.topic, op.group.as_ref()).ok().flatten();
        group.map_or(0, |group| {
            NEW_BYTE_WORK * self.moved_bytes(DeliveryKey { group, id: op.receipt.id }, op.dead)
        })
    }

    pub(crate) fn lease_work(&self, key: DeliveryKey) -> usize {
        LEASE_WORK + self.key_work(key)
    }

    fn settlement_work(&self, topic: &Bytes, group: Option<&Bytes>, receipts: &[Receipt]) -> usize {
        let Ok(Some(group)) = self.topics.find_group(topic, group) else { return 0 };
        let each = ROW_WORK + self.group_count(topic) * GROUP_WORK;
        let keys = receipts.iter().map(|receipt| DeliveryKey { group, id: receipt.id });
        keys.map(|key| {
            each + self.key_work(key) + self.event_work(key) + self.successor_work(key).unwrap_or(0)
        })
        .sum()
    }

    /// The work of making the next message with the same UNIQUE text ready in all groups. The
    /// groups that must settle this message first have equal shares of it.
    fn successor_work(&self, DeliveryKey { group, id }: DeliveryKey) -> Option<usize> {
        let options = self.messages.options(id)?;
        let next = self.uniques.get(options.topic(), options.unique()?)?.next?;
        let groups = self.topics.groups_of(options.topic());
        let unsettled = self.unsettled(options.topic(), id).count();
        (2 * groups.len() * (ROW_WORK + self.key_work(DeliveryKey { group, id: next })))
            .checked_div(unsettled)
    }

    fn key_work(&self, key: DeliveryKey) -> usize {
        self.deliveries
            .get(key)
            .map_or(0, |row| key_work(row.key.as_deref()) + key_work(row.tenant.as_deref()))
    }

    /// The size of a message that `is_dead`, or may die by its next failure. Otherwise 0.
    pub(crate) fn moved_bytes(&self, key: DeliveryKey, is_dead: bool) -> usize {
        let moves =
            self.deliveries.get(key).is_some_and(|row| is_dead || self.has_failed(key, row.failures + 1));
        if moves || self.on_expiry(key) == OnExpiry::Dead {
            self.messages.payload_bytes(key.id).unwrap_or(0) as usize
        } else {
            0
        }
    }

    /// Upper bounds for a consumer that asks for `count` messages of a topic now: their number, and
    /// the size of their bodies unless these are small.
    #[inline(always)]
    pub(crate) fn deliverable(&self, topic: &Bytes, count: u32) -> (usize, usize) {
        let Some(backlog) = self.topics.number(topic).map(|topic| self.messages.backlog(topic)) else {
            return (0, 0);
        };
        (backlog.stored().min(count as usize), backlog.largest_bytes(count).min(FETCH_BYTES_MAX))
    }

    /// The most leases that a QSERVE changes.
    pub(crate) fn leases_of_worker(&self, op: &Serve) -> usize {
        let group = self.topics.find_group(&op.topic, op.group.as_ref()).ok().flatten();
        group.map_or(0, |group| self.deliveries.stopping_leases_max(group))
    }

    /// Returns false if `backfill_rows` and `remaining_backfill_rows` are certainly 0.
    #[inline(always)]
    pub(crate) fn may_backfill(&self, op: &Op) -> bool {
        matches!(op, Op::GroupAdd(_))
            || self.topic_work.has_backfills()
            || self.topic_work.command_count() > 0
    }

    /// Estimates the rows that a command would copy for a new group.
    pub(crate) fn backfill_rows(&self, op: &Op) -> usize {
        match op {
            Op::GroupAdd(op)
                if op.from_start && self.topics.find_group(&op.topic, op.group.as_ref()).is_err() =>
            {
                self.topics.number(&op.topic).map_or(0, |topic| self.messages.backlog(topic).separate())
            }
            _ => 0,
        }
    }

    /// Estimates the rows that the commands in progress will still copy.
    pub(crate) fn remaining_backfill_rows(&self) -> usize {
        let running = self.topic_work.backfills().map(|(topic, backfill)| {
            self.messages
                .backlog(topic)
                .separate()
                .saturating_sub(self.deliveries.of(backfill.group).unleased_count())
        });
        let waiting = self.topic_work.commands_from(0).map(|(_, command)| match &command.stage {
            Stage::Waiting(op) => self.backfill_rows(op),
            _ => 0,
        });
        running.chain(waiting).sum()
    }
}
