//! Tests the restore of a backup. The backup has rows in every table of the state.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::database::DatabaseSet;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{
    Boot, ClientId, ClientSeq, ClusterId, ConnId, Identity, LogPos, NodeId, SessionId,
};
use quorate_protocol::limits::SESSION_LEASE;
use quorate_protocol::members::SharedSettings;
use quorate_protocol::op::{HashChange, HashWrite, Op, SaveScript};
use quorate_protocol::peer::{ClientReport, CountedDowntime, OpenSession, UsersConfirmation, Work};
use quorate_protocol::reply::Reply;
use quorate_protocol::resources::JobHold;

use super::*;
use crate::journal::Configuration;
use crate::snapshot::{Loader, Writer};
use crate::state::dedup::Lookup;
use crate::state::outcome::{Ctx, Outcome, Outcomes, Requester};
use crate::state::work_budget::WorkBudget;

const HERE: ShardId = ShardId(0);
/// A restored cluster skips this many client session ids and fencing tokens, because the old
/// cluster may have issued them after the backup. The test repeats the value of the constants in
/// `locks` and `sessions`, so that it fails if they become smaller.
const SKIPPED_IDS: u64 = 1 << 40;

fn meta(cluster: u64, nodes: &[u64]) -> Meta {
    let founders = nodes.iter().map(|node| (NodeId(*node), format!("c{cluster}n{node}:7412"))).collect();
    let (cluster, identity) = (ClusterId(cluster), Identity(9));
    Meta { cluster, node: NodeId(nodes[0]), identity, boot: Boot(0), shards: 1, founders }
}

/// The state of a shard, the log index of its last command, and the present shard time. The tests
/// apply commands directly to this state.
struct Old {
    state: State,
    index: Index,
    time: u64,
    session: SessionId,
}

impl Old {
    fn new(state: State, index: Index) -> Self {
        Self { state, index, time: 1000, session: SessionId(0) }
    }

    fn conn(&self) -> ConnId {
        ConnId { node: NodeId(1), session: self.session, conn_number: 1 << 36 | 7 }
    }

    fn apply(&mut self, client: Option<ClientSeq>, work: Work) -> Reply {
        self.index += 1;
        let ctx =
            Ctx { at: LogPos { index: self.index, offset: 0 }, time: self.time, level: FeatureLevel::NEWEST };
        let requester = Requester { conn: self.conn(), request: self.index, client };
        let mut out = Outcomes::new();
        if self.state.dedup.admit(&requester, ctx.level) == Lookup::Execute {
            self.state.apply(&ctx, &requester, work, &mut out);
        }
        let mut own = Reply::Nil;
        for outcome in out {
            if let Outcome::Reply { to, reply } = outcome {
                self.state.dedup.settle(to, &reply);
                own = if to == requester { reply } else { own };
            }
        }
        self.state.dedup.end_command();
        own
    }

    fn run_as(&mut self, client: Option<ClientSeq>, line: &str) -> Reply {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is a command for a shard") };
        self.apply(client, Work::Op(op))
    }

    fn run(&mut self, line: &str) -> Reply {
        self.run_as(None, line)
    }

    fn open(&mut self, node: u64) -> SessionId {
        let (identity, boot, client_address) = (Identity(node.into()), Boot(1), String::from("there:7411"));
        let open =
            OpenSession { node: NodeId(node), identity, boot, level: FeatureLevel::NEWEST, client_address };
        match self.apply(None, Work::OpenSession(open)) {
            Reply::Array(with_users) => SessionId(number(&with_users[0])),
            reply => SessionId(number(&reply)),
        }
    }
}

/// Returns the rows of each table, in the encoding of a snapshot.
fn table_rows(state: &mut State) -> BTreeMap<u64, Vec<u8>> {
    let mut rows = BTreeMap::<u64, Vec<u8>>::new();
    // The two sections of a database share one ID.
    for table in state.tables(FeatureLevel::NEWEST) {
        let out = rows.entry(table.id().number()).or_default();
        table.begin_snapshot_scan();
        assert!(!table.write_rows(usize::MAX, out).1, "one call returns all rows");
    }
    rows
}

fn number(reply: &Reply) -> u64 {
    let Reply::Int(n) = reply else { panic!("{reply:?}") };
    u64::try_from(*n).expect("the number is positive")
}

