//! One replica of a shard on this node. It connects Raft, the replicated state, and the files.
//!
//! - `leader/` accepts requests, collects the writes of a turn into log entries, and answers reads.
//! - `apply.rs` applies committed entries on every replica, and sends the replies to writes.
//! - `cold_messages.rs` lets an entry wait until its messages are loaded from their files.
//! - `snapshots.rs` drives the parts that write, send and fetch snapshots and message files.
//! - `replica_changes.rs` moves the replicas and the leadership to other nodes.
//!
//! Invariants:
//! - A request is accepted only in the term that its `Forward` names.
//! - A replica that has dropped its state applies no entry until it has installed a snapshot.

mod applied_state;
mod apply;
mod backup_piece;
mod checkpoints;
mod cold_messages;
mod config;
mod dropped_state;
mod fetched_messages;
mod file_queue;
mod footprint;
mod leader;
mod load;
mod log_size;
mod message_files;
mod metrics;
mod newest_snapshot;
mod output;
mod record;
pub mod replay;
mod replica_changes;
mod snapshot_fetcher;
mod snapshot_writer;
mod snapshots;
mod status;
mod waits;

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::cache::CacheMessage;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Index, NodeId, Replica, Term};
use quorate_protocol::members::MemberList;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Forward, RaftMessage, Response};
use quorate_protocol::reply::Reply;

use crate::capacity::usage::ShardResources;
use crate::collections::deferred_drop::DeferredDrop;
use crate::consensus::{Consensus, SNAPSHOT, Setup};
use crate::journal::{Configuration, Entry, File, HardState, Meta, RESET, ReplicaRecord, Standing};
use crate::shard_time::ClockRange;
use crate::state::State;
use crate::state::command_batch::BatchReader;
use crate::state::outcome::Requester;
use crate::timing::Timing;
use crate::turn_budget::TurnBudget;
use applied_state::AppliedState;
use apply::Applier;
pub(crate) use backup_piece::BackupPiece;
use checkpoints::Checkpoints;
pub(crate) use config::ReplicaConfig;
use file_queue::FileQueue;
use footprint::Footprint;
pub(crate) use leader::ReachedNodes;
use leader::{Context, Leader};
pub(crate) use load::{LoadError, LoadedReplica};
use load::{check_entry, copy_newest, load_snapshot};
pub(crate) use log_size::LogSize;
use message_files::MessageFiles;
use metrics::ShardCounters;
pub use metrics::WriteWait;
use newest_snapshot::NewestSnapshot;
pub(crate) use newest_snapshot::SnapshotReport;
use output::PendingOutput;
pub(crate) use output::ShardOutput;
use record::TrackedReplicaRecord;
pub(crate) use snapshot_fetcher::snapshot_gone;
use snapshot_fetcher::{FetchedSnapshot, SnapshotFetcher, Storage};
use snapshot_writer::SnapshotWriter;
use waits::{ColdMessages, DroppedState};

/// What the replica has to store and to send after it has applied entries.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Raft messages that can be sent at once.
    pub messages: Vec<RaftMessage>,
    /// Raft messages that may be sent only when `record` and `entries` are durable.
    pub after_persist: Vec<RaftMessage>,
    /// The record of the replica (term, vote, configuration and snapshot), if it has changed.
    pub record: Option<ReplicaRecord>,
    /// With `record`: see `Persist::kept_after`.
    pub kept_after: Option<Index>,
    /// Files that are not needed any more when `record` is on stable storage.
    pub unneeded: Vec<File>,
    /// Entries to write to the journal.
    pub entries: Vec<Entry>,
    /// When `record` and `entries` are durable, the engine calls `Shard::persisted` with this
    /// number. 0 if no call is needed.
    pub number: u64,
    /// A turn stops applying entries when the total of these bytes reaches `APPLY_BYTES`.
    pub applied_bytes: usize,
    /// True if a snapshot of another node replaced the state. This replica then skipped log
    /// entries, and does not know the replies to the requests in them.
    pub skipped: bool,
}

pub(crate) struct Shard {
    config: ReplicaConfig,
    consensus: Consensus,
    leader: Option<Leader>,
    /// The last term in which this replica has led.
    led_term: Option<Term>,

