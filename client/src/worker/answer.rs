//! Tells the cluster how a job has ended.
//!
//! An answer names its delivery, so a repetition changes nothing.

use std::time::Duration;

use quorate_protocol::limits::DELAY_MAX;
use quorate_protocol::op::holds_dead_letters;
use quorate_protocol::reply::Reply;
use tracing::{error, warn};

use super::rules::outcome::{Outcome, nack_for};
use crate::arguments::flag;
use crate::client::Client;
use crate::decode::Fields;
use crate::error::Error;
use crate::message::{Message, OnExpiry};
use crate::queues::Nack;
use crate::transport::{RetryPolicy, with_jitter};

/// Begins the reason of a job whose commit the cluster has refused.
pub(crate) const COMMIT_FAILED: &str = "the commit has failed: ";

/// Answers one delivery. Each method outlasts outages, so its error ends the worker.
pub(crate) struct Answer<'a> {
    client: &'a Client,
    message: &'a Message,
}

impl<'a> Answer<'a> {
    pub(crate) fn new(client: &'a Client, message: &'a Message) -> Self {
        Self { client, message }
    }

    /// Returns the job to its topic, without a failure.
    pub(crate) async fn release(&self) -> Result<(), Error> {
        self.end(Outcome::Returned, false).await
    }

    /// Logs the outcome, and sends its NACK.
    pub(crate) async fn end(&self, outcome: Outcome, is_last_attempt: bool) -> Result<(), Error> {
        let is_dead_letter = holds_dead_letters(&self.message.topic) || self.message.dead_letter.is_some();
        // Without this field, the record of the last failure would equal that of a retry.
        let dead_letter = (is_last_attempt && !is_dead_letter).then_some(true);
        match &outcome {
            Outcome::LockLost(cause) | Outcome::LockBusy(_, cause) | Outcome::NoRoom(cause) => {
                warn!(?cause, "{} will run again", self.label())
            }
            Outcome::Unknown(cause) => warn!(?cause, "{} may run again", self.label()),
            Outcome::Failed(cause) => match cause.strip_prefix(COMMIT_FAILED) {
                Some(cause) => error!(?cause, dead_letter, "{} cannot be committed", self.label()),
                None => error!(?cause, dead_letter, "{} has failed", self.label()),
            },
            Outcome::Retry(_, cause) if is_last_attempt => {
                error!(?cause, "{} has failed, and no retry is left", self.label());
            }
            Outcome::Rejected(reason) => error!(?reason, "{} is rejected", self.label()),
            Outcome::RejectedByHandler(reason) => warn!(?reason, "{} is rejected", self.label()),
            _ => {}
        }
        let Some(nack) = nack_for(outcome, self.message.attempt, is_dead_letter, random()) else {
            return Ok(());
        };
        // The box keeps this large future out of each delivery that needs no NACK.
        Box::pin(self.nack(nack)).await
    }

    /// Names the job in a log line.
    pub(crate) fn label(&self) -> String {
        let Message { topic, id, attempt, .. } = self.message;
        format!("attempt {attempt} of job {id} of \"{}\"", topic.escape_ascii())
    }

    async fn nack(&self, mut nack: Nack) -> Result<(), Error> {
        let max = Duration::from_millis(DELAY_MAX);
        if nack.delay > Some(max) {
            warn!("{} is delayed by only {} days", self.label(), max.as_secs() / 86_400);
            nack = nack.delay(max);
        }
        let mut args = nack.args(self.message);
        flag(&mut args, "FULL", self.message.on_expiry == Some(OnExpiry::Drop));
        let reply = self.send(|| self.client.send("NACK", args.clone(), RetryPolicy::InSession)).await?;
        if Fields::of(reply).is_ok_and(|mut fields| fields.take("dropped") == Reply::Int(1)) {
            warn!(
                "{} will be dropped, because its TTL expires before it can run again; to keep such jobs as \
                 dead letters, use TopicSettings::on_expiry",
                self.label()
            );
        }
        Ok(())
    }

    /// Repeats a call about this delivery until the cluster has replied.
    pub(super) async fn send<T, F>(&self, call: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match call().await {
                Ok(reply) => return Ok(reply),
                Err(error) => self.client.transport().outlast(error).await?,
            }
        }
    }
}

/// A random number from 0 to 1.
pub(crate) fn random() -> f64 {
    with_jitter(Duration::from_secs(2)).as_secs_f64() - 1.0
}
