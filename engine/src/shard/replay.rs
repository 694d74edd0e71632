//! Applies a stored log outside of a cluster, as a follower does. Tests use this to show that the
//! log of an earlier release still gives the same replies and digests, and `quorate-server salvage`
//! to compute the state of a stopped node.

use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::peer::Answer;

use super::applied_state::AppliedState;
use super::apply::Applier;
use super::output::{PendingOutput, ShardOutput};
use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::ActiveBug;
use crate::journal::{COMMANDS, CONFIGURATION, Configuration, Entry, Meta};
use crate::snapshot::Header;
use crate::state::State;
use crate::state::command_batch::Batch;

/// A replica that applies the entries that it is given.
pub struct Replay {
    shard: ShardId,
    me: NodeId,
    bug: ActiveBug,
    applied: AppliedState,
}

impl Replay {
    /// Creates a replica on the node that `meta` describes, before its first entry.
    #[must_use]
    pub fn new(shard: ShardId, meta: &Meta, bug: ActiveBug) -> Self {
        Self {
            shard,
            me: meta.node,
            bug,
            applied: AppliedState::before_first_entry(State::new(shard, meta), bug),
        }
    }

    /// Creates a replica that continues after a snapshot.
    #[must_use]
    pub fn resume(header: &Header, state: State, meta: &Meta) -> Self {
        let bug = ActiveBug::default();
        Self {
            shard: header.shard,
            me: meta.node,
            bug,
            applied: AppliedState::of_snapshot(header, state, bug),
        }
    }

    /// Applies the next entry if this release can do so, and frees what the entry has removed.
    ///
    /// # Errors
    /// Says why the entry cannot be applied. The state is then unchanged.
    pub(crate) fn try_apply(&mut self, entry: Entry) -> Result<(), &'static str> {
        if entry.kind != CONFIGURATION && !entry.data.is_empty() {
            Batch::check(entry.data.clone()).map_err(|why| why.0)?;
            let (stamp, level) = (Batch::stamp_of(&entry.data), Batch::level_of(&entry.data));
            if entry.kind != COMMANDS
                || stamp < Some(self.applied.time_ms)
                || level < Some(self.applied.state.level())
            {
                return Err("it does not continue the entries before it");
            }
        }
        self.apply(entry);
        self.applied.state.take_deferred_drops(&mut DeferredDrop::default());
        Ok(())
    }

    /// Returns the state after the last entry, and the header for its snapshot.
    pub(crate) fn finish(self, conf: Configuration) -> (Header, State) {
        let AppliedState { state, index, term, time_ms } = self.applied;
        (Header::new(self.shard, (index, term), time_ms, conf), state)
    }

    /// Applies the next entry, and returns the responses for the clients of this node.
    pub fn apply(&mut self, entry: Entry) -> Vec<Answer> {
        let Self { me, bug, .. } = *self;
        let (applied, output) = (&mut self.applied, &mut PendingOutput::new(self.shard));
        Applier { now: 0, me, bug, replayed: 0, led_term: None, applied, leader: None, output }.apply(
            entry,
            None,
            &|_| true,
        );
        let answer = |output| if let ShardOutput::Answer(answer) = output { Some(answer) } else { None };
        output.take().into_iter().filter_map(answer).collect()
    }

    /// The state after the last entry.
    pub fn state(&mut self) -> &mut State {
        &mut self.applied.state
    }

    /// The digest of the state after the last entry.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.applied.state.digest()
    }
}
