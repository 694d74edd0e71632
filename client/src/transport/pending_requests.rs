//! Pending requests of a client, and its client sessions.
//!
//! `PendingRequests` does no I/O: it stores requests, encodes them as frames, and passes replies to
//! their callers.
//!
//! Invariant: a request that may have been delivered is resent only if that is safe: either in the
//! same session as before, or because a repeated execution has the same effect as a single one.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::frame::{Frame, RequestFrame};
use quorate_protocol::id::{ClientId, ShardId};
use quorate_protocol::reply::{Code, Reply};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::places::Place;
use super::request::{Request, RetryPolicy};
use super::shard_session::ShardSession;
use crate::arguments::millis;
use crate::clock::now;
use crate::error::Error;

/// The maximum number of bytes of request frames that are written to the socket at once. The last
/// frame may exceed it.
const WRITE_BATCH_BYTES: usize = 256 << 10;
/// The maximum number of times that a request is sent, each time on a new connection. Without this
/// limit, a request that makes the nodes close their connections would be sent forever.
const ATTEMPTS_MAX: u32 = 8;

/// A request during all its attempts.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) request: Request,
    may_have_effect: AtomicBool,
    waits_since: Option<Instant>,
    place: Mutex<Option<Place>>,
}

impl Call {
    pub(super) fn new(request: Request) -> Arc<Self> {
        let waits_since = request.is_wait().then(now);
        Arc::new(Self {
            request,
            may_have_effect: AtomicBool::new(false),
            waits_since,
            place: Mutex::default(),
        })
    }

    /// The call keeps a place until it is dropped, or gets another one.
    pub(super) fn set_place(&self, place: Option<Place>) {
        *self.place.lock() = place;
    }

    /// Returns the arguments for an attempt that begins now. It waits only for the rest of the
    /// time, to the second, so that the waits of several attempts do not add up.
    fn args(&self) -> Vec<Bytes> {
        match self.waits_since.map_or(0, |since| (now() - since).as_secs()) {
            0 => self.request.args.clone(),
            seconds => {
                let rest_ms = millis(self.request.wait).saturating_sub(seconds * 1000);
                self.request.with_wait_ms(rest_ms.max(1)).args
            }
        }
    }

    /// Returns true after the request was sent, until a reply guarantees that it had no effect.
    pub(super) fn may_have_effect(&self) -> bool {
        self.may_have_effect.load(Ordering::Relaxed)
    }
}

/// What the client knows about the earlier attempts of a call.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct EarlierAttempts {
    pub(super) maybe_applied: bool,
    /// The client session in which the request was last sent.
    session: Option<ClientId>,
}

/// The result of a pending request.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) result: Result<Reply, Error>,
    pub(super) earlier: EarlierAttempts,
}

/// A request that has no reply yet.
#[derive(Debug)]
struct PendingRequest {
    call: Arc<Call>,
    seq: Option<u64>,
    earlier: EarlierAttempts,
    caller: oneshot::Sender<Outcome>,
    /// True if the request was sent on the current connection.
    is_sent: bool,
    attempts: u32,
}

impl PendingRequest {
    fn end(self, result: Result<Reply, Error>) {
        // `send` fails if the caller has dropped the future of the call. Then the result is not
        // needed.
        let _ = self.caller.send(Outcome { result, earlier: self.earlier });
    }

    /// Ends the request without sending it again.
    fn refuse(self, refusal: &Error) {
        let in_doubt = self.earlier.maybe_applied && self.call.request.retry_policy != RetryPolicy::Read;
        let error = match refusal {
            Error::Refused(failure) if in_doubt => Error::InDoubt(failure.to_string()),
            _ if in_doubt => Error::InDoubt(refusal.to_string()),
            _ => refusal.clone(),
        };
        self.end(Err(error));
    }
}

/// The pending requests and the sessions of a client.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    /// Pending requests by correlation id, a number that the request contains and its reply
    /// repeats.
    requests: BTreeMap<u64, PendingRequest>,
    /// The correlation ids of the requests that must be sent, in the order of sending.
    send_queue: VecDeque<u64>,
    /// Requests at the node whose callers have left. They keep their places until their replies, or
    /// calls with short time limits would fill the connection.
    abandoned: BTreeMap<u64, Arc<Call>>,
    last_correlation: u64,
    sessions: BTreeMap<ShardId, ShardSession>,
    is_closed: bool,
    /// True after any request that may get something that belongs to its connection.
    is_bound: bool,
    /// True if a call has got CLUSTERDOWN since `take_need_for_leader`.
    was_cluster_down: bool,
    /// The outcomes of the SESSION CLOSE requests that `close` has queued.
    session_closings: Vec<oneshot::Receiver<Outcome>>,
    /// The error of all requests, while the login or the certificates of the nodes are refused.
    refusal: Option<Error>,
}