/// Leaves a waiting job with a key, and a child whose failure it has caught.
fn start_workflow(old: &mut Old) {
    let id = number(&old.run("PUB flow m TENANT acme"));
    old.run("FETCH flow");
    let child = number(&old.run(&format!("PUB flow child PARENT flow {id}@1 child")));
    for line in ["FETCH flow", &format!("NACK flow {child} DEAD"), &format!("QSTEP flow {id}@1 child error:")]
    {
        old.run(line);
    }
    assert_eq!(old.run(&format!("QWAIT flow {id}@1 SIGNAL go TIMEOUT 9000")), Reply::Nil);
    assert_eq!(old.run(&format!("SET progress 1 EX 60 JOB flow {id}")), Reply::OK);
}

/// Leaves a job that must run alone, on a topic with the settings of level 8, and one that has
/// survived alone.
fn crash_jobs(old: &mut Old) {
    let cleared = number(&old.run("PUB cleared m"));
    old.run("FETCH cleared");
    old.apply(None, Work::CloseConn(old.conn()));
    old.run("FETCH cleared");
    old.run(&format!("EXTEND cleared {cleared} LEASE 100 ALONE"));
    old.run(&format!("NACK cleared {cleared} KEEP"));
    old.run("QSET crashing MAXCRASHES 3");
    old.run("QSET crashing.dlq DEADTTL 60000");
    for _ in 0..2 {
        old.run("PUB crashing m");
    }
    for count in [1, 1, 2] {
        old.run(&format!("FETCH crashing COUNT {count}"));
        old.apply(None, Work::CloseConn(old.conn()));
    }
    old.run("QSERVE served host:1 8");
}

/// Returns a shard with rows in all tables, and the ids of its messages.
fn full() -> (Old, Vec<u64>) {
    let mut old = Old::new(State::new(HERE, &meta(1, &[1, 2, 3])), 0);
    // Node 3 is removed from the cluster. The shard can delete the record of this member only after
    // the node's session has ended.
    for node in [2, 3] {
        old.open(node);
    }
    assert_eq!(old.run("MEMBER REMOVE 3"), Reply::OK);
    old.time += SESSION_LEASE + 1;
    let ctx = Ctx { at: LogPos { index: 10, offset: 0 }, time: old.time, level: FeatureLevel::NEWEST };
    old.state.expire(&ctx, &mut WorkBudget::endless(), &mut Outcomes::new());
    assert_eq!(old.apply(None, Work::Forget(NodeId(3))), Reply::Int(1));

    old.session = old.open(1);
    crash_jobs(&mut old);
    let client = ClientId(number(&old.apply(None, Work::OpenUserClient("app".into()))));
    let seq = ClientSeq { client, seq: 1, lowest: 1 };
    assert_eq!(old.run_as(Some(seq), "LOCK a OWNER me"), Reply::Int(1));
    old.run("LOCK a OWNER you WAIT 60000");
    old.run("SET k v PX 90000");
    old.run("QSET jobs DLQ dead");
    old.run("MEMBER LEAD 1");
    old.run("MEMBER SPREAD");
    let settings = SharedSettings {
        store_max_bytes: 1,
        evictable: DatabaseSet::ALL,
        lease_reads: true,
        election_timeout_min_us: 0,
    };
    old.apply(None, Work::SetSettings((NodeId(1), settings)));
    let lines = [" a", " b TTL 90000", " c ID once", " d DELAY 70000", " e KEY k UNIQUE u"];
    let ids = lines.iter().map(|line| number(&old.run(&format!("PUB jobs{line}")))).collect();
    old.apply(None, Work::Op(Op::SaveScript(SaveScript { sha: "sha".into(), text: "return 1".into() })));
    old.run("FETCH jobs");
    let first = number(&old.run("PUB long 1"));
    old.run("PUB long 2");
    old.run("FETCH long COUNT 2");
    assert_eq!(old.run(&format!("EXTEND long {first} LEASE 40000")), Reply::Int(40_000));
    old.run("QSET failing MAXDELIVER 1");
    for _ in 0..40 {
        let id = number(&old.run("PUB failing m"));
        old.run("FETCH failing");
        old.run(&format!("NACK failing {id}"));
    }
    assert_eq!(old.run("REDRIVE failing.dlq"), Reply::Nil, "it has no reply yet");
    old.run("SUB listened");
    old.run("FETCH awaited BLOCK 60000");
    old.state.begin_entry(FeatureLevel::NEWEST);
    old.run("QSET slow HISTORY 9 60000");
    let id = number(&old.run("PUB slow m HEADER trace 1 NAME named"));
    let nack = format!("NACK slow {id} REASON why");
    for line in ["QSET slow RATE 1 1000", "FETCH slow", &nack, "QPAUSE slow"] {
        old.run(line);
    }
    start_workflow(&mut old);
    assert_eq!(old.run("FETCH crashing"), Reply::Nil, "the connection is reserved");
    old.apply(None, Work::SetUnreached([(NodeId(1), old.session)].into()));
    let hold = JobHold { begun_max: 1, ..JobHold::default() };
    old.apply(None, Work::HoldJobs(Some(hold.into())));
    for database in DatabaseSet::ALL.iter() {
        let change = HashChange::Set([("field".into(), "value".into())].into());
        old.apply(None, Work::Op(Op::HashWrite(HashWrite { key: database.key(b"hash"), change })));
    }
    old.run("ACL SETUSER app on ~app:*");
    let (session, clients) = (old.session, [(client, true)].into());
    old.apply(None, Work::ReportClients(ClientReport { node: NodeId(1), session, number: 1, clients }));
    let confirmation = UsersConfirmation { node: NodeId(1), session: old.session, version: 1 };
    assert_eq!(old.apply(None, Work::ConfirmUsers(confirmation)), Reply::Int(1));
    assert_eq!(old.run("ACL SETUSER monitor on"), Reply::Nil, "it has no reply yet");
    (old, ids)
}

