//! Tests which requests a leader rejects, and that no request overtakes a rejected request of the
//! same connection.
//!
//! When a leader rejects a request, later requests of the same connection may already be on their
//! way. The leader must reject them too, even if the session ID of the connection has changed in
//! the meantime.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::effect::{Effect, Input, Now, Request, RequestKind, Side, TICK};
use quorate_engine::engine::{Config, Engine};
use quorate_engine::journal::{Meta, Recovered};
use quorate_protocol::id::{Boot, ClusterId, ConnId, Identity, NodeId, SessionId, ShardId, Term};
use quorate_protocol::limits::KEEPALIVE_LOCKS_MAX;
use quorate_protocol::op::{Expiry, KeepAlive, Lock, LockMode, Op, Set, SetBit, When, shard_of};
use quorate_protocol::peer::{Answer, Forward, ForwardedRequest, LinkFrame, Principal, Response, Work};
use quorate_protocol::reply::{Code, Reply};

const KEY: &[u8] = b"k";
const PEER: NodeId = NodeId(2);

fn set(value: Bytes) -> Op {
    Op::Set(Set {
        key: Bytes::from_static(KEY),
        value,
        when: When::Always,
        expiry: Expiry::Never,
        get: false,
    })
}

/// A single node that leads all shards. Its disk completes writes only when `write` is called.
struct Leader {
    engine: Engine,
    now: Now,
    unwritten: Option<u64>,
    /// The data of all entries that the leader has written.
    entries: Vec<Bytes>,
    answers: Vec<Answer>,
    /// The number of replies to connections of the leader's own node.
    own_replies: usize,
}

impl Leader {
    fn new() -> Self {
        Self::with(Config::new(1, String::new()))
    }

    fn with(config: Config) -> Self {
        let founders = vec![(NodeId(1), String::new())];
        let (cluster, node, identity, boot) = (ClusterId(1), NodeId(1), Identity(1), Boot(1));
        let meta = Meta { cluster, node, identity, boot, shards: 16, founders };
        let recovered = Recovered {
            meta,
            records: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            messages: BTreeMap::new(),
            entries: BTreeMap::new(),
            kept_terms: BTreeMap::new(),
            damage: Vec::new(),
            members: None,
            lockout_us: 0,
        };
        let now = Now { mono: 1_000_000, wall: 0 };
        let engine = Engine::new(now, config, recovered);
        let mut this =
            Self { engine, now, unwritten: None, entries: Vec::new(), answers: Vec::new(), own_replies: 0 };
        for _ in 0..20 {
            this.now.mono += TICK;
            this.turn(Input::Tick);
            this.write();
        }
        this.turn(Input::LinkUp { peer: PEER, side: Side::Reached });
        this.turn(Input::Connected { conn: 1, ordered: true, user: None });
        this
    }

    fn turn(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.engine.step(self.now, input, &mut effects);
        self.engine.step(self.now, Input::EndOfTurn, &mut effects);
        for effect in effects {
            match effect {
                Effect::Persist(persist) => {
                    self.unwritten = Some(persist.seq);
                    self.entries.extend(persist.entries.into_iter().map(|entry| entry.data));
                }
                Effect::Link { frame: LinkFrame::Answers(answers), .. } => self.answers.extend(answers),
                Effect::Reply { .. } => self.own_replies += 1,
                _ => {}
            }
        }
    }

    fn write(&mut self) {
        loop {
            match self.unwritten.take() {
                Some(seq) => self.turn(Input::Persisted(seq)),
                // Large log entries are applied in parts, and each part needs another turn.
                None if self.engine.has_deferred_work() => self.turn(Input::Tick),
                None => return,
            }
        }
    }

    fn term(&self, shard: ShardId) -> Term {
        self.engine
            .report()
            .iter()
            .find(|report| report.shard == shard)
            .expect("the node holds every shard")
            .term
    }

    /// Sends a SET to the leader, as another node (`PEER`) does for one of its clients. Then
    /// completes the disk writes, and returns the reply. `session` is a part of the ID of the
    /// client's connection. `run` is the number of rejections of which the other node has learned.
    /// After a rejection, the leader accepts only requests with a higher `run`.
    fn forward(&mut self, session: u64, request: u64, run: u64) -> Option<Reply> {
        self.send(session, request, run, set(Bytes::from_static(b"v")));
        self.write();
        match self.answers.pop()?.response {
            Response::Reply(reply) => Some(reply),
            other => panic!("{other:?}"),
        }
    }

    /// Sends a command to the leader, as another node (`PEER`) does for one of its clients. Does
    /// not complete the disk writes, so the reply comes later. `session` is a part of the ID of the
    /// client's connection, and `run` is the number of rejections of which the other node has
    /// learned.
    fn send(&mut self, session: u64, request: u64, run: u64, op: Op) {
        self.send_work(session, request, run, Work::Op(op));
    }

    fn send_work(&mut self, session: u64, request: u64, run: u64, work: Work) {
        let shard = shard_of(KEY, 16);
        let conn = ConnId::new(PEER, SessionId(session), Boot(1), 7);
        let forwarded = ForwardedRequest {
            request,
            attempt: 1,
            client: None,
            principal: Principal::Anonymous,
            is_logged: false,
            cache: quorate_protocol::cache::CacheClaim::None,
            work: work.into(),
        };
        let forward =
            Forward { shard, term: self.term(shard), conn, rejection_epoch: run, requests: vec![forwarded] };
        self.turn(Input::Link { peer: PEER, side: Side::Reached, frame: LinkFrame::Forward(forward) });
    }

