//! What queue commands count toward `MULTI_WORK_MAX`. 5 KiB stand for about a microsecond.
//!
//! Invariant: these figures decide the results of transactions, so any change is a `LevelChange`.

use core::slice;

use bytes::Bytes;
use quorate_protocol::limits::MULTI_WORK_MAX;
use quorate_protocol::op::{JobIds, Nack, Op, Receipt};

use super::Queues;
use super::jobs::JobAction;
use super::rows::DeliveryKey;
use crate::state::work_budget::NEW_BYTE_WORK;

/// The work of adding, changing or removing the row of a message in one group.
const ROW_WORK: usize = 3 << 10;
/// The work of leasing a message, and of its part of the reply.
const LEASE_WORK: usize = 6 << 10;
/// The work of finding out whether a group still needs a message.
const GROUP_WORK: usize = 384;
/// The further work for a message with KEY, and for each byte of the key. TENANT counts alike.
const KEY_WORK: usize = 4 << 10;
const KEY_BYTE_WORK: usize = 8;

fn key_work(key: Option<&[u8]>) -> usize {
    key.map_or(0, |key| KEY_WORK + KEY_BYTE_WORK * key.len())
}

impl Queues {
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
            Op::Step(op) | Op::Signal(op) => 4 * ROW_WORK + NEW_BYTE_WORK * op.value.len(),
            Op::Nack(op) => {
                self.settlement_work(&op.topic, op.group.as_ref(), slice::from_ref(&op.receipt))
                    + self.dead_letter_work(op)
            }
            Op::RemoveJobs(op) => self.jobs_work(op, JobAction::Remove),
            Op::RetryJobs(op) => self.jobs_work(op, JobAction::Retry),
            _ => 0,
        }
    }

    /// Stops counting above `MULTI_WORK_MAX`.
    pub(super) fn jobs_work(&self, op: &JobIds, action: JobAction) -> usize {
        let mut work = op.ids.len() * (ROW_WORK + self.group_count(&op.topic) * 4 * GROUP_WORK);
        let forgotten = op.ids.iter().flat_map(|id| self.forgotten_ids(op, *id));
        work += ROW_WORK * forgotten.take(MULTI_WORK_MAX / ROW_WORK).count();
        for message in op.ids.iter().flat_map(|id| self.find_job(&op.topic, *id)) {
            let mut keys = self.groups.of_topic(message.topic).iter().map(|group| (*group, message.id));
            work += keys.clone().map(|key| ROW_WORK + self.key_work(key)).sum::<usize>();
            if action == JobAction::Remove {
                work += keys.len() * keys.next().and_then(|key| self.successor_work(key)).unwrap_or(0);
            } else if self.backlogs.origin(message.id).is_some() {
                work += 8 * ROW_WORK
                    + NEW_BYTE_WORK * self.messages.payload_bytes(message.id).unwrap_or(0) as usize;
            }
            if work > MULTI_WORK_MAX {
                break;
            }
        }
        work
    }

    /// The work of moving the message, if a NACK makes it a dead letter.
    pub(crate) fn dead_letter_work(&self, op: &Nack) -> usize {
        let group = self.find_group(&op.topic, op.group.as_ref()).ok().flatten();
        group.map_or(0, |group| NEW_BYTE_WORK * self.moved_bytes((group, op.receipt.id), op.dead))
    }

    pub(super) fn lease_work(&self, key: DeliveryKey) -> usize {
        LEASE_WORK + self.key_work(key)
    }

    fn settlement_work(&self, topic: &Bytes, group: Option<&Bytes>, receipts: &[Receipt]) -> usize {
        let Ok(Some(group)) = self.find_group(topic, group) else { return 0 };
        let each = ROW_WORK + self.group_count(topic) * GROUP_WORK;
        let keys = receipts.iter().map(|receipt| (group, receipt.id));
        keys.map(|key| each + self.key_work(key) + self.successor_work(key).unwrap_or(0)).sum()
    }

    /// The work of making the next message with the same UNIQUE text ready in all groups. The
    /// groups that must settle this message first have equal shares of it.
    fn successor_work(&self, (group, id): DeliveryKey) -> Option<usize> {
        let options = self.backlogs.options(id)?;
        let next = self.uniques.get(options.topic, options.unique.as_ref()?)?.next?;
        let groups = self.groups.of_topic(options.topic);
        let unsettled = groups.iter().filter(|group| self.is_unsettled((**group, id))).count();
        (2 * groups.len() * (ROW_WORK + self.key_work((group, next)))).checked_div(unsettled)
    }

    fn key_work(&self, key: DeliveryKey) -> usize {
        self.deliveries
            .get(key)
            .map_or(0, |row| key_work(row.key.as_deref()) + key_work(row.tenant.as_deref()))
    }
}
