//! Decodes a snapshot of the first release.
//!
//! ```text
//!  header  "QSNP", version u8 (2), part u16, index u64, term u64, time u64, configuration,
//!          count u32 and for each other partition: its number u16, left u64, arrived u64
//!  rows    sections: table u64, count u64, the rows (key, value)
//!  footer  rows u64 in the whole file, digest u64
//! ```
//!
//! A section has no length. So the layout of every table is needed, also to skip it. The digest in
//! the footer is the sum of the hashes of all rows, which proves that each row was read with its
//! correct length. Later releases use some of the table numbers for other tables.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::backup::Part;
use quorate_protocol::snapshot_chunks::{Chunks, FOOTER, HEADER, ROWS};
use quorate_protocol::wire::{Malformed, Wire};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use Field::{Enum, Fixed, List, Optional, Reply, Text};

/// Identifies a message in a partition: the number of its topic, and its ID.
pub(super) type MessageKey = (u64, u64);

/// The data of a part that a restore needs. Times are milliseconds on the clock of this part.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) number: u16,
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) time: u64,
    /// The last fencing token. Only part 0 has one.
    pub(super) token: Option<u64>,
    pub(super) keys: Vec<Key>,
    /// The topics, by their numbers in this partition.
    pub(super) topics: BTreeMap<u64, Topic>,
    pub(super) messages: Vec<(MessageKey, Message)>,
    pub(super) bodies: BTreeMap<MessageKey, Bytes>,
    /// The publisher IDs, each with the number of its topic.
    pub(super) publisher_ids: Vec<(u64, PublisherId)>,
    /// The dead letters that were sent to another partition, which has not confirmed them: this
    /// partition, and the number of the transfer. Transfers to a partition are numbered from 1.
    pub(super) transfers: BTreeMap<MessageKey, (u16, u64)>,
    /// For each other partition: the last transfer to it that it has confirmed.
    pub(super) confirmed: BTreeMap<u16, u64>,
    /// For each other partition: the last transfer from it that has arrived here.
    pub(super) arrived: BTreeMap<u16, u64>,
}

#[derive(Debug)]
pub(super) struct Key {
    pub(super) name: Bytes,
    pub(super) value: Bytes,
    pub(super) version: u64,
    pub(super) deadline: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) name: Bytes,
    pub(super) settings: Settings,
}

/// The settings of QSET. `None` stands for the default, which is the same at level 1.
#[derive(Debug, Default)]
pub(super) struct Settings {
    pub(super) lease_ms: Option<u64>,
    pub(super) max_deliver: Option<u32>,
    pub(super) dlq: Option<Bytes>,
}

#[derive(Debug)]
pub(super) struct Message {
    /// The number of the latest delivery.
    pub(super) attempts: u32,
    /// How many of the attempts were made in another topic. It is above 0 if the setting DLQ has
    /// brought the message here. A move to the default topic `NAME.dlq` resets both numbers.
    pub(super) earlier_attempts: u32,
    pub(super) state: State,
}

#[derive(Debug)]
pub(super) enum State {
    Ready,
    /// Contains the time at which the delay ends.
    Delayed(u64),
    Leased,
    /// A dead letter on its way to this topic in another partition.
    InTransit(Bytes),
}

#[derive(Debug)]
pub(super) struct PublisherId {
    pub(super) id: Bytes,
    pub(super) message: u64,
    pub(super) until: u64,
}

/// Decodes the snapshot file that `part` describes.
pub(super) fn snapshot(part: &Part, file: Bytes) -> Result<Snapshot, Malformed> {
    let mut chunks = Chunks::new(part.shard, part.index);
    chunks.feed(file);
    let Some((HEADER, header)) = chunks.next()? else { return Err(Malformed("a snapshot has no header")) };
    let mut snapshot = Snapshot::from_header(part, header)?;
    let (mut rows, mut digest) = (0u64, 0u64);
    loop {
        let mut input = match chunks.next()? {
            Some((ROWS, payload)) => payload,
            Some((FOOTER, footer)) if <(u64, u64)>::from_wire(footer.clone())? == (rows, digest) => {
                return Ok(snapshot);
            }
            _ => return Err(Malformed("the rows of a snapshot do not match its footer")),
        };
        while !input.is_empty() {
            let (table, count) = <(u64, u64)>::take(&mut input)?;
            for _ in 0..count {
                let start = input.clone();
                snapshot.take_row(table, &mut input)?;
                digest = digest.wrapping_add(xxh3_64_with_seed(&start[..start.len() - input.len()], table));
                rows += 1;
            }
        }
    }
}

