//! Answers GET, MGET, EXISTS and the reads of hashes from the node's cache, without a request to
//! the engine. If it has many misses, a leader also answers a GET from its state. It answers
//! other short reads, such as TTL, in that way too.

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::database::Database;
use quorate_protocol::frame::{self, PlainGet};
use quorate_protocol::op::{HashQuery, Op};
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::{self, Dialect};

use super::request_reader::RequestReader;
use super::stream::Stream;
use crate::access::Caller;
use crate::cache::read_cache::{Found, ReadCache};
use crate::os::clock;
use crate::shared_state::Shared;

/// More than one read from a socket contains. Stored input can have millions.
pub(super) const GETS_AT_ONCE_MAX: usize = 8192;
/// Fewer, because each may pass hundreds of fields.
pub(super) const HGETS_AT_ONCE_MAX: usize = 1024;

/// The protocol of the GETs that need no parser.
#[derive(Clone, Copy)]
pub(super) enum GetFormat {
    Text(Dialect),
    Frames,
}

impl GetFormat {
    #[inline]
    fn peek(self, input: &[u8]) -> Option<PlainGet<'_>> {
        let Self::Text(_) = self else { return frame::peek_get(input) };
        let (name, bytes) = resp::peek_get(input)?;
        Some(PlainGet { name: &input[name], database: None, correlation: 0, bytes })
    }

    #[inline]
    fn encode(self, get: &PlainGet<'_>, value: Option<&[u8]>, output: &mut Vec<u8>) {
        match self {
            Self::Text(dialect) => resp::encode_value(dialect, value, output),
            Self::Frames => frame::encode_value(get.correlation, value, output),
        }
    }
}

/// Returns the GETs at the front of the input, each with its database. Stops at the first other
/// request, and at a key that `caller` may not read.
pub(super) fn plain_gets<'a>(
    reader: &'a RequestReader,
    format: GetFormat,
    caller: &'a Caller,
) -> impl Iterator<Item = (Database, PlainGet<'a>)> {
    let mut input = if reader.is_between_requests() { reader.undecoded() } else { &[] };
    std::iter::from_fn(move || {
        let get = format.peek(input).filter(|get| caller.may(|rights| rights.may_get(get.name)))?;
        let database = match get.database {
            None => caller.database?,
            Some(number) => Database::new(number)
                .filter(|database| caller.may(|rights| rights.check_database(*database).is_ok()))?,
        };
        input = &input[get.bytes..];
        Some((database, get))
    })
}

/// Where the values for `answer_gets` come from.
pub(super) enum Values<'a> {
    /// The cache, or else the state of a leader. The caller must request the keys that are added to
    /// the list, so that the cache gets them.
    Local(&'a Shared, &'a mut Vec<Bytes>),
    /// The values of the keys, in the order of the requests.
    Read(std::slice::Iter<'a, Reply>),
}

/// Answers the `plain_gets` without parsing them. No earlier request may be unanswered.
///
/// Stops at a key for which there is no value, and when `may_hold` refuses the new size of the
/// output. That request then takes the usual way. Returns the numbers of answered GETs with and
/// without a value.
pub(super) fn answer_gets(
    mut values: Values<'_>,
    caller: &Caller,
    format: GetFormat,
    reader: &mut RequestReader,
    socket: &mut impl Stream,
    mut may_hold: impl FnMut(usize) -> bool,
) -> [u64; 2] {
    let (mut now, mut answered_bytes, mut answered) = (None, 0, [0; 2]);
    let buffer = &mut Vec::new();
    for (database, get) in plain_gets(reader, format, caller).take(GETS_AT_ONCE_MAX) {
        if socket.is_congested() {
            break;
        }
        let write_value = |value: Option<&[u8]>| {
            let has_room = may_hold(socket.held_bytes() + value.map_or(0, <[u8]>::len));
            if has_room {
                format.encode(&get, value, socket.output());
                answered[usize::from(value.is_none())] += 1;
            }
            has_room
        };
        let is_answered = match &mut values {
            Values::Local(shared, wanted) => {
                // All these requests have arrived. So a lease that is valid now is valid for all.
                let (key, now) = (database.key_in(get.name, buffer), *now.get_or_insert_with(clock::mono));
                let found = shared.read_cache.with_value(key, now, || read_state(shared, key), write_value);
                if found == Some(Found::InState { is_wanted: true }) {
                    wanted.push(Bytes::copy_from_slice(key));
                }
                found.is_some()
            }
            Values::Read(values) => values.next().and_then(value_in).is_some_and(write_value),
        };
        if !is_answered {
            break;
        }
        answered_bytes += get.bytes;
    }
    reader.skip(answered_bytes);
    answered
}

