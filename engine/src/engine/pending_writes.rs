//! The writes to the journal that are not durable yet, and the work that waits for them.
//!
//! Invariants:
//! - All writes of a turn leave as one `Effect::Persist`.
//! - Some Raft messages, such as votes, leave only when the writes of their turn are durable.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::ShardId;
use quorate_protocol::members::MemberList;
use quorate_protocol::peer::RaftMessage;

use super::local_shards::LocalShards;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects};
use crate::journal::{File, Persist, ReplicaRecord};
use crate::shard::Progress;

/// Work that waits until the `Persist` with the number `seq` is durable.
#[derive(Default)]
struct AwaitingSync {
    seq: u64,
    since_us: u64,
    /// The replicas to notify: the shard, the incarnation, and the number for `Shard::persisted`.
    replicas: Vec<(ShardId, u32, u64)>,
    messages: Vec<RaftMessage>,
}

#[derive(Default)]
pub(super) struct PendingWrites {
    /// The writes of this turn, and the work that waits for them.
    open: Persist,
    awaiting_open: AwaitingSync,
    submitted: VecDeque<AwaitingSync>,
    submitted_seq: u64,
    durable_seq: u64,
}

impl PendingWrites {
    /// Adds what a replica must store, and the messages that must wait for it.
    pub(super) fn add_progress(&mut self, id: ShardId, incarnation: u32, progress: Progress) {
        self.awaiting_open.messages.extend(progress.after_persist);
        if progress.number > 0 {
            self.awaiting_open.replicas.push((id, incarnation, progress.number));
        }
        if let Some(record) = progress.record {
            self.open.records.push((id, record));
            self.open.kept_after.retain(|(shard, _)| *shard != id);
            self.open.kept_after.extend(progress.kept_after.map(|index| (id, index)));
        }
        self.open.unneeded.extend(progress.unneeded);
        self.open.entries.extend(progress.entries);
    }

    /// Adds the records and files of stopped replicas. These records come first, because the node
    /// may have got a new replica of the same shard in this turn.
    pub(super) fn add_stopped(&mut self, records: Vec<(ShardId, ReplicaRecord)>, unneeded: Vec<File>) {
        self.open.records.splice(0..0, records);
        self.open.unneeded.extend(unneeded);
    }

    /// Returns the number of the `Persist` after which all records and entries so far are durable.
    pub(super) fn newest_seq(&self) -> u64 {
        let Persist { records, entries, lockout_us, .. } = &self.open;
        self.submitted_seq + u64::from(!records.is_empty() || !entries.is_empty() || lockout_us.is_some())
    }

    /// Returns the number of the `Persist` that stores this vote lockout.
    pub(super) fn add_lockout(&mut self, lockout_us: u64) -> u64 {
        self.open.lockout_us = Some(lockout_us);
        self.newest_seq()
    }

    /// Passes the writes of this turn to the server. A shard may wait for a sync although nothing
    /// is left to write. Then the caller must confirm the returned number at once.
    pub(super) fn submit(
        &mut self,
        now: u64,
        level: FeatureLevel,
        members: Option<MemberList>,
        bug: ActiveBug,
        fx: &mut Effects,
    ) -> Option<u64> {
        let has_writes = self.newest_seq() > self.submitted_seq || members.is_some();
        let (persist, awaiting) = (core::mem::take(&mut self.open), core::mem::take(&mut self.awaiting_open));
        if has_writes {
            self.submitted_seq += 1;
            fx.push(Effect::Persist(Persist { seq: self.submitted_seq, level, members, ..persist }));
        } else if awaiting.replicas.is_empty() {
            return None;
        }
        let is_durable = !has_writes && self.submitted.is_empty();
        self.submitted.push_back(AwaitingSync { seq: self.submitted_seq, since_us: now, ..awaiting });
        (is_durable || bug.is(Bug::ReplyBeforeDurable)).then_some(self.submitted_seq)
    }

    /// Notes that all writes up to `seq` are durable. Notifies the replicas of the oldest turn
    /// that has waited for them, and returns its messages. The caller repeats this until `None`.
    pub(super) fn confirm(&mut self, seq: u64, shards: &mut LocalShards) -> Option<Vec<RaftMessage>> {
        self.durable_seq = self.durable_seq.max(seq);
        self.submitted.front().filter(|oldest| oldest.seq <= seq)?;
        let oldest = self.submitted.pop_front()?;
        for (id, incarnation, number) in oldest.replicas {
            if let Some(shard) = shards.wake_replica(id, incarnation) {
                shard.persisted(number);
            }
        }
        Some(oldest.messages)
    }

    pub(super) fn is_durable(&self, seq: u64) -> bool {
        seq <= self.durable_seq
    }

    /// Returns the time at which an unfinished write began.
    pub(super) fn start_of(&self, seq: u64) -> Option<u64> {
        self.submitted.iter().find(|awaiting| awaiting.seq == seq).map(|awaiting| awaiting.since_us)
    }

    /// Returns the time at which the oldest unfinished write began.
    pub(super) fn oldest_start(&self) -> Option<u64> {
        self.submitted.front().map(|awaiting| awaiting.since_us)
    }
}