impl Snapshot {
    fn from_header(part: &Part, mut header: Bytes) -> Result<Self, Malformed> {
        let input = &mut header;
        if <(u32, u8)>::take(input)? != (u32::from_le_bytes(*b"QSNP"), 2) {
            return Err(Malformed("a snapshot does not have the format of this release"));
        }
        let ((number, index), (term, time)) = Wire::take(input)?;
        if (number, index, term, time) != (part.shard.0, part.index, part.term, part.time) {
            return Err(Malformed("a snapshot does not match its description in the backup"));
        }
        // The configuration: index, voters, outgoing voters, learners, and the next replica.
        const REPLICAS: Field = List(&[Fixed(12)]);
        skip(&[U64, REPLICAS, REPLICAS, REPLICAS, U32], input)?;
        let mut snapshot = Self { number, index, term, time, ..Self::default() };
        for (other, (confirmed, arrived)) in Vec::<(u16, (u64, u64))>::from_wire(header)? {
            snapshot.confirmed.insert(other, confirmed);
            snapshot.arrived.insert(other, arrived);
        }
        Ok(snapshot)
    }

    fn take_row(&mut self, table: u64, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            111 => self.take_transfer(input)?,
            401 => {
                let ((name, value), (version, deadline)) = Wire::take(input)?;
                self.keys.push(Key { name, value, version, deadline });
            }
            503 => self.token = Some(<(u8, u64)>::take(input)?.1),
            601 => {
                let (name, number) = Wire::take(input)?;
                let ((lease_ms, max_deliver), dlq) = Wire::take(input)?;
                self.topics.insert(number, Topic { name, settings: Settings { lease_ms, max_deliver, dlq } });
            }
            602 => {
                let (key, body) = Wire::take(input)?;
                self.bodies.insert(key, body);
            }
            603 => {
                let (key, (attempts, earlier_attempts)) = Wire::take(input)?;
                self.messages.push((key, Message { attempts, earlier_attempts, state: take_state(input)? }));
            }
            606 => {
                let ((topic, id), (message, until)) = Wire::take(input)?;
                self.publisher_ids.push((topic, PublisherId { id, message, until }));
            }
            _ => skip(layout_of_unused(table)?, input)?,
        }
        Ok(())
    }

    /// Reads an item that this part has sent to another one. Only dead letters are needed.
    fn take_transfer(&mut self, input: &mut Bytes) -> Result<(), Malformed> {
        let transfer = Wire::take(input)?;
        let layout: &[Field] = match u8::take(input)? {
            // The end of a node's session, and of a client session.
            1 => &[U64, U64],
            2 => &[U64],
            // A dead letter: its new topic, its attempts, its key in this partition, and its body.
            3 => {
                skip(&[Text, U32], input)?;
                self.transfers.insert(Wire::take(input)?, transfer);
                &[Text]
            }
            // The lowest valid token of a lock, and the end of such notices for a lock.
            4 => &[Text, U64, U64],
            5 => &[Text, U64],
            _ => return Err(UNKNOWN_VARIANT),
        };
        skip(layout, input)
    }
}

fn take_state(input: &mut Bytes) -> Result<State, Malformed> {
    match u8::take(input)? {
        0 => Ok(State::Ready),
        1 => Ok(State::Delayed(u64::take(input)?)),
        // The end of the lease, the consumer, and whether it is a subscription.
        2 => skip(&[U64, CONNECTION, U8], input).map(|()| State::Leased),
        3 => {
            let topic = Bytes::take(input)?;
            // The partition of the topic, and whether the transfer has begun.
            skip(&[U16, U8], input).map(|()| State::InTransit(topic))
        }
        _ => Err(UNKNOWN_VARIANT),
    }
}

/// The encoding of a value that is skipped.
enum Field {
    /// A value of this many bytes.
    Fixed(usize),
    /// A length u32, and this many bytes.
    Text,
    /// A byte 0, or a byte 1 and these fields.
    Optional(&'static [Field]),
    /// A count u32, and these fields for each element.
    List(&'static [Field]),
    /// A tag u8, and the fields of the variant with this tag.
    Enum(&'static [(u8, &'static [Field])]),
    /// A stored reply, which may contain further replies.
    Reply,
}

