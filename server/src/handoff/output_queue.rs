//! The queue that carries output from the engine to the task of a client connection.
//!
//! Invariants:
//! - A queue holds at most `limits::PUSHES_MAX` bytes of push messages. If the queue exceeds this
//!   limit, it drops everything and the connection closes.
//! - A queue holds at most one reply for each unanswered request, and `limits::PIPELINE_MAX` limits
//!   the number of unanswered requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_engine::turn_budget::delivery_work;
use quorate_protocol::limits::PUSHES_MAX;
use quorate_protocol::peer::Push;
use quorate_protocol::reply::Reply;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::script_action::ScriptAction;
use crate::cache::client_tracking::Invalidation;

static QUEUED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The memory of all queues, with the jobs in them. The bytes of other output are not included,
/// because subscribers share a live message, and a reply shares the stored value.
pub(crate) fn queued_bytes() -> usize {
    QUEUED_BYTES.load(Ordering::Relaxed)
}

/// Output for a client connection.
#[derive(Debug)]
pub enum Output {
    /// The reply to the request with this number.
    Reply(u64, Reply),
    /// A message of a subscription, or the notice that a subscription has ended or a lock was lost.
    Push(Push),
    /// Keys that the client must remove from its own cache.
    Invalidate(Invalidation),
    /// The engine has closed the connection for this reason. This is the last output of a
    /// connection.
    Close(String),
    /// The connection must end at once: because of CLIENT KILL, or because it has not logged in.
    Kill,
    /// A Redis client must connect again, so that it asks the Sentinels and renews its state.
    SendAway,
    /// The user of the connection may have changed.
    CheckLogin,
    /// The next action of this connection's script.
    ScriptAction(Box<ScriptAction>),
    /// Other clients need the memory of this connection: it must release the memory or close.
    ReleaseMemory,
}

impl Output {
    /// Returns the size of a push message, and 0 for all other output.
    pub fn pushed_bytes(&self) -> usize {
        match self {
            Self::Push(push) => 64 + push.weight(),
            Self::Invalidate(stale) => stale.weight(),
            Self::Reply(..) | Self::Close(_) | Self::Kill | Self::ReleaseMemory => 0,
            Self::SendAway | Self::CheckLogin | Self::ScriptAction(_) => 0,
        }
    }

    pub(crate) fn kind(&self) -> OutputKind {
        if matches!(self, Self::Push(_) | Self::Invalidate(_)) { OutputKind::Push } else { OutputKind::Reply }
    }

    /// Returns the work of sending the output, as its source has counted it in a `TurnBudget`.
    fn work(&self) -> usize {
        delivery_work(match self {
            Self::Reply(_, reply) => reply.weight(),
            Self::Push(push) => push.weight(),
            _ => self.pushed_bytes(),
        })
    }
}

/// Distinguishes push messages from the output for which a client waits.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OutputKind {
    Reply,
    Push,
}

#[derive(Debug, Default)]
struct PendingOutput {
    outs: Vec<Output>,
    /// The part of `QUEUED_BYTES` that belongs to this queue.
    queued_bytes: usize,
    pushed_bytes: usize,
    overflowed: bool,
    /// The work of sending the output of `add_and_schedule`.
    work: usize,
    /// For each `OutputKind`: true if a call of `wake_scheduled` will come.
    is_scheduled: [bool; 2],
}

impl PendingOutput {
    fn add(&mut self, out: Output) {
        let drops_all = |out: &Output| matches!(out, Output::Invalidate(Invalidation::All));
        if drops_all(&out) && self.outs.last().is_some_and(drops_all) {
            return;
        }
        self.pushed_bytes += out.pushed_bytes();
        if self.pushed_bytes > PUSHES_MAX {
            self.overflowed = true;
            self.take_outs();
        }
        if !self.overflowed {
            let is_job = matches!(&out, Output::Push(push) if !matches!(push, Push::Live(_)));
            let job_bytes = if is_job { out.pushed_bytes() } else { 0 };
            let capacity = self.outs.capacity();
            self.outs.push(out);
            let added_bytes = job_bytes + (self.outs.capacity() - capacity) * size_of::<Output>();
            if added_bytes > 0 {
                self.queued_bytes += added_bytes;
                QUEUED_BYTES.fetch_add(added_bytes, Ordering::Relaxed);
            }
        }
    }

    fn take_outs(&mut self) -> Vec<Output> {
        QUEUED_BYTES.fetch_sub(std::mem::take(&mut self.queued_bytes), Ordering::Relaxed);
        std::mem::take(&mut self.outs)
    }
}

