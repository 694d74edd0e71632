//! Reads the keys of many pipelined GETs with one request (`Op::Gets`).
//!
//! A GET that misses the cache must be answered before the later GETs of its connection, so they
//! all pass through the engine. As one request, they cost a fraction of the CPU time.
//!
//! Invariants:
//! - The GETs stay in the input until the values arrive, and the connection handles nothing else
//!   meanwhile. So if the batch fails, they take the usual way, and each gets its own reply.
//! - All GETs of a batch have arrived before it is sent, and no earlier request is unanswered. So
//!   the moment at which a shard reads its keys is a valid one for each of them.
//!
//! Subtlety: a batch brings the grants for all its keys or for none. If the cache wants only some
//! of them, these are read a second time, and that reply is dropped.

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::database::name_of;
use quorate_protocol::limits::{MANY_MAX, VALUE_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Reply};

use super::cached_reads::{GetFormat, plain_gets};
use super::pipeline::Pipeline;
use super::request_reader::RequestReader;
use crate::access::Caller;
use crate::cache::read_cache::ReadCache;
use crate::os::clock;

/// For fewer GETs, a batch saves too little to delay the requests behind them.
const KEYS_MIN: usize = 8;
/// A batch is sent only if the last replies had at most this size. Each key has this weight in the
/// engine queue, so that a turn takes about a thousand of them.
pub(super) const REPLY_BYTES_MAX: usize = 1 << 10;

/// A batch that is on its way.
pub(super) struct GetBatch {
    pub(super) request: u64,
    pub(super) sent_us: u64,
    pub(super) first_key: Bytes,
}

impl GetBatch {
    /// Adds a batch to the empty `pipeline` if the input begins with enough GETs.
    pub(super) fn begin<C>(
        read_cache: &ReadCache,
        (caller, format): (&Caller, GetFormat),
        reader: &RequestReader,
        pipeline: &mut Pipeline<C>,
    ) -> Option<Box<Self>> {
        let database = caller.database?;
        let gets = || plain_gets(reader, format, caller).map(|(_, get)| get.name).take(MANY_MAX);
        if pipeline.reply_estimate_bytes() > REPLY_BYTES_MAX || gets().nth(KEYS_MIN - 1).is_none() {
            return None;
        }
        let sent_us = clock::mono();
        let keys: Vec<Bytes> = gets().map(|name| database.key(name)).collect();
        let wanted: Vec<&Bytes> = keys.iter().filter(|key| read_cache.note_miss(key, sent_us)).collect();
        let fills_cache = wanted.len() == keys.len();
        if !fills_cache && !wanted.is_empty() {
            let bytes = wanted.len() * REPLY_BYTES_MAX;
            pipeline.push_unawaited(Op::Gets(wanted.into_iter().cloned().collect()).into(), bytes);
        }
        let (first_key, bytes) = (name_of(&keys[0]), keys.len() * REPLY_BYTES_MAX);
        let kind = if fills_cache { RequestKind::Op } else { RequestKind::Uncached };
        let request = pipeline.push_unawaited(kind(Op::Gets(keys).into()), bytes);
        Some(Box::new(Self { request, sent_us, first_key }))
    }

    /// Returns the size to expect of the next replies. If the batch has left GETs unanswered, the
    /// size keeps them out of the next batch.
    pub(super) fn reply_estimate(reply: &Reply, answered: [u64; 2]) -> usize {
        match reply {
            Reply::Array(values) if answered.iter().sum::<u64>() == values.len() as u64 => {
                values.iter().map(Reply::weight).max().unwrap_or(0)
            }
            // The GETs will probably fail too. So they go at once, and wait for a leader together.
            _ if reply.failure().is_some_and(|failure| failure.code != Code::TooBig) => REPLY_BYTES_MAX + 1,
            _ => VALUE_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::pipeline::ReplyOrder;

    #[test]
    fn the_gets_of_a_failed_batch_go_at_once_unless_their_values_are_large() {
        for (code, expected) in [(Code::ClusterDown, MANY_MAX), (Code::TooBig, 2)] {
            let mut pipeline = Pipeline::new(ReplyOrder::AsRequested, 1);
            pipeline.set_reply_estimate(GetBatch::reply_estimate(&Reply::error(code, "why"), [0; 2]));
            assert!(pipeline.reply_estimate_bytes() > REPLY_BYTES_MAX, "no further batch begins");
            let mut sent = 0;
            while !pipeline.is_full() {
                pipeline.push(RequestKind::Uncached(Op::Get("k".into()).into()), None, None, 1, ());
                sent += 1;
            }
            assert_eq!(sent, expected);
        }
    }
}
