//! Tests the conversion with parts that are built row by row. `tests/releases/first_release.rs`
//! restores the backups that the first release has written.

use alloc::format;
use alloc::string::ToString;
use alloc::vec;

use quorate_protocol::command::{Command, parse};
use quorate_protocol::id::{Boot, ClusterId, Identity, LogPos, NodeId};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;
use quorate_protocol::snapshot_chunks::{self, FOOTER, HEADER, ROWS};
use quorate_protocol::wire::Wire;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::*;
use crate::journal::Meta;
use crate::snapshot::Loader;

/// Encodes the values one after the other.
macro_rules! row {
    ($($value:expr),* $(,)?) => {{
        let mut out = Vec::new();
        $($value.put(&mut out);)*
        out
    }};
}

const CONNECTION: ((u64, u64), u64) = ((1, 1), 7);
const NONE: Option<()> = None;

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A part of a backup of the first release.
#[derive(Clone)]
struct OldPart {
    index: u64,
    time: u64,
    /// For each other partition: the last transfer that it has confirmed, and the last one from it.
    transfers: Vec<(u16, (u64, u64))>,
    rows: Vec<(u64, Vec<u8>)>,
}

impl OldPart {
    fn at(time: u64) -> Self {
        Self { index: 10, time, transfers: Vec::new(), rows: Vec::new() }
    }

    fn of_locks() -> Self {
        Self::at(0).with(503, row!(0u8, 41u64))
    }

    fn with(mut self, table: u64, row: Vec<u8>) -> Self {
        self.rows.push((table, row));
        self
    }

    fn key(self, name: &str, value: &str, deadline: Option<u64>) -> Self {
        self.with(401, row!(text(name), text(value), 5u64 << 20, deadline))
    }

    /// Adds the topic with the number 1.
    fn topic(self, name: &str, max_deliver: Option<u32>) -> Self {
        self.with(601, row!(text(name), 1u64, NONE, max_deliver, NONE))
    }

    /// Adds a message to the topic with the number 1. `attempts` are all attempts, and those in an
    /// earlier topic.
    fn message(self, id: u64, body: &str, attempts: (u32, u32), state: &[u8]) -> Self {
        let message = [&row!(1u64, id, attempts), state].concat();
        self.with(602, row!(1u64, id, text(body))).with(603, message)
    }

    /// Adds a dead letter for the topic `failed` in partition 2, and its transfer if it has one.
    fn in_transit(self, id: u64, body: &str, transfer: Option<u64>) -> Self {
        let part = self.message(id, body, (2, 0), &row!(3u8, text("failed"), 2u16, transfer.is_some()));
        let item = |number: u64| row!(2u16, number, 3u8, text("failed"), 2u32, (1u64, id), text(body));
        transfer.into_iter().fold(part, |part, number| part.with(111, item(number)))
    }

    fn encode(&self, number: u16) -> (Part, Bytes) {
        let mut file = Vec::new();
        let mut add_chunk = |kind: u8, payload: &[u8]| {
            snapshot_chunks::put(kind, payload, (ShardId(number), self.index, file.len() as u64), &mut file);
        };
        let (magic, configuration) = (u32::from_le_bytes(*b"QSNP"), (0u64, 0u128));
        add_chunk(
            HEADER,
            &row!(magic, 2u8, number, self.index, 1u64, self.time, configuration, self.transfers),
        );
        let mut digest = 0u64;
        for (table, row) in &self.rows {
            add_chunk(ROWS, &[&row!(table, 1u64)[..], row].concat());
            digest = digest.wrapping_add(xxh3_64_with_seed(row, *table));
        }
        add_chunk(FOOTER, &row!(self.rows.len() as u64, digest));
        let (index, time, bytes) = (self.index, self.time, file.len() as u64);
        (Part { shard: ShardId(number), index, term: 1, time, bytes }, file.into())
    }
}

const READY: &[u8] = &[0];

fn delayed(until: u64) -> Vec<u8> {
    row!(1u8, until)
}

fn leased() -> Vec<u8> {
    row!(2u8, 99u64, CONNECTION, false)
}

fn convert_parts(parts: &[OldPart]) -> Result<Converted, Malformed> {
    convert(&parts.iter().zip(0..).map(|(part, number)| part.encode(number)).collect::<Vec<_>>())
}

