//! What all clients of the checks of progress share: the phases of the run, and ways to wait.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use quorate_protocol::reply::{Code, Reply};

use super::seen::{Seen, Sight};
use super::shortage::Shortage;
use crate::clock::START_UNIX_MS;
use crate::parts::programs::{Host, Stop, command};

pub(super) const FAULTS_END_US: u64 = 10_000_000;
/// This long after the last fault, all shards have leaders, and lost nodes have no sessions.
const RECOVERY_US: u64 = 15_000_000;
/// For this time after the recovery, clients still begin to wait for locks and timers.
const CALM_LOAD_US: u64 = 3_000_000;
/// A wait or a lease that outlasts the run.
pub(super) const ENDLESS_MS: u64 = 600_000;
pub(super) const RETRY_US: u64 = 100_000;

pub(super) type Task<'a> = Pin<Box<dyn Future<Output = Result<(), Stop>> + 'a>>;

pub(super) struct Client {
    pub host: Host,
    pub seen: RefCell<Seen>,
    /// `None` if the nodes have memory for everything.
    pub shortage: Option<Shortage>,
    pub is_node_full: Cell<bool>,
    /// True if one of the faults is a node without memory.
    pub has_memory_faults: Cell<bool>,
    /// `FAULTS_END_US`, or the later end of a node whose stop or removal had begun by then.
    pub last_fault_us: Cell<u64>,
    last_name: Cell<u64>,
}

impl Client {
    pub(super) fn new(host: Host) -> Self {
        Self {
            shortage: (host.random_below(100) < 35).then(|| Shortage::choose(&host)),
            host,
            seen: RefCell::default(),
            is_node_full: Cell::new(false),
            has_memory_faults: Cell::new(false),
            last_fault_us: Cell::new(FAULTS_END_US),
            last_name: Cell::new(0),
        }
    }

    pub(super) fn recovered_us(&self) -> u64 {
        self.last_fault_us.get() + RECOVERY_US
    }

    /// Returns true while a fault may have taken the memory of a node.
    pub(super) fn may_have_full_node(&self) -> bool {
        self.has_memory_faults.get() && self.host.time_us() < self.recovered_us()
    }

    pub(super) fn has_load(&self) -> bool {
        self.host.time_us() < self.recovered_us() + CALM_LOAD_US
    }

    pub(super) fn chance(&self, percent: u64) -> bool {
        self.host.random_below(100) < percent
    }

    pub(super) fn note(&self, sight: Sight) {
        self.note_if(true, sight);
    }

    pub(super) fn note_if(&self, is_seen: bool, sight: Sight) {
        self.seen.borrow_mut().note(sight, is_seen.into());
    }

    pub(super) fn new_name(&self) -> String {
        self.last_name.set(self.last_name.get() + 1);
        format!("n{}", self.last_name.get())
    }

    pub(super) fn unix_ms(&self) -> u64 {
        START_UNIX_MS + self.host.time_us() / 1000
    }

    /// Sends a command on a new connection. Returns `None` if there is no memory for it.
    pub(super) async fn ask_once(&self, line: &str) -> Result<Option<Reply>, Stop> {
        unless_full(self.host.connect()?.request_or_error(command(line)).await?)
    }

    /// Like `ask_once`, but repeats the command after each fault.
    pub(super) async fn ask(&self, line: &str) -> Option<Reply> {
        self.repeat(async || self.ask_once(line).await).await
    }

    pub(super) async fn repeat<T>(&self, attempt: impl AsyncFn() -> Result<T, Stop>) -> T {
        loop {
            match attempt().await {
                Ok(result) => return result,
                Err(_) => self.host.sleep(RETRY_US).await,
            }
        }
    }

    /// Reports a violation if `work` takes more than `limit_ms` in a cluster that has recovered.
    pub(super) async fn within<T>(
        &self,
        limit_ms: u64,
        what: &str,
        work: impl Future<Output = T>,
    ) -> Result<T, Stop> {
        let start_us = self.host.time_us();
        let timeout = async {
            until(|| self.host.time_us() > self.recovered_us().max(start_us) + limit_ms * 1000).await;
            Err(Stop::Violation(format!("{what}: waits since {start_us} us, with a limit of {limit_ms} ms")))
        };
        race(async { Ok(work.await) }, timeout).await
    }
}

/// Returns `None` for `-OOM`. Any other error counts as a fault.
pub(super) fn unless_full(reply: Reply) -> Result<Option<Reply>, Stop> {
    match reply.failure().map(|failure| failure.code) {
        None => Ok(Some(reply)),
        Some(Code::Oom) => Ok(None),
        Some(_) => Err(Stop::Fault),
    }
}

pub(super) async fn until(holds: impl Fn() -> bool) {
    poll_fn(|_| if holds() { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Runs both until one ends.
pub(super) async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    let (mut first, mut second) = (pin!(first), pin!(second));
    poll_fn(|cx| match first.as_mut().poll(cx) {
        Poll::Pending => second.as_mut().poll(cx),
        ready @ Poll::Ready(_) => ready,
    })
    .await
}