fn restored(old: State, index: Index, nodes: &[u64]) -> (Header, State) {
    let header = Header::new(HERE, (index, 6), 1234, founding(HERE, &meta(1, &[1, 2, 3])));
    restore_shard(&header, old, &meta(2, nodes), 1).expect("the numbers are small enough")
}

#[test]
fn only_keys_topics_scripts_users_and_numbers_are_kept() {
    let (mut old, ids) = full();
    old.apply(None, Work::SetClocks((5, Some(6))));
    old.apply(None, Work::PauseEvents(true));
    let before = table_rows(&mut old.state);
    let mut fresh = table_rows(&mut State::new(HERE, &meta(2, &[1])));
    // Some tables have no rows in this test: tables 504, 505, 608, 613, 617, 620, 625, 626, 629,
    // 632, 642 and 645 have rows only while long work is in progress, table 609 only if there are
    // message files, table 616 only if a consumer has not answered in time, and table 619 only
    // if a waiting message has a duplicate.
    let temporary = [504, 505, 608, 609, 613, 616, 617, 619, 620, 625, 626, 629, 632, 642, 645];
    let of_restore = [403, 902];
    for (table, rows) in &before {
        assert!(
            rows != &fresh[table] || temporary.contains(table) || of_restore.contains(table),
            "the test has no rows in table {table}"
        );
    }
    let (header, mut state) = restored(old.state, 60, &[1]);
    let after = table_rows(&mut state);
    // A restore keeps these tables unchanged: the feature level, keys, payloads, their times, the
    // ids that publishers gave them, the downtime, reasons, throttles, tenants,
    // steps, abandoned jobs, histories, the jobs with keys, the changes of the clock, crashes,
    // survivals, the holds of suspects, the passes over dead letters, scripts, and users.
    for table in [
        207, 401, 402, 602, 606, 611, 612, 614, 621, 622, 623, 624, 627, 628, 630, 631, 640, 641, 644, 646,
        647, 649, 655, 660, 701, 801, 802, 901,
    ]
    .into_iter()
    .chain(411..=425)
    {
        fresh.insert(table, before[&table].clone());
    }
    for table in [303, 503] {
        fresh.insert(table, [&[0][..], &(1 + SKIPPED_IDS).to_le_bytes()].concat());
    }
    for (table, rows) in &fresh {
        // Tables 601, 603 and 610 (topics, groups and deliveries) change, because leases and
        // consumers are reset. Table 607 has the last message ID.
        assert!(
            [601, 603, 607, 610].contains(table) || of_restore.contains(table) || after[table] == *rows,
            "table {table}"
        );
    }
    assert_eq!((header.index, header.term, header.time), (60 + (1 << 32), 6, 1234));
    assert_eq!(header.conf, founding(HERE, &meta(2, &[1])));
    assert!(state.has_users());
    assert_eq!(state.queues.len(), 10, "topics with only consumers are removed");

    let mut new = Old::new(state, 60 + SKIPPED_INDEXES);
    new.session = new.open(1);
    let Reply::Array(messages) = new.run("FETCH jobs COUNT 9") else { panic!("FETCH returns messages") };
    let seen: Vec<(u64, u64)> = messages
        .iter()
        .map(|message| {
            let Reply::Array(values) = message else { panic!("{message:?}") };
            (number(&values[0]), number(&values[1]))
        })
        .collect();
    // A consumer had fetched the first message before the backup, so this message is delivered
    // again, as attempt 2. The delayed message is not delivered yet.
    assert_eq!(seen, [(ids[4], 1), (ids[0], 2), (ids[1], 1), (ids[2], 1)]);
    assert_eq!(number(&new.run("PUB jobs again ID once")), ids[2], "the publisher's id is remembered");
    assert!(number(&new.run("PUB jobs new")) > ids[3] + (1 << 45));
}