/// Returns the messages of a topic after the parts are joined: body, attempt and failures.
fn merged(parts: &[OldPart], topic: &str) -> Vec<(String, u32, u32)> {
    let read = |(part, number): (&OldPart, u16)| {
        let (part, file) = part.encode(number);
        read::snapshot(&part, file).unwrap()
    };
    let shard = merge::merge(parts.iter().zip(0..).map(read).collect()).unwrap();
    let messages = shard.topics[&text(topic)].messages.iter();
    messages
        .map(|message| (message.body.escape_ascii().to_string(), message.attempt, message.failures))
        .collect()
}

/// The state that a node loads from a converted backup.
struct Loaded {
    state: crate::state::State,
    time: u64,
}

impl Loaded {
    fn from(converted: &Converted) -> Result<Self, Malformed> {
        let (node, identity) = (NodeId(1), Identity(1));
        let founders = vec![(node, "a:1".into())];
        let meta = Meta { cluster: ClusterId(1), node, identity, boot: Boot(0), shards: 1, founders };
        let mut loader = Loader::new(ShardId(0), converted.part.index, &meta);
        assert!(loader.feed(&converted.snapshot)?, "the snapshot is complete");
        let messages = converted.snapshot.slice(converted.snapshot.len() - loader.waiting()..);
        loader.load_messages(&[(1, messages)].into())?;
        let (header, state) = loader.into_state();
        Ok(Self { state, time: header.time })
    }

    fn of(parts: &[OldPart]) -> Self {
        Self::from(&convert_parts(parts).unwrap()).unwrap()
    }

    fn read(&self, line: &str) -> Reply {
        let words: Vec<Bytes> = line.split(' ').map(text).collect();
        let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is a command for a shard") };
        self.state.read(self.time, &Work::Op(op))
    }

    /// Returns one field of each message in a topic; nil if the message does not have it.
    fn peek(&self, topic: &str, field: &str) -> Vec<Reply> {
        let Reply::Array(messages) = self.read(&format!("PEEK {topic} COUNT 100")) else {
            panic!("an array")
        };
        let value = |message: Reply| {
            let Reply::Map(fields) = message else { panic!("a message is a map") };
            fields
                .into_iter()
                .find(|(name, _)| *name == Reply::text(field))
                .map_or(Reply::Nil, |(_, value)| value)
        };
        messages.into_iter().map(value).collect()
    }
}

fn texts<const N: usize>(texts: [&str; N]) -> [Reply; N] {
    texts.map(Reply::text)
}

#[test]
fn each_deadline_keeps_the_time_that_it_has_left_on_the_clock_of_its_partition() {
    let ahead = OldPart::at(900_000).key("ahead", "v", Some(905_000));
    let behind = || OldPart::at(1000).key("behind", "v", Some(8000)).key("over", "v", Some(900));
    let loaded = Loaded::of(&[OldPart::of_locks(), ahead.clone(), behind()]);
    assert_eq!(loaded.read("PTTL ahead"), Reply::Int(5000));
    assert_eq!(loaded.read("PTTL behind"), Reply::Int(7000));
    assert_eq!(loaded.read("GET over"), Reply::Nil);

    let topic = || OldPart::at(1000).topic("t", None);
    let delay = topic().message(1, "m", (0, 0), &delayed(3000));
    let window = topic().with(606, row!(1u64, text("id"), 1u64, 4000u64));
    for (part, left_ms) in [(delay, 2000), (window, 3000)] {
        let loaded = Loaded::of(&[OldPart::of_locks(), OldPart::at(900_000), part]);
        assert_eq!(loaded.state.next_deadline(), Some(loaded.time + left_ms + 1));
    }
}

#[test]
fn message_ids_become_unique_and_keep_their_order() {
    let topic = |name| {
        let part = OldPart::at(0).topic(name, None);
        part.message(20, "first", (0, 0), READY).message(40, "second", (0, 0), READY)
    };
    let publisher_id = |id: &str, message: u64| row!(1u64, text(id), message, 1000u64);
    let ids = topic("b").with(606, publisher_id("kept", 40)).with(606, publisher_id("settled", 30));
    let parts = [OldPart::of_locks(), ids, OldPart { index: 99, ..topic("a") }];
    let converted = convert_parts(&parts).unwrap();
    assert_eq!((converted.part.index, converted.warnings.len()), (128 * 100, 0));

    let first_of_new_log = LogPos { index: 128 * 100 + (1 << 32), offset: 0 }.serial();
    let id = |from_end: u64| Reply::int(first_of_new_log - from_end);
    let loaded = Loaded::from(&converted).unwrap();
    assert_eq!(loaded.peek("a", "id"), [id(5), id(4)]);
    assert_eq!(loaded.peek("b", "id"), [id(3), id(1)], "the settled message has the ID between them");
    assert_eq!(loaded.peek("b", "body"), texts(["first", "second"]));
}

