//! An unanswered client request. It has one part for each shard that must execute it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::id::{Boot, ClientId, ClientSeq, ConnId, Index, NodeId, SessionId, ShardId, Term};
use quorate_protocol::limits::REDRIVE_TIMEOUT;
use quorate_protocol::live_messages::{LiveCommand, LiveMessage};
use quorate_protocol::op::{Group, Op, shard_of_key};
use quorate_protocol::peer::{SharedWork, SnapshotAt, UsersConfirmation, WithdrawnRequest, Work};
use quorate_protocol::reply::{Code, Reply};
use smallvec::SmallVec;

use super::key_listing::KeyListing;
use super::routes::Routes;
use super::split::{Gather, Split, finish_scan_page, merge, split};
use super::write_windows::{Claim, InFlight};
use crate::effect::{NodeCommand, RequestKind};
use crate::state::outcome::EndedBy;

/// A request that the node sends for itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InternalRequest {
    /// Opens the node session in a shard.
    OpenSession(ShardId),
    /// Renews the node session in a shard.
    RenewSession(ShardId, SessionId),
    /// Renews the client sessions for which a SESSION RESUME waits.
    RenewClients(ShardId, Vec<ClientId>),
    /// Reports that these client sessions have come or gone.
    ReportClients(ShardId, Vec<ClientId>),
    /// Reports that a connection has closed, or withdraws a request.
    Release(ShardId, Release),
    /// Removes a leaving member from the member list, because it holds no replica any more.
    ForgetMember(NodeId),
    /// Declares all former replicas of this node lost, because this node cannot read their records.
    /// The leaders of the shards then remove them and give the node new ones.
    Renounce,
    /// Stores the new address of this node.
    Move,
    /// Stores the zone or the settings of this node.
    Announce,
    /// Reads changed users for this node's copy.
    ReadUsers,
    ConfirmUsers(UsersConfirmation),
}

impl InternalRequest {
    /// Returns false if a second attempt would outdate the reply to the first. The node then sends
    /// a new request instead, and so uses only the last reply.
    pub(super) fn is_repeatable(&self) -> bool {
        !matches!(self, Self::OpenSession(_) | Self::Renounce)
    }
}

/// What a shard must release, because no client can use it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Release {
    Connection(ConnId, EndedBy),
    Request(Box<WithdrawnRequest>),
    /// All connections that this node had before this start.
    FormerProcess(NodeId, Boot),
}

/// What the node knows of a request that has begun to wait in its shard (`connection/waits.rs`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShardWait {
    Confirmed,
    /// The reply may have been lost.
    Unconfirmed,
    /// The node has asked the leader whether the request still waits.
    Checking,
    /// The leader has said no, at `Sent::at_us`. The reply may be on its way from the former one.
    Ended,
}

/// The leader to which a part was sent, and when.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sent {
    pub(super) to: NodeId,
    pub(super) term: Term,
    pub(super) at_us: u64,
}

#[derive(Debug)]
pub(super) enum PartState {
    /// This part of the request must still be sent, or sent again.
    Pending,
    Sent(Sent),
    Done(Reply),
}

/// The part of a request for one shard.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) shard: ShardId,
    pub(super) work: SharedWork,
    /// A refusal by the leader repeats this number. So a late refusal of an earlier attempt is
    /// recognized and ignored. The attempts that the client itself may have made count as one.
    pub(super) attempt: u32,
    /// True if the part was sent before and got no response, so that it may have taken effect
    /// already. If it is refused now, the client must not be promised that it had no effect.
    pub(super) maybe_applied: bool,
    /// Set if the shard has accepted the request, which now waits there for a lock or a message.
    /// It is in the log, so it survives a change of the leader.
    pub(super) wait: Option<ShardWait>,
    /// True if the local replica may have skipped the log entry of this part, because it installed
    /// a snapshot instead. So even if the replica has reported no outcome, the part may have taken
    /// effect.
    pub(super) may_miss_outcome: bool,
    pub(super) state: PartState,
}

