//! The history of a run: every operation that a client has sent, its outcome, and its positions in
//! the committed logs. The checks read the history after the run.
//!
//! Invariant: the outcome of an operation is what its client may conclude from the replies. The
//! outcome is `Refused` only if every attempt was answered with a code that guarantees that the
//! command was never proposed to Raft. After a lost connection or the reply `-INDOUBT`, the outcome
//! is `Unknown`, unless the client repeats the operation and gets a definite reply.
//!
//! Subtlety: to find the operation that belongs to a log entry, the checks use the connection and
//! the request number in the entry. These numbers begin again when a node restarts, so several
//! operations may have the same ones. The checks therefore also compare the contents of the
//! command, which the workload makes unique.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_engine::command_batch::Logged;
use quorate_protocol::id::{ClientId, Index, LogPos, NodeId, ShardId};
use quorate_protocol::limits::SESSION_LEASE;
use quorate_protocol::op::{Commands, FillV, Multi, Nack, Op, When};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};

use crate::clock::ClockRates;

/// The outcome of an operation, as far as its client can know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The client has no reply yet.
    Open,
    /// The command was executed and returned this reply. The reply may be an error, for example
    /// because a value has the wrong type.
    Answered(Reply),
    /// The operation was rejected with this error code, has not taken effect, and never will.
    Refused(Code),
    /// The operation may have taken effect, or may still take effect later.
    Unknown,
}

/// The position of a command in a committed log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// The shard whose log contains the command.
    pub shard: ShardId,
    /// The position of the command in the log of `shard`.
    pub pos: LogPos,
    /// The time that the leader wrote into the log entry of the command. The shard uses this time,
    /// not a clock, to decide which deadlines have passed.
    pub stamp: u64,
    /// The simulated time at which a replica first applied the command.
    pub time: u64,
    /// The node that has sent the command.
    pub node: NodeId,
}

impl Place {
    /// `self` is the position of a transaction. Returns the version of the keys that command number
    /// `at` of this transaction writes. Each command has its own version.
    #[must_use]
    pub fn of_command(&self, at: usize) -> u64 {
        let offset = self.pos.offset + u32::try_from(at).expect("transactions are short");
        LogPos { offset, ..self.pos }.serial()
    }
}

/// The reply that the replicas have computed for a command, whether or not its client got it.
#[derive(Debug, Clone)]
pub struct LoggedReply {
    pub reply: Reply,
    /// The step that has produced the reply. If the command had to wait, this follows its place.
    pub pos: LogPos,
    /// The simulated time at which a replica first applied this step.
    pub time: u64,
}

/// An operation that a client has sent, and what happened to it.
#[derive(Debug, Clone)]
pub struct Record {
    /// The number of the operation, which is its index in `History`.
    pub id: u64,
    /// The index of the client in `World::clients`.
    pub client: usize,
    /// The command.
    pub op: Op,
    /// True if the client sent the operation on an ordered connection (RESP), whose commands take
    /// effect in the order in which they were sent.
    pub ordered: bool,
    /// If the operation belongs to a client session: the session, and the number of the operation
    /// in it. When the client repeats the operation, it uses the same number, so the operation
    /// takes effect only once.
    pub session: Option<(ClientId, u64)>,
    /// The connection on which the client last sent the operation.
    pub conn: u64,
    /// The number of the request on the connection `conn`.
    pub request: u64,
    /// The simulated time at which the client first sent the operation.
    pub invoked: u64,
    /// The number of turns that the node's engine had taken when the node last received the
    /// operation. In each turn, the engine handles all waiting requests. So the requests of a
    /// connection that have the same number here were handled together.
    pub turn: u64,
    /// The simulated time at which the client learned the outcome, or `u64::MAX` until then.
    pub ended: u64,
    /// The outcome, as far as the client can know it.
    pub outcome: Outcome,
    /// True if an earlier attempt may have taken effect, because its reply is missing or was
    /// `-INDOUBT`. A later rejection then does not prove that the operation has no effect.
    pub maybe_applied: bool,
    /// The positions of the operation in committed logs, in the order in which replicas applied
    /// them. There are several if the operation was sent again, or if it concerns several shards.
    pub places: Vec<Place>,
}

