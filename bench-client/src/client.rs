//! One client of the load generator, as a workload sees it: when to start operations, and where to
//! record their results.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::clock::{Timer, now_ns};
use crate::recorder::Recorder;
use crate::system_under_test::Outcome;

/// How long the clients still wait for replies after the end of a run. Operations that have no
/// reply by then count as errors.
pub(crate) const LAST_OPERATIONS: Duration = Duration::from_secs(3);
pub(crate) const UNANSWERED: &str = "UNANSWERED 3 s after the end of the run";
/// After a run, the receivers look this often whether all messages have arrived.
const DRAIN_CHECK: Duration = Duration::from_millis(5);

/// Data that all clients of a measurement share.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The name of the lock, topic or channel that the clients use. Each measurement has its own.
    pub(crate) name: Bytes,
    pub(crate) clients: usize,
    pub(crate) start_ns: u64,
    end_ns: AtomicU64,
    /// Contains one permit for each message that producers may still publish. Producers take
    /// permits before they publish messages, and consumers return them when they acknowledge
    /// messages. So producers cannot get far ahead of the consumers.
    publish_permits: Semaphore,
    /// The number of permits in `publish_permits` at the start of the measurement. The producers
    /// can be ahead of the consumers by this number of messages.
    backlog_max: usize,
    /// The number of clients that may still start operations. Consumers do not count, because they
    /// only react to producers.
    starters: AtomicUsize,
    /// The time at which the lock that all clients wait for was last released. 0 if the next client
    /// has already acquired it.
    released_ns: AtomicU64,
}

impl Shared {
    pub(crate) fn new(
        name: Bytes,
        clients: usize,
        starters: usize,
        backlog_max: usize,
        time_ns: Range<u64>,
    ) -> Self {
        Self {
            name,
            clients,
            start_ns: time_ns.start,
            end_ns: AtomicU64::new(time_ns.end),
            publish_permits: Semaphore::new(backlog_max),
            backlog_max,
            starters: AtomicUsize::new(starters),
            released_ns: AtomicU64::new(0),
        }
    }

    pub(crate) fn name_text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.name)
    }

    pub(crate) fn end_ns(&self) -> u64 {
        self.end_ns.load(Ordering::Relaxed)
    }

    /// Ends the run at this time, unless it ends earlier anyway.
    pub(crate) fn end_by(&self, end_ns: u64) {
        self.end_ns.fetch_min(end_ns, Ordering::Relaxed);
    }

    pub(crate) fn is_over(&self) -> bool {
        now_ns() >= self.end_ns()
    }

    pub(crate) fn note_starter_ended(&self) {
        self.starters.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn note_release(&self) {
        self.released_ns.store(now_ns(), Ordering::Relaxed);
    }

    pub(crate) fn take_release(&self) -> Option<u64> {
        Some(self.released_ns.swap(0, Ordering::Relaxed)).filter(|released| *released > 0)
    }

    /// Takes one permit for each message that a producer is about to publish. Waits until there are
    /// enough permits.
    async fn acquire_permits(&self, messages: usize) {
        let messages = u32::try_from(messages).unwrap_or(u32::MAX);
        // An error is impossible, because the semaphore is never closed.
        if let Ok(permits) = self.publish_permits.acquire_many(messages).await {
            permits.forget();
        }
    }

    pub(crate) fn return_permits(&self, messages: usize) {
        self.publish_permits.add_permits(messages);
    }

    /// The number of messages that were published, or are being published, and are not acknowledged
    /// yet.
    pub(crate) fn backlog(&self) -> usize {
        self.backlog_max.saturating_sub(self.publish_permits.available_permits())
    }

    /// Returns true if the run is over and all messages are acknowledged, so that the consumers can
    /// stop.
    pub(crate) fn is_drained(&self) -> bool {
        self.is_over() && self.starters.load(Ordering::Relaxed) == 0 && self.backlog() == 0
    }

    /// Waits until `is_drained` is true.
    pub(crate) async fn drained(&self) {
        sleep(Duration::from_nanos(self.end_ns().saturating_sub(now_ns()))).await;
        while !self.is_drained() {
            sleep(DRAIN_CHECK).await;
        }
    }
}

