//! Encodes the shard as a snapshot of feature level 1 (format 9).
//!
//! The snapshot has only the rows that a restore keeps: it has no members, replicas, sessions or
//! locks. The queue messages are in chunks behind its footer, which become a message file. So a
//! node does not need memory for them.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::ShardId;
use quorate_protocol::snapshot_chunks::{self, FOOTER, HEADER, MESSAGES, ROWS};
use quorate_protocol::wire::Wire;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::merge::{ENTRY_OFFSETS, Message, Shard, Topic, is_dead_letter};

const LEVEL: u64 = 207;
const OPENED_CLIENT_SESSIONS: u64 = 303;
const KEYS: u64 = 401;
const WALL_CLOCK: u64 = 402;
const TOKEN: u64 = 503;
const TOPICS: u64 = 601;
/// The table of messages in memory. Its number is also the seed of the messages in chunks.
const MESSAGE_ROWS: u64 = 602;
const GROUPS: u64 = 603;
const PUBLISHER_IDS: u64 = 606;
const QUEUE_COUNTERS: u64 = 607;
const MESSAGE_CHUNKS: u64 = 609;
const DELIVERIES: u64 = 610;

/// A chunk ends with the row that reaches this length.
const CHUNK_BYTES: usize = 256 << 10;
const DEFAULT_GROUP: Bytes = Bytes::from_static(b"default");
const DEFAULT_PRIORITY: u8 = 4;
/// The ID of a client session is its number times this.
const CLIENT_ID_SPACING: u64 = 64;
/// An absent value of any type.
const NONE: Option<()> = None;

/// Encodes the values one after the other.
macro_rules! encode {
    ($($value:expr),* $(,)?) => {{
        let mut out = Vec::new();
        $($value.put(&mut out);)*
        out
    }};
}

/// Returns the snapshot file, followed by the chunks of its messages.
pub(super) fn snapshot(shard: &Shard) -> Bytes {
    let mut file = SnapshotFile::begin(shard);
    file.add_row(LEVEL, &encode!(0u8, 1u16));
    // The IDs of the old client sessions were log positions. The new ones are higher.
    file.add_row(OPENED_CLIENT_SESSIONS, &encode!(0u8, shard.index * ENTRY_OFFSETS / CLIENT_ID_SPACING));
    file.add_row(TOKEN, &encode!(0u8, shard.token));
    for key in &shard.keys {
        // The variant 1 is a deadline in shard time.
        let deadline = key.deadline.map(|deadline| (1u8, deadline));
        file.add_row(KEYS, &encode!(key.name, key.value, key.version, deadline));
    }
    file.add_row(WALL_CLOCK, &encode!(0u8, 0i64));
    add_queues(&mut file, shard);
    let mut bytes = file.finish();
    // The chunks are encoded a second time, so that memory holds only one copy of the messages.
    for_each_chunk(shard, |chunk| bytes.extend_from_slice(&chunk.bytes));
    bytes.into()
}

/// Returns each topic with its name and its number. Its default group has the next number.
fn numbered(shard: &Shard) -> impl Iterator<Item = (u64, (&Bytes, &Topic))> {
    (1..).step_by(2).zip(&shard.topics)
}

fn add_queues(file: &mut SnapshotFile, shard: &Shard) {
    // The last number of a topic or group, the last message ID, and the last loss of pushes.
    for counter in (0u8..).zip([2 * shard.topics.len() as u64, shard.last_message, 0]) {
        file.add_row(QUEUE_COUNTERS, &encode!(counter));
    }
    let used_attempts = (0u64, 0u32);
    for (number, (name, Topic { settings, .. })) in numbered(shard) {
        let (backoff, dedup, max_len, key_limit) = (Vec::<u64>::new(), NONE, NONE, NONE);
        let (purged, expired, stays_until, forgotten) = (0u64, 0u64, 0u64, 0u64);
        let mut row = encode!(name, number, settings.lease_ms, settings.max_deliver, backoff, settings.dlq);
        row.extend(encode!(
            dedup,
            max_len,
            key_limit,
            purged,
            expired,
            stays_until,
            forgotten,
            used_attempts
        ));
        file.add_row(TOPICS, &row);
    }
    for (number, (_, topic)) in numbered(shard) {
        let (is_deleted, is_interrupted) = (false, false);
        let highest_attempt = topic.messages.iter().map(|message| message.attempt).max().unwrap_or(0);
        let mut row = encode!(number + 1, number, DEFAULT_GROUP, cursor(topic));
        row.extend(encode!(is_deleted, is_interrupted, used_attempts, highest_attempt));
        file.add_row(GROUPS, &row);
    }
    for_each_chunk(shard, |chunk| file.add_chunk_row(chunk));
    for (number, (name, topic)) in numbered(shard) {
        let cursor = cursor(topic);
        for message in topic.messages.iter().filter(|message| message.id <= cursor || is_separate(message)) {
            file.add_row(DELIVERIES, &delivery_row(number + 1, name, message));
        }
    }
    for (number, (_, topic)) in numbered(shard) {
        for row in &topic.publisher_ids {
            file.add_row(PUBLISHER_IDS, &encode!(number, row.id, row.message, row.until));
        }
    }
}

/// Returns the last message that was delivered. The messages up to it need a row with their state.
/// Later ones are ready without a row, unless they are separate.
fn cursor(topic: &Topic) -> u64 {
    topic.messages.iter().rfind(|message| message.attempt > 0).map_or(0, |message| message.id)
}