    applied: AppliedState,
    dropped: Option<DroppedState>,
    /// The last index that was in the journal when the node started.
    replayed: Index,
    is_replay_paused: bool,
    checkpoints: Checkpoints,
    footprint: Footprint,

    record: TrackedReplicaRecord,
    newest: NewestSnapshot,
    writer: SnapshotWriter,
    fetcher: SnapshotFetcher,
    message_files: MessageFiles,
    cold: ColdMessages,
    file_queue: FileQueue,
    /// If log entries are being read from the journal for a follower: the index of the first one.
    reading_log: Option<Index>,

    resources: ShardResources,
    /// The wall clock minus the monotonic clock. `None` while the node cannot check its wall clock.
    wall_offset_ms: Option<i64>,
    /// True if messages to subscribers on other nodes may have been lost, because a link was down.
    may_have_lost_pushes: bool,
    /// The nodes whose links have no room for large replies.
    full_links: Vec<NodeId>,

    output: PendingOutput,
    counters: ShardCounters,
    deferred: DeferredDrop,
}

impl Shard {
    /// Creates a replica from the data that the node had stored before it stopped.
    ///
    /// # Errors
    /// If a message file is damaged, or this release cannot decode the snapshot or an entry.
    pub(crate) fn recovered(
        now: u64,
        config: ReplicaConfig,
        found: LoadedReplica,
        meta: &Meta,
    ) -> Result<Self, LoadError> {
        let LoadedReplica { record, snapshot, messages, kept_terms, mut entries } = found;
        entries.iter().try_for_each(check_entry)?;
        copy_newest(&mut entries, config.log_memory);
        let index = record.snapshot.0;
        let loaded = (index > 0)
            .then(|| load_snapshot((config.shard, index), &snapshot, &messages, meta, config.load_counter))
            .transpose()?;
        let snapshot_conf = loaded.as_ref().map(|(header, _)| header.conf.clone()).unwrap_or_default();
        let last_entry = entries.last().map(|entry| entry.index);
        let setup =
            Setup { snapshot_conf, kept_terms, entries, is_new: false, ..setup_of(&config, &record, meta) };
        let mut this = Self::new(now, config, setup, TrackedReplicaRecord::stored(record), meta);
        if let Some((header, state)) = loaded {
            this.applied = AppliedState::of_snapshot(&header, state, config.bug);
        }
        this.replayed = last_entry.unwrap_or(index);
        this.newest.replace(
            snapshot.len() as u64,
            this.applied.time_ms,
            last_entry.map(|_| LogSize::default()),
        );
        this.message_files.found(&messages, &this.applied.state);
        this.footprint.measure(&mut this.applied, &this.message_files);
        Ok(this)
    }

    /// Creates a replica without data, either in a new cluster or because the leader adds this node
    /// to the shard.
    #[must_use]
    pub(crate) fn bootstrap(
        now: u64,
        config: ReplicaConfig,
        incarnation: u32,
        hard: HardState,
        conf: Configuration,
        meta: &Meta,
    ) -> Self {
        let record = ReplicaRecord { hard, incarnation, standing: Standing::Whole, conf, snapshot: (0, 0) };
        Self::new(now, config, setup_of(&config, &record, meta), TrackedReplicaRecord::unstored(record), meta)
    }

    fn new(now: u64, config: ReplicaConfig, setup: Setup, record: TrackedReplicaRecord, meta: &Meta) -> Self {
        let mut consensus = Consensus::new(now, setup);
        consensus.set_bug(config.bug);
        consensus.set_window_bytes(config.window_bytes);
        Self {
            config,
            consensus,
            leader: None,
            led_term: None,
            applied: AppliedState::before_first_entry(State::new(config.shard, meta), config.bug),
            dropped: None,
            replayed: 0,
            is_replay_paused: false,
            checkpoints: Checkpoints::default(),
            footprint: Footprint::default(),
            record,
            newest: NewestSnapshot::default(),
            writer: SnapshotWriter::default(),
            fetcher: SnapshotFetcher::new(config.shard),
            message_files: MessageFiles::new(&config),
            cold: ColdMessages::default(),
            file_queue: FileQueue::default(),
            reading_log: None,
            resources: ShardResources::unknown(meta.node, config.memory_limit),
            wall_offset_ms: None,
            may_have_lost_pushes: false,
            full_links: Vec::new(),
            output: PendingOutput::new(config.shard),
            counters: ShardCounters::default(),
            deferred: DeferredDrop::default(),
        }
    }