/// Most requests have one part, which then needs no allocation.
pub(super) type Parts = SmallVec<Part, 1>;

impl Part {
    #[inline]
    pub(super) fn new(shard: ShardId, work: impl Into<SharedWork>) -> Self {
        Self {
            shard,
            work: work.into(),
            attempt: 0,
            maybe_applied: false,
            wait: None,
            may_miss_outcome: true,
            state: PartState::Pending,
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        matches!(self.state, PartState::Pending)
    }

    pub(super) fn is_sent(&self) -> bool {
        matches!(self.state, PartState::Sent(_))
    }

    /// Notes that the reply to a waiting request may have been lost.
    pub(super) fn doubt_wait(&mut self) {
        if matches!(self.wait, Some(ShardWait::Confirmed | ShardWait::Checking)) {
            self.wait = Some(ShardWait::Unconfirmed);
        }
    }

    /// Returns how the part was sent, if it waits for a response of this shard.
    pub(super) fn sent_to(&self, shard: ShardId) -> Option<Sent> {
        match self.state {
            PartState::Sent(sent) if self.shard == shard => Some(sent),
            _ => None,
        }
    }

    /// Returns true if the command can give the connection a lock, a message or a subscription. The
    /// shard must then be notified when the connection closes.
    pub(super) fn keeps_something(&self) -> bool {
        self.work.summary().acquires
    }

    #[inline]
    fn take_reply(&mut self) -> Reply {
        match core::mem::replace(&mut self.state, PartState::Pending) {
            PartState::Done(reply) => reply,
            _ => unreachable!("a request is finished when all its parts are done"),
        }
    }
}

/// Work that the engine must still do for a request after the shards have replied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotTask {
    /// Wait until each of these shards has a snapshot that reaches this log index, then reply OK.
    Write(BTreeMap<ShardId, Index>),
    /// Read a piece of a snapshot file for the client.
    Read(SnapshotAt),
}

/// A Pub/Sub command that can be executed now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LiveTask {
    /// A command outside of a transaction.
    Command(LiveCommand),
    /// A transaction (EXEC) with PUBLISH commands was committed. Contains the replies to its other
    /// commands, and the messages that must be published now. Each message has the position of the
    /// reply to its PUBLISH in the reply to EXEC.
    Committed(Vec<Reply>, Vec<(usize, LiveMessage)>),
}

#[derive(Debug, Default)]
pub(super) enum Kind {
    #[default]
    Plain,
    Live(Box<LiveCommand>),
    Keys(Box<KeyListing>),
    /// EXEC with PUBLISH commands. Their messages are sent when the transaction is committed.
    Exec(Vec<(usize, LiveMessage)>),
    /// SNAPSHOT. Each shard replies with the log index that its snapshot must reach.
    Snapshot,
    /// SNAPSHOT READ: the client reads a piece of a snapshot file.
    ReadSnapshot(Box<SnapshotAt>),
    OpenClientSession,
    /// The first read of SESSION RESUME, which finds the user of the session.
    FindClientSession(ClientId),
    /// Its second read, which follows the renewal.
    ResumeClientSession(ClientId),
    Internal(Box<InternalRequest>),
    /// The node withdraws a wait or returns a message. It may repeat this, and needs no reply.
    Cleanup,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Access {
    Read,
    /// A read that follows unanswered writes of its connection. It is written to the log like a
    /// write.
    LoggedRead,
    #[default]
    Write,
}

impl Access {
    fn new(is_read: bool) -> Self {
        if is_read { Self::Read } else { Self::Write }
    }