/// Returns the value of a key if this node leads its shard, and its engine is between two turns.
fn read_state(shared: &Shared, key: &[u8]) -> Option<Option<Bytes>> {
    match shared.engine.read(&Op::Get(Bytes::copy_from_slice(key)))? {
        Reply::Bulk(value) => Some(Some(value)),
        Reply::Nil => Some(None),
        _ => None,
    }
}

/// The value in the reply to a GET. `None` for an error.
fn value_in(reply: &Reply) -> Option<Option<&[u8]>> {
    match reply {
        Reply::Bulk(value) => Some(Some(value)),
        Reply::Nil => Some(None),
        _ => None,
    }
}

/// Like `answer_gets`, for HGET on small hashes in the cache. Returns their number.
pub(super) fn answer_hgets(
    cache: &ReadCache,
    caller: &Caller,
    dialect: Dialect,
    reader: &mut RequestReader,
    socket: &mut impl Stream,
    mut may_hold: impl FnMut(usize) -> bool,
) -> usize {
    let Some(database) = caller.database else { return 0 };
    let (mut now, mut answered, buffer) = (None, 0, &mut Vec::new());
    while reader.is_between_requests()
        && let Some((name, field, request_bytes)) = resp::peek_hget(reader.undecoded())
        && answered < HGETS_AT_ONCE_MAX
        && !socket.is_congested()
        && caller.may(|rights| rights.may_get_field(name))
    {
        let write_value = |value: Option<&[u8]>| {
            may_hold(socket.held_bytes() + value.map_or(0, <[u8]>::len))
                .then(|| resp::encode_value(dialect, value, socket.output()))
        };
        let (key, now) = (database.key_in(name, buffer), *now.get_or_insert_with(clock::mono));
        let Some(()) = cache.with_field(key, field, now, write_value) else { break };
        reader.skip(request_bytes);
        answered += 1;
    }
    answered
}

/// Returns the reply to a read whose keys are in the cache. `may_read` says whether a key may be
/// read before the unanswered requests of the connection.
pub(super) fn cached_reply(
    read_cache: &ReadCache,
    op: &Op,
    may_read: impl Fn(&[u8]) -> bool,
) -> Option<Reply> {
    read_cache.reply(op, may_read, clock::mono)
}

/// Returns the request for a command that the cache has not answered. A client that `is_tracking`
/// may keep only values that its node caches. If the connection `is_idle`, a leader may answer a
/// short read from its state.
pub(super) fn request_after_miss(shared: &Shared, op: Op, is_tracking: bool, is_idle: bool) -> RequestKind {
    let is_unwanted = match (&op, op.cacheable_key()) {
        (Op::HashRead(_), Some(key)) => !shared.read_cache.note_hash_miss(key, clock::mono()),
        (_, Some(key)) => !shared.read_cache.note_miss(key, clock::mono()),
        (_, None) => false,
    };
    let needs_no_request = match &op {
        Op::Exists(keys) => keys.len() == 1,
        Op::Ttl(_) | Op::ExpireTime(_) | Op::Strlen(_) => true,
        Op::GetBit(_) | Op::BitCount(_) | Op::GetRange(_) => true,
        Op::HashRead(read) => {
            is_unwanted && (read.query.fields().len() == 1 || read.query == HashQuery::Count)
        }
        _ => false,
    };
    if needs_no_request
        && is_idle
        && !is_tracking
        && let Some(reply) = shared.engine.read(&op).filter(|reply| reply.failure().is_none())
    {
        return RequestKind::Answered(reply);
    }
    if is_unwanted && !is_tracking { RequestKind::Uncached(op.into()) } else { RequestKind::from(op) }
}