    /// Returns the leader with what it needs of the replica, if this replica leads.
    fn leader(&mut self, now: u64) -> Option<(&mut Leader, Context<'_>)> {
        let Self {
            leader, config, applied, resources, writer, consensus, output, counters, full_links, ..
        } = self;
        let is_writing_snapshot = writer.is_writing();
        let cx = Context {
            now,
            config,
            applied,
            resources,
            is_writing_snapshot,
            full_links,
            consensus,
            output,
            counters,
        };
        Some((leader.as_mut()?, cx))
    }

    fn fetcher(&mut self) -> (&mut SnapshotFetcher, Storage<'_>, &mut Consensus) {
        let Self { fetcher, file_queue: queue, message_files, deferred, consensus, .. } = self;
        (fetcher, Storage { queue, message_files, deferred }, consensus)
    }

    /// Accepts requests of a connection if this node leads in the term that `forward` names.
    /// Otherwise answers `Moved`, and the node that forwarded them sends them to the present
    /// leader.
    pub(crate) fn accept(&mut self, now: u64, forward: Forward) {
        let Forward { term, conn, rejection_epoch, requests, .. } = forward;
        if let Some((leader, mut cx)) = self.leader(now).filter(|(leader, _)| leader.term() == term) {
            for request in requests {
                leader.accept(&mut cx, conn, rejection_epoch, request);
            }
            return;
        }
        for request in requests {
            let requester = Requester { conn, request: request.request, client: request.client };
            self.output.reject(&requester, request.attempt, Response::Moved);
        }
    }

    /// Processes a Raft message. The offer of a snapshot reaches consensus only when the snapshot
    /// is fetched, or if this replica does not need it.
    pub(crate) fn receive(&mut self, now: u64, message: RaftMessage, meta: &Meta) {
        if !self.suits_dropped_state(now, &message) {
            return;
        }
        if message.kind != SNAPSHOT {
            return self.consensus.receive(now, message);
        }
        if message.to != self.consensus.me() || message.term < self.consensus.term() {
            return;
        }
        if message.index <= self.applied.index {
            return self.consensus.decline(now, message);
        }
        let (fetcher, mut storage, _) = self.fetcher();
        fetcher.receive_offer(now, message, meta, &mut storage);
    }

    /// Processes a cache message of a node, for example the answer to an invalidation.
    pub(crate) fn receive_cache_message(&mut self, now: u64, from: NodeId, message: CacheMessage) {
        if let Some(leader) = &mut self.leader {
            leader.renew_lease(now, &mut self.consensus, &self.applied);
            leader.receive_cache_message(now, from, message);
        }
    }

    /// Processes a tick of the timers. If `beat` is set, a leader sends heartbeats in this tick.
    pub(crate) fn tick(&mut self, now: u64, beat: bool, timing: Timing) {
        self.consensus.set_timing(timing);
        self.consensus.tick(now, beat);
        if let Some(leader) = &mut self.leader {
            leader.tick(now, &mut self.consensus, &self.applied, &mut self.output);
        }
        self.newest.tick(now, &mut self.consensus);
        let applied = self.applied.index;
        let (fetcher, mut storage, _) = self.fetcher();
        fetcher.tick(now, applied, timing, &mut storage);
        self.watch_dropped_state(now);
        self.footprint.measure(&mut self.applied, &self.message_files);
        let mut room = self.resources.compaction;
        if self.newest.is_ignored() {
            // A replica may wait for room, and a snapshot sends the deleted messages of its chunks.
            room.free_bytes = 0;
        }
        self.message_files.plan_compaction(self.footprint.files, room);
        self.age_pages(now);
        self.watch_activity(now);
    }

