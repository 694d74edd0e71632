//! Estimates how long a request takes. The leader forms entries and turns by these weights, and
//! never refuses a request because of them.
//!
//! The unit is one examined byte. A request weighs its own size, and more if it is short but takes
//! long: a KEEPALIVE may extend thousands of locks, and a SETBIT may create a value of several MiB.

use quorate_protocol::limits::{ENTRY_VALUE_MAX, MULTI_WORK_MAX};
use quorate_protocol::op::{Fetch, Op, Sub};
use quorate_protocol::peer::{SharedWork, Work};
use quorate_protocol::reply::Reply;

use crate::shard::applied_state::AppliedState;
use crate::state::State;
use crate::state::keys::forecast::Forecast;
use crate::state::keys::forecast::pending_values::PendingValues;

/// A turn answers reads of about this weight, and applies about as much. That takes a few
/// milliseconds.
pub(super) const TURN_WEIGHT: usize = 8 << 20;
/// In one turn, DBSIZE counts this many expired keys that still have a row.
pub(super) const COUNTED_KEYS_PER_TURN: usize = 4096;
/// The weight of each lock that a KEEPALIVE extends, and of each lease that a QSERVE marks.
const KEPT_LOCK_WEIGHT: usize = 256;
/// The weight of each message that a FETCH or SUB delivers, and of a PUB for each further group.
const MESSAGE_WEIGHT: usize = 1024;
/// The weight of each message that an ACK names, for each group of its topic.
const RECEIPT_WEIGHT: usize = 128;
/// The weight of each entry that QSTEPS with KNOWN visits, also if the reply leaves it out.
const ENTRY_WEIGHT: usize = 64;
/// A read weighs this many times its size, because it searches for each name.
const READ_BYTE_WEIGHT: usize = 16;
/// The weight of each key that a SCAN returns or a DEL names.
const KEY_WEIGHT: usize = 512;
/// A CANCEL searches among the waiting requests of its connection.
const CANCEL_WEIGHT: usize = 32 << 10;
/// A command on a whole topic, such as QDEL, visits many tables even if the topic is small.
const WHOLE_TOPIC_WEIGHT: usize = 16 << 10;
/// A SET of a shorter value gets no forecast.
const SHORT_SET_BYTES: usize = 16 << 10;

/// Returns the weight of a logged command, and its forecast if it needs one.
pub(super) fn of_write<'a>(
    work: &'a SharedWork,
    applied: &'a AppliedState,
    pending: &PendingValues,
) -> (usize, Option<Forecast<'a>>) {
    let (bytes, state) = (work.weight(), &applied.state);
    let op = match &**work {
        Work::Op(op) => op,
        Work::Cancel(_) => return (CANCEL_WEIGHT, None),
        Work::DropEvents(_) => return (TURN_WEIGHT, None),
        _ => return (bytes, None),
    };
    let summary = work.summary();
    if !(summary.may_write_keys || summary.writes_all || summary.is_read) {
        return (bytes + of_locks_and_queues(op, state), None);
    }
    let bytes = bytes + if let Op::Del(keys) = op { keys.len() * KEY_WEIGHT } else { 0 };
    let is_cheap = match op {
        Op::Set(set) => !set.get && bytes < SHORT_SET_BYTES,
        Op::MSet(op) => op.pairs.iter().all(|(_, value)| value.len() < SHORT_SET_BYTES),
        op => matches!(op, Op::Incr(_) | Op::Del(_) | Op::RateLimit(_)),
    };
    if is_cheap && pending.is_empty() {
        return (bytes, None);
    }
    let forecast = pending.forecast(&state.keys, op, applied.time_ms);
    // To weigh takes time too, and a heavier transaction is refused.
    let add = |sum, op| if sum > MULTI_WORK_MAX { sum } else { sum + of_locks_and_queues(op, state) };
    let others = op.commands().iter().fold(0, add);
    (bytes + forecast.work + forecast.reply_bytes + others, Some(forecast))
}

