//! Caches the value of a reply that has come with a grant.

use alloc::format;

use bytes::Bytes;
use quorate_protocol::cache::Grant;
use quorate_protocol::op::{FencedSet, JobSet, Op};
use quorate_protocol::peer::{GrantedBatch, Work};
use quorate_protocol::reply::Reply;

use super::context::Context;
use crate::cache::client::Fill;
use crate::collections::compact_bytes::{INLINE_VALUE_MAX, compact_bytes};
use crate::deliberate_bugs::Bug;
use crate::hash;

/// Returns the reply for the client. For a read of a hash, the leader has sent the stored value.
pub(super) fn fill_cache(
    ctx: &mut Context,
    now: u64,
    work: &Work,
    sent_us: u64,
    grant: Grant,
    reply: Reply,
) -> Reply {
    let Work::Op(op) = work else { return reply };
    let (key, value) = match (op, &reply) {
        (Op::Get(key), Reply::Bulk(value)) => (key, Some(value.clone())),
        (Op::Get(key), Reply::Nil) => (key, None),
        (Op::HashRead(read), Reply::Bulk(stored)) => {
            (&read.key, (!stored.is_empty()).then(|| stored.clone()))
        }
        (
            Op::Set(set) | Op::FencedSet(FencedSet { set, .. }) | Op::JobSet(JobSet { set, .. }),
            Reply::Status(_),
        ) => {
            // The version is 0 if the write set an expiry time in the past. The key then does not
            // exist.
            (&set.key, (grant.version > 0).then(|| set.value.clone()))
        }
        (Op::Incr(incr), Reply::Int(n)) => (&incr.key, Some(Bytes::from(format!("{n}")))),
        _ => return reply,
    };
    let is_hash = matches!(op, Op::HashRead(_)) && value.is_some() && !ctx.bug.is(Bug::HashCachedAsString);
    let (key, value) = (compact_bytes(key.clone()), value.map(compact_for_cache));
    ctx.cache.fill(now, Fill { key, value, is_hash, grant, sent_us, written: !op.is_read() });
    match (op, reply) {
        (Op::HashRead(read), Reply::Bulk(stored)) => hash::answer(&stored, &read.query),
        (_, reply) => reply,
    }
}

/// Like `fill_cache`, for each key of a batch of GETs.
pub(super) fn fill_cache_with_batch(
    ctx: &mut Context,
    now: u64,
    work: &Work,
    sent_us: u64,
    batch: &GrantedBatch,
) {
    let Work::Op(Op::Gets(keys)) = work else { return };
    for ((key, value), grant) in keys.iter().zip(&batch.values).zip(&batch.grants) {
        let (grant, value) = match (*grant, value) {
            (Some(grant), Reply::Bulk(value)) => (grant, Some(compact_for_cache(value.clone()))),
            (Some(grant), Reply::Nil) => (grant, None),
            _ => continue,
        };
        ctx.cache.fill(now, Fill { key: key.clone(), value, is_hash: false, grant, sent_us, written: false });
    }
}

/// The read cache copies a short value itself.
fn compact_for_cache(value: Bytes) -> Bytes {
    if value.len() <= INLINE_VALUE_MAX { value } else { compact_bytes(value) }
}