    fn watch_activity(&mut self, now: u64) {
        // A new leader has the present state only when it has applied an entry of its own term.
        let leader = self.leader.as_mut().filter(|leader| leader.term() == self.applied.term);
        let time_ms = leader.as_ref().map(|leader| leader.shard_time_ms(now));
        self.counters.update_activity(self.applied.state.take_activity(time_ms));
        if let Some(leader) = leader {
            leader.warn_of_long_waits(now, &self.applied, &mut self.output);
        }
    }

    /// Called when the link from a node is down, and when there is a new one.
    pub(crate) fn forget_node(&mut self, now: u64, node: NodeId) {
        if let Some(leader) = &mut self.leader {
            leader.forget_node(now, node, &self.applied, &mut self.output);
        }
        self.may_have_lost_pushes = true;
        self.output.break_pushes(self.applied.index);
    }

    /// Called in each tick, and before the first commands of a new leader.
    pub(crate) fn log_unreached(&mut self, now: u64, reached: &ReachedNodes) {
        if let Some((leader, cx)) = self.leader(now) {
            leader.log_unreached(&cx, reached);
        }
    }

    pub(crate) fn set_link_full(&mut self, node: NodeId, is_full: bool) {
        self.full_links.retain(|other| *other != node);
        self.full_links.extend(is_full.then_some(node));
    }

    pub(crate) fn extend_vote_lockout(&mut self, until_us: u64) {
        self.consensus.extend_vote_lockout(until_us);
    }

    pub(crate) fn set_resources(&mut self, resources: ShardResources) {
        self.consensus.set_free_memory(resources.memory.free_bytes);
        let had_room_for_log = core::mem::replace(&mut self.resources, resources).has_room_for_log;
        if had_room_for_log && !resources.has_room_for_log {
            self.compact();
        }
        if let Some(leader) = &mut self.leader {
            leader.set_resources(&resources);
        }
    }

    /// A change by 1 ms is ignored, because it is a rounding error.
    pub(crate) fn set_wall(&mut self, offset_ms: Option<i64>) {
        if offset_ms.zip(self.wall_offset_ms).is_none_or(|(new, old)| new.abs_diff(old) > 1) {
            self.wall_offset_ms = offset_ms;
        }
    }

    /// Gives a leader the result of `range`, if it needs a new one.
    pub(crate) fn compare_clocks(
        &mut self,
        range: impl FnOnce(NodeId, &Configuration) -> Option<ClockRange>,
    ) {
        if let Some(leader) = &mut self.leader {
            leader.compare_clocks(|| range(self.consensus.me().node, self.consensus.conf()));
        }
    }

    /// Returns the first log entry that must be read from the journal, because a follower needs it.
    /// `None` if there is no such entry, or if the server is already reading entries.
    pub(crate) fn take_missing_entry(&mut self) -> Option<Index> {
        if self.reading_log.is_some() {
            return None;
        }
        self.reading_log = self.consensus.missing_entry();
        self.reading_log
    }

    /// Processes entries that were read from the journal. `entries` is `None` if the journal no
    /// longer has them.
    pub(crate) fn log_read(&mut self, from: Index, entries: Option<&[Entry]>) {
        if self.reading_log == Some(from) {
            self.reading_log = None;
            self.consensus.entries_read(from, entries.unwrap_or_default());
        }
    }

    /// Called when the data of the `Progress` with this number is on stable storage.
    pub(crate) fn persisted(&mut self, number: u64) {
        self.consensus.persisted(number);
    }

    /// Returns true if `flush` or `progress` has something to do.
    #[must_use]
    pub(crate) fn has_work(&self) -> bool {
        self.record.is_changed()
            || self.consensus.has_progress()
            || self.leader.as_ref().is_some_and(|leader| leader.has_work(&self.consensus, &self.applied))
    }

    /// Called after `progress` has returned `None`. Returns true if `flush` need not follow.
    pub(crate) fn is_settled(&mut self, now: u64) -> bool {
        let may_have_lost_pushes = self.may_have_lost_pushes;
        self.leader(now).is_none_or(|(leader, cx)| !may_have_lost_pushes && leader.is_settled(&cx))
    }

