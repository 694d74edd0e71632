//! A GETPREFIX whose keys may be in any shard. It waits in all of them.
//!
//! When one shard has replied, the others are asked again without a time. That replaces their
//! waiting reads, and needs no log entry. So each reply is current in every shard, and a busy shard
//! cannot hide the changes of a quiet one.
//!
//! Invariant: the replies that are merged are all whole states, or all changes.

use quorate_protocol::op::{Op, PrefixReply};
use quorate_protocol::peer::Work;

use crate::router::connection_shards::ConnectionShards;
use crate::router::pending_request::{Part, PartState, PendingRequest};
use crate::router::split::Gather;

fn is_full(part: &Part) -> Option<bool> {
    if let PartState::Done(reply) = &part.state { PrefixReply::is_full(reply) } else { None }
}

/// Returns true if a part must be sent even after CANCEL, because it replaces a read that waits.
pub(super) fn ends_wait(part: &Part) -> bool {
    part.attempt > 0 && matches!(part.work.op(), Some(Op::GetPrefix(op)) if op.wait_ms == 0)
}

/// Called when a part of a request has got a response. Makes the parts pending that must be sent
/// again.
#[inline]
pub(super) fn align_parts(request: &mut PendingRequest, shards: &mut ConnectionShards, is_blocking: bool) {
    if !matches!(request.gather, Gather::Prefix)
        || !request.parts.iter().any(|part| matches!(part.state, PartState::Done(_)))
    {
        return;
    }
    let needs_full = request.parts.iter().any(|part| is_full(part) == Some(true));
    for part in &mut request.parts {
        let Some(Op::GetPrefix(op)) = part.work.op() else { continue };
        let must_repeat = match part.state {
            PartState::Done(_) => needs_full && is_full(part) == Some(false),
            // Without a revision, the read does not wait.
            _ => !op.after.is_empty() && (op.wait_ms > 0 || needs_full),
        };
        if !must_repeat {
            continue;
        }
        if part.is_sent() {
            let usage = shards.get_mut(part.shard).expect("a request was sent to the shard");
            *usage.unanswered_mut(false) -= u32::from(!is_blocking);
            usage.waiting_reads -= 1;
        }
        part.state = PartState::Pending;
        part.work.change(|work| {
            if let Work::Op(Op::GetPrefix(op)) = work {
                op.wait_ms = 0;
                op.after.retain(|_| !needs_full);
            }
        });
    }
}