    pub(super) fn is_logged(self) -> bool {
        self != Self::Read
    }
}

/// A request that has no reply yet.
#[derive(Debug, Default)]
pub(super) struct PendingRequest {
    pub(super) kind: Kind,
    /// The parts of the request: one for each shard that must execute it. Empty if it needs no
    /// shard.
    pub(super) parts: Parts,
    pub(super) ready: Option<Reply>,
    pub(super) gather: Gather,
    pub(super) client: Option<ClientSeq>,
    /// On an unordered connection: this request is sent only after the reply to the request with
    /// this number.
    pub(super) after: Option<u64>,
    /// On an ordered connection: true if a refusal also applies to requests that come later.
    pub(super) has_lasting_refusal: bool,
    pub(super) access: Access,
    /// True for a lock command or a transaction. On an ordered connection, such a request is sent
    /// only when every request that the connection sent earlier to another shard is answered.
    pub(super) is_lock_command: bool,
    /// True if the request is sent at once, even while an earlier command of the connection waits
    /// in its shard. An example is UNLOCK with a token after LOCK WAIT.
    pub(super) passes_waiting: bool,
    /// True for a read that requests no grant.
    pub(super) skips_cache: bool,
    /// True if the reply can be as large as a value.
    pub(super) may_have_large_reply: bool,
    /// True if the request can be sent only when this node has a session in the shard. What the
    /// request acquires, such as a lock, is released when this session ends.
    pub(super) needs_session: bool,
    /// The time in microseconds that the request may wait in the shard; 0 if it does not wait.
    pub(super) wait_us: u64,
    /// For GETV and LOCKINFO with AFTER: when the wait ends. Set when the request has its turn.
    pub(super) wait_until_us: Option<u64>,
    /// Since when the request cannot be sent, for example because the shard has no leader.
    pub(super) unreachable_since_us: Option<u64>,
    pub(super) first_sent_us: Option<u64>,
    /// What the request takes of a window.
    pub(super) in_flight: Option<InFlight>,
}

impl PendingRequest {
    #[inline]
    pub(super) fn pending_parts(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().filter(|part| part.is_pending())
    }

    /// Removes the replies of all parts, and returns the one for the client.
    #[inline]
    pub(super) fn take_reply(&mut self) -> Reply {
        match (&mut self.parts[..], &self.gather) {
            ([part], Gather::Page(_)) => finish_scan_page(part.take_reply(), &self.gather),
            ([part], _) => part.take_reply(),
            (parts, gather) => combine(parts, self.access, gather),
        }
    }

    /// Returns what the request needs of the window of its leader, if anything.
    #[inline]
    pub(super) fn window_claim(&self, now: u64, routes: &Routes) -> Option<Claim> {
        let first = self.parts.first()?;
        // RESET and SESSION CLOSE must follow the writes.
        let Some(op) = first.work.op() else { return Some(Claim::Turn) };
        // A library renews its leases on the connection that also carries its large values.
        if !self.access.is_logged() || self.in_flight.is_some() || op.renews() {
            return None;
        }
        // The latency of a command that waits says nothing about the link.
        let Some(to) = routes.get(first.shard).leader.filter(|_| self.wait_us == 0) else {
            return Some(Claim::Turn);
        };
        let bytes = self.parts.iter().map(|part| part.work.weight()).sum();
        Some(Claim::Room(InFlight { to, bytes, sent_us: now }))
    }

    /// The topic and group of a waiting FETCH DETACHED whose reply no retry can ask for.
    pub(super) fn detached_source(&self) -> Option<Group> {
        let [Part { work, state: PartState::Sent(_), .. }] = &self.parts[..] else { return None };
        let Op::Fetch(op) = work.op()? else { return None };
        (op.detached && op.block > 0 && self.client.is_none())
            .then(|| Group { topic: op.topic.clone(), group: op.group.clone() })
    }

    /// Begins the time of a waiting read, or shortens the read to the rest of this time. So it
    /// keeps its deadline when it is sent again.
    #[inline]
    pub(super) fn update_wait(&mut self, now: u64) {
        if !self.parts.first().is_some_and(|part| part.work.is_waiting_read()) {
            return;
        }
        let until_us = *self.wait_until_us.get_or_insert(now.saturating_add(self.wait_us));
        self.wait_us = until_us.saturating_sub(now).max(1);
        for part in self.parts.iter_mut().filter(|part| part.is_pending()) {
            part.work.change(|work| {
                if let Work::Op(op) = work {
                    op.set_wait_of_read(self.wait_us.div_ceil(1000));
                }
            });
        }
    }