#[test]
fn a_dead_letter_in_transit_arrives_exactly_once() {
    let source = OldPart { transfers: vec![(2, (1, 0))], ..OldPart::at(0) }
        .topic("jobs", None)
        .in_transit(1, "arrived and settled", Some(2))
        .in_transit(2, "arrived", Some(3))
        .in_transit(3, "sent", Some(4))
        .in_transit(4, "not sent", None)
        .message(5, "alive", (0, 0), READY);
    let target = |arrived| OldPart { transfers: vec![(1, (0, arrived))], ..OldPart::at(0) };
    let with_letter = target(3).topic("failed", None).message(90, "arrived", (2, 2), READY);
    let loaded = Loaded::of(&[OldPart::of_locks(), source.clone(), with_letter]);
    assert_eq!(loaded.peek("jobs", "body"), texts(["alive"]));
    assert_eq!(loaded.peek("failed", "body"), texts(["arrived", "sent", "not sent"]));
    assert_eq!(loaded.peek("failed", "topic"), [Reply::Nil, Reply::text("jobs"), Reply::text("jobs")]);
    assert_eq!(loaded.peek("failed", "failures"), [Reply::Nil, Reply::Int(2), Reply::Int(2)]);

    let without_topic = Loaded::of(&[OldPart::of_locks(), source.clone(), target(4)]);
    assert_eq!(without_topic.peek("failed", "body"), texts(["not sent"]));

    let saved_too_early = convert_parts(&[OldPart::of_locks(), source, target(0)]);
    assert_eq!(saved_too_early.unwrap_err().0, "a partition lacks dead letters that it has confirmed");
}

#[test]
fn only_a_default_topic_of_dead_letters_shows_their_origin() {
    let letters = OldPart::at(0)
        .topic("jobs.dlq", None)
        .message(1, "from jobs", (0, 0), READY)
        .message(2, "from jobs, and returned", (1, 0), &delayed(50))
        .message(3, "from a topic with the setting DLQ", (3, 3), READY)
        .message(4, "published with a delay", (0, 0), &delayed(50));
    let loaded = Loaded::of(&[OldPart::of_locks(), letters]);
    let jobs = || Reply::text("jobs");
    assert_eq!(loaded.peek("jobs.dlq", "topic"), [jobs(), jobs(), Reply::Nil, Reply::Nil]);
}

#[test]
fn each_message_has_at_least_one_delivery_left() {
    let topic = OldPart::at(0)
        .topic("t", Some(3))
        .message(1, "retried", (2, 0), READY)
        .message(2, "leased", (3, 0), &leased())
        .message(3, "failed elsewhere", (9, 8), READY)
        .message(4, "above a lowered limit", (7, 0), READY);
    let expected =
        [("retried", 2, 2), ("leased", 3, 2), ("failed elsewhere", 9, 1), ("above a lowered limit", 7, 2)];
    let expected = expected.map(|(body, attempt, failures)| (body.to_string(), attempt, failures));
    assert_eq!(merged(&[OldPart::of_locks(), topic], "t"), expected);
}

#[test]
fn data_of_many_chunks_arrives_whole() {
    let (long, longest) = ("x".repeat(100_000), "y".repeat(8 << 20));
    let mut part = OldPart::at(0).topic("t", None).key("longest", &longest, None);
    for n in 0..10 {
        part = part.key(&n.to_string(), &long, None).message(n, &long, (0, 0), READY);
    }
    let loaded = Loaded::of(&[OldPart::of_locks(), part.message(10, &longest, (1, 0), READY)]);
    assert_eq!(loaded.read("DBSIZE"), Reply::Int(11));
    assert!(loaded.read("GET longest") == Reply::text(&*longest));
    let mut bodies = vec![Reply::text(long); 10];
    bodies.push(Reply::text(longest));
    assert!(loaded.peek("t", "body") == bodies);
    assert!(
        loaded.state.queues.store().chunks().len() > 3 && loaded.state.queues.store().memory_bytes() == 0
    );
}

#[test]
fn all_topics_arrive_even_if_they_exceed_the_limit_of_level_1() {
    let topic = |part: OldPart, n: u64| part.with(601, row!(text(&n.to_string()), n, Some(5u64), NONE, NONE));
    let parts = [0..40_000, 40_000..70_000].map(|numbers| numbers.fold(OldPart::at(0), topic));
    let converted = convert_parts(&[&[OldPart::of_locks()], &parts[..]].concat()).unwrap();
    assert_eq!(Loaded::from(&converted).unwrap().state.queues.len(), 70_000);
}

