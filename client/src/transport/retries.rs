//! Sends the request of a call, waits for the reply, and retries while that is safe.
//!
//! Invariant: an error such as BUSY guarantees only that the last attempt had no effect. If an
//! earlier attempt of the same write may have reached the cluster, the call never returns such an
//! error. It retries in the same session, or it fails with `InDoubt`.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::cause::Cause;
use quorate_protocol::id::ShardId;
use quorate_protocol::reply::{Code, Failure, Reply};
use tokio::time::{Sleep, sleep};
use tracing::debug;

use super::backoff::Backoff;
use super::brake::Brake;
use super::multiplexer::{Multiplexer, Seq};
use super::pending_requests::{Call, EarlierAttempts};
use super::places::Places;
use super::request::{Request, RetryPolicy};
use crate::clock::now;
use crate::error::Error;
use crate::options::Options;

const OUTAGE_MAX_MIN: Duration = Duration::from_secs(1);

/// Runs calls within the client's limits on their number and their time.
#[derive(Debug)]
pub(super) struct Retrier {
    timeout: Option<Duration>,
    retry_for: Duration,
    /// Also a client that never retries may take this time to reconnect.
    outage_max: Duration,
    places: Places,
    brake: Arc<Brake>,
}

impl Retrier {
    pub(super) fn new(options: &Options, brake: Arc<Brake>) -> Self {
        let outage_max = options.retry.max(options.silence).max(OUTAGE_MAX_MIN);
        Self { timeout: options.timeout, retry_for: options.retry, outage_max, places: Places::new(), brake }
    }

    /// Fails the calls that wait for a place, and all later ones.
    pub(super) fn close(&self) {
        self.places.close();
    }

    /// Sends a request, and sends it again after errors, until the result is final.
    pub(super) async fn send(&self, multiplexer: &Multiplexer, request: Request) -> Result<Reply, Error> {
        request.check_size().map_err(Error::Refused)?;
        let call = Call::new(request);
        let Request { shard, wait, is_of_job, retry_policy, .. } = call.request;
        let begun_at = now();
        tokio::select! {
            biased;
            result = self.send_with_retries(multiplexer, &call) => return result,
            () = self.time_limit(multiplexer, shard, wait, is_of_job) => {}
        }
        if retry_policy != RetryPolicy::Read && call.may_have_effect() {
            return Err(Error::InDoubt(format!("no reply arrived within {:.1?}", now() - begun_at)));
        }
        Err(Error::Timeout)
    }

    /// Completes after `Options::timeout`, or when no node has served the client for
    /// `Options::retry`. The command's own `wait` is added to both.
    pub(super) async fn time_limit(
        &self,
        multiplexer: &Multiplexer,
        shard: ShardId,
        wait: Duration,
        is_of_job: bool,
    ) {
        let Some(timeout) = self.timeout else { return pending().await };
        let (begun_at, timeout) = (now(), timeout.saturating_add(wait));
        let outage_max = if is_of_job { Duration::MAX } else { self.outage_max.saturating_add(wait) };
        let mut rest = timeout.min(outage_max);
        while !rest.is_zero() {
            sleep(rest).await;
            let until_timeout = timeout.saturating_sub(now() - begun_at);
            rest = until_timeout.min(outage_max.saturating_sub(multiplexer.outage_time(shard)));
        }
    }