fn of_locks_and_queues(op: &Op, state: &State) -> usize {
    match op {
        Op::KeepAlive(op) => state.locks.kept_alive_by(op) * KEPT_LOCK_WEIGHT,
        Op::Pub(op) => state.queues.view().group_count(&op.topic).saturating_sub(1) * MESSAGE_WEIGHT,
        // Consumers get copies of the bodies, so many of them at once could fill the memory.
        Op::Fetch(Fetch { topic, count, .. }) | Op::Sub(Sub { topic, prefetch: count, .. }) => {
            let (messages, bytes) = state.queues.view().deliverable(topic, *count);
            bytes.max(messages * MESSAGE_WEIGHT)
        }
        Op::Ack(op) => {
            op.receipts.len() * state.queues.view().group_count(&op.topic) * RECEIPT_WEIGHT
                + state.queues.view().events_work(&op.topic, op.group.as_ref(), &op.receipts)
                + state.queues.view().unread_work_of_ack(state.level(), op)
        }
        Op::Serve(op) => state.queues.view().leases_of_worker(op) * KEPT_LOCK_WEIGHT,
        Op::Spawn(op) => (state.queues.view().group_count(&op.child.topic) + 2) * MESSAGE_WEIGHT,
        Op::AwaitEntries(op) => {
            let names = op.awaited.names().len();
            let searches_inbox = op.awaited.is_receive();
            let searched =
                if searches_inbox { state.queues.view().entry_count(&op.topic, op.receipt.id) } else { 0 };
            names * MESSAGE_WEIGHT
                + searched * ENTRY_WEIGHT
                + state.queues.view().entry_bytes(&op.topic, op.receipt.id).min(names * ENTRY_VALUE_MAX)
        }
        Op::Reopen(op) => state.queues.view().entry_count(&op.topic, op.id) * ENTRY_WEIGHT,
        Op::Nack(op) => state.queues.view().dead_letter_work(op),
        Op::RemoveJobs(_) | Op::RetryJobs(_) => state.queues.view().work_of(op),
        op if op.whole_topic().is_some() => WHOLE_TOPIC_WEIGHT,
        _ => 0,
    }
}

/// Returns the weight of a read that has got this reply.
pub(super) fn of_read(work: &Work, reply: &Reply, state: &State, time: u64) -> usize {
    if let Work::Op(op) = work { of_read_op(op, reply, state, time) } else { reply.weight() }
}

pub(super) fn of_read_op(op: &Op, reply: &Reply, state: &State, time: u64) -> usize {
    let unseen = match op {
        Op::BitCount(_) | Op::Multi(_) => state.keys.forecast(op.commands(), time).work,
        Op::Scan(op) if op.pattern.is_none() && op.scope.is_none_or(|scope| scope.only.is_none()) => {
            op.count as usize * KEY_WEIGHT
        }
        Op::HashRead(op) => state.keys.hash_read_work(&op.key, &op.query),
        Op::Peek(op) => op.count as usize * state.queues.view().group_count(&op.topic) * MESSAGE_WEIGHT,
        Op::ListLeases(op) => op.count as usize * state.queues.view().group_count(&op.topic) * MESSAGE_WEIGHT,
        Op::GetJob(op) => state.queues.view().job_bytes(op),
        Op::ListNewEntries(op) => state.queues.view().entry_count(&op.list.topic, op.list.id) * ENTRY_WEIGHT,
        Op::AwaitJob(op) => state.queues.view().job_bytes(&op.job),
        Op::ListEvents(op) if op.job.is_some() || op.name.is_some() => {
            state.queues.view().indexed_events_bytes(op)
        }
        Op::JobsPage(_) | Op::ListTenants(_) | Op::ListEvents(_) => TURN_WEIGHT,
        // Only expired keys must be counted.
        Op::DbSize | Op::DbSizeOf(_) if state.keys.next_deadline().is_none_or(|next| next > time) => 0,
        op if op.is_search() => TURN_WEIGHT,
        _ => 0,
    };
    READ_BYTE_WEIGHT * op.weight() + unseen + reply.weight()
}