#[test]
fn every_node_creates_the_same_valid_snapshot() {
    let file = |node: u64| {
        let (old, _) = full();
        let (header, mut state) = restored(old.state, 60, &[node, 8, 9]);
        let mut writer = Writer::new(header.clone(), &mut state);
        let mut bytes = Vec::new();
        while let Some((_, slice)) = writer.slice(&mut state) {
            bytes.extend(slice);
        }
        (header, bytes, state.digest())
    };
    let (header, bytes, digest) = file(7);
    let mut loader = Loader::new(HERE, header.index, &meta(2, &[7, 8, 9]));
    assert_eq!(loader.feed(&bytes), Ok(true));
    let (loaded, state) = loader.into_state();
    assert_eq!((loaded.level(), state.digest()), (FeatureLevel::NEWEST, digest));
    assert_eq!((loaded.time, record(&loaded)), (header.time, record(&header)));
    assert!(file(7).1 == bytes);
    let row = record(&header);
    assert_eq!((row.snapshot, row.hard.term, row.standing), ((header.index, 6), 6, Standing::Whole));
    assert!(holds(HERE, &meta(2, &[7, 8, 9])));
}

#[test]
fn a_restore_with_too_high_indexes_is_refused() {
    let header = |index| Header::new(HERE, (index, 1), 0, founding(HERE, &meta(1, &[1])));
    let state = || State::new(HERE, &meta(1, &[1]));
    let last = INDEX_MAX - SKIPPED_INDEXES;
    assert!(restore_shard(&header(last), state(), &meta(2, &[1]), 1).is_ok());
    let refused = restore_shard(&header(last + 1), state(), &meta(2, &[1]), 1).map(|_| ());
    assert!(refused.is_err_and(|why| why.contains("restored so often")));
}

#[test]
fn a_generation_multiplies_every_gap() {
    let restore = |index, generation| {
        let header = Header::new(ShardId(0), (index, 1), 0, Configuration::default());
        restore_shard(&header, State::new(ShardId(0), &meta(1, &[1])), &meta(2, &[1]), generation)
    };
    for (generation, exceeds) in [(1, false), (127, false), (128, true), (1023, true)] {
        let (header, state) = restore(7, generation).expect("the numbers are small enough");
        let n = u64::from(generation);
        let numbers = (header.index, state.locks.last_token(), state.last_client_id());
        assert_eq!(numbers, (7 + (n << 32), n << 40, n << 46));
        assert_eq!(exceeds_doubles(&header, &state), exceeds, "generation {n}");
    }
    assert!(restore(7, 1024).is_err() && restore(u64::MAX, u16::MAX).is_err());
}

#[test]
fn elapsed_time_counts_from_the_logged_clock_or_else_from_the_head_of_the_backup() {
    for (logged_ms, saved_ms) in [(500_000, 9_000_000), (0, 501_234)] {
        let mut old = Old::new(State::new(HERE, &meta(1, &[1])), 0);
        old.state.keys.set_clock(logged_ms);
        old.run("SET passed v PX 100");
        old.run("SET k v PX 9000");
        let (header, mut state) = restored(old.state, 60, &[1]);
        assert_eq!(count_elapsed_time(&header, &mut state, saved_ms), 501_234);
        assert_eq!(state.downtime().latest_origin_ms, Some(500_000));
        let mut new = resumed(&header, state, 8000, 0);
        assert_eq!([new.run("PTTL k"), new.run("GET passed")], [Reply::Int(766), Reply::Nil]);
    }
}

