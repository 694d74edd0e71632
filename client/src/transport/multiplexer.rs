//! Lets many tasks share the connection, and opens the client sessions that their writes need.
//!
//! `PendingRequests` holds the state. This file adds the waiting: of callers for their replies and
//! for sequence numbers, and of the connection for requests.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::cause::Cause;
use quorate_protocol::id::{ClientId, ShardId};
use quorate_protocol::reply::{Code, Failure, Reply};
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;

use super::backoff::Backoff;
use super::connection_error::ConnectionError;
use super::connection_state::ConnectionState;
use super::pending_requests::{Call, EarlierAttempts, Outcome, PendingRequests};
use super::per_shard::PerShard;
use super::request::{Request, RetryPolicy};
use crate::clock::{now, wall_time};
use crate::error::Error;

/// After an election, one node learns of the leader before the other.
pub(super) const CONFIRM_AFTER: Duration = Duration::from_secs(1);
/// The maximum number of times that a node may reject the command SESSION, which opens a client
/// session. After that, the client looks for another node.
const SESSION_REFUSALS_MAX: u32 = 4;
/// A node that has served this client may refuse for so long, because all do during an election.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(5);
/// An idle connection sends PING more often, so after this time the process may have been frozen.
const WRITE_GAP_MAX: Duration = Duration::from_secs(10);

/// The requests of all tasks, between their callers and the connection.
#[derive(Debug)]
pub(super) struct Multiplexer {
    pending: Mutex<PendingRequests>,
    request_queued: Notify,
    seq_released: Notify,
    /// A request waits for a sequence number.
    pub(super) window_full: Notify,
    session_needed: Notify,
    session_opened: Notify,
    /// The number of shards of the cluster. It is 1 until the first reply of SESSION OPEN contains
    /// the real number. `Client::connect` waits for this reply.
    shards: AtomicU16,
    election_time: Duration,
}

/// The sequence number of a request in the client session of a shard. While this value exists, the
/// cluster stores the reply of the request. So if the request is sent again, the cluster returns
/// the same reply.
pub(super) struct Seq<'a> {
    multiplexer: &'a Multiplexer,
    shard: ShardId,
    number: u64,
}

impl Drop for Seq<'_> {
    fn drop(&mut self) {
        self.multiplexer.pending.lock().session(self.shard).release_seq(self.number);
        self.multiplexer.seq_released.notify_waiters();
    }
}

/// Removes a request from the pending requests when the caller drops the future of the call.
/// Otherwise the client would still resend the request after a reconnect.
struct PendingGuard<'a> {
    pending: &'a Mutex<PendingRequests>,
    correlation: u64,
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.pending.lock().forget(self.correlation);
    }
}

impl Multiplexer {
    pub(super) fn new(retry: Duration) -> Self {
        Self {
            pending: Mutex::default(),
            request_queued: Notify::new(),
            seq_released: Notify::new(),
            window_full: Notify::new(),
            session_needed: Notify::new(),
            session_opened: Notify::new(),
            shards: AtomicU16::new(1),
            election_time: retry.min(ELECTION_TIME_MAX),
        }
    }

    pub(super) fn shards(&self) -> u16 {
        self.shards.load(Ordering::Relaxed)
    }

    pub(super) fn set_shards(&self, shards: u16) {
        self.shards.store(shards, Ordering::Relaxed);
    }

    /// Returns how long no node has served this client in a shard, or in shard 0, which each
    /// connection needs. It is zero while a node does.
    pub(super) fn outage_time(&self, shard: ShardId) -> Duration {
        let mut pending = self.pending.lock();
        let time_of = |shard| pending.needs_session(shard).then(|| pending.session(shard).time_closed());
        [ShardId(0), shard].map(time_of).into_iter().flatten().max().unwrap_or_default()
    }

    pub(super) async fn wait_for_session(&self, shard: ShardId) {
        loop {
            let opened = self.session_opened.notified();
            if self.pending.lock().session(shard).is_open() {
                return;
            }
            opened.await;
        }
    }