    pub(super) fn answered(reply: Reply) -> Self {
        Self { ready: Some(reply), ..Self::default() }
    }

    pub(super) fn new(kind: RequestKind, client: Option<ClientSeq>, shards: u16, routes: &Routes) -> Self {
        let base = Self::default();
        match kind {
            RequestKind::Exec(op, messages) => {
                Self { kind: Kind::Exec(messages), ..Self::of_command(op, client, shards) }
            }
            RequestKind::Uncached(op) => Self { skips_cache: true, ..Self::of_command(op, client, shards) },
            RequestKind::ReadShard(shard, op) => {
                Self { parts: [Part::new(shard, op)].into(), access: Access::Read, ..base }
            }
            RequestKind::Live(command) => Self { kind: Kind::Live(command.into()), ..base },
            RequestKind::Answered(reply) => Self { ready: Some(reply), ..base },
            RequestKind::Node(NodeCommand::Snapshot) => {
                let parts = routes.local_shards().map(|shard| Part::new(shard, Work::SeeIndex)).collect();
                Self { kind: Kind::Snapshot, parts, access: Access::Read, ..base }
            }
            RequestKind::Node(NodeCommand::SnapshotRead(at)) => {
                Self { kind: Kind::ReadSnapshot(at.into()), access: Access::Read, ..base }
            }
            RequestKind::Node(_) => Self { ready: Some(Reply::Nil), ..base },
            // For RESET, the connection adds a part for each shard that may hold something for it.
            RequestKind::Release => Self { gather: Gather::AllOk, ..base },
            RequestKind::OpenClient(shard) if shard.0 >= shards => {
                let text = format!("no such shard: this cluster has {shards} shards, and the first one is 0");
                Self { ready: Some(Reply::error(Code::Err, text)), ..base }
            }
            RequestKind::OpenClient(shard) => {
                let parts = [Part::new(shard, Work::OpenClient)].into();
                Self { kind: Kind::OpenClientSession, parts, needs_session: true, ..base }
            }
            RequestKind::ResumeClient(id) if id.shard().0 >= shards => {
                Self { ready: Some(session_ended()), ..base }
            }
            RequestKind::ResumeClient(id) => {
                let parts = [Part::new(id.shard(), Work::SeeClient(id))].into();
                Self {
                    kind: Kind::FindClientSession(id),
                    parts,
                    access: Access::Read,
                    needs_session: true,
                    ..base
                }
            }
            RequestKind::CloseClient(id) => {
                Self { parts: [Part::new(id.shard(), Work::CloseClient(id))].into(), ..base }
            }
            RequestKind::Cancel(_) | RequestKind::Refused(_) => Self { ready: Some(Reply::OK), ..base },
            RequestKind::CancelFill { key, has_failed } => {
                let shard = shard_of_key(&key, shards);
                let work = if has_failed { Work::FailFill(key) } else { Work::CancelFill(key) };
                Self { parts: [Part::new(shard, work)].into(), access: Access::Read, ..base }
            }
            RequestKind::Op(op) => Self::of_command(op, client, shards),
        }
    }