impl Record {
    /// Returns an operation that has no outcome yet.
    #[must_use]
    pub fn new(id: u64, client: usize, op: Op) -> Self {
        Self {
            id,
            client,
            op,
            ordered: false,
            session: None,
            conn: 0,
            request: 0,
            invoked: 0,
            turn: 0,
            ended: u64::MAX,
            outcome: Outcome::Open,
            maybe_applied: false,
            places: Vec::new(),
        }
    }

    /// Returns the reply, if the operation has been answered.
    #[must_use]
    pub fn reply(&self) -> Option<&Reply> {
        if let Outcome::Answered(reply) = &self.outcome { Some(reply) } else { None }
    }

    /// Returns true if the operation was answered, and not with an error.
    #[must_use]
    pub fn succeeded(&self) -> bool {
        self.reply().is_some_and(|reply| reply.failure().is_none())
    }

    /// Returns a short description for the report of a violation.
    #[must_use]
    pub fn describe(&self) -> String {
        let outcome = match &self.outcome {
            Outcome::Answered(reply) => format!("answered {reply:?}"),
            Outcome::Refused(code) => format!("rejected with -{}", code.word()),
            Outcome::Open | Outcome::Unknown => "with unknown outcome".into(),
        };
        format!("operation {} of client {} ({:?}) {outcome}", self.id, self.client, self.op)
    }
}

/// All operations of a run.
#[derive(Debug, Default)]
pub struct History {
    records: Vec<Record>,
    /// For each node, connection and request number: the operations that were sent with these
    /// numbers, the newest last. There may be several, because the numbers begin again when the
    /// node restarts.
    by_request: BTreeMap<(u64, u64, u64), Vec<u64>>,
    by_session: BTreeMap<(ClientId, u64), u64>,
    /// The stamps at which each node has ended the session of its former process.
    restarts: BTreeSet<(ShardId, NodeId, u64)>,
    /// The stamps at which each node has opened a session (true), or renewed it (false).
    node_sessions: BTreeMap<(ShardId, NodeId), Vec<(u64, bool)>>,
    /// For each topic, the connections with a FETCH in the log, as (node, counter).
    consumers: BTreeMap<Bytes, BTreeSet<(NodeId, u64)>>,
    /// The connections that their clients have closed, as far as the log says.
    closed: BTreeSet<(NodeId, u64)>,
    /// The keys that leaders have evicted to free memory. Each eviction is recorded like an
    /// operation: a transaction that deletes the key if it still has the evicted version. Its time
    /// is the time at which a replica first applied the eviction.
    pub evictions: Vec<Record>,
    /// For each key, the version that its latest write in the log has probably given it. Clients
    /// use these versions in conditions (IFVER).
    pub versions: BTreeMap<Bytes, u64>,
    /// The replies to the executed commands, by the positions of these commands.
    pub logged_replies: BTreeMap<(ShardId, LogPos), LoggedReply>,
    pub rates: ClockRates,
}

impl History {
    #[must_use]
    pub fn new(rates: ClockRates) -> Self {
        Self { rates, ..Self::default() }
    }