/// If the user has set a rate: the times at which a client starts its operations. The client keeps
/// to these times even if earlier operations are late.
pub(crate) struct Schedule {
    pub(crate) timer: Timer,
    pub(crate) next_ns: u64,
    pub(crate) interval_ns: u64,
}

/// One client of the load generator. It starts operations and records their results.
pub(crate) struct Client {
    pub(crate) index: usize,
    pub(crate) recorder: Rc<Recorder>,
    pub(crate) shared: Arc<Shared>,
    schedule: Option<Schedule>,
    /// The number of operations that the client starts together.
    batch: usize,
    /// The number of operations that the client has started and that have no result yet.
    open: Cell<usize>,
    /// Without a rate, the first operations are due at the start of the run. True until they start.
    owes_first: bool,
}

impl Client {
    pub(crate) fn new(
        index: usize,
        recorder: Rc<Recorder>,
        shared: Arc<Shared>,
        schedule: Option<Schedule>,
        batch: usize,
    ) -> Self {
        let owes_first = schedule.is_none();
        Self { index, recorder, shared, schedule, batch, open: Cell::new(0), owes_first }
    }

    /// Waits until the client should start its next operations. Returns their planned start time,
    /// or `None` if the run ends before it.
    ///
    /// If the client is late, its remaining operations start even after the end of the run.
    /// Otherwise the operations with the longest latency would be missing from the result.
    pub(crate) async fn next(&mut self) -> Option<u64> {
        self.open.set(0);
        if !std::mem::take(&mut self.owes_first) && self.has_ended() {
            return None;
        }
        let start_ns = match &mut self.schedule {
            Some(schedule) => {
                let start_ns = schedule.next_ns;
                schedule.timer.sleep_until(start_ns).await.ok()?;
                schedule.next_ns = start_ns.saturating_add(schedule.interval_ns);
                start_ns
            }
            None => now_ns(),
        };
        self.open.set(self.batch);
        Some(start_ns)
    }

    /// Like `next`, for a client that publishes. It also waits for one permit for each delivery of
    /// its batch. The receivers return the permits.
    pub(crate) async fn next_deliveries(&mut self) -> Option<u64> {
        let is_first = self.owes_first;
        let start_ns = self.next().await?;
        // Without a rate, the batch starts only when it has its permits. So if the run ends before
        // that, the batch must not count as operations without a reply.
        if !self.is_paced() {
            self.forget_open();
        }
        self.shared.acquire_permits(self.batch).await;
        // At the end of the run, each permit that was not returned counts as an error. So the
        // client must not count the same messages again.
        self.forget_open();
        if self.is_paced() {
            return Some(start_ns);
        }
        if !is_first && self.shared.is_over() {
            self.shared.return_permits(self.batch);
            return None;
        }
        Some(now_ns())
    }

    /// Returns true if this client must start no more operations, because the run is over.
    pub(crate) fn has_ended(&self) -> bool {
        match &self.schedule {
            Some(schedule) => schedule.next_ns >= self.shared.end_ns(),
            None => self.shared.is_over(),
        }
    }

    /// Records the outcome of an operation. `start_ns` is its planned start time, which `next` has
    /// returned.
    pub(crate) fn finish(&self, series: usize, start_ns: u64, outcome: &Outcome) {
        self.open.set(self.open.get().saturating_sub(1));
        self.recorder.outcome(series, start_ns, outcome);
    }

    /// Called when the operations that have no result yet must not count as errors if the run ends
    /// now.
    pub(crate) fn forget_open(&self) {
        self.open.set(0);
    }

    /// Returns true if the user has set a rate, so that operations start at planned times.
    fn is_paced(&self) -> bool {
        self.schedule.is_some()
    }
}

impl Drop for Client {
    /// If the run stops a client, its unfinished operations count as errors. These are the
    /// operations that have no result, and those that should have started but have not. A client
    /// that has finished normally has no such operations.
    fn drop(&mut self) {
        let overdue = self.schedule.as_ref().map_or(0, |schedule| {
            self.shared.end_ns().saturating_sub(schedule.next_ns).div_ceil(schedule.interval_ns)
        });
        let open = self.open.get() as u64 + overdue * self.batch as u64;
        self.recorder.errors(UNANSWERED, open);
    }
}
