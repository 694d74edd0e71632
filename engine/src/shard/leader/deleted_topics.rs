//! Removes the results, progress and schedules of the topics that QDEL deletes.
//!
//! Nodes may cache these keys, and QDEL does not name them. So the leader evicts them: the first
//! ones just before the QDEL, and any others in the next ticks. If it loses its role meanwhile, the
//! rest stay as ordinary keys.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::library_keys::base_of;
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;

use super::context::Context;
use super::invalidation::Invalidations;
use super::request::Request;

const KEYS_PER_COMMAND: usize = 1024;

/// The base of the keys of each such topic, and the version of its newest key.
#[derive(Debug, Default)]
pub(super) struct DeletedTopics(VecDeque<(Vec<u8>, u64)>);

impl DeletedTopics {
    /// Returns the eviction that must precede a request.
    #[inline]
    pub(super) fn before(&mut self, cx: &Context<'_>, request: &Request) -> Option<Work> {
        let Request::Write(write) = request else { return None };
        let Some(Op::QDel(topic)) = write.logged.work.op() else { return None };
        let (state, base) = (&cx.applied.state, base_of(topic));
        let is_retry = write.logged.requester.client.as_ref().is_some_and(|seq| state.dedup.is_retry(seq));
        if is_retry || !state.level().has(LevelChange::LibraryKeysKept) {
            return None;
        }
        let (_, newest) = state.keys.library_keys(&base, u64::MAX).next_back()?;
        let keys = Vec::from_iter(state.keys.library_keys(&base, newest).take(KEYS_PER_COMMAND));
        if keys.len() == KEYS_PER_COMMAND {
            self.0.push_back((base, newest));
        }
        Some(Work::Evict(keys))
    }

    /// Returns the eviction of one tick.
    pub(super) fn next(&mut self, cx: &Context<'_>, invalidations: &Invalidations) -> Option<Work> {
        let (base, newest) = self.0.front()?;
        let mut keys =
            Vec::from_iter(cx.applied.state.keys.library_keys(base, *newest).take(KEYS_PER_COMMAND));
        if keys.is_empty() {
            self.0.pop_front();
        }
        // A closed key is being evicted or replaced already.
        keys.retain(|(key, _)| invalidations.is_open(key));
        (!keys.is_empty()).then_some(Work::Evict(keys))
    }
}