impl PendingRequests {
    /// Returns the client session in a shard, which may not be open yet.
    pub(super) fn session(&mut self, shard: ShardId) -> &mut ShardSession {
        self.sessions.entry(shard).or_default()
    }

    /// Returns whether the client session in a shard must be opened or resumed. In shard 0 the
    /// client always opens one, even if no request needs it: if this succeeds, the node is
    /// connected to the cluster and can serve clients.
    pub(super) fn needs_session(&mut self, shard: ShardId) -> bool {
        let session = self.sessions.entry(shard).or_default();
        !self.is_closed && !session.is_open() && (shard == ShardId(0) || session.is_in_use())
    }

    /// Adds a request to those that must be sent. Returns its correlation id, and the receiver of
    /// its outcome.
    pub(super) fn submit(
        &mut self,
        call: Arc<Call>,
        seq: Option<u64>,
        earlier: EarlierAttempts,
    ) -> Result<(u64, oneshot::Receiver<Outcome>), Error> {
        if self.is_closed {
            return Err(Error::Closed);
        }
        self.is_bound = self.is_bound || call.request.binds_connection();
        self.last_correlation += 1;
        let correlation = self.last_correlation;
        let (caller, outcome) = oneshot::channel();
        let entry = PendingRequest { call, seq, earlier, caller, is_sent: false, attempts: 0 };
        if let Some(refusal) = &self.refusal {
            entry.refuse(refusal);
        } else {
            self.requests.insert(correlation, entry);
            self.send_queue.push_back(correlation);
        }
        Ok((correlation, outcome))
    }

    /// Removes a request whose caller no longer waits for the reply, so that the request is not
    /// sent again.
    pub(super) fn forget(&mut self, correlation: u64) {
        if let Some(entry) = self.requests.remove(&correlation)
            && entry.is_sent
            && entry.call.request.wait.is_zero()
        {
            self.abandoned.insert(correlation, entry.call);
        }
    }

    /// Ends a cancelled request unless it is at the node, and returns true if it is there.
    pub(super) fn end_unless_sent(&mut self, correlation: u64) -> bool {
        let Entry::Occupied(entry) = self.requests.entry(correlation) else { return false };
        match entry.get() {
            PendingRequest { is_sent: true, .. } => return true,
            unsent if !unsent.earlier.maybe_applied => entry.remove().end(Ok(Reply::Nil)),
            // Only its stored reply says what it has got.
            PendingRequest { seq: Some(_), .. } => {}
            _ => entry.remove().end(Err(Error::Lost("it was cancelled".to_owned()))),
        }
        false
    }

    pub(super) fn note_cluster_down(&mut self) {
        self.was_cluster_down = true;
    }

    /// Returns true if a request waits at the node, or has got CLUSTERDOWN since the last call.
    pub(super) fn take_need_for_leader(&mut self) -> bool {
        let was_cluster_down = core::mem::take(&mut self.was_cluster_down);
        was_cluster_down || self.requests.values().any(|entry| entry.call.request.is_wait())
    }

