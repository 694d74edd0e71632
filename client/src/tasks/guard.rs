//! Applies the rules `Decision` and `Overlap` to the calls of a handler.
//!
//! Invariant: no function of a step and no request begins unless the decision is open.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::error;

use super::error::TaskError;
use crate::worker::delivery::Delivery;
use crate::worker::rules::outcome::Outcome;
use crate::worker::rules::overlap::Overlap;

/// At this call after the end of its delivery, the worker drops a handler.
const REFUSALS_MAX: u32 = 10;
/// Slows down a loop in another task, which the worker cannot drop.
const LOOP_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct CallGuard {
    delivery: Arc<Delivery>,
    pub(super) overlap: Mutex<Overlap>,
    refusals: AtomicU32,
    /// Tells the worker to drop the handler.
    pub(super) loops: Notify,
}

fn error_for(outcome: &Outcome) -> TaskError {
    outcome
        .failure()
        .map_or(TaskError::Suspended, |reason| TaskError::DeliveryFailed { reason: reason.into() })
}

impl CallGuard {
    pub(super) fn new(delivery: Arc<Delivery>) -> Self {
        Self { delivery, overlap: Mutex::default(), refusals: AtomicU32::new(0), loops: Notify::new() }
    }

    /// Returns the error for the call that wants to end the delivery.
    pub(super) fn decide(&self, outcome: Outcome) -> TaskError {
        error_for(&self.delivery.decision.lock().decide(outcome))
    }

    pub(super) fn reject(&self, reason: impl Into<String>) -> TaskError {
        self.decide(Outcome::Rejected(reason.into()))
    }

    /// Ends the delivery because of what the cluster has done.
    pub(super) fn overrule(&self, outcome: Outcome) -> TaskError {
        error_for(&self.delivery.decision.lock().overrule(outcome))
    }

    pub(super) fn check_open(&self) -> Result<(), TaskError> {
        let decision = self.delivery.decision.lock();
        if decision.is_open() {
            Ok(())
        } else {
            Err(decision.first().map_or(TaskError::Suspended, error_for))
        }
    }

    /// Like `check_open`, for a call that begins. It also ends a loop that ignores these errors,
    /// which would keep a slot and a processor for ever.
    pub(super) async fn admit(&self) -> Result<(), TaskError> {
        let Err(refusal) = self.check_open() else { return Ok(()) };
        let refusals = self.refusals.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        if refusals == REFUSALS_MAX {
            error!(
                "the handler of {} is still running after its delivery has ended; a loop probably catches \
                 every error. Propagate the errors of steps and waits with `?`",
                self.delivery.answer().label()
            );
            self.loops.notify_one();
        }
        if refusals < REFUSALS_MAX {
            tokio::task::yield_now().await;
        } else {
            tokio::time::sleep(LOOP_PAUSE).await;
        }
        Err(refusal)
    }

    pub(super) fn claim<'a>(&'a self, names: &'a [&'a str]) -> Result<Claimed<'a>, TaskError> {
        let claimed = names.iter().try_for_each(|name| self.overlap.lock().claim(name));
        claimed.map(|()| Claimed { guard: self, names }).map_err(|reason| self.reject(reason))
    }
}

/// The names of a call. If the call is dropped, they are free again, so that it can be repeated.
pub(super) struct Claimed<'a> {
    guard: &'a CallGuard,
    names: &'a [&'a str],
}

impl Claimed<'_> {
    pub(super) fn keep(mut self) {
        self.names = &[];
    }
}

impl Drop for Claimed<'_> {
    fn drop(&mut self) {
        for name in self.names {
            self.guard.overlap.lock().unclaim(name);
        }
    }
}