const UNKNOWN_VARIANT: Malformed = Malformed("a row has an unknown variant");
const U8: Field = Fixed(1);
const U16: Field = Fixed(2);
const U32: Field = Fixed(4);
const U64: Field = Fixed(8);
/// The random number that identifies a data directory.
const IDENTITY: Field = Fixed(16);
/// A connection: its node, the session of this node, and its number.
const CONNECTION: Field = Fixed(24);
/// The position of a request in its client session, if it has one.
const CLIENT_SESSION: Field = Optional(&[U64, U64, U64]);
/// The owner of a lock: a name or a connection.
const OWNER: Field = Enum(&[(1, &[Text]), (2, &[CONNECTION])]);
/// The variants of a reply: nil, status, integer, string, error, array and map.
const REPLY_VARIANTS: Field = Enum(&[
    (0, &[]),
    (1, &[U8]),
    (2, &[U64]),
    (3, &[Text]),
    (4, &[U8, Text]),
    (5, &[List(&[Reply])]),
    (6, &[List(&[Reply, Reply])]),
]);
/// The first release stores no reply with more levels. The limit protects the stack.
const REPLY_LEVELS_MAX: u8 = 9;

/// Returns the key and the value of a row in a table that a restore does not need.
fn layout_of_unused(table: u64) -> Result<&'static [Field], Malformed> {
    Ok(match table {
        // Client sessions, and the sessions of nodes that have ended.
        101 | 202 | 301 => &[U64, U64],
        // The stored replies of client sessions.
        102 => &[U64, U64, CONNECTION, U64, CLIENT_SESSION, Optional(&[Reply])],
        // The last transfer to and from each part. The header has the numbers that are needed.
        112 | 113 => &[U16, U64],
        // The sessions of nodes, the members, the feature level, and the former members.
        201 => &[U64, IDENTITY, U64, U16, U64, U64, Text],
        206 => &[U64, Text, U8, U32],
        207 => &[U8, U16],
        208 => &[U64, U64, IDENTITY],
        // Counters.
        205 | 302 | 304 | 508 | 607 => &[U8, U64],
        // The lowest valid token of each lock.
        303 => &[Text, U64, U64],
        // The holders of locks, their waiters, and unfinished releases and grants.
        501 => &[Text, U64, OWNER, U8, U64],
        502 => &[Text, U64, OWNER, CONNECTION, U64, CLIENT_SESSION, U8, U64, U64],
        504 => &[CONNECTION, U64],
        505 => &[Text, U8],
        // The partitions that check the tokens of a lock, and the grants that wait for them.
        506 => &[Text, U16, U64, Enum(&[(0, &[U64]), (1, &[]), (2, &[])])],
        507 => &[Text, U64, U64, List(&[U16]), List(&[U16])],
        // Waiting FETCHes, subscriptions, and closed connections that still have messages.
        604 => &[U64, U64, CONNECTION, U64, CLIENT_SESSION, U32, Optional(&[U64]), U64],
        605 => &[U64, CONNECTION, U32, Optional(&[U64]), U64],
        608 => &[CONNECTION, U8, U64, U64],
        _ => return Err(Malformed("a snapshot has an unknown table")),
    })
}

fn skip(fields: &[Field], input: &mut Bytes) -> Result<(), Malformed> {
    skip_nested(fields, input, 0)
}

fn skip_nested(fields: &[Field], input: &mut Bytes, reply_level: u8) -> Result<(), Malformed> {
    for field in fields {
        match *field {
            Fixed(bytes) if bytes > input.len() => return Err(Malformed("a row ends early")),
            Fixed(bytes) => drop(input.split_to(bytes)),
            Text => drop(Bytes::take(input)?),
            Optional(fields) => {
                if bool::take(input)? {
                    skip_nested(fields, input, reply_level)?;
                }
            }
            List(fields) => {
                (0..u32::take(input)?).try_for_each(|_| skip_nested(fields, input, reply_level))?;
            }
            Enum(variants) => {
                let tag = u8::take(input)?;
                let (_, fields) = variants.iter().find(|(known, _)| *known == tag).ok_or(UNKNOWN_VARIANT)?;
                skip_nested(fields, input, reply_level)?;
            }
            Reply if reply_level == REPLY_LEVELS_MAX => return Err(Malformed("a reply has too many levels")),
            Reply => skip_nested(&[REPLY_VARIANTS], input, reply_level + 1)?,
        }
    }
    Ok(())
}