    /// All operations, ordered by number.
    #[must_use]
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// Returns each place at which an operation was executed, with its reply there.
    pub fn executions<'a>(
        &'a self,
        record: &'a Record,
    ) -> impl Iterator<Item = (&'a Place, &'a LoggedReply)> {
        record
            .places
            .iter()
            .filter_map(|place| Some((place, self.logged_replies.get(&(place.shard, place.pos))?)))
    }

    /// Returns the number of evicted keys, and the number of writes that were rejected with `-OOM`.
    #[must_use]
    pub fn evictions_and_rejections(&self) -> [usize; 2] {
        let refused = |record: &&Record| record.outcome == Outcome::Refused(Code::Oom);
        [self.evictions.len(), self.records.iter().filter(refused).count()]
    }

    /// Returns the number of connections that have fetched from a topic, and that their clients
    /// have closed.
    #[must_use]
    pub fn closed_consumers(&self, topic: &[u8]) -> i64 {
        self.consumers.get(topic).map_or(0, |conns| conns.intersection(&self.closed).map(|_| 1).sum())
    }

    /// Returns the number that the next operation will get.
    #[must_use]
    pub fn next_id(&self) -> u64 {
        self.records.len() as u64
    }

    /// Adds an operation that a client is about to send, and returns its number.
    pub fn invoke(&mut self, client: usize, op: Op, ordered: bool, time: u64) -> u64 {
        let id = self.next_id();
        self.records.push(Record { ordered, invoked: time, ..Record::new(id, client, op) });
        id
    }

    /// Adds an operation whose outcome is already known, for example a read from a restored backup.
    pub fn add(&mut self, record: Record) {
        assert_eq!(record.id, self.next_id(), "the number of a record is its position");
        self.records.push(record);
    }

    /// Returns the operation with this number.
    #[must_use]
    pub fn get(&self, id: u64) -> &Record {
        &self.records[record_index(id)]
    }

    /// Returns the operation with this number, so that the caller can change it.
    pub fn get_mut(&mut self, id: u64) -> &mut Record {
        &mut self.records[record_index(id)]
    }

    /// Records that operation `id` belongs to a client session. `seq` is its number in this
    /// session.
    pub fn in_session(&mut self, id: u64, client: ClientId, seq: u64) {
        self.get_mut(id).session = Some((client, seq));
        self.by_session.insert((client, seq), id);
    }

    /// Records that operation `id` has reached a node. The connection (`counter`) and the request
    /// number also appear in the log, so they help to find the operation of a log entry. `turn` is
    /// the number of turns that the node's engine had taken. In each turn, it handles all waiting
    /// requests.
    pub fn received(&mut self, id: u64, node: u64, counter: u64, request: u64, turn: u64) {
        self.get_mut(id).turn = turn;
        self.by_request.entry((node, counter, request)).or_default().push(id);
    }

    /// Records the outcome of an operation, unless the outcome is known already.
    pub fn end(&mut self, id: u64, outcome: Outcome, time: u64) {
        let record = self.get_mut(id);
        if record.ended == u64::MAX {
            record.outcome = outcome;
            record.ended = time;
        }
    }

    fn evicted(&mut self, (key, version): &(Bytes, u64), place: Place) {
        let commands = Commands(vec![Op::GetDel(key.clone())]);
        let op = Op::Multi(Multi { watched: vec![(key.clone(), *version)], commands }.into());
        self.evictions.push(Record {
            invoked: place.time,
            ended: place.time,
            outcome: Outcome::Answered(Reply::Array(Vec::new())),
            places: vec![place],
            ..Record::new(0, 0, op)
        });
    }

    /// Returns true if the session that a node had at the stamp `since` may have ended by `now`.
    #[must_use]
    pub fn may_have_lost_session(&self, node: NodeId, since: u64, now: &Place) -> bool {
        let events = || self.node_sessions.get(&(now.shard, node)).into_iter().flatten();
        let renewed = events().map(|(stamp, _)| *stamp).filter(|stamp| *stamp <= since).max();
        renewed.is_none_or(|stamp| stamp + SESSION_LEASE <= now.stamp)
            || events().any(|(stamp, opens)| *opens && (since..=now.stamp).contains(stamp))
            || self
                .restarts
                .range((now.shard, node, since)..)
                .next()
                .is_some_and(|first| *first <= (now.shard, node, now.stamp))
    }

    /// Records the position of a command in a committed log. To do this, finds the client's
    /// operation to which the command belongs. Called when the first replica applies the command.
    pub fn applied(&mut self, logged: &Logged, place: Place) {
        if let Work::Evict(lines) = &logged.work {
            return lines.iter().for_each(|line| self.evicted(line, place));
        }
        if let Work::OpenSession(_) | Work::Renew(_) = logged.work {
            let opens = matches!(logged.work, Work::OpenSession(_));
            self.node_sessions.entry((place.shard, place.node)).or_default().push((place.stamp, opens));
        }
        if let Work::EndFormerSession((node, _)) = logged.work {
            self.restarts.insert((place.shard, node, place.stamp));
        }
        if let Work::CloseConn(conn) = &logged.work {
            self.closed.insert((conn.node, conn.conn_number));
        }
        let Work::Op(op) = &logged.work else { return };
        let requester = &logged.requester;
        if let Op::Fetch(op) = op {
            self.consumers
                .entry(op.topic.clone())
                .or_default()
                .insert((requester.conn.node, requester.conn.conn_number));
        }
        let key = (requester.conn.node.0, requester.conn.number(), requester.request);
        let from_session = requester.client.and_then(|seq| self.by_session.get(&(seq.client, seq.seq)));
        let from_connection = || {
            let ids = self.by_request.get(&key)?;
            ids.iter().rev().find(|&&id| is_part_of(&self.records[record_index(id)].op, op))
        };
        let Some(&id) = from_session.or_else(from_connection) else { return };
        self.get_mut(id).places.push(place);
        if self.get(id).places.len() > 1 {
            return;
        }
        match op {
            Op::Set(_) | Op::Incr(_) | Op::Append(_) | Op::GetEx(_) | Op::Multi(_) => {}
            _ => return,
        }
        // If a transaction was aborted, its keys do not have the versions that are recorded here.
        // This does no harm: if a client uses such a version in a condition (IFVER), the condition
        // is just false.
        for (at, command) in commands_of(op).iter().enumerate() {
            let version = place.of_command(at);
            for key in command.writes().iter() {
                self.versions.insert(key.clone(), version);
            }
        }
    }
}

