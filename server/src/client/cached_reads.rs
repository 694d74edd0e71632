//! Answers GET from the cache of the node, without the engine.

use bytes::Bytes;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::{self, Dialect};

use super::request_reader::RequestReader;
use super::socket::Socket;
use crate::access::Caller;
use crate::cache::read_cache::ReadCache;
use crate::clock;

/// Answers the GETs at the front of the input without parsing them. No earlier request may be
/// unanswered.
///
/// Stops at the first other request, at a key that `caller` may not read or that is not in the
/// cache, and when `may_hold` refuses the new size of the output. That request then takes the usual
/// way. Returns the numbers of answered GETs with and without a value.
pub(super) fn answer_gets(
    read_cache: &ReadCache,
    caller: &Caller,
    dialect: Dialect,
    reader: &mut RequestReader,
    socket: &mut Socket,
    mut may_hold: impl FnMut(usize) -> bool,
) -> [u64; 2] {
    let input = reader.undecoded();
    let mut next = resp::peek_get(input);
    if next.is_none() || !reader.is_between_requests() {
        return [0; 2];
    }
    // All these requests have arrived. So a cache lease that is valid now is valid for all of them.
    let now = clock::mono();
    let (mut answered_bytes, mut fits, mut answered) = (0, true, [0; 2]);
    while let Some((key, end)) = next
        && !socket.is_congested()
        && caller.may_get(&input[answered_bytes..][key.clone()])
    {
        let write_value = |value: Option<&Bytes>| {
            fits = may_hold(socket.held_bytes() + value.map_or(0, Bytes::len));
            if fits {
                resp::encode_value(dialect, value, socket.output());
                answered[usize::from(value.is_none())] += 1;
            }
        };
        if !read_cache.with_value(&input[answered_bytes..][key], now, write_value) || !fits {
            break;
        }
        answered_bytes += end;
        next = resp::peek_get(&input[answered_bytes..]);
    }
    reader.skip(answered_bytes);
    answered
}

/// Returns the reply to a GET whose key is in the cache. `may_read` says whether the key may be
/// read before the unanswered requests of the connection.
pub(super) fn cached_reply(
    read_cache: &ReadCache,
    op: &Op,
    may_read: impl FnOnce(&[u8]) -> bool,
) -> Option<Reply> {
    let key = op.cacheable_key()?;
    if !may_read(key) {
        read_cache.count_miss(key);
        return None;
    }
    let value = read_cache.get(key, clock::mono())?;
    Some(value.map_or(Reply::Nil, Reply::Bulk))
}
