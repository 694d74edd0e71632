//! Crosses each crowd of deadlines with each timer of a bystander, and counts log entries.

use bytes::Bytes;
use quorate_engine::command_batch::{Batch, Logged};
use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_engine::journal::{COMMANDS, Entry, Meta};
use quorate_engine::replay::Replay;
use quorate_engine::state::outcome::Requester;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ClusterId, ConnId, Identity, NodeId, SessionId, ShardId};
use quorate_protocol::peer::{OpenSession, Principal, Response, Work};
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Wire;

use crate::simulated_cluster::op;

const NODE: NodeId = NodeId(1);
/// The commands of one member, whose number replaces `#`. All members fall due after one second.
const CROWDS: [&str; 7] = [
    "PUB crowd m DELAY 1000",
    "PUB crowd# m DELAY 1000",
    "PUB crowd m TTL 1000",
    "PUB crowd m; FETCH crowd LEASE 1000",
    "FETCH crowd BLOCK 1000",
    "LOCK crowd# OWNER o TTL 1000",
    "SET crowd# v PX 1000",
];
/// The last command of each waits for two seconds. It then gets something, or else nil.
const BYSTANDERS: [(&str, bool); 6] = [
    ("PUB delayed m DELAY 2000; FETCH delayed BLOCK 60000", true),
    ("PUB leased m; FETCH leased LEASE 2000; FETCH leased BLOCK 60000", true),
    ("QSET rated RATE 1 2000; PUB rated m; PUB rated m; FETCH rated; FETCH rated BLOCK 60000", true),
    ("FETCH empty BLOCK 2000", false),
    ("LOCK ending OWNER a TTL 2000; LOCK ending OWNER b WAIT 60000", true),
    ("LOCK held OWNER a TTL 60000; LOCK held OWNER c WAIT 2000", false),
];

struct Shard {
    replica: Replay,
    session: SessionId,
    index: u64,
    time: u64,
}

impl Shard {
    fn new(bug: Option<Bug>) -> Self {
        let (identity, boot, founders) = (Identity(1), Boot(1), vec![(NODE, "node.invalid:7412".into())]);
        let meta = Meta { cluster: ClusterId(1), node: NODE, identity, boot, shards: 1, founders };
        let replica = Replay::new(ShardId::FIRST, &meta, ActiveBug(bug));
        let mut shard = Self { replica, session: SessionId(0), index: 0, time: 1000 };
        let open = OpenSession {
            node: NODE,
            identity,
            boot,
            level: FeatureLevel::NEWEST,
            client_address: String::new(),
        };
        let opened = shard.apply(Some(Work::OpenSession(open)));
        let first = if let Reply::Array(parts) = &opened[0].1 { &parts[0] } else { &opened[0].1 };
        let Reply::Int(session) = first else { panic!("{opened:?}") };
        shard.session = SessionId(session.cast_unsigned());
        shard
    }

    /// Applies an entry, and returns its replies, each with the index of its command.
    fn apply(&mut self, work: Option<Work>) -> Vec<(u64, Reply)> {
        self.index += 1;
        let (index, mut data) = (self.index, Batch::begin(FeatureLevel::NEWEST, self.time, 0));
        if let Some(work) = work {
            let requester = Requester {
                conn: ConnId::new(NODE, self.session, Boot(1), index),
                request: index,
                client: None,
            };
            Logged { requester, principal: Principal::Anonymous, work }.put(&mut data);
            Batch::finish(&mut data, 1);
        }
        let entry = Entry { shard: ShardId::FIRST, term: 1, index, kind: COMMANDS, data: Bytes::from(data) };
        let replies = self.replica.apply(entry).into_iter().filter_map(|answer| match answer.response {
            Response::Reply(Reply::Error(error)) => panic!("{error:?}"),
            Response::Reply(reply) => Some((answer.request, reply)),
            _ => None,
        });
        replies.collect()
    }

    /// Returns the index of the last command.
    fn send(&mut self, lines: &str) -> u64 {
        for line in lines.split("; ") {
            self.apply(Some(Work::Op(op(line))));
        }
        self.index
    }
}

/// Returns the entries until all bystanders have their replies, and until nothing is due.
fn count_entries(crowd: &str, size: u64, bug: Option<Bug>) -> (u64, u64) {
    let mut shard = Shard::new(bug);
    for member in 0..size {
        shard.send(&crowd.replace('#', &member.to_string()));
    }
    let mut waiting = BYSTANDERS.map(|(lines, gets_something)| (shard.send(lines), gets_something)).to_vec();
    shard.time += 1999;
    assert!(shard.apply(None).iter().all(|reply| reply.0 < waiting[0].0), "{crowd}: a timer is early");
    shard.time += 100;
    let (mut waited, mut entries) = (0, 1);
    while shard.replica.state().next_deadline().is_some_and(|deadline| deadline <= shard.time) {
        (waited, entries) = (waited + u64::from(!waiting.is_empty()), entries + 1);
        for (index, reply) in shard.apply(None) {
            waiting.retain(|expected| *expected != (index, reply != Reply::Nil));
        }
    }
    assert_eq!(waiting, [], "{crowd}");
    (waited, entries)
}

#[test]
fn the_timers_of_a_bystander_pass_every_crowd() {
    for crowd in CROWDS {
        let [small, large] = [2000, 20_000].map(|size| count_entries(crowd, size, None));
        assert_eq!((small.0, large.0), (1, 1), "{crowd}");
        // Fewer entries would mean that one has exceeded its budget.
        assert!((5 * small.1..=11 * small.1).contains(&large.1), "{crowd}: {small:?}, {large:?}");
    }
    assert!(count_entries(CROWDS[0], 20_000, Some(Bug::TimersWaitForCrowd)).0 > 10);
}