    /// Takes a sequence number for a call that has a place. While the session has no room, the
    /// call gives its place up, because the session's shard may be lost.
    async fn take_seq<'a>(&self, multiplexer: &'a Multiplexer, call: &Call) -> Result<Seq<'a>, Error> {
        let request = &call.request;
        if let Some(seq) = multiplexer.try_take_seq(request.shard) {
            return Ok(seq);
        }
        call.set_place(None);
        let turn = self.places.turn_at_window(request.shard).await?;
        let seq = multiplexer.take_seq(request.shard).await;
        drop(turn);
        call.set_place(Some(self.places.take(request).await?));
        Ok(seq)
    }

    async fn send_with_retries(&self, multiplexer: &Multiplexer, call: &Arc<Call>) -> Result<Reply, Error> {
        let request = &call.request;
        let place = match &request.cancel {
            Some(cancel) => cancel.run_until_cancelled(self.places.take(request)).await,
            None => Some(self.places.take(request).await),
        };
        let Some(place) = place.transpose()? else { return Ok(Reply::Nil) };
        call.set_place(Some(place));
        let mut seq = match request.retry_policy {
            RetryPolicy::InSession => Some(self.take_seq(multiplexer, call).await?),
            _ => None,
        };
        let mut earlier = EarlierAttempts::default();
        let mut backoff = Backoff::default();
        let mut deadline: Option<Pin<Box<Sleep>>> = None;
        loop {
            let outcome = multiplexer.attempt(call, seq.as_ref(), earlier).await?;
            earlier = outcome.earlier;
            let mut reply = outcome.result?;
            if let Reply::Error(failure) = &mut reply
                && failure.cause() == Some(Cause::NodeSessionEnded)
            {
                failure.code = Code::TryAgain;
                // The client session has stored this refusal as the result of the old number.
                if seq.take().is_some() {
                    (seq, earlier) =
                        (Some(self.take_seq(multiplexer, call).await?), EarlierAttempts::default());
                }
            }
            let Some(failure) = retryable_failure(&reply) else {
                return final_result(request, earlier, reply);
            };
            let in_doubt = failure.code == Code::InDoubt;
            earlier.maybe_applied |= in_doubt;
            let retry_deadline = deadline.get_or_insert_with(|| Box::pin(sleep(self.retry_for)));
            if is_final(request, earlier, failure) || retry_deadline.is_elapsed() || self.retry_for.is_zero()
            {
                return Err(final_error(request, earlier, failure));
            }
            debug!(cause = %failure, "retrying a request");
            if in_doubt && request.retry_policy == RetryPolicy::InSession {
                multiplexer.suspend_session(request.shard);
            }
            let mut pause = backoff.next();
            // The places limit the other calls, but waits have any number of connections.
            if !request.wait.is_zero() {
                pause += self.brake.next_delay();
            }
            let leaderless = leaderless_shard(request, failure);
            if leaderless.is_some() {
                call.set_place(None);
            }
            tokio::select! {
                () = retry_deadline.as_mut() => return Err(final_error(request, earlier, failure)),
                () = sleep(pause) => {}
            }
            if let Some(shard) = leaderless {
                // Such a write waits for its session beyond the time for retries.
                let may_give_up = !(earlier.maybe_applied && seq.is_some());
                tokio::select! {
                    biased;
                    place = self.places.take_for_leaderless(shard) => call.set_place(Some(place?)),
                    () = retry_deadline.as_mut(), if may_give_up => {
                        return Err(final_error(request, earlier, failure));
                    }
                }
            }
        }
    }
}

/// Returns true if a request must not be sent again after this temporary failure.
fn is_final(request: &Request, earlier: EarlierAttempts, failure: &Failure) -> bool {
    let is_forbidden = match request.retry_policy {
        RetryPolicy::Never => true,
        RetryPolicy::IfRefused => earlier.maybe_applied,
        RetryPolicy::Repeatable => failure.code == Code::InDoubt && request.is_cancelled(),
        _ => false,
    };
    is_forbidden || (request.reports_full_disk && failure.cause() == Some(Cause::DiskFull))
}

/// Returns the result of a call whose reply a retry cannot change.
fn final_result(request: &Request, earlier: EarlierAttempts, reply: Reply) -> Result<Reply, Error> {
    match reply {
        // These errors say only that this attempt had no effect. The memory or the user's rights
        // may have changed since an earlier one.
        Reply::Error(failure) if matches!(failure.code, Code::Oom | Code::NoAuth | Code::NoPerm) => {
            Err(final_error(request, earlier, &failure))
        }
        Reply::Error(failure) => Err(Error::Refused(*failure)),
        reply => Ok(reply),
    }
}

/// Returns the shard for whose leader the call must wait. Waits and renewals have their own places.
fn leaderless_shard(request: &Request, failure: &Failure) -> Option<ShardId> {
    if !request.wait.is_zero() || request.is_renewal() {
        return None;
    }
    if failure.code == Code::InDoubt && request.retry_policy == RetryPolicy::InSession {
        return Some(request.shard);
    }
    let (number, _) = failure.text.strip_prefix("shard ")?.split_once(" has no leader")?;
    number.parse().ok().map(ShardId)
}

/// If the reply is an error after which a retry may succeed, returns this error.
fn retryable_failure(reply: &Reply) -> Option<&Failure> {
    reply.failure().filter(|failure| failure.code.never_proposed() || failure.code == Code::InDoubt)
}

fn final_error(request: &Request, earlier: EarlierAttempts, failure: &Failure) -> Error {
    if earlier.maybe_applied && request.retry_policy != RetryPolicy::Read {
        Error::InDoubt(failure.text.clone())
    } else {
        Error::Refused(failure.clone())
    }
}
