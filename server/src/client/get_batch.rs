//! Reads the keys of many pipelined GETs with one MGET.
//!
//! A GET that misses the cache must be answered before the later GETs of its connection, so they
//! all pass through the engine. As one request, they cost a fraction of the CPU time.
//!
//! Invariants:
//! - The GETs stay in the input until the values arrive, and the connection handles nothing else
//!   meanwhile. So if the MGET fails, they take the usual way, and each gets its own reply.
//! - All GETs of a batch have arrived before it is sent, and no earlier request is unanswered. So
//!   the moment at which a shard reads its keys is a valid one for each of them.
//!
//! Subtlety: MGET brings no grants. So each key that should be cached is also read with a GET,
//! whose reply is dropped.

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::limits::MANY_MAX;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::cached_reads::plain_gets;
use super::pipeline::Pipeline;
use super::request_reader::RequestReader;
use crate::access::Caller;
use crate::cache::read_cache::ReadCache;
use crate::clock;

/// For fewer GETs, a batch saves too little to delay the requests behind them.
const KEYS_MIN: usize = 8;
/// A batch is sent only if the last replies had at most this size. Each key has this weight in the
/// engine queue, so that a turn takes about a thousand of them.
const REPLY_BYTES_MAX: usize = 1 << 10;

/// An MGET that is on its way.
pub(super) struct GetBatch {
    pub(super) request: u64,
    pub(super) sent_us: u64,
    pub(super) first_key: Bytes,
}

impl GetBatch {
    /// Adds an MGET to the empty `pipeline` if the input begins with enough GETs.
    pub(super) fn begin<C>(
        read_cache: &ReadCache,
        caller: &Caller,
        reader: &RequestReader,
        pipeline: &mut Pipeline<C>,
    ) -> Option<Box<Self>> {
        let gets = || plain_gets(reader, caller).take(MANY_MAX);
        if pipeline.reply_estimate_bytes() > REPLY_BYTES_MAX || gets().nth(KEYS_MIN - 1).is_none() {
            return None;
        }
        let keys: Vec<Bytes> = gets().map(|(key, _)| Bytes::copy_from_slice(key)).collect();
        let sent_us = clock::mono();
        for key in keys.iter().filter(|key| read_cache.note_miss(key, sent_us)) {
            pipeline.push_unawaited(RequestKind::Op(Op::Get(key.clone())), REPLY_BYTES_MAX);
        }
        let (first_key, bytes) = (keys[0].clone(), keys.len() * REPLY_BYTES_MAX);
        let request = pipeline.push_unawaited(RequestKind::Op(Op::MGet(keys)), bytes);
        Some(Box::new(Self { request, sent_us, first_key }))
    }

    /// Returns the size to expect of the next replies. `None` if the MGET has failed, or if not all
    /// of its `values` were used. This keeps the same GETs out of the next batch.
    pub(super) fn reply_estimate(values: &[Reply], answered: [u64; 2]) -> Option<usize> {
        let is_complete = answered.iter().sum::<u64>() == values.len() as u64;
        values.iter().map(Reply::weight).max().filter(|_| is_complete)
    }
}