    /// See `Engine::read_directly`.
    pub(crate) fn read_directly(&mut self, now: u64, op: &Op) -> Option<Reply> {
        let (leader, cx) = self.leader(now)?;
        leader.read_directly(&cx, op)
    }

    /// On the leader: proposes the commands that have arrived in this turn, and answers the reads.
    pub(crate) fn flush(&mut self, now: u64, cluster_level: Option<FeatureLevel>) {
        self.update_role(now);
        let Some(leader) = &mut self.leader else { return };
        leader.renew_lease(now, &mut self.consensus, &self.applied);
        leader.continue_transfer(now, &mut self.consensus);
        if self.consensus.is_transferring() {
            // The commands stay queued. If the transfer fails, this leader proposes them later.
            return;
        }
        if core::mem::take(&mut self.may_have_lost_pushes)
            && self.applied.state.queues.view().consumers.has_subscriptions()
        {
            // All replicas must learn this, so it is an entry: the one without data.
            self.consensus.propose(Vec::new());
        }
        let wall_offset_ms = self.wall_offset_ms;
        if let Some((leader, mut cx)) = self.leader(now) {
            leader.flush(&mut cx, cluster_level, wall_offset_ms);
        }
    }

    /// Applies committed entries and returns what must be stored and sent. `is_unanswered` says
    /// whether a request of this node still needs a reply.
    pub(crate) fn progress(
        &mut self,
        now: u64,
        is_unanswered: impl Fn(&Requester) -> bool,
    ) -> Option<Progress> {
        let ready = self.consensus.progress(now);
        self.update_role(now);
        let mut progress = Progress::default();
        if let Some(ready) = ready {
            if ready.is_record_changed {
                self.record.set_changed();
            }
            if let Some(at) = ready.installed {
                self.replace_state(at);
                progress.skipped = true;
            }
            let cold_bytes = self.apply_entries(now, ready.committed, &is_unanswered);
            if let Some((leader, mut cx)) = self.leader(now) {
                for (round, commit) in ready.reads {
                    leader.read_round_confirmed(round, commit);
                }
                // No response has come since `flush`, but the lease may begin with these entries.
                if !leader.has_lease(now) {
                    leader.renew_lease(now, cx.consensus, cx.applied);
                }
                leader.answer_reads(&mut cx);
            }
            progress.messages = ready.messages;
            progress.after_persist = ready.after_persist;
            progress.entries = ready.entries;
            progress.number = ready.number;
            progress.applied_bytes = ready.committed_bytes + cold_bytes;
        } else if !self.record.is_changed() {
            return None;
        }
        if let Some(record) = self.record.take_changed(&self.consensus) {
            progress.kept_after =
                Some(self.consensus.kept_after()).filter(|index| *index < record.snapshot.0);
            progress.record = Some(record);
            progress.unneeded = self.message_files.take_unneeded();
        }
        if let Some((index, term)) = self.record.take_log_reset() {
            let reset = Entry { shard: self.config.shard, term, index, kind: RESET, data: Bytes::new() };
            progress.entries.insert(0, reset);
        }
        Some(progress)
    }

    /// On the leader: continues the waiting reads that are due, as far as the budget allows.
    /// Returns true if `flush` must confirm some of them again.
    pub(crate) fn resume_waiting_reads(&mut self, now: u64, budget: &mut TurnBudget) -> bool {
        self.leader(now).is_some_and(|(leader, mut cx)| leader.resume_waiting_reads(&mut cx, budget))
    }

    fn apply(
        &mut self,
        now: u64,
        entry: Entry,
        batch: Option<BatchReader>,
        is_unanswered: &impl Fn(&Requester) -> bool,
    ) {
        if self.dropped.is_some() {
            return;
        }
        let earlier_ms = self.applied.time_ms;
        let mut applier = Applier {
            now,
            me: self.consensus.me().node,
            bug: self.config.bug,
            replayed: self.replayed,
            led_term: self.led_term,
            applied: &mut self.applied,
            leader: self.leader.as_mut(),
            output: &mut self.output,
        };
        applier.apply(entry, batch, is_unanswered);
        self.checkpoints.note(earlier_ms, &self.applied);
    }