impl Drop for PendingOutput {
    fn drop(&mut self) {
        self.take_outs();
    }
}

/// The output that a connection still has to send to its client.
#[derive(Debug, Default)]
pub struct OutputQueue {
    pending: Mutex<PendingOutput>,
    notify: Notify,
}

impl OutputQueue {
    /// Adds output. The caller must call `wake` afterwards, so that the task of the connection
    /// sends it.
    pub fn add(&self, out: Output) {
        self.pending.lock().add(out);
    }

    /// Adds output of one kind. If the result is true, the caller must call `wake_scheduled` soon.
    /// A queue that is half full is woken at once.
    pub(crate) fn add_and_schedule(&self, kind: OutputKind, outs: impl Iterator<Item = Output>) -> bool {
        let mut pending = self.pending.lock();
        let was_scheduled = std::mem::replace(&mut pending.is_scheduled[kind as usize], true);
        for out in outs {
            pending.work += out.work();
            pending.add(out);
        }
        if pending.pushed_bytes > PUSHES_MAX / 2 {
            self.wake();
        }
        !was_scheduled
    }

    /// Wakes the task of the connection, and returns the work that it has to do.
    pub(crate) fn wake_scheduled(&self, kind: OutputKind) -> usize {
        let mut pending = self.pending.lock();
        pending.is_scheduled[kind as usize] = false;
        let work = pending.work;
        drop(pending);
        self.wake();
        work
    }

    /// Returns true if `take` would return no output and no error.
    pub(crate) fn is_empty(&self) -> bool {
        let pending = self.pending.lock();
        pending.outs.is_empty() && !pending.overflowed
    }

    /// Wakes the task of the connection, so that it sends the queued output.
    pub fn wake(&self) {
        self.notify.notify_one();
    }

    /// Returns a future that completes when `wake` reports new output.
    pub fn woken(&self) -> Notified<'_> {
        self.notify.notified()
    }

    /// Takes all output. Returns `None` if the push messages have exceeded `PUSHES_MAX`. Then the
    /// connection must close.
    #[must_use]
    pub fn take(&self) -> Option<Vec<Output>> {
        let mut pending = self.pending.lock();
        pending.pushed_bytes = 0;
        pending.work = 0;
        (!pending.overflowed).then(|| pending.take_outs())
    }
}

/// The output queues of all connections.
#[derive(Debug, Default)]
pub struct OutputQueues {
    by_conn: Mutex<HashMap<u64, Arc<OutputQueue>>>,
    last_conn: AtomicU64,
}

impl OutputQueues {
    /// Returns the number for a new connection. The number 0 is never used, because it stands for
    /// the node itself.
    pub fn next_conn(&self) -> u64 {
        self.last_conn.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Adds the queue of a new connection.
    pub fn insert(&self, conn: u64, output_queue: Arc<OutputQueue>) {
        self.by_conn.lock().insert(conn, output_queue);
    }

    /// Removes the queue of a connection that has ended.
    pub fn remove(&self, conn: u64) {
        self.by_conn.lock().remove(&conn);
    }

    /// Returns the numbers of all connections, in order.
    pub(crate) fn connections(&self) -> Vec<u64> {
        let mut conns: Vec<u64> = self.by_conn.lock().keys().copied().collect();
        conns.sort_unstable();
        conns
    }

    /// Passes the queue of a connection to `visit`, unless the connection has ended.
    pub(crate) fn with(&self, conn: u64, visit: impl FnOnce(&Arc<OutputQueue>)) {
        if let Some(output_queue) = self.by_conn.lock().get(&conn) {
            visit(output_queue);
        }
    }

    /// Adds output for a connection, and wakes its task.
    pub fn send(&self, conn: u64, out: Output) {
        self.with(conn, |output_queue| {
            output_queue.add(out);
            output_queue.wake();
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_pushed_bytes_close_the_connection_and_replies_do_not() {
        let output_queue = OutputQueue::default();
        let push = || Output::Invalidate(Invalidation::Keys(vec![vec![0; PUSHES_MAX / 2].into()]));
        let reply = || Output::Reply(1, Reply::Bulk(vec![0; PUSHES_MAX].into()));
        for out in [push(), reply(), reply()] {
            output_queue.add(out);
        }
        assert_eq!(output_queue.take().map(|outs| outs.len()), Some(3));
        for out in [push(), push()] {
            output_queue.add(out);
        }
        assert!(output_queue.pending.lock().outs.is_empty(), "the queue is emptied");
        assert!(output_queue.take().is_none());
    }
}