    /// Takes the next sequence number in the session of a shard. Waits while the session has
    /// `CLIENT_WINDOW` pending requests.
    pub(super) async fn take_seq(&self, shard: ShardId) -> Seq<'_> {
        loop {
            let mut released = std::pin::pin!(self.seq_released.notified());
            released.as_mut().enable();
            if let Some(seq) = self.try_take_seq(shard) {
                return seq;
            }
            released.await;
        }
    }

    /// Like `take_seq`, but returns `None` in place of waiting.
    pub(super) fn try_take_seq(&self, shard: ShardId) -> Option<Seq<'_>> {
        let (number, is_open) = {
            let mut pending = self.pending.lock();
            let session = pending.session(shard);
            (session.take_seq(), session.is_open())
        };
        let Some(number) = number else {
            self.window_full.notify_waiters();
            return None;
        };
        if !is_open {
            self.session_needed.notify_one();
        }
        Some(Seq { multiplexer: self, shard, number })
    }

    /// Sends the request of a call, in a client session if it has a sequence number, and waits for
    /// the outcome.
    pub(super) async fn attempt(
        &self,
        call: &Arc<Call>,
        seq: Option<&Seq<'_>>,
        earlier: EarlierAttempts,
    ) -> Result<Outcome, Error> {
        let seq = seq.map(|seq| seq.number);
        let (correlation, mut outcome) = self.pending.lock().submit(Arc::clone(call), seq, earlier)?;
        let _guard = PendingGuard { pending: &self.pending, correlation };
        self.request_queued.notify_one();
        let request = &call.request;
        let Some(cancel) = &request.cancel else { return outcome.await.map_err(|_| Error::Closed) };
        if let Some(outcome) = cancel.run_until_cancelled(&mut outcome).await {
            return outcome.map_err(|_| Error::Closed);
        }
        let is_sent = self.pending.lock().end_unless_sent(correlation);
        let is_refused = is_sent && request.is_wait() && !self.send_cancel(correlation).await?;
        let may_still_wait = || Error::InDoubt("the wait could not be cancelled".to_owned());
        if is_refused && request.is_waiting_lock() {
            return outcome.try_recv().map_err(|_| may_still_wait());
        }
        let outcome = outcome.await.map_err(|_| Error::Closed)?;
        // CANCEL does not reach an earlier attempt.
        if request.is_waiting_lock() && outcome.earlier.maybe_applied && outcome.result == Ok(Reply::Nil) {
            return Err(may_still_wait());
        }
        Ok(outcome)
    }

    /// Returns whether the node has accepted CANCEL.
    async fn send_cancel(&self, correlation: u64) -> Result<bool, Error> {
        let call = Call::new(Request::cancel(vec![correlation.to_string().into()]));
        let (_, outcome) = self.pending.lock().submit(call, None, EarlierAttempts::default())?;
        self.request_queued.notify_one();
        Ok(outcome.await.is_ok_and(|outcome| outcome.result == Ok(Reply::OK)))
    }

    /// Makes the connection check whether its node alone is cut off.
    pub(super) fn note_cluster_down(&self) {
        self.pending.lock().note_cluster_down();
    }

    pub(super) fn take_need_for_leader(&self) -> bool {
        self.pending.lock().take_need_for_leader()
    }

    pub(super) fn is_bound(&self) -> bool {
        self.pending.lock().is_bound()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.pending.lock().is_closed()
    }

    pub(super) fn may_move(&self) -> bool {
        self.pending.lock().may_move()
    }

    pub(super) fn unanswered_bytes(&self) -> usize {
        self.pending.lock().unanswered_bytes()
    }

    /// Sends a request without a session, and returns the reply, even if it is an error.
    pub(super) async fn send_once(&self, request: Request) -> Result<Reply, Error> {
        self.attempt(&Call::new(request), None, EarlierAttempts::default()).await?.result
    }

    /// Like `send_once`, but queues the request now, and sends it also if the future is dropped.
    pub(super) fn queue_once(&self, request: Request) -> impl Future<Output = Result<Reply, Error>> + use<> {
        let submitted = self.pending.lock().submit(Call::new(request), None, EarlierAttempts::default());
        self.request_queued.notify_one();
        async move { submitted?.1.await.map_err(|_| Error::Closed)?.result }
    }

    /// Waits until requests can be sent, and writes their frames into the empty buffer `out`.
    pub(super) async fn next_frames(&self, out: &mut Vec<u8>, last_write: &mut SystemTime) {
        loop {
            // The connection and its sessions may have ended unnoticed. A write into it would be in
            // doubt, so SESSION RESUME goes first.
            let former = std::mem::replace(last_write, wall_time());
            if last_write.duration_since(former).is_ok_and(|gap| gap > WRITE_GAP_MAX) {
                self.pending.lock().doubt_sessions();
                self.session_needed.notify_one();
            }
            self.pending.lock().write_frames(out);
            if !out.is_empty() {
                return;
            }
            self.request_queued.notified().await;
        }
    }

    pub(super) fn receive_reply(&self, correlation: u64, reply: Reply) {
        self.pending.lock().receive_reply(correlation, reply);
    }

    pub(super) fn connection_lost(&self, why: &str) {
        self.pending.lock().connection_lost(why);
    }

    pub(super) fn set_refusal(&self, refusal: Option<Error>) {
        self.pending.lock().set_refusal(refusal);
    }

    pub(super) fn close(&self) {
        self.pending.lock().close();
        self.request_queued.notify_one();
    }

    /// After `close`, waits for the replies to SESSION CLOSE. After an error, the session ends with
    /// its lease.
    pub(super) async fn sessions_closed(&self) {
        let closings = self.pending.lock().take_session_closings();
        for closing in closings {
            let _ = closing.await;
        }
    }

    /// Suspends the client session in a shard. Before the client sends more requests in this
    /// session, it sends SESSION RESUME to learn whether the session still exists.
    pub(super) fn suspend_session(&self, shard: ShardId) {
        self.pending.lock().session(shard).suspend();
        self.session_needed.notify_one();
    }

    /// Opens or resumes the client session of each shard that needs one. Returns only if the
    /// client must connect to another node. `suspects` gets the shards that go on refusing.
    ///
    /// The sessions are opened concurrently, so a shard without a leader does not delay the others.
    pub(super) async fn keep_sessions(
        &self,
        state: &ConnectionState,
        suspects: &mpsc::Sender<ShardId>,
    ) -> ConnectionError {
        let mut openings = PerShard::new();
        loop {
            for shard in (0..self.shards()).map(ShardId) {
                if self.pending.lock().needs_session(shard) {
                    openings.add(shard, self.open_session(shard, state, suspects));
                }
            }
            tokio::select! {
                () = self.session_needed.notified() => {}
                result = openings.next() => if let Err(error) = result { return error },
            }
        }
    }

    /// Retries until the session is open, or until no request needs it.
    async fn open_session(
        &self,
        shard: ShardId,
        state: &ConnectionState,
        suspects: &mpsc::Sender<ShardId>,
    ) -> Result<(), ConnectionError> {
        let mut backoff = Backoff::default();
        let (mut refusals, begun) = (0, now());
        while self.pending.lock().needs_session(shard) {
            let suspended = self.pending.lock().session(shard).id();
            let reply = match self.request_session(shard, suspended).await {
                // The connection is still needed to close the other sessions.
                Err(Error::Closed) => break,
                reply => reply.map_err(io::Error::other)?,
            };
            match reply {
                SessionReply::Open { id, shards } => {
                    if let Some(shards) = shards {
                        self.set_shards(shards);
                    }
                    self.pending.lock().session_opened(shard, id);
                    self.session_opened.notify_waiters();
                    state.note_ready();
                    self.request_queued.notify_one();
                }
                SessionReply::Ended => {
                    self.pending.lock().session_ended(shard);
                    self.request_queued.notify_one();
                }
                SessionReply::Refused(Reply::Error(failure))
                    if matches!(failure.code, Code::NoAuth | Code::NoPerm) =>
                {
                    return Err(ConnectionError::Login(*failure));
                }
                SessionReply::Refused(reply) => {
                    self.pending.lock().session_refused(shard, &reply);
                    // Another node does not help against a full shard. But without a session in
                    // shard 0 the connection is not ready, and its end records the reason.
                    refusals += u32::from(shard == ShardId(0) || !is_full_shard(&reply));
                    let has_no_leader = reply.failure().and_then(Failure::cause) == Some(Cause::NoLeader);
                    // A new connection may already have deliveries, which need no session.
                    let has_something_to_lose = state.is_ready() || (has_no_leader && self.is_bound());
                    if refusals >= SESSION_REFUSALS_MAX && !has_something_to_lose {
                        let why = reply.failure().map_or_else(|| format!("{reply:?}"), ToString::to_string);
                        return Err(io::Error::other(format!(
                            "the node cannot open a client session: {why}"
                        ))
                        .into());
                    }
                    if refusals >= SESSION_REFUSALS_MAX && now() - begun + CONFIRM_AFTER >= self.election_time
                    {
                        // If the channel is full, a later refusal reports the shard.
                        let _ = suspects.try_send(shard);
                    }
                    sleep(backoff.next()).await;
                }
            }
        }
        Ok(())
    }

    async fn request_session(
        &self,
        shard: ShardId,
        suspended: Option<ClientId>,
    ) -> Result<SessionReply, Error> {
        let (subcommand, number) = suspended.map_or(("OPEN", u64::from(shard.0)), |id| ("RESUME", id.0));
        let args = vec![Bytes::from(subcommand), Bytes::from(number.to_string())];
        Ok(match self.send_once(Request::new("SESSION", args, RetryPolicy::Never)).await? {
            Reply::Error(failure) if suspended.is_some() && failure.code == Code::Err => SessionReply::Ended,
            // A write that waits for the session was not sent, so it may be retried.
            Reply::Error(failure) if failure.cause() == Some(Cause::SessionsFull) => {
                SessionReply::Refused(Reply::error(Code::Busy, failure.text))
            }
            reply => SessionReply::decode_open(&reply).unwrap_or(SessionReply::Refused(reply)),
        })
    }
}

fn is_full_shard(reply: &Reply) -> bool {
    reply.failure().is_some_and(|failure| failure.cause() == Some(Cause::SessionsFull))
}

/// What the reply of SESSION OPEN or SESSION RESUME means.
enum SessionReply {
    /// Only the reply of SESSION OPEN contains the number of shards.
    Open {
        id: ClientId,
        shards: Option<u16>,
    },
    /// The session cannot be resumed, because its lease has ended.
    Ended,
    Refused(Reply),
}

impl SessionReply {
    fn decode_open(reply: &Reply) -> Option<Self> {
        let (id, shards) = match reply {
            Reply::Array(values) => {
                let [Reply::Int(id), Reply::Int(shards @ 1..)] = &values[..] else { return None };
                (id, Some(u16::try_from(*shards).ok()?))
            }
            Reply::Int(id) => (id, None),
            _ => return None,
        };
        Some(Self::Open { id: ClientId(u64::try_from(*id).ok()?), shards })
    }
}
