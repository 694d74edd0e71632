//! Asks `capacity/` whether there is memory for a write, and keeps the writes that wait for it.

use alloc::collections::VecDeque;
use alloc::format;
use quorate_protocol::peer::SharedWork;
use quorate_protocol::reply::{Code, Reply};

use super::context::Context;
use super::invalidation::Invalidations;
use super::needs::{bounded_growth, need_of};
use super::request::ConnKey;
use crate::capacity::admission::commands::{
    Decision, Place, Refusal, WaitsFor, decide, has_plenty, limit_refusal,
};
use crate::capacity::reclaim::{Kind, Reclaiming};
use crate::capacity::usage::{Growth, Shortage};
use crate::shard::metrics::{ShardCounters, WriteWait};
use crate::state::command_batch::Logged;

pub(super) enum Fits {
    Yes(Growth),
    /// The write must wait. Eviction must make room for `needed_bytes`.
    Later {
        reason: WriteWait,
        needed_bytes: i64,
    },
    No(Reply),
}

/// A connection whose first write waits for memory.
#[derive(Debug)]
struct Waiting {
    conn: ConnKey,
    /// The reasons for which the write was counted. Its reason can change while it waits.
    is_counted: [bool; WriteWait::LABELS.len()],
}

impl Waiting {
    fn count(&mut self, reason: WriteWait, counters: &mut ShardCounters) {
        let was_counted = core::mem::replace(&mut self.is_counted[reason as usize], true);
        counters.write_waits[reason as usize] += u64::from(!was_counted);
    }
}

#[derive(Debug, Default)]
pub(super) struct MemoryBudget {
    /// In the order of arrival.
    waiting: VecDeque<Waiting>,
    pub reclaiming: Reclaiming,
}

impl MemoryBudget {
    /// Judges a write of `conn`: a new one, or the first that waits.
    pub(super) fn fits(
        &mut self,
        cx: &Context<'_>,
        pending: Growth,
        invalidations: &Invalidations,
        (conn, logged): (ConnKey, &Logged<SharedWork>),
    ) -> Fits {
        let Some(op) = logged.work.op() else { return Fits::Yes(Growth::default()) };
        let bounded = bounded_growth(cx, op, logged.work.summary());
        if self.waiting.is_empty()
            && has_plenty(cx.resources, &self.reclaiming, cx.key_bytes(), pending, bounded)
        {
            return Fits::Yes(bounded);
        }
        // A retry only gets its stored reply.
        if logged.requester.client.as_ref().is_some_and(|seq| cx.applied.state.dedup.is_retry(seq)) {
            return Fits::Yes(Growth::default());
        }
        let place = match self.first_waiting() {
            None => Place::NoneWaits,
            Some(first) if first == conn => Place::First,
            Some(_) => Place::BehindOthers,
        };
        let need = need_of(cx, pending, invalidations, op, bounded, place);
        let later = |reason| Fits::Later { reason, needed_bytes: 0 };
        match decide(&cx.usage(pending), &need, &mut self.reclaiming, cx.config.bug) {
            Decision::Accept => Fits::Yes(need.growth),
            Decision::Reclaim(Kind::JobKeys, _) => later(WriteWait::JobKeys),
            Decision::Reclaim(Kind::Keys, needed_bytes) => {
                Fits::Later { reason: WriteWait::Eviction, needed_bytes }
            }
            Decision::Wait(WaitsFor::EvictedMemory) => later(WriteWait::EvictedMemory),
            Decision::Wait(WaitsFor::WritesInProgress | WaitsFor::EarlierWrites) => {
                later(WriteWait::OtherWrites)
            }
            Decision::Refuse(refusal) => Fits::No(error(cx, refusal)),
        }
    }

    pub(super) fn begin_wait(&mut self, conn: ConnKey, reason: WriteWait, counters: &mut ShardCounters) {
        let mut waiting = Waiting { conn, is_counted: [false; WriteWait::LABELS.len()] };
        waiting.count(reason, counters);
        self.waiting.push_back(waiting);
    }

    pub(super) fn first_waiting(&self) -> Option<ConnKey> {
        self.waiting.front().map(|first| first.conn)
    }

    pub(super) fn count_first_wait(&mut self, reason: WriteWait, counters: &mut ShardCounters) {
        if let Some(first) = self.waiting.front_mut() {
            first.count(reason, counters);
        }
    }

    pub(super) fn end_first_wait(&mut self) -> Option<ConnKey> {
        self.waiting.pop_front().map(|first| first.conn)
    }

    /// Returns the error for a write that does not fit under the limit.
    pub(super) fn limit_error(&self, cx: &Context<'_>) -> Reply {
        error(cx, limit_refusal(&self.reclaiming))
    }
}

fn error(cx: &Context<'_>, refusal: Refusal) -> Reply {
    let shard = cx.config.shard.0;
    let reason = match refusal {
        Refusal::FullNode => format!(
            "Shard {shard} takes no more data, because {}: delete data, or give the node more memory",
            Shortage::Memory(cx.resources.fullest_node)
        ),
        Refusal::KeyLimit => format!(
            "The keys of shard {shard} use all {} bytes: delete keys, or raise store-max-memory",
            cx.resources.key_limit.max
        ),
    };
    Reply::error(Code::Oom, format!("command not allowed when used memory > 'maxmemory'. {reason}"))
}