/// Returns the request and its `lead`, if a reply to GETV FILL has made its client the filler.
#[must_use]
pub fn lead_of(record: &Record) -> Option<(&FillV, u64)> {
    let (Op::FillV(fill) | Op::FillWithTicket(fill)) = &record.op else { return None };
    let Reply::Array(fields) = record.reply()? else { return None };
    let [.., Reply::Int(lead @ 1..)] = &fields[..] else { return None };
    Some((fill, lead.cast_unsigned()))
}

/// Returns the commands of a transaction. For any other operation, returns the operation itself.
#[must_use]
pub fn commands_of(op: &Op) -> &[Op] {
    if let Op::Multi(multi) = op { &multi.commands.0 } else { std::slice::from_ref(op) }
}

/// Returns true if the command `logged` is the operation `asked`, or a part of it: a DEL or MSET
/// with keys of several shards is divided into one command for each shard.
fn is_part_of(asked: &Op, logged: &Op) -> bool {
    match (asked, logged) {
        (Op::Del(all), Op::Del(share)) => share.iter().all(|key| all.contains(key)),
        (Op::MSet(all), Op::MSet(share)) => share.pairs.iter().all(|pair| all.pairs.contains(pair)),
        // The leader logs what it has decided about the ticket.
        (Op::Set(asked), Op::Set(logged)) if matches!(asked.when, When::Ticket(_)) => {
            asked.key == logged.key && (asked.value == logged.value || asked.when == logged.when)
        }
        // The leader adds this field.
        (Op::Nack(asked), Op::Nack(logged)) => {
            **logged == Nack { returns_max: logged.returns_max, ..Nack::clone(asked) }
        }
        (asked, logged) => asked == logged,
    }
}

fn record_index(id: u64) -> usize {
    usize::try_from(id).expect("operation numbers fit in usize")
}

/// Returns the ID, the attempt and the body of one message in the reply to a FETCH.
#[must_use]
pub fn message_of(reply: &Reply) -> Option<(u64, u32, Bytes)> {
    let Reply::Array(fields) = reply else { return None };
    let [Reply::Int(id), Reply::Int(attempt), Reply::Bulk(body)] = &fields[..] else { return None };
    Some((Index::try_from(*id).ok()?, u32::try_from(*attempt).ok()?, body.clone()))
}