/// Returns parts with the rows that exist only for a moment, which the recorded backups lack.
fn parts_with_unfinished_work() -> Vec<OldPart> {
    let (lock, requester) = (text("lock"), (CONNECTION, (1u64, Some(((1u64, 2u64), 3u64)))));
    let error_in_map = row!(true, 6u8, 1u32, 1u8, 0u8, 5u8, 2u32, 0u8, 4u8, 0u8, text("error"));
    let locks = OldPart::of_locks()
        .with(102, [row!(1u64, 1u64, requester), error_in_map].concat())
        .with(111, row!(1u16, 1u64, 1u8, 1u64, 1u64))
        .with(111, row!(1u16, 2u64, 2u8, 1u64))
        .with(111, row!(1u16, 3u64, 4u8, lock, 1u64, 1u64))
        .with(111, row!(1u16, 4u64, 5u8, lock, 1u64))
        .with(208, row!(1u64, 1u64, 1u128))
        .with(504, row!(CONNECTION, 1u64))
        .with(505, row!(lock, 0u8))
        .with(506, row!(lock, 1u16, 1u64, 2u8))
        .with(507, row!(lock, 1u64, 1u64, vec![1u16, 2], vec![2u16]));
    let partition = OldPart::at(5)
        .with(608, row!(CONNECTION, true, 1u64, 2u64))
        .key("k", "v", Some(50))
        .topic("t", Some(3))
        .message(1, "leased", (1, 0), &leased())
        .message(2, "delayed", (0, 0), &delayed(50))
        .in_transit(3, "dead", Some(1))
        .with(606, row!(1u64, text("id"), 2u64, 50u64));
    vec![locks, partition]
}

#[test]
fn rows_of_unfinished_work_are_skipped() {
    let loaded = Loaded::of(&parts_with_unfinished_work());
    assert_eq!(loaded.read("GET k"), Reply::text("v"));
    assert_eq!(loaded.peek("t", "body"), texts(["leased", "delayed"]));
}

#[test]
fn malformed_rows_with_valid_checksums_are_refused_or_give_a_valid_snapshot() {
    let parts = parts_with_unfinished_work();
    let (mut refused, mut accepted) = (0, 0);
    for (number, part) in parts.iter().enumerate() {
        for (at, (_, row)) in part.rows.iter().enumerate() {
            let cut = (0..row.len()).map(|end| row[..end].to_vec());
            let changed = (0..row.len()).flat_map(|at| {
                [1, 0x80, 0xff].map(|bits| [&row[..at], &[row[at] ^ bits], &row[at + 1..]].concat())
            });
            for row in cut.chain(changed) {
                let mut parts = parts.clone();
                parts[number].rows[at].1 = row;
                match convert_parts(&parts) {
                    Ok(converted) => accepted += usize::from(Loaded::from(&converted).map(drop) == Ok(())),
                    Err(_) => refused += 1,
                }
            }
        }
    }
    let rows = parts.iter().flat_map(|part| &part.rows);
    assert_eq!(refused + accepted, 4 * rows.map(|(_, row)| row.len()).sum::<usize>());
    assert!(refused > 0 && accepted > 0);
}

#[test]
fn impossible_parts_are_refused() {
    let (key, topic) = (OldPart::at(0).key("k", "v", None), OldPart::at(0).topic("t", None));
    let nested = [row!(1u64, 1u64, CONNECTION, 1u64, NONE, true), row!(5u8, 1u32).repeat(50_000)].concat();
    for (partitions, why) in [
        (vec![key.clone(), key], "a key is stored twice"),
        (vec![topic.clone(), topic], "a topic is stored twice"),
        (vec![OldPart::at(0).message(1, "m", (0, 0), READY)], "a row belongs to no topic"),
        (vec![OldPart::at(0).with(609, vec![0])], "a snapshot has an unknown table"),
        (vec![OldPart::at(0).with(102, nested)], "a reply has too many levels"),
        (vec![OldPart { index: u64::MAX, ..OldPart::at(0) }], "a log index is too high"),
    ] {
        assert_eq!(convert_parts(&[vec![OldPart::of_locks()], partitions].concat()).unwrap_err().0, why);
    }
    assert_eq!(convert_parts(&[OldPart::at(0)]).unwrap_err().0, "the fencing token is missing");
}