    pub(super) fn is_bound(&self) -> bool {
        self.is_bound
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns whether the connection can end now without a loss for any caller.
    pub(super) fn may_move(&self) -> bool {
        !self.is_bound && !self.is_closed && self.requests.values().all(|entry| !entry.is_sent)
    }

    /// Returns the size of the requests that may still be on their way. Waits are old and small.
    pub(super) fn unanswered_bytes(&self) -> usize {
        let sent = self.requests.values().filter(|entry| entry.is_sent && !entry.call.request.is_wait());
        sent.flat_map(|entry| &entry.call.request.args).map(Bytes::len).sum()
    }

    /// Holds back the requests of each session until it is resumed.
    pub(super) fn doubt_sessions(&mut self) {
        self.sessions.values_mut().for_each(ShardSession::suspend);
    }

    /// Appends the frames of queued requests to `out`, up to `WRITE_BATCH_BYTES`.
    pub(super) fn write_frames(&mut self, out: &mut Vec<u8>) {
        while out.len() < WRITE_BATCH_BYTES {
            let Some(correlation) = self.send_queue.pop_front() else { return };
            let Some(entry) = self.requests.get_mut(&correlation) else { continue };
            let mut client = None;
            if let Some(seq) = entry.seq {
                let session = self.sessions.entry(entry.call.request.shard).or_default();
                client = session.client_seq(seq);
                let Some(id) = client.map(|client| client.client) else {
                    session.park(correlation);
                    continue;
                };
                if entry.earlier.maybe_applied && entry.earlier.session != Some(id) {
                    let entry = self.requests.remove(&correlation).expect("the entry exists");
                    entry.end(Err(session_ended_error()));
                    continue;
                }
                entry.earlier.session = Some(id);
            }
            entry.is_sent = true;
            entry.attempts += 1;
            entry.call.may_have_effect.store(true, Ordering::Relaxed);
            let (opcode, args) = (entry.call.request.opcode, entry.call.args());
            let database = entry.call.request.database;
            let frame = RequestFrame { correlation, opcode, client, after: None, database, args };
            Frame::Request(frame).encode(out);
        }
    }

    /// Passes a reply to the task that waits for it.
    pub(super) fn receive_reply(&mut self, correlation: u64, reply: Reply) {
        // This also counts if the caller has left, as each one does whose time limit is short.
        self.was_cluster_down |= reply.failure().is_some_and(|failure| failure.code == Code::ClusterDown);
        self.abandoned.remove(&correlation);
        let Some(entry) = self.requests.remove(&correlation) else { return };
        if reply.rejected_before_log() && !entry.earlier.maybe_applied {
            entry.call.may_have_effect.store(false, Ordering::Relaxed);
        }
        entry.end(Ok(reply));
    }

    /// Handles the end of the connection: requests that may be resent are queued in their original
    /// order, and the others fail.
    pub(super) fn connection_lost(&mut self, why: &str) {
        self.abandoned.clear();
        if self.is_closed {
            // Only SESSION CLOSE is left, which is not worth another connection.
            return self.requests.clear();
        }
        self.suspend_sessions();
        self.send_queue.clear();
        let all: Vec<u64> = self.requests.keys().copied().collect();
        for correlation in all {
            let entry = self.requests.get_mut(&correlation).expect("the entry exists");
            entry.earlier.maybe_applied |= entry.is_sent;
            let was_sent = core::mem::take(&mut entry.is_sent);
            let is_sent_once =
                matches!(entry.call.request.retry_policy, RetryPolicy::Never | RetryPolicy::IfRefused)
                    || (entry.seq.is_none() && entry.call.request.is_cancelled());
            if was_sent && (is_sent_once || entry.attempts >= ATTEMPTS_MAX) {
                let entry = self.requests.remove(&correlation).expect("the entry exists");
                let lost = match entry.call.request.retry_policy {
                    RetryPolicy::InSession => Error::InDoubt(format!(
                        "{ATTEMPTS_MAX} connections broke while the request was pending; {why}"
                    )),
                    RetryPolicy::IfRefused => Error::InDoubt(why.to_owned()),
                    _ => Error::Lost(why.to_owned()),
                };
                entry.end(Err(lost));
            } else {
                self.send_queue.push_back(correlation);
            }
        }
    }

    /// Suspends all client sessions, and clears the list of requests that wait until the session is
    /// open. These requests are not lost: they are also in `requests`, and the caller decides about
    /// them.
    fn suspend_sessions(&mut self) {
        for session in self.sessions.values_mut() {
            session.suspend();
            session.take_parked();
        }
    }

    /// Marks the session of a shard as open on this connection, and sends the requests that wait
    /// for it.
    pub(super) fn session_opened(&mut self, shard: ShardId, id: ClientId) {
        self.session(shard).opened(id);
        self.unpark(shard);
    }

    /// Handles the end of a client session. Requests that were sent in it and have no reply fail
    /// with `InDoubt`, because the cluster has deleted their results. Requests that were not sent
    /// yet keep their sequence numbers and are sent in the next session.
    pub(super) fn session_ended(&mut self, shard: ShardId) {
        self.session(shard).ended();
        let may_be_applied = |entry: &PendingRequest| {
            entry.seq.is_some()
                && entry.call.request.shard == shard
                && (entry.earlier.maybe_applied || entry.is_sent)
        };
        let in_doubt: Vec<u64> =
            self.requests.iter().filter(|(_, entry)| may_be_applied(entry)).map(|(&id, _)| id).collect();
        for correlation in in_doubt {
            let entry = self.requests.remove(&correlation).expect("the entry exists");
            entry.end(Err(session_ended_error()));
        }
        self.unpark(shard);
    }

    /// Handles an error of the command SESSION. Requests that wait for the session and were never
    /// sent get this error as their reply. Requests that may have taken effect continue to wait.
    pub(super) fn session_refused(&mut self, shard: ShardId, why: &Reply) {
        for correlation in self.session(shard).take_parked() {
            match self.requests.get(&correlation) {
                Some(entry) if entry.earlier.maybe_applied => self.session(shard).park(correlation),
                Some(_) => self.receive_reply(correlation, why.clone()),
                None => {}
            }
        }
    }

    fn unpark(&mut self, shard: ShardId) {
        for correlation in self.session(shard).take_parked().into_iter().rev() {
            self.send_queue.push_front(correlation);
        }
    }

    /// With `Some`, fails all pending requests, and later ones until this is called with `None`.
    /// There must be no connection.
    pub(super) fn set_refusal(&mut self, refusal: Option<Error>) {
        if let Some(refusal) = &refusal {
            self.send_queue.clear();
            core::mem::take(&mut self.requests).into_values().for_each(|entry| entry.refuse(refusal));
        }
        self.refusal = refusal;
    }

    /// Fails all pending and all later requests, and queues SESSION CLOSE for each open session. A
    /// session with unanswered requests is left to its lease, so that they can still take effect.
    pub(super) fn close(&mut self) {
        if self.is_closed {
            return;
        }
        let idle = self.sessions.values().filter(|session| session.is_open() && !session.is_in_use());
        let idle: Vec<ClientId> = idle.filter_map(ShardSession::id).collect();
        self.send_queue.clear();
        self.suspend_sessions();
        for (_, entry) in core::mem::take(&mut self.requests) {
            let may_have_effect = entry.is_sent || entry.earlier.maybe_applied;
            let in_doubt = may_have_effect
                && !matches!(entry.call.request.retry_policy, RetryPolicy::Read | RetryPolicy::Never);
            entry.end(Err(if in_doubt {
                Error::InDoubt("the client was closed before the reply arrived".to_owned())
            } else {
                Error::Closed
            }));
        }
        for id in idle {
            let args = vec!["CLOSE".into(), id.0.to_string().into()];
            let call = Call::new(Request::new("SESSION", args, RetryPolicy::Never));
            let submitted = self.submit(call, None, EarlierAttempts::default());
            self.session_closings.extend(submitted.map(|(_, outcome)| outcome));
        }
        self.is_closed = true;
    }

    pub(super) fn take_session_closings(&mut self) -> Vec<oneshot::Receiver<Outcome>> {
        core::mem::take(&mut self.session_closings)
    }
}

fn session_ended_error() -> Error {
    let text = "the client session ended before the reply arrived, because the client was disconnected for longer than the session lease";
    Error::InDoubt(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;
    use quorate_protocol::frame;
    use quorate_protocol::id::ClientSeq;
    use quorate_protocol::reply::Failure;

    const FIRST: ShardId = ShardId(0);
    const SECOND: ShardId = ShardId(1);

    fn id(shard: ShardId, number: u64) -> ClientId {
        ClientId::new(shard, number).expect("a small number")
    }

    fn submit(
        pending: &mut PendingRequests,
        retry_policy: RetryPolicy,
    ) -> (oneshot::Receiver<Outcome>, Option<u64>) {
        submit_to(pending, FIRST, retry_policy)
    }

    fn submit_to(
        pending: &mut PendingRequests,
        shard: ShardId,
        retry_policy: RetryPolicy,
    ) -> (oneshot::Receiver<Outcome>, Option<u64>) {
        let mut seq = || pending.session(shard).take_seq().expect("the window is open");
        let seq = (retry_policy == RetryPolicy::InSession).then(&mut seq);
        let call = Call::new(Request { shard, ..Request::new("SET", vec!["k".into()], retry_policy) });
        let (_, outcome) =
            pending.submit(call, seq, EarlierAttempts::default()).expect("the client is not closed");
        (outcome, seq)
    }

    fn written(pending: &mut PendingRequests) -> Vec<RequestFrame> {
        let mut out = Vec::new();
        pending.write_frames(&mut out);
        let mut bytes = BytesMut::from(&out[..]);
        let mut frames = Vec::new();
        while let Some(Frame::Request(frame)) = frame::decode(&mut bytes).expect("good frames") {
            frames.push(frame);
        }
        frames
    }

    #[test]
    fn pending_requests_are_resent_in_the_same_session_with_the_same_number() {
        let mut pending = PendingRequests::default();
        let (first, _) = submit(&mut pending, RetryPolicy::InSession);
        let (mut never, _) = submit(&mut pending, RetryPolicy::Never);
        let (second, _) = submit(&mut pending, RetryPolicy::InSession);
        assert_eq!(written(&mut pending).len(), 1, "only the request without a session is sent");
        pending.session_opened(FIRST, id(FIRST, 5));
        let frames = written(&mut pending);
        assert_eq!(frames.len(), 2);
        pending.receive_reply(frames[0].correlation, Reply::Int(1));
        assert!(matches!(
            first.blocking_recv(),
            Ok(Outcome { result: Ok(Reply::Int(1)), earlier: EarlierAttempts { maybe_applied: false, .. } })
        ));
        pending.session(FIRST).release_seq(1);
        pending.connection_lost("cut");
        assert!(matches!(never.try_recv(), Ok(Outcome { result: Err(Error::Lost(_)), .. })));
        pending.session_opened(FIRST, id(FIRST, 5));
        let resent = written(&mut pending);
        let expected = ClientSeq { client: id(FIRST, 5), seq: 2, lowest: 2 };
        assert_eq!(resent.iter().map(|frame| frame.client).collect::<Vec<_>>(), [Some(expected)]);
        pending.receive_reply(resent[0].correlation, Reply::error(Code::ClusterDown, "no leader"));
        assert!(
            second.blocking_recv().is_ok_and(|outcome| outcome.earlier.maybe_applied),
            "the first attempt may have been delivered"
        );
    }

    #[test]
    fn after_a_session_ends_sent_requests_are_in_doubt_and_others_use_the_next_session() {
        let mut pending = PendingRequests::default();
        pending.session_opened(FIRST, id(FIRST, 5));
        let (sent, _) = submit(&mut pending, RetryPolicy::InSession);
        assert_eq!(written(&mut pending).len(), 1);
        pending.connection_lost("cut");
        let (fresh, seq) = submit(&mut pending, RetryPolicy::InSession);
        assert!(written(&mut pending).is_empty(), "both requests wait for the session");
        pending.session_ended(FIRST);
        assert!(matches!(sent.blocking_recv(), Ok(Outcome { result: Err(Error::InDoubt(_)), .. })));
        pending.session_opened(FIRST, id(FIRST, 9));
        let frames = written(&mut pending);
        assert_eq!(
            frames[0].client.map(|client| (client.client, Some(client.seq))),
            Some((id(FIRST, 9), seq))
        );
        drop(fresh);
    }

    #[test]
    fn while_the_login_is_refused_sent_writes_are_in_doubt_and_other_requests_get_the_cause() {
        let mut pending = PendingRequests::default();
        pending.session_opened(FIRST, id(FIRST, 5));
        let (write, _) = submit(&mut pending, RetryPolicy::InSession);
        let (read, _) = submit(&mut pending, RetryPolicy::Read);
        assert_eq!(written(&mut pending).len(), 2);
        pending.connection_lost("cut");
        let refusal = Error::Refused(Failure { code: Code::NoAuth, text: "wrong".to_owned() });
        pending.set_refusal(Some(refusal.clone()));
        let (later_write, _) = submit(&mut pending, RetryPolicy::InSession);
        let errors = [write, read, later_write].map(|mut call| call.try_recv().unwrap().result.unwrap_err());
        assert_eq!(errors, [Error::InDoubt("NOAUTH wrong".to_owned()), refusal.clone(), refusal]);
        pending.set_refusal(None);
        let _read = submit(&mut pending, RetryPolicy::Read);
        assert_eq!(written(&mut pending).len(), 1);
    }

    #[test]
    fn sessions_of_different_shards_are_independent() {
        let mut pending = PendingRequests::default();
        assert!(pending.needs_session(FIRST) && !pending.needs_session(SECOND));
        let (mut first, _) = submit_to(&mut pending, FIRST, RetryPolicy::InSession);
        let (mut second, _) = submit_to(&mut pending, SECOND, RetryPolicy::InSession);
        assert!(pending.needs_session(SECOND), "a request waits for the session");
        pending.session_opened(SECOND, id(SECOND, 5));
        let frames = written(&mut pending);
        let expected = ClientSeq { client: id(SECOND, 5), seq: 1, lowest: 1 };
        assert_eq!(frames.iter().map(|frame| frame.client).collect::<Vec<_>>(), [Some(expected)]);
        pending.session_refused(FIRST, &Reply::error(Code::ClusterDown, "no leader"));
        assert!(matches!(first.try_recv(), Ok(Outcome { result: Ok(Reply::Error(_)), .. })));
        pending.session_opened(FIRST, id(FIRST, 5));
        pending.session_ended(FIRST);
        assert!(second.try_recv().is_err(), "the session of the second shard is still open");
        pending.session_ended(SECOND);
        assert!(matches!(second.try_recv(), Ok(Outcome { result: Err(Error::InDoubt(_)), .. })));
    }
}
