//! Answers GET, MGET, EXISTS and the reads of hashes from the node's cache, without the engine.

use quorate_engine::effect::RequestKind;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::{self, Dialect};

use super::request_reader::RequestReader;
use super::stream::Stream;
use crate::access::Caller;
use crate::cache::read_cache::ReadCache;
use crate::os::clock;

/// More than one read from a socket contains. Stored input can have millions.
pub(super) const GETS_AT_ONCE_MAX: usize = 8192;
/// Fewer, because each may pass hundreds of fields.
pub(super) const HGETS_AT_ONCE_MAX: usize = 1024;

/// Returns the keys of the GETs at the front of the input, each with the length of its request.
/// Stops at the first other request, and at a key that `caller` may not read.
pub(super) fn plain_gets<'a>(
    reader: &'a RequestReader,
    caller: &'a Caller,
) -> impl Iterator<Item = (&'a [u8], usize)> {
    let mut input = if reader.is_between_requests() { reader.undecoded() } else { &[] };
    std::iter::from_fn(move || {
        let (key, end) = resp::peek_get(input)?;
        let key = Some(&input[key]).filter(|key| caller.may(|rights| rights.may_get(key)))?;
        input = &input[end..];
        Some((key, end))
    })
}

/// Where the values for `answer_gets` come from.
pub(super) enum Values<'a> {
    Cached(&'a ReadCache),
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
    dialect: Dialect,
    reader: &mut RequestReader,
    socket: &mut impl Stream,
    mut may_hold: impl FnMut(usize) -> bool,
) -> [u64; 2] {
    let Some(database) = caller.database else { return [0; 2] };
    let (mut now, mut answered_bytes, mut answered) = (None, 0, [0; 2]);
    let buffer = &mut Vec::new();
    for (name, request_bytes) in plain_gets(reader, caller).take(GETS_AT_ONCE_MAX) {
        if socket.is_congested() {
            break;
        }
        let mut is_answered = false;
        let mut write_value = |value: Option<&[u8]>| {
            is_answered = may_hold(socket.held_bytes() + value.map_or(0, <[u8]>::len));
            if is_answered {
                resp::encode_value(dialect, value, socket.output());
                answered[usize::from(value.is_none())] += 1;
            }
        };
        match &mut values {
            // All these requests have arrived. So a cache lease that is valid now is valid for all.
            Values::Cached(cache) => {
                _ = cache.with_value(
                    database.key_in(name, buffer),
                    *now.get_or_insert_with(clock::mono),
                    write_value,
                )
            }
            Values::Read(values) => match values.next() {
                Some(Reply::Bulk(value)) => write_value(Some(value)),
                Some(Reply::Nil) => write_value(None),
                _ => {}
            },
        }
        if !is_answered {
            break;
        }
        answered_bytes += request_bytes;
    }
    reader.skip(answered_bytes);
    answered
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
/// may keep only values that its node caches.
pub(super) fn request_after_miss(read_cache: &ReadCache, op: Op, is_tracking: bool) -> RequestKind {
    let is_unwanted = op.cacheable_key().is_some_and(|key| !read_cache.note_miss(key, clock::mono()));
    if is_unwanted && !is_tracking { RequestKind::Uncached(op.into()) } else { RequestKind::from(op) }
}
