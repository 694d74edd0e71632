//! An unanswered client request. A command with keys of several shards is split into one part for
//! each shard, and the replies of the shards are combined into one reply.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::id::{ClientId, ClientSeq, ConnId, Index, NodeId, SessionId, ShardId, Term};
use quorate_protocol::limits::{KEYS_PER_COMMAND_MAX, REDRIVE_TIMEOUT, VALUES_MAX};
use quorate_protocol::live_messages::{LiveCommand, LiveMessage};
use quorate_protocol::op::{
    Cursor, Group, Home, ListCursor, Merge, Op, shard_of, shard_of_key, shard_of_topic,
};
use quorate_protocol::peer::{SnapshotAt, UsersConfirmation, Work};
use quorate_protocol::reply::{Code, Reply};

use super::key_listing::KeyListing;
use super::routes::Routes;
use super::write_windows::InFlight;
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
    /// Reports that a connection has closed.
    CloseConnection(ShardId, ConnId, EndedBy),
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
    pub(super) work: Work,
    /// A refusal by the leader repeats this number. So a late refusal of an earlier attempt is
    /// recognized and ignored.
    pub(super) attempt: u32,
    /// True if the part was sent before and got no response, so that it may have taken effect
    /// already. If it is refused now, the client must not be promised that it had no effect.
    pub(super) maybe_applied: bool,
    /// True if the shard has accepted the request, which now waits there for a lock or a message.
    /// It is in the log, so it survives a change of the leader.
    pub(super) waits: bool,
    /// True if the local replica may have skipped the log entry of this part, because it installed
    /// a snapshot instead. So even if the replica has reported no outcome, the part may have taken
    /// effect.
    pub(super) may_miss_outcome: bool,
    pub(super) state: PartState,
}

