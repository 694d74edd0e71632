//! Lets one caller in the cluster compute a missing key (GETV with FILL and TICKET).
//!
//! Invariants:
//! - A caller that has the turn to compute stores a value, or passes the turn on, wherever its
//!   future is dropped.
//! - A client has at most one waiting request for each key. So a crowd leaves the places of waiting
//!   calls free, and learns of a failure at once.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::cause::Cause;
use quorate_protocol::reply::Code;
use tokio::time::Instant;

use crate::arguments::{flag, millis, option};
use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::keys::{Set, versioned};
use crate::transport::{Request, RetryPolicy};

/// After this time, the next caller computes too.
const FILL_TIME: Duration = Duration::from_secs(10);
const MARKER_TTL: Duration = Duration::from_hours(24);

enum Found {
    Value(Bytes),
    Turn(Turn),
}

/// The right to compute a key. Dropping it passes the turn to the next caller.
struct Turn {
    client: Client,
    key: Bytes,
    ticket: u64,
    ends_at: Instant,
    state: TurnState,
}

enum TurnState {
    Open,
    Failed,
    /// The cluster has replied to SET, which ends the turn.
    Used,
}

impl Drop for Turn {
    fn drop(&mut self) {
        match self.state {
            TurnState::Used => {}
            TurnState::Failed => self.client.pass_turn(self.key.clone(), true),
            TurnState::Open if std::thread::panicking() => self.client.pass_turn(self.key.clone(), true),
            // A later CANCEL could end the turn of another caller on this connection.
            TurnState::Open if now() < self.ends_at => self.client.pass_turn(self.key.clone(), false),
            TurnState::Open => {}
        }
    }
}

impl Turn {
    async fn store(mut self, value: Bytes, ttl: Option<Duration>) -> Result<(), Error> {
        let mut args = vec![self.key.clone(), value];
        option(&mut args, "TICKET", Some(self.ticket));
        option(&mut args, "PX", ttl.map(millis));
        let request =
            Request { reports_full_disk: true, ..Request::new("SET", args, RetryPolicy::Repeatable) };
        match self.client.transport().send(request).await {
            Ok(_) => self.state = TurnState::Used,
            Err(error) if error.code() == Some(Code::Oom) || error.has_cause(Cause::DiskFull) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl Client {
    /// Returns the value of a key. If the key is missing, one caller in the cluster runs `compute`
    /// and stores the result, while the others wait for it. The key expires after `ttl`, or never
    /// with `None`.
    ///
    /// If `compute` fails or takes more than 10 s, or if this future is dropped, the next caller
    /// computes. So `compute` should have no side effects. Its value is returned but not stored if
    /// the key was written or deleted meanwhile, or if the cluster is full.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::{Client, Error};
    /// # async fn render() -> Result<String, Error> { Ok("42 pages".into()) }
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let report = client.get_or_compute("report", Duration::from_secs(60), render).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The caller that has run `compute` gets its error. After two failed runs in a row, all
    /// waiting callers get `Refused` with the cause `FillFailed`. Otherwise see [`Error`].
    pub async fn get_or_compute<V: Into<Bytes>, E: From<Error>, F: Future<Output = Result<V, E>>>(
        &self,
        key: impl Into<Bytes>,
        ttl: impl Into<Option<Duration>>,
        compute: impl FnOnce() -> F,
    ) -> Result<Bytes, E> {
        let (key, ttl) = (key.into(), ttl.into());
        if ttl == Some(Duration::ZERO) {
            return Err(Error::Usage("the ttl is 0; give a time, or None for no expiry".to_owned()).into());
        }
        if let Some(value) = self.get(key.clone()).await? {
            return Ok(value);
        }
        // The box keeps this large future out of each call that finds its key.
        let mut turn = match Box::pin(self.wait_for_value_or_turn(key)).await? {
            Found::Value(value) => return Ok(value),
            Found::Turn(turn) => turn,
        };
        let value: Bytes = compute().await.inspect_err(|_| turn.state = TurnState::Failed)?.into();
        // The waiting callers get this value even if this one leaves now.
        self.run_to_end(true, |_, _| turn.store(value.clone(), ttl)).await?;
        Ok(value)
    }

    async fn wait_for_value_or_turn(&self, key: Bytes) -> Result<Found, Error> {
        let fill = self.fills().get(key.clone());
        let mut outcome = fill.outcome.subscribe();
        loop {
            tokio::select! {
                biased;
                _ = outcome.changed() => {}
                _asking = fill.asking.lock() => match self.ask_for_turn(&key).await {
                    Ok(Found::Turn(turn)) => return Ok(Found::Turn(turn)),
                    // The computations may be slow. The next read says whether the cluster is down.
                    Err(Error::Timeout) => _ = fill.outcome.send_replace(None),
                    result => {
                        fill.outcome.send_replace(result.as_ref().err().cloned());
                        return result;
                    }
                },
            }
            if let Some(error) = outcome.borrow_and_update().clone() {
                return Err(error);
            }
            // The reply to another caller may be older than this call.
            if let Some(value) = self.get(key.clone()).await? {
                return Ok(Found::Value(value));
            }
        }
    }

    async fn ask_for_turn(&self, key: &Bytes) -> Result<Found, Error> {
        let mut args = vec![key.clone()];
        option(&mut args, "FILL", Some(millis(FILL_TIME)));
        flag(&mut args, "TICKET", true);
        let request = Request { wait: FILL_TIME, ..Request::new("GETV", args, RetryPolicy::Read) };
        // This limit ends before that of the request, which would leave the request in the line.
        let reply = self.transport().in_time(self.send_until(request, pending::<()>())).await??;
        let (value, _, ticket) = versioned(reply)?;
        if let Some(value) = value {
            return Ok(Found::Value(value));
        }
        let (client, key, ends_at) = (self.clone(), key.clone(), now() + FILL_TIME);
        Ok(Found::Turn(Turn { client, key, ticket, ends_at, state: TurnState::Open }))
    }

    /// Queues CANCEL FILL now. If that fails, the turn ends with its connection or its time.
    pub(crate) fn pass_turn(&self, key: Bytes, has_failed: bool) {
        let mut args = vec!["FILL".into(), key];
        flag(&mut args, "FAILED", has_failed);
        drop(self.transport().send_once(Request::cancel(args)));
    }

    /// Deletes a key, so that no running [`Client::get_or_compute`] stores an old value in it. Call
    /// it after the source of the value has changed.
    ///
    /// [`Client::del`] does the same, unless programs with the libraries of Quorate 0.8.0 compute
    /// the key. For these, this call leaves a small key for a day.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn invalidate(&self, key: impl Into<Bytes>) -> Result<(), Error> {
        let key = key.into();
        let (marker, expiry) = (marker_of(&key), Set::default().expires_in(MARKER_TTL));
        self.transaction().as_in_redis().del([key]).set(marker, "", expiry).exec().await.map(drop)
    }
}

/// Returns a name that has the shard of the key, and the prefix of its user.
fn marker_of(key: &[u8]) -> Vec<u8> {
    let open = key.iter().position(|&byte| byte == b'{');
    let close = open.and_then(|open| key[open..].iter().position(|&byte| byte == b'}'));
    if close > Some(1) {
        [key, b":invalidated"].concat()
    } else {
        [key, b"{", key, b"}:invalidated"].concat()
    }
}
