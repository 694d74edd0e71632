//! Applies generated requests to a shard, and checks that none harms it:
//!
//! - Nothing panics.
//! - Snapshots and backups load with the same digest, and a replica that has loaded a snapshot
//!   continues as the one that has written it.
//! - Log entries, replies and the growth of the keys are within their estimates and limits.
//! - A transaction is refused for the length of its replies only if they are too long.

use bytes::Bytes;
use quorate_engine::command_batch::{Batch, Logged};
use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::journal::{COMMANDS, Configuration, Entry, Meta};
use quorate_engine::replay::Replay;
use quorate_engine::snapshot::{Header, Writer};
use quorate_engine::state::keys::forecast::Forecast;
use quorate_engine::state::outcome::Requester;
use quorate_protocol::database::split;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::{
    Boot, ClientId, ClientSeq, ClusterId, ConnId, Identity, NodeId, SessionId, ShardId,
};
use quorate_protocol::limits::{
    CLIENT_LEASE, CLIENT_WINDOW, DURATION_MAX, MULTI_WORK_MAX, NAME_MAX, REPLY_MAX, VALUES_MAX,
};
use quorate_protocol::op::Op;
use quorate_protocol::peer::{OpenSession, Principal, Response, Work};
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Wire;

use super::files::{back_up_and_restore, write_and_load};
use super::generator::Generator;

const NODE: NodeId = NodeId(1);
/// A run ends after requests with about this many bytes and this much work, to stay quick.
const RUN_WORK: usize = 96 << 20;

/// What a run has found, and the names of its commands.
pub(crate) type Report = (Vec<String>, Vec<&'static str>);

/// The shard may begin at a lower level, and rise to `last_level`. Only that must keep the limits.
pub(crate) fn run(input: &[u8], last_level: FeatureLevel, bug: ActiveBug) -> Report {
    let founders = vec![(NODE, "node.invalid:7412".into())];
    let meta =
        Meta { cluster: ClusterId(1), node: NODE, identity: Identity(1), boot: Boot(1), shards: 1, founders };
    let mut generator = Generator::new(input);
    let level = *generator.pick(&[last_level, last_level, last_level, FeatureLevel(2), FeatureLevel(1)]);
    let shard = Shard {
        replica: Replay::new(ShardId::FIRST, &meta, bug),
        header: Header::new(ShardId::FIRST, (0, 1), 1000, Configuration::default()),
        level,
        conn: ConnId::new(NODE, SessionId(0), Boot(1), 1),
        entries: Vec::new(),
        meta,
    };
    let client = ClientSeq { client: ClientId(0), seq: 0, lowest: 0 };
    let mut run =
        Run { generator, shard, last_level, bug, client, snapshot: None, work: 0, found: Vec::new() };
    if let Err(why) = run.take_all_steps() {
        run.found.push(why);
    }
    (run.found, run.generator.accepted)
}

/// Returns true if a log of this level can have the request. Below the floor, these are only the
/// commands on keys that all levels have.
fn fits_level(work: &Work, level: FeatureLevel) -> bool {
    const LAST_TAG_OF_LEVEL_1: u8 = 77;
    let is_plain = |key: &&Bytes| key.len() <= NAME_MAX && split(key).1.len() == key.len();
    let is_old = |op: &Op| {
        op.to_wire()[0] <= LAST_TAG_OF_LEVEL_1 && !op.keys().is_empty() && op.keys().iter().all(is_plain)
    };
    match work {
        _ if level >= FeatureLevel::FLOOR => work.level() <= level,
        Work::Op(op) => op.commands().iter().all(is_old),
        Work::CloseClient(_) => level.has(LevelChange::MoreClientSessions),
        _ => true,
    }
}

struct Shard {
    meta: Meta,
    replica: Replay,
    /// The index and the time of the last entry.
    header: Header,
    level: FeatureLevel,
    conn: ConnId,
    /// The entries since the last snapshot began.
    entries: Vec<Entry>,
}

impl Shard {
    /// Applies an entry. Returns the reply to its command, or nil while that waits.
    fn apply(&mut self, work: Option<Work>, client: Option<ClientSeq>) -> Reply {
        self.header.index += 1;
        let Header { shard, index, term, time, .. } = self.header;
        let mut data = Batch::begin(self.level, time, 0);
        if let Some(work) = work.filter(|work| fits_level(work, self.level)) {
            let requester = Requester { conn: self.conn, request: index, client };
            Logged { requester, principal: Principal::Anonymous, work }.put(&mut data);
            Batch::finish(&mut data, 1);
        }
        let entry = Entry { shard, term, index, kind: COMMANDS, data: Bytes::from(data) };
        self.entries.push(entry.clone());
        let answer = self.replica.apply(entry).into_iter().rfind(|answer| answer.request == index);
        if let Some(Response::Reply(reply)) = answer.map(|answer| answer.response) {
            reply
        } else {
            Reply::Nil
        }
    }

    fn send(&mut self, work: Work) -> Reply {
        self.apply(Some(work), None)
    }

    /// Lets time pass, and removes all keys that have expired by then.
    fn wait(&mut self, ms: u64) {
        self.header.time += ms;
        self.apply(None, None);
        while self.replica.state().keys.next_deadline().is_some_and(|deadline| deadline <= self.header.time) {
            self.apply(None, None);
        }
    }
}

struct Run<'a> {
    generator: Generator<'a>,
    shard: Shard,
    last_level: FeatureLevel,
    bug: ActiveBug,
    /// The highest numbers that the client session has used.
    client: ClientSeq,
    /// A snapshot in progress, and the digest at its beginning.
    snapshot: Option<(Writer, u64)>,
    work: usize,
    found: Vec<String>,
}