/// Returns true if the message still waits for the end of the delay of its PUB.
fn is_separate(message: &Message) -> bool {
    message.attempt == 0 && message.delayed_until.is_some()
}

fn delivery_row(group: u64, topic: &Bytes, message: &Message) -> Vec<u8> {
    let is_retried = message.failures > 0 && !is_dead_letter(topic, message);
    let size = u32::try_from(message.body.len()).expect("the length was decoded from 32 bits");
    let mut row = encode!(group, message.id, message.attempt, message.failures, is_retried, size);
    // The states Ready (0) and Delayed (1) have the encoding of an option.
    let (key, state) = (NONE, message.delayed_until);
    row.extend(encode!(DEFAULT_PRIORITY, key, state));
    row
}

fn message_row(topic: u64, message: &Message) -> Vec<u8> {
    let has_options = is_separate(message) || message.origin.is_some();
    let mut row = encode!(message.id, topic, has_options);
    if has_options {
        let (key, unique, ttl, is_redriven) = (NONE, NONE, NONE, false);
        row.extend(encode!(
            DEFAULT_PRIORITY,
            key,
            unique,
            is_separate(message),
            ttl,
            message.origin.is_some()
        ));
        if let Some((topic, failures)) = &message.origin {
            row.extend(encode!(topic, DEFAULT_GROUP, failures, DEFAULT_PRIORITY, key));
        }
        is_redriven.put(&mut row);
    }
    message.body.put(&mut row);
    row
}

/// A chunk of a message file.
struct MessageChunk {
    first_id: u64,
    /// The chunk with its frame.
    bytes: Vec<u8>,
    /// The sum of the hashes of its messages.
    digest: u64,
}

fn for_each_chunk(shard: &Shard, mut visit: impl FnMut(&MessageChunk)) {
    let messages = numbered(shard)
        .flat_map(|(number, (_, topic))| topic.messages.iter().map(move |message| (number, message)));
    let mut messages = messages.peekable();
    while let Some(first_id) = messages.peek().map(|(_, message)| message.id) {
        let (mut bytes, mut digest) = (alloc::vec![0; snapshot_chunks::FRAME], 0u64);
        while let Some((topic, message)) = messages.next_if(|_| bytes.len() < CHUNK_BYTES) {
            let row = message_row(topic, message);
            digest = digest.wrapping_add(xxh3_64_with_seed(&row, MESSAGE_ROWS));
            bytes.extend(row);
        }
        snapshot_chunks::complete(MESSAGES, (ShardId(0), first_id, 0), &mut bytes);
        visit(&MessageChunk { first_id, bytes, digest });
    }
}

/// A snapshot file that is being encoded. Each chunk has one section.
struct SnapshotFile {
    index: u64,
    bytes: Vec<u8>,
    rows: u64,
    digest: u64,
    /// The section that is not in `bytes` yet: its table, the number of its rows, and these rows.
    table: u64,
    section_rows: u64,
    section: Vec<u8>,
}

impl SnapshotFile {
    fn begin(shard: &Shard) -> Self {
        let (index, bytes, section) = (shard.index, Vec::new(), Vec::new());
        let mut file = Self { index, bytes, rows: 0, digest: 0, table: 0, section_rows: 0, section };
        let mut header = encode!(u32::from_le_bytes(*b"QSNP"), 9u8, 0u16, index, shard.term, shard.time);
        // A configuration without replicas: its index, three empty lists, and the next replica.
        header.extend(encode!(0u64, 0u32, 0u32, 0u32, 0u32));
        file.add_chunk(HEADER, &header);
        file
    }

    fn add_row(&mut self, table: u64, row: &[u8]) {
        self.add_to_section(table, row, xxh3_64_with_seed(row, table));
    }

    /// Adds the row that refers to a chunk of messages. The digest of the state covers the
    /// messages, not this row.
    fn add_chunk_row(&mut self, chunk: &MessageChunk) {
        let length = u32::try_from(chunk.bytes.len() - snapshot_chunks::FRAME).expect("a chunk is short");
        let (checksum, deleted) = (snapshot_chunks::checksum_in(&chunk.bytes), Vec::<u32>::new());
        let row = encode!(chunk.first_id, checksum, length, deleted, chunk.digest);
        self.add_to_section(MESSAGE_CHUNKS, &row, chunk.digest);
    }

    fn add_to_section(&mut self, table: u64, row: &[u8], hash: u64) {
        if table != self.table || self.section.len() >= CHUNK_BYTES {
            self.end_section();
            self.table = table;
        }
        self.section.extend_from_slice(row);
        self.section_rows += 1;
        self.rows += 1;
        self.digest = self.digest.wrapping_add(hash);
    }

    fn end_section(&mut self) {
        if self.section_rows > 0 {
            let mut payload = encode!(self.table, core::mem::take(&mut self.section_rows));
            payload.append(&mut self.section);
            self.add_chunk(ROWS, &payload);
        }
    }

    fn add_chunk(&mut self, kind: u8, payload: &[u8]) {
        let place = (ShardId(0), self.index, self.bytes.len() as u64);
        snapshot_chunks::put(kind, payload, place, &mut self.bytes);
    }

    fn finish(mut self) -> Vec<u8> {
        self.end_section();
        self.add_chunk(FOOTER, &encode!(self.rows, self.digest));
        self.bytes
    }
}