    /// Called when Raft has installed the fetched snapshot.
    fn replace_state(&mut self, at: (Index, Term)) {
        let FetchedSnapshot { header, state, file_bytes } =
            self.fetcher.take_accepted().expect("Raft installs only a loaded snapshot");
        assert!((header.index, header.term) == at, "Raft installs the loaded snapshot");
        self.output.break_pushes(header.index);
        let installed = AppliedState::of_snapshot(&header, state, self.config.bug);
        core::mem::replace(&mut self.applied, installed).state.discard(&mut self.deferred);
        self.dropped = None;
        self.replayed = self.replayed.max(header.index);
        self.record.install_snapshot(at);
        self.newest.replace(file_bytes, header.time, None);
        self.footprint.forget_peak();
        self.message_files.install_snapshot(&self.applied.state);
        // The next entries may delete the data before a tick has seen it.
        self.footprint.measure(&mut self.applied, &self.message_files);
    }

    /// Makes `leader` follow Raft: it exists while this replica leads, and is new in each term.
    fn update_role(&mut self, now: u64) {
        let led_term = self.consensus.leads().then(|| self.consensus.term());
        if self.leader.as_ref().map(Leader::term) == led_term {
            return;
        }
        self.end_term();
        if led_term.is_some() {
            self.counters.led += 1;
            self.led_term = led_term;
            self.leader = Some(Leader::new(now, &self.config, &self.consensus, &self.applied));
        }
    }

    fn end_term(&mut self) {
        if let Some(leader) = self.leader.take() {
            leader.end(&mut self.output, &mut self.counters, &mut self.deferred);
        }
    }

    pub(crate) fn take_outputs(&mut self) -> Vec<ShardOutput> {
        self.output.take()
    }

    pub(crate) fn take_cache_messages(&mut self) -> Vec<(NodeId, CacheMessage)> {
        self.leader.as_mut().map(Leader::take_cache_messages).unwrap_or_default()
    }

    /// Returns the list of cluster members if it may have changed since the last call. Only shard 0
    /// has it.
    pub(crate) fn take_members(&mut self) -> Option<MemberList> {
        self.applied.state.membership_mut()?.take_list(self.applied.index)
    }

    /// Returns true if this turn stopped at a limit. The next turn must then start at once.
    #[must_use]
    pub(crate) fn has_deferred_work(&self) -> bool {
        self.leader.as_ref().is_some_and(Leader::is_over_budget)
    }

    /// Ends a turn, and moves the large objects that are no longer needed to `deferred`.
    pub(crate) fn end_turn(&mut self, deferred: &mut DeferredDrop) {
        if let Some(leader) = &mut self.leader {
            leader.end_turn(deferred);
        }
        self.count_cold_reads();
        self.applied.state.take_deferred_drops(&mut self.deferred);
        deferred.append(&mut self.deferred);
        deferred.append(self.consensus.deferred());
    }

    /// Called when this replica is being removed. Rejects all waiting requests, and returns the
    /// last outputs, which contain these rejections.
    pub(crate) fn give_up_all(&mut self) -> Vec<ShardOutput> {
        self.end_term();
        self.output.take()
    }

    /// Ends the replica and returns its record. Large data moves to `deferred`.
    #[must_use]
    pub(crate) fn into_record(mut self, deferred: &mut DeferredDrop) -> ReplicaRecord {
        let record = self.record.current(&self.consensus);
        self.fetcher.discard(deferred);
        self.applied.state.discard(deferred);
        deferred.append(&mut self.deferred);
        self.consensus.discard(deferred);
        record
    }
}

/// Returns the Raft setup of a new replica with this record.
fn setup_of(config: &ReplicaConfig, record: &ReplicaRecord, meta: &Meta) -> Setup {
    Setup {
        seed: config.seed,
        me: Replica { node: meta.node, incarnation: record.incarnation },
        shard: config.shard,
        rank: config.rank,
        hard: record.hard,
        conf: record.conf.clone(),
        snapshot: record.snapshot,
        snapshot_conf: Configuration::default(),
        kept_terms: Vec::new(),
        entries: Vec::new(),
        log_memory: config.log_memory,
        is_new: true,
    }
}