/// Returns a restored state after the first entry of its first leader.
fn resumed(header: &Header, mut state: State, length_ms: u64, unix_ms: u64) -> Old {
    let (index, time) = (header.index + 1, header.time + length_ms);
    let ctx = Ctx { at: LogPos { index, offset: 0 }, time, level: FeatureLevel::NEWEST };
    state.count_downtime(&ctx, &Work::CountDowntime(CountedDowntime { length_ms, unix_ms }));
    Old { time, ..Old::new(state, index) }
}

#[test]
fn the_time_since_a_backup_counts_for_the_deadline_of_a_signal() {
    for (length_ms, reply) in [(0, 1), (9000, 0)] {
        let mut old = Old::new(State::new(HERE, &meta(1, &[1])), 0);
        old.session = old.open(1);
        let id = number(&old.run("PUB flow m"));
        old.run("FETCH flow");
        assert_eq!(old.run(&format!("QWAIT flow {id}@1 SIGNAL go TIMEOUT 9000")), Reply::Nil);
        let (header, state) = restored(old.state, 60, &[1]);
        let mut new = resumed(&header, state, length_ms, 0);
        assert_eq!(new.run(&format!("QSIGNAL flow {id} go v")), Reply::Int(reply));
    }
}

/// Restores a state at this time, and returns it with its next token, ID, version and session.
fn numbers_after_restore(old: State, index: Index, unix_ms: u64) -> (Old, [u64; 4]) {
    let (header, state) = restored(old, index, &[1]);
    let mut new = resumed(&header, state, 0, unix_ms);
    new.session = new.open(1);
    let [token, id] = ["LOCK l OWNER me", "PUB t m"].map(|line| number(&new.run(line)));
    new.run("SET k v");
    let version = new.state.keys.version_and_deadline(&"k".into(), 0).0;
    let client = number(&new.apply(None, Work::OpenClient));
    (new, [token, id, version, client])
}

#[test]
fn a_later_restore_has_higher_numbers_below_2_to_the_53() {
    const YEAR_MS: u64 = 365 * 24 * 3_600_000;
    let empty = || State::new(HERE, &meta(1, &[1]));
    let assert_rise = |earlier: [u64; 4], later: [u64; 4], least: u64| {
        let rises =
            earlier.iter().zip(later).all(|(earlier, later)| earlier + least < later && later < 1 << 53);
        assert!(rises, "{earlier:?}, then {later:?}");
    };
    for unix_ms in [56, 80, 120].map(|years| years * YEAR_MS) {
        // The second backup is much older than the first.
        let (first, numbers) = numbers_after_restore(empty(), 1_000_000_000, unix_ms);
        assert_rise(numbers, numbers_after_restore(empty(), 60, unix_ms + 1000).1, 2_000_000);
        // The clock of the next restore is behind.
        assert_rise(numbers, numbers_after_restore(first.state, first.index, YEAR_MS).1, 1 << 39);
    }
    assert_rise([0; 4], numbers_after_restore(empty(), 60, 8000 * YEAR_MS).1, 1 << 40);
}

#[test]
fn a_closed_inbox_stays_closed_after_a_restore() {
    let mut old = Old::new(State::new(HERE, &meta(1, &[1])), 0);
    old.session = old.open(1);
    let id = number(&old.run("PUB flow m"));
    old.run("FETCH flow");
    old.run(&format!("QSIGNAL flow {id} first v INBOX"));
    old.run(&format!("QWAIT flow {id}@1 INBOX one CLOSE"));
    old.run(&format!("QWAIT flow {id}@1 INBOX two CLOSE"));
    let (header, state) = restored(old.state, 60, &[1]);
    let mut new = Old { time: header.time, ..Old::new(state, header.index) };
    let replies = ["first", "second"].map(|name| new.run(&format!("QSIGNAL flow {id} {name} v INBOX")));
    assert_eq!(replies, [Reply::Int(0), Reply::Nil]);
}
