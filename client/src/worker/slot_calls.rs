//! A job lends its slot while it waits long for a lock or a result, and a suspect of crashes runs
//! alone.
//!
//! Invariant: the cluster takes a job for alone only while that job has `Pass::Alone`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::delivery::Delivery;
use super::rules::outcome::Outcome;
use super::slot::{Change, PROCESS, Pass, Slot};
use crate::decode::number;
use crate::error::Error;
use crate::transport::RetryPolicy;

const LEND_AFTER: Duration = Duration::from_secs(10);
/// A suspect of the first degree holds the others up for this long before its start, and after it.
const ISOLATION_MAX: Duration = Duration::from_secs(10);

impl Delivery {
    fn with_slot<T>(&self, change: impl FnOnce(&mut Slot) -> T) -> Option<T> {
        self.slot.lock().as_mut().map(change)
    }

    pub(super) fn free_slot(&self) {
        self.with_slot(|slot| {
            slot.tell(Change::Freed);
            slot.changes = None;
        });
    }

    /// Returns when a job that waits must lend its slot. It does so at once for a job that needs
    /// its own slot back, because it may wait for that job.
    pub(super) async fn until_slot_is_needed(&self) {
        let mut is_wanted = self.run().is_slot_wanted.subscribe();
        _ = timeout(LEND_AFTER, is_wanted.wait_for(|is_wanted| *is_wanted)).await;
    }

    pub(super) async fn lend_during_wait(self: &Arc<Self>, has_ended: &CancellationToken) {
        if has_ended.run_until_cancelled(self.until_slot_is_needed()).await.is_none() {
            return;
        }
        self.lend_slot().await;
        has_ended.cancelled().await;
        if let Err(outcome) = self.locks.without_time_limit(self.take_slot_back()).await {
            self.end_with(outcome);
        }
    }

    pub(super) async fn lend_slot(&self) {
        let mut loans = self.loans.lock().await;
        *loans += 1;
        self.end_isolation().await;
        self.with_slot(|slot| {
            slot.pass = None;
            slot.tell(Change::Lent);
        });
    }

    /// Of several waits that have lent the slot, only the last one takes it back.
    pub(super) async fn take_slot_back(self: &Arc<Self>) -> Result<(), Outcome> {
        let mut loans = self.loans.lock().await;
        *loans = loans.saturating_sub(1);
        if *loans > 0 {
            return Ok(());
        }
        let (sender, granted) = oneshot::channel();
        self.with_slot(|slot| slot.tell(Change::Wanted(sender)));
        _ = granted.await;
        self.take_pass().await
    }

    pub(super) async fn isolate_before_start(self: Arc<Self>) -> Result<(), Outcome> {
        self.with_slot(|slot| slot.pass = None);
        self.run().stopping.run_until_cancelled(self.take_pass()).await.unwrap_or(Err(Outcome::Returned))
    }

    async fn take_pass(self: &Arc<Self>) -> Result<(), Outcome> {
        let alone = match self.row.suspect {
            0 => None,
            1 => timeout(ISOLATION_MAX, PROCESS.write()).await.ok(),
            _ => Some(PROCESS.write().await),
        };
        let Some(alone) = alone else {
            let shared = PROCESS.read().await;
            self.with_slot(|slot| slot.pass = Some(Pass::Shared(shared)));
            return Ok(());
        };
        let timer = CancellationToken::new();
        let pass = Pass::Alone(alone, timer.clone().drop_guard());
        self.with_slot(|slot| slot.pass = Some(pass)).ok_or(Outcome::Lost)?;
        if !self.declare("ALONE").await.map_err(|error| Outcome::Failed(error.to_string()))? {
            return Err(Outcome::Lost);
        }
        if self.row.suspect == 1 {
            let delivery = Arc::clone(self);
            let limit = async move {
                sleep(ISOLATION_MAX).await;
                delivery.end_isolation().await;
            };
            self.client().transport().spawn(async move { _ = timer.run_until_cancelled(limit).await });
        }
        Ok(())
    }

    /// Lets other jobs start, if this one runs alone.
    pub(super) async fn end_isolation(&self) {
        if self.with_slot(|slot| matches!(slot.pass, Some(Pass::Alone(..)))) != Some(true) {
            return;
        }
        // An error that lasts also ends the renewals of the lease, and with them the run.
        _ = self.declare("SHARED").await;
        self.with_slot(|slot| {
            slot.pass = slot.pass.take().map(|pass| match pass {
                Pass::Alone(alone, _) => Pass::Shared(alone.downgrade()),
                shared => shared,
            });
        });
    }

    /// Returns false if the lease has ended.
    async fn declare(&self, word: &'static str) -> Result<bool, Error> {
        let args = [self.job.extend_args(self.lease()), vec![word.into()]].concat();
        let extend = || self.client().send("EXTEND", args.clone(), RetryPolicy::InSession);
        Ok(number(Box::pin(self.answer().send(extend)).await?)? > 0)
    }
}