    /// Returns the replies that the leader has sent to the other node since the last call.
    fn take_replies(&mut self) -> Vec<Reply> {
        let replies = self.answers.drain(..).filter_map(|answer| match answer.response {
            Response::Reply(reply) => Some(reply),
            _ => None,
        });
        replies.collect()
    }
}

#[test]
fn a_run_stays_rejected_when_the_session_of_the_connection_changes() {
    let code = |reply: Option<Reply>| reply.and_then(|reply| reply.failure().map(|failure| failure.code));
    // The window stands for those of many nodes.
    let mut leader = Leader::with(Config { window_bytes: 64 << 20, ..Config::new(1, String::new()) });
    // These writes are not durable yet, and together reach the shard's limit for bytes in flight.
    // So the leader rejects the next request with `-BUSY`.
    for id in 1..=8 {
        let want = RequestKind::from(set(vec![7; 8 << 20].into()));
        let requests = vec![Request { id, kind: want, client: None, after: None }];
        leader.turn(Input::Requests { conn: 1, requests });
    }
    let written = leader.unwritten.take();
    assert_eq!(code(leader.forward(0, 1, 0)), Some(Code::Busy));
    leader.unwritten = written;
    leader.write();
    assert_eq!(code(leader.forward(9, 2, 0)), Some(Code::TryAgain), "the request belongs to the same run");
    assert_eq!(leader.forward(9, 3, 1), Some(Reply::OK), "a new run must be accepted");
}

/// A KEEPALIVE is short, but may extend thousands of locks. If the leader counted only its bytes,
/// then one log entry could contain thousands of these commands, and would stop the shard for
/// minutes.
#[test]
fn the_leader_limits_the_locks_that_pending_keepalives_extend() {
    let mut leader = Leader::new();
    let lock = |id: u64| {
        let (name, owner) = (format!("{{k}}:{id}").into(), Some("worker".into()));
        let lock = Lock {
            name,
            mode: LockMode::Exclusive,
            owner,
            ttl: 60_000,
            wait: 0,
            notify: false,
            standby: false,
            within: Vec::new(),
        };
        Request { id, kind: RequestKind::from(Op::Lock(lock)), client: None, after: None }
    };
    for ids in (1..=KEEPALIVE_LOCKS_MAX as u64).collect::<Vec<_>>().chunks(512) {
        leader.turn(Input::Requests { conn: 1, requests: ids.iter().map(|&id| lock(id)).collect() });
        leader.write();
    }
    let keep_alive = || Op::KeepAlive(KeepAlive { ttl: 90_000, owners: vec!["worker".into()] });
    (0..100).for_each(|n| leader.send(0, n, n, keep_alive()));
    let first = leader.unwritten.take().expect("the first commands are written at once");
    leader.turn(Input::Persisted(first));
    let at_once = leader.take_replies().len();
    assert!((1..20).contains(&at_once), "the first entries contain {at_once} of 100");
    leader.write();
    let extended = leader.take_replies();
    assert_eq!(extended.len(), 100 - at_once);
    assert!(extended.iter().all(|reply| *reply == Reply::int(KEEPALIVE_LOCKS_MAX as u64)), "{extended:?}");
}

/// Each replica needs milliseconds for a SETBIT that creates a value of several MiB, so a long
/// pipeline of them must leave room for the writes of other connections.
#[test]
fn heavy_writes_of_one_connection_hardly_delay_the_writes_of_others() {
    let mut leader = Leader::new();
    let set_bit = |n| {
        let key = format!("{{{}}}{n}", KEY.escape_ascii()).into();
        Op::SetBit(SetBit { key, offset: 60_000_000, bit: true })
    };
    (0..20).for_each(|n| leader.send(0, n, 0, set_bit(n)));
    let want = RequestKind::from(set(Bytes::from_static(b"v")));
    let before = leader.own_replies;
    leader.turn(Input::Requests {
        conn: 1,
        requests: vec![Request { id: 1, kind: want, client: None, after: None }],
    });
    while leader.own_replies == before {
        let next = leader.unwritten.take().map_or(Input::Tick, Input::Persisted);
        leader.turn(next);
    }
    let earlier = leader.take_replies().len();
    assert!(earlier < 5, "the write had to wait for {earlier} heavy ones");
    leader.write();
    assert_eq!(earlier + leader.take_replies().len(), 20);
}

/// The other node knows that the cluster's level has risen, and this leader does not know it yet.
#[cfg(feature = "bugs")]
#[test]
fn a_forwarded_command_of_a_higher_level_gets_an_entry_of_that_level() {
    use quorate_engine::command_batch::Batch;
    use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
    use quorate_protocol::feature_level::FeatureLevel;

    let level_of_entry = |bug| {
        let config = Config::new(1, String::new());
        let mut leader =
            Leader::with(Config { max_level: FeatureLevel::FLOOR, bug: ActiveBug(bug), ..config });
        assert_eq!(leader.engine.feature_level(), FeatureLevel::FLOOR);
        let work = Work::PauseEvents(false);
        leader.send_work(1, 1, 0, work.clone());
        leader.write();
        let mut batches = leader.entries.into_iter().filter_map(|data| Batch::read(data).ok());
        let batch = batches.find(|batch| batch.commands.iter().any(|logged| logged.work == work));
        batch.expect("the command is in the log").level
    };
    assert_eq!(level_of_entry(None), FeatureLevel::NEWEST);
    assert_eq!(level_of_entry(Some(Bug::ForwardedLevelIgnored)), FeatureLevel::FLOOR);
}