impl Part {
    pub(super) fn new(shard: ShardId, work: Work) -> Self {
        Self {
            shard,
            work,
            attempt: 0,
            maybe_applied: false,
            waits: false,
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

    /// Returns true if the command can give the connection a lock, a message or a subscription. The
    /// shard must then be notified when the connection closes.
    pub(super) fn keeps_something(&self) -> bool {
        matches!(&self.work, Work::Op(op) if op.acquires())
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
    Live(LiveCommand),
    Keys(KeyListing),
    /// EXEC with PUBLISH commands. Their messages are sent when the transaction is committed.
    Exec(Vec<(usize, LiveMessage)>),
    /// SNAPSHOT. Each shard replies with the log index that its snapshot must reach.
    Snapshot,
    /// SNAPSHOT READ: the client reads a piece of a snapshot file.
    ReadSnapshot(SnapshotAt),
    OpenClientSession,
    /// The first read of SESSION RESUME, which finds the user of the session.
    FindClientSession(ClientId),
    /// Its second read, which follows the renewal.
    ResumeClientSession(ClientId),
    Internal(InternalRequest),
    /// The node withdraws a wait or returns a message. It may repeat this, and needs no reply.
    Cleanup,
}

/// Determines how the replies of several shards are combined into one reply to the client.
#[derive(Debug, Default)]
pub(super) enum Gather {
    /// Each shard replies with a number. The client gets their sum.
    #[default]
    Sum,
    /// If every shard replies OK, the client gets OK.
    AllOk,
    /// The client gets one value for each key, in the order of the request. The list contains the
    /// shard of each key.
    Values(Vec<ShardId>),
    /// Each shard replies with a list. The client gets all lists as one.
    Joined,
    /// Like `Joined`, and the topic with the most messages comes first.
    MostMessagesFirst,
    /// A page of SCAN or of another list that is read one shard after the other. The value is the
    /// number of shards. After the last shard, the client gets the cursor 0, which ends the scan.
    Page(u16),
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
    pub(super) parts: Vec<Part>,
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
    pub(super) fn is_on_whole_topic(&self) -> bool {
        self.parts.iter().any(|part| matches!(&part.work, Work::Op(op) if op.whole_topic().is_some()))
    }

    /// The topic and group of a waiting FETCH DETACHED whose reply no retry can ask for.
    pub(super) fn detached_source(&self) -> Option<Group> {
        let [Part { work: Work::Op(Op::Fetch(op)), state: PartState::Sent(_), .. }] = &self.parts[..] else {
            return None;
        };
        (op.detached && op.block > 0 && self.client.is_none())
            .then(|| Group { topic: op.topic.clone(), group: op.group.clone() })
    }

    /// Begins the time of a waiting read, or shortens the read to the rest of this time. So it
    /// keeps its deadline when it is sent again.
    pub(super) fn update_wait(&mut self, now: u64) {
        let [Part { work: Work::Op(op), .. }] = &mut self.parts[..] else { return };
        let Some(read) = op.waiting_read_mut() else { return };
        let until_us = *self.wait_until_us.get_or_insert(now.saturating_add(self.wait_us));
        self.wait_us = until_us.saturating_sub(now).max(1);
        read.wait_ms = self.wait_us.div_ceil(1000);
    }

    pub(super) fn new(kind: RequestKind, client: Option<ClientSeq>, shards: u16, routes: &Routes) -> Self {
        let base = Self::default();
        match kind {
            RequestKind::Exec(op, messages) => {
                Self { kind: Kind::Exec(messages), ..Self::new(RequestKind::Op(op), client, shards, routes) }
            }
            RequestKind::Uncached(op) => {
                Self { skips_cache: true, ..Self::new(RequestKind::Op(op), client, shards, routes) }
            }
            RequestKind::ReadShard(shard, op) => {
                Self { parts: [Part::new(shard, Work::Op(op))].into(), access: Access::Read, ..base }
            }
            RequestKind::Live(command) => Self { kind: Kind::Live(command), ..base },
            RequestKind::Answered(reply) => Self { ready: Some(reply), ..base },
            RequestKind::Node(NodeCommand::Snapshot) => {
                let parts = routes.local_shards().map(|shard| Part::new(shard, Work::SeeIndex)).collect();
                Self { kind: Kind::Snapshot, parts, access: Access::Read, ..base }
            }
            RequestKind::Node(NodeCommand::SnapshotRead(at)) => {
                Self { kind: Kind::ReadSnapshot(at), access: Access::Read, ..base }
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
            RequestKind::CancelFill(key) => {
                let parts = [Part::new(shard_of_key(&key, shards), Work::CancelFill(key))].into();
                Self { parts, access: Access::Read, ..base }
            }
            RequestKind::Op(op) => Self::of_op(op, client, shards),
        }
    }

    fn of_op(op: Op, client: Option<ClientSeq>, shards: u16) -> Self {
        let base = Self {
            client,
            access: Access::new(op.is_read()),
            is_lock_command: op.is_lock_command(),
            passes_waiting: op.passes_waiting(),
            may_have_large_reply: op.may_have_large_reply(),
            needs_session: op.needs_session(),
            wait_us: reply_delay_ms(&op).saturating_mul(1000),
            ..Self::default()
        };
        if let Op::Keys(scan) = &op {
            let parts =
                (0..shards).map(ShardId).map(|shard| Part::new(shard, KeyListing::first_page(scan, shard)));
            return Self {
                kind: Kind::Keys(KeyListing::default()),
                parts: parts.collect(),
                gather: Gather::AllOk,
                ..base
            };
        }
        let gather = gather(&op, shards);
        match split(op, shards) {
            Ok(parts) => Self { parts, gather, ..base },
            Err(refusal) => Self { ready: Some(refusal), ..base },
        }
    }

    pub(super) fn cleanup(shard: ShardId, work: Work) -> Self {
        Self { kind: Kind::Cleanup, parts: [Part::new(shard, work)].into(), ..Self::default() }
    }

    /// Creates a request that the node sends for itself.
    pub(super) fn internal(shard: ShardId, work: Work, request: InternalRequest) -> Self {
        Self {
            access: Access::new(work.is_read()),
            kind: Kind::Internal(request),
            parts: [Part::new(shard, work)].into(),
            ..Self::default()
        }
    }

    /// Returns the task that the engine must complete before the client gets its reply. `None` if
    /// there is none.
    pub(super) fn snapshot_task(&self) -> Option<SnapshotTask> {
        match self.kind {
            _ if self.ready.is_some() => None,
            Kind::Snapshot => {
                let index = |part: &Part| match part.state {
                    PartState::Done(Reply::Int(index)) => Some((part.shard, Index::try_from(index).ok()?)),
                    _ => None,
                };
                Some(SnapshotTask::Write(self.parts.iter().map(index).collect::<Option<_>>()?))
            }
            Kind::ReadSnapshot(at) => Some(SnapshotTask::Read(at)),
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

fn gather(op: &Op, shards: u16) -> Gather {
    match op.home() {
        Home::Each(merge) | Home::All(merge) => match merge {
            Merge::Sum => Gather::Sum,
            Merge::AllOk => Gather::AllOk,
            Merge::Concatenate => Gather::Joined,
            Merge::MostMessagesFirst => Gather::MostMessagesFirst,
            Merge::ByKey => {
                Gather::Values(op.keys().into_iter().map(|key| shard_of_key(key, shards)).collect())
            }
        },
        Home::Cursor(_) | Home::Page(_) => Gather::Page(shards),
        Home::First | Home::Lock(_) | Home::Key(_) | Home::Topic(_) | Home::Together => Gather::Sum,
    }
}

/// The longest time from the log entry of a command to its reply. Any command on a whole topic may
/// have to wait for a REDRIVE.
fn reply_delay_ms(op: &Op) -> u64 {
    if op.whole_topic().is_some() { REDRIVE_TIMEOUT } else { op.wait_ms() }
}

/// Splits a command into parts: one for each shard that must execute it.
fn split(op: Op, shards: u16) -> Result<Vec<Part>, Reply> {
    if let Op::Del(keys) = &op
        && keys.len() > KEYS_PER_COMMAND_MAX
    {
        let text = format!(
            "{} keys in one command exceed the limit of {KEYS_PER_COMMAND_MAX}; send several commands",
            keys.len()
        );
        return Err(Reply::error(Code::TooBig, text));
    }
    let one = match op.home() {
        Home::First => ShardId::FIRST,
        Home::Lock(name) => shard_of(name, shards),
        Home::Key(key) => shard_of_key(key, shards),
        Home::Topic(name) => shard_of_topic(name, shards),
        Home::Each(_) => {
            let part = |(shard, op)| Part::new(shard, Work::Op(op));
            return Ok(op.split(shards).into_iter().map(part).collect());
        }
        Home::Together if shards == 1 => ShardId::FIRST,
        Home::Together => common_shard(&op, shards)?,
        Home::All(_) => {
            let all = (0..shards).map(ShardId);
            return Ok(all.map(|shard| Part::new(shard, Work::Op(op.clone()))).collect());
        }
        Home::Cursor(cursor) => match Cursor::read(cursor) {
            Some(at) if at.shard < shards => ShardId(at.shard),
            _ => return Err(Reply::error(Code::Err, "invalid cursor")),
        },
        Home::Page(shard) if shard < shards => ShardId(shard),
        Home::Page(_) => return Err(Reply::error(Code::Err, "invalid cursor; begin again with 0")),
    };
    Ok([Part::new(one, Work::Op(op))].into())
}

/// Returns the shard of a command whose names must all be in the same shard, or an error if they
/// are not.
fn common_shard(op: &Op, shards: u16) -> Result<ShardId, Reply> {
    let mut homes = op.shards(shards).into_iter();
    match (homes.next(), homes.next()) {
        (first, None) => Ok(first.unwrap_or(ShardId::FIRST)),
        _ => {
            let text = "Keys in request don't hash to the same slot: its locks, topics and keys lie in different \
                        shards; give their names a common {tag}, as in {cart}:1 and {cart}:2";
            Err(Reply::error(Code::CrossSlot, text))
        }
    }
}

/// Combines the replies of all shards. If one shard replies with an error, the client gets that
/// error. Refusals (the shard did not execute its part) are special: if only some shards refused a
/// write, the client gets INDOUBT, because the others have executed their parts. A read changes
/// nothing, so the client gets the refusal.
pub(super) fn combine(parts: &mut [Part], access: Access, gather: &Gather) -> Reply {
    let mut replies =
        parts.iter_mut().map(|part| match core::mem::replace(&mut part.state, PartState::Pending) {
            PartState::Done(reply) => reply,
            _ => unreachable!("a request is finished when all its parts are done"),
        });
    if replies.len() == 1 {
        return finish_scan_page(replies.next().expect("there is one part"), gather);
    }
    let replies: Vec<Reply> = replies.collect();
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

fn finish_scan_page(reply: Reply, gather: &Gather) -> Reply {
    let (Gather::Page(shards), Reply::Array(values)) = (gather, &reply) else { return reply };
    let [Reply::Bulk(cursor), names] = &values[..] else { return reply };
    let number = core::str::from_utf8(cursor).ok().and_then(|digits| digits.parse().ok());
    let of_scan = number.and_then(Cursor::read).map(|cursor| cursor.shard);
    match of_scan.or_else(|| Some(ListCursor::parse(cursor)?.shard)) {
        Some(shard) if shard >= *shards => Reply::Array([Reply::text("0"), names.clone()].into()),
        _ => reply,
    }
}

fn merge(shards: Vec<ShardId>, replies: Vec<Reply>, gather: &Gather) -> Reply {
    let list = |reply| if let Reply::Array(values) = reply { values } else { Vec::new() };
    let values = match gather {
        Gather::Sum => {
            return Reply::Int(
                replies.iter().map(|reply| if let Reply::Int(n) = reply { *n } else { 0 }).sum(),
            );
        }
        Gather::AllOk => return Reply::OK,
        Gather::Values(order) => {
            let lists = replies.into_iter().map(|reply| list(reply).into_iter());
            let mut lists: BTreeMap<ShardId, _> = shards.into_iter().zip(lists).collect();
            let next = |shard| lists.get_mut(shard)?.next();
            Reply::Array(order.iter().map(next).map(|value| value.unwrap_or(Reply::Nil)).collect())
        }
        Gather::MostMessagesFirst => most_messages_first(replies.into_iter().flat_map(list).collect()),
        Gather::Joined | Gather::Page(_) => Reply::Array(replies.into_iter().flat_map(list).collect()),
    };
    if values.weight() <= VALUES_MAX {
        return values;
    }
    let text = format!("the reply would exceed {VALUES_MAX} bytes; request less data at a time");
    Reply::error(Code::TooBig, text)
}

/// Sorts the rows of QSTATS as each shard has sorted its own.
fn most_messages_first(mut rows: Vec<Reply>) -> Reply {
    let number = |row: &Reply, name: &str| {
        let Reply::Map(fields) = row else { return None };
        fields.iter().find_map(|field| match field {
            (Reply::Bulk(key), Reply::Int(number)) if key == name => Some(*number),
            _ => None,
        })
    };
    rows.sort_by_cached_key(|row| core::cmp::Reverse([number(row, "messages"), number(row, "published")]));
    Reply::Array(rows)
}
