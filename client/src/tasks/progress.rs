//! Writes the progress of a job. While the handler replays stored calls, only its last report is
//! kept, because the progress would otherwise begin again in each delivery.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::cause::Cause;
use tokio::time::timeout;
use tracing::warn;

use super::error::TaskError;
use super::steps::entries::{Entry, Kind, State};
use super::steps::store::StepStore;
use crate::clock::now;
use crate::error::Error;
use crate::topic_setup::is_full;
use crate::transport::is_temporary;
use crate::worker::delivery::Delivery;
use crate::worker::rules::outcome::Outcome;

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Progress(Mutex<Reports>);

struct Reports {
    /// `None` once the handler does new work.
    replay: Option<Replay>,
    may_exist: bool,
}

#[derive(Default)]
struct Replay {
    held: Option<Bytes>,
    /// The stored calls that the handler may not have reached. It is `None` before a report.
    ahead: Option<Vec<(String, Entry)>>,
    joined: HashSet<String>,
}

impl Replay {
    fn is_over(&mut self, store: &StepStore) -> bool {
        let ahead = self.ahead.get_or_insert_with(|| store.all());
        let is_reached = |(name, entry): &mut (String, Entry)| match entry.kind {
            Kind::Other => true,
            Kind::Child if entry.state != State::Open => self.joined.contains(name),
            _ => store.guard.overlap.lock().is_claimed(name),
        };
        while ahead.pop_if(is_reached).is_some() {}
        ahead.is_empty()
    }
}

impl Progress {
    pub(super) fn new(store: &StepStore) -> Self {
        let Delivery { job, row, .. } = &*store.lease;
        // A dead letter returns with a new id, and begins at attempt 1 again.
        let may_exist = job.attempt > 1 || job.id != job.first_id;
        Self(Mutex::new(Reports { replay: (row.entries > 0).then(Replay::default), may_exist }))
    }

    /// Returns whether this delivery or an earlier one may have written the key.
    pub(super) fn may_exist(&self) -> bool {
        self.0.lock().may_exist
    }

    pub(super) fn note_join(&self, children: &[&str]) {
        if let Some(replay) = &mut self.0.lock().replay {
            replay.joined.extend(children.iter().map(|&name| name.to_owned()));
        }
    }

    pub(super) async fn report(&self, store: &StepStore, report: Bytes) -> Result<(), TaskError> {
        store.load().await?;
        {
            let mut reports = self.0.lock();
            reports.replay.take_if(|replay| replay.is_over(store));
            if let Some(replay) = &mut reports.replay {
                replay.held = Some(report);
                return Ok(());
            }
        }
        self.write(store, report).await
    }

    /// Writes the report that was held back. This precedes new work, and follows the handler.
    pub(super) async fn end_replay(&self, store: &StepStore) {
        let held = self.0.lock().replay.take().and_then(|replay| replay.held);
        if let Some(report) = held
            && let Err(error) = Box::pin(self.write(store, report)).await
        {
            warn_not_stored(store, &error.to_string());
        }
    }

    async fn write(&self, store: &StepStore, report: Bytes) -> Result<(), TaskError> {
        let lease = &store.lease;
        self.0.lock().may_exist = true;
        let mut transaction = lease.client().transaction();
        transaction.is_of_worker = true;
        if lease.client().database() != 0 {
            transaction = transaction.command(["SELECT", "0"]);
        }
        let set = ["SET".into(), lease.key("progress"), report, "PX".into(), lease.key_lifetime_ms(0)];
        // With EXTEND, the transaction does nothing after the end of the delivery.
        let transaction =
            transaction.command(set.into_iter().chain(lease.binding())).extend(&lease.job, lease.lease());
        match timeout(WRITE_TIMEOUT, transaction.exec()).await.unwrap_or(Err(Error::Timeout)) {
            Ok(_) => Ok(()),
            Err(error) if error.has_cause(Cause::DeliveryEnded) => Err(store.guard.decide(Outcome::Lost)),
            Err(error) if is_temporary(&error) || is_full(&error) => {
                warn_not_stored(store, &error.to_string());
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// A full node refuses every report of every job, so a warning for each would flood the log.
fn warn_not_stored(store: &StepStore, cause: &str) {
    let mut warned_at = store.lease.task.progress_warned_at.lock();
    if warned_at.is_none_or(|time| now() >= time + WARNING_INTERVAL) {
        *warned_at = Some(now());
        warn!(?cause, "the progress of a job is not stored");
    }
}