    #[inline(always)]
    pub(super) fn of_command(work: SharedWork, client: Option<ClientSeq>, shards: u16) -> Self {
        let summary = *work.summary();
        // Any command on a whole topic may have to wait for a REDRIVE.
        let delay_ms = if summary.is_on_whole_topic { REDRIVE_TIMEOUT } else { summary.wait_ms };
        let mut request = Self {
            client,
            access: Access::new(summary.is_read),
            is_lock_command: summary.is_lock_command,
            passes_waiting: summary.passes_waiting,
            may_have_large_reply: summary.may_have_large_reply,
            needs_session: summary.needs_session,
            wait_us: delay_ms.saturating_mul(1000),
            ..Self::default()
        };
        let op = work.op().expect("a client sends only commands");
        if let Op::Keys(scan) = op {
            let first_page = |shard| Part::new(shard, KeyListing::first_page(scan, shard));
            request.parts = (0..shards).map(ShardId).map(first_page).collect();
            request.kind = Kind::Keys(Box::default());
            request.gather = Gather::AllOk;
            return request;
        }
        match split(op, shards) {
            Ok(Split::Whole(shard)) => request.parts = [Part::new(shard, work)].into(),
            Ok(Split::Parts(parts, gather)) => {
                request.parts = parts.into_iter().map(|(shard, op)| Part::new(shard, op)).collect();
                request.gather = gather;
            }
            Err(refusal) => request.ready = Some(refusal),
        }
        request
    }

    pub(super) fn cleanup(shard: ShardId, work: Work) -> Self {
        Self { kind: Kind::Cleanup, parts: [Part::new(shard, work)].into(), ..Self::default() }
    }

    /// Creates a request that the node sends for itself.
    pub(super) fn internal(shard: ShardId, work: Work, request: InternalRequest) -> Self {
        Self {
            access: Access::new(work.is_read()),
            kind: Kind::Internal(request.into()),
            parts: [Part::new(shard, work)].into(),
            ..Self::default()
        }
    }

    /// Returns the task that the engine must complete before the client gets its reply. `None` if
    /// there is none.
    pub(super) fn snapshot_task(&self) -> Option<SnapshotTask> {
        match &self.kind {
            _ if self.ready.is_some() => None,
            Kind::Snapshot => {
                let index = |part: &Part| match part.state {
                    PartState::Done(Reply::Int(index)) => Some((part.shard, Index::try_from(index).ok()?)),
                    _ => None,
                };
                Some(SnapshotTask::Write(self.parts.iter().map(index).collect::<Option<_>>()?))
            }
            Kind::ReadSnapshot(at) => Some(SnapshotTask::Read(**at)),
            _ => None,
        }
    }
}

/// Returns the error for a write that may or may not have taken effect.
pub(super) fn in_doubt() -> Reply {
    let text =
        "the leader did not reply; the command may or may not take effect; read the data before you retry";
    Reply::error(Code::InDoubt, text)
}

/// The reply to a read that was written to the log and not answered. The router cannot send it
/// again, because later writes of the connection may have taken effect.
pub(super) fn unanswered_read() -> Reply {
    Reply::error(Code::InDoubt, "the leader did not reply; repeat the read")
}

/// Returns the error for a client session that has ended.
pub(super) fn session_ended() -> Reply {
    Reply::error(Code::Err, "this client session has ended; open a new one with SESSION OPEN")
}

/// Returns the error for a request that names a client session of another connection.
pub(super) fn session_not_adopted(code: Code) -> Reply {
    let text = "this client session is not open on this connection; send SESSION RESUME with its ID first";
    Reply::error(code, text)
}

/// Combines the replies of all shards. If one shard replies with an error, the client gets that
/// error. Refusals (the shard did not execute its part) are special: if only some shards refused a
/// write, the client gets INDOUBT, because the others have executed their parts. A read changes
/// nothing, so the client gets the refusal.
fn combine(parts: &mut [Part], access: Access, gather: &Gather) -> Reply {
    let replies: Vec<Reply> = parts.iter_mut().map(Part::take_reply).collect();
    if let Some(failure) =
        replies.iter().find(|reply| reply.failure().is_some_and(|f| !f.code.rejected_before_log()))
    {
        return failure.clone();
    }
    let refused = || replies.iter().filter(|reply| reply.rejected_before_log());
    match refused().next() {
        Some(refusal) if access != Access::Write || refused().count() == replies.len() => {
            return refusal.clone();
        }
        Some(_) => {
            return Reply::error(
                Code::InDoubt,
                "some shards applied their part of the command, others refused it; read the data before you retry",
            );
        }
        None => {}
    }
    merge(parts.iter().map(|part| part.shard).collect(), replies, gather)
}