impl Run<'_> {
    fn take_all_steps(&mut self) -> Result<(), String> {
        self.open_sessions();
        while !self.generator.is_finished() && self.work < RUN_WORK {
            match self.generator.below(16) {
                0..9 => self.generator.command(|_| true).into_iter().for_each(|op| self.request(&op)),
                9..14 => {
                    if self.generator.one_in(4) {
                        self.generator.long_value().into_iter().for_each(|op| self.request(&op));
                    }
                    let op = self.generator.transaction();
                    self.request(&op);
                }
                _ => self.cause_event()?,
            }
        }
        self.finish_snapshot()?;
        self.restore()
    }

    fn cause_event(&mut self) -> Result<(), String> {
        match self.generator.below(16) {
            0..4 => self.shard.wait(*self.generator.pick(&[1, 10, 2000])),
            4..7 => self.shard.conn.conn_number ^= 3,
            7 => drop(self.shard.send(Work::CloseConn(self.shard.conn))),
            8 => {
                self.shard.wait(*self.generator.pick(&[CLIENT_LEASE + 1, DURATION_MAX + 1]));
                self.open_sessions();
            }
            9 => {
                self.shard.send(Work::CloseClient(self.client.client));
                self.open_client();
            }
            10 => {
                self.shard.send(Work::SetClock(*self.generator.pick(&[1_800_000_000_000, -1000])));
                self.shard.wait(0);
            }
            11..14 => {
                self.shard.level = self.last_level;
                self.shard.wait(0);
            }
            14 if self.generator.one_in(4) => return self.restore(),
            _ if self.snapshot.is_some() => return self.finish_snapshot(),
            _ => self.snapshot = Some(self.begin_snapshot()),
        }
        Ok(())
    }

    fn open_sessions(&mut self) {
        let Meta { identity, boot, .. } = self.shard.meta;
        let open =
            OpenSession { node: NODE, identity, boot, level: self.last_level, client_address: String::new() };
        self.shard.conn.session = SessionId(first_number(&self.shard.send(Work::OpenSession(open))));
        self.open_client();
    }

    fn open_client(&mut self) {
        let client = ClientId(first_number(&self.shard.send(Work::OpenClient)));
        self.client = ClientSeq { client, seq: 0, lowest: 1 };
    }

    /// Returns the numbers of a request in the client session, and whether they are new.
    fn next_sequence(&mut self) -> (ClientSeq, bool) {
        let ClientSeq { client, seq: last, lowest } = self.client;
        let unusual = [last, last, 0, last.saturating_add(CLIENT_WINDOW), 1 << 63, u64::MAX - 1, u64::MAX];
        let seq =
            if self.generator.one_in(8) { *self.generator.pick(&unusual) } else { last.saturating_add(1) };
        let lowest = *self.generator.pick(&[seq, seq, lowest, 0, u64::MAX]);
        self.client = ClientSeq { client, seq: seq.max(last), lowest };
        (ClientSeq { client, seq, lowest }, seq > last)
    }

    fn request(&mut self, op: &Op) {
        let (state, time) = (self.shard.replica.state(), self.shard.header.time);
        let Forecast { reply_bytes, growth_bytes, work, is_exact, .. } =
            state.keys.forecast(op.commands(), time);
        let is_refused = state.level().has(LevelChange::TransactionForecast)
            && (work > MULTI_WORK_MAX || reply_bytes > VALUES_MAX);
        let work = op.weight() * 2 + if is_refused { 0 } else { work + reply_bytes };
        if work > RUN_WORK || !fits_level(&Work::Op(op.clone()), state.level()) {
            return;
        }
        self.work += work;
        let before_bytes = state.keys.bytes();
        if op.is_read() {
            let reply = state.read(time, &Work::Op(op.clone()));
            self.check(reply.encoded_len() <= REPLY_MAX, "the reply to a read exceeds its limit", op);
            if !op.reads_named_keys() && !matches!(op, Op::Multi(_)) {
                return;
            }
        }
        let (client, is_new) = self.generator.one_in(3).then(|| self.next_sequence()).unzip();
        let reply = self.shard.apply(Some(Work::Op(op.clone())), client);
        self.generator.observe(&reply);
        let growth = self.shard.replica.state().keys.bytes().cast_signed() - before_bytes.cast_signed();
        // A weight may leave out a few names.
        let entry_bytes = self.shard.entries.last().map_or(0, |entry| entry.data.len());
        let allowed_bytes = op.weight() + 3 * NAME_MAX * op.commands().len().max(1);
        self.check(entry_bytes <= allowed_bytes, "an entry is longer than its weight", op);
        let bound = op.growth_bound_bytes().unwrap_or(0).cast_signed();
        self.check(growth <= bound, "the growth exceeds its bound", op);
        if self.shard.level < self.last_level || is_new == Some(false) || op.writes_all() {
            return;
        }
        if let Some(failure) = reply.failure() {
            self.check(!failure.text.contains("reply is too long"), "the replies exceed their limit", op);
            if failure.text.contains("the replies would exceed") && is_exact {
                let is_right = self.are_replies_too_long(op);
                self.check(is_right, "a transaction with short replies is refused", op);
            }
        } else if !matches!((op, &reply), (Op::Multi(_), Reply::Nil) | (Op::RateLimit(_), _)) {
            let real_bytes = value_bytes(op, &reply);
            let is_within_limit = real_bytes <= VALUES_MAX || !matches!(op, Op::Multi(_));
            self.check(is_within_limit, "the replies exceed their limit", op);
            self.check(real_bytes <= reply_bytes && growth <= growth_bytes, "a forecast is too low", op);
            let is_equal = (real_bytes, growth) == (reply_bytes, growth_bytes);
            self.check(is_equal || !is_exact, "a forecast is not exact", op);
        }
    }

    /// Applies the commands of a refused transaction one by one, to see their replies.
    fn are_replies_too_long(&mut self, transaction: &Op) -> bool {
        let mut bytes = 0;
        transaction.commands().iter().filter(|op| !op.keys().is_empty()).any(|op| {
            let reply = self.shard.send(Work::Op(op.clone()));
            bytes += value_bytes(op, &reply);
            bytes > VALUES_MAX || (matches!(op, Op::MGet(_)) && reply.failure().is_some())
        })
    }

    fn check(&mut self, holds: bool, fault: &str, op: &Op) {
        if !holds {
            let names = Vec::from_iter(op.commands().iter().take(12).map(Op::name));
            self.found.push(format!("{fault}: entry {}, {}", self.shard.header.index, names.join(" ")));
        }
    }

    fn begin_snapshot(&mut self) -> (Writer, u64) {
        self.shard.entries.clear();
        let state = self.shard.replica.state();
        self.work += usize::try_from(state.keys.bytes()).expect("the keys are in memory");
        (Writer::new(self.shard.header.clone(), state), state.digest())
    }

    fn finish_snapshot(&mut self) -> Result<(), String> {
        let Some(snapshot) = self.snapshot.take() else { return Ok(()) };
        let (Shard { meta, replica, entries, .. }, header) = (&mut self.shard, snapshot.0.header().clone());
        let (_, state) = write_and_load(snapshot, replica.state(), meta, self.bug)?;
        let mut restarted = Replay::resume(&header, state, meta);
        entries.drain(..).for_each(|entry| drop(restarted.apply(entry)));
        if restarted.digest() == replica.digest() {
            Ok(())
        } else {
            Err("a restarted replica differs".into())
        }
    }

    /// Continues in a cluster that is restored from a backup.
    fn restore(&mut self) -> Result<(), String> {
        self.snapshot = None;
        let snapshot = self.begin_snapshot();
        let Shard { meta, replica, header, .. } = &mut self.shard;
        let (file, _) = write_and_load(snapshot, replica.state(), meta, self.bug)?;
        let (first, state) = back_up_and_restore(header, &file, meta)?;
        (*replica, *header) = (Replay::resume(&first, state, meta), first);
        // A restore raises the level.
        self.shard.level = self.shard.level.max(self.shard.replica.state().level());
        self.last_level = self.last_level.max(self.shard.level);
        self.shard.wait(0);
        self.open_sessions();
        Ok(())
    }
}

fn first_number(reply: &Reply) -> u64 {
    match reply {
        Reply::Int(number) => number.cast_unsigned(),
        Reply::Array(replies) => first_number(&replies[0]),
        _ => 0,
    }
}

/// What the values of keys in a reply count toward `VALUES_MAX`.
fn value_bytes(op: &Op, reply: &Reply) -> usize {
    match (op, reply) {
        (Op::Multi(_), Reply::Array(replies)) => {
            op.commands().iter().zip(replies).map(|(op, reply)| value_bytes(op, reply)).sum()
        }
        (Op::GetV(_) | Op::HashGetV(_), Reply::Array(replies)) => replies[0].weight(),
        _ if op.may_have_large_reply() && !op.keys().is_empty() && reply.failure().is_none() => {
            reply.weight()
        }
        _ => 0,
    }
}
