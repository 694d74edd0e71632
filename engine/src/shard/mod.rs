//! One replica of a shard on this node. It combines consensus (Raft), the replicated state, and the
//! requests that are in progress.
//!
//! The leader of a shard accepts requests, collects the writes of a turn (one round of the engine)
//! into log entries, and answers reads. Every replica applies committed entries. Replies leave as
//! `ShardOutput`, which names the connection of the client. The router delivers them.
//!
//! Invariants:
//! - The leader accepts a request only in the term that is named in its `Forward` (the message that
//!   contains the request). A request that is rejected here was never proposed. After a rejection,
//!   the leader also rejects the requests that the connection sent before it got the rejection
//!   (they have the same `Forward::run`). So no request overtakes a rejected one.
//! - The reply to a write is sent when its log entry is applied. The leader replies to the
//!   connections of all nodes. Every other replica also replies, but only to the connections of its
//!   own node. So a client on such a node gets its reply even if the leader fails.
//! - Entries that were in the log when the node started cause no replies. The connections of this
//!   node ended with the restart. Clients of other nodes have got their replies from other
//!   replicas, or learn that the outcome is unknown.
//! - An entry can cause messages to subscribers and lines for the node's log output. Only the
//!   leader that proposed the entry sends them, so none is sent twice.
//! - Reads are linearizable: the state from which a read is answered contains every write that was
//!   committed when the read arrived.

mod admission;
mod apply;
mod checkpoints;
mod eviction;
mod footprint;
mod getv_fill;
mod invalidation;
mod load;
mod message_files;
mod metrics;
mod proposals;
mod reads;
pub mod replay;
mod replica_changes;
mod shortage;
mod snapshot_transfer;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{ConnId, Index, NodeId, Replica, SessionId, ShardId, Term};
use quorate_protocol::members::MemberList;
use quorate_protocol::peer::{Answer, Principal, Push, RaftMessage, Response, Work};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Wire;

use crate::consensus::{Consensus, Role, SNAPSHOT, Setup};
use crate::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::TICK;
use crate::journal::{COMMANDS, Configuration, Entry, File, HardState, Meta, RESET, ReplicaRecord, Standing};
use crate::shard_time::ShardClock;
use crate::state::State;
use crate::state::command_batch::{Batch, Logged};
use crate::state::outcome::Requester;
use crate::state::queues::FileNumber;
use checkpoints::Checkpoints;
use eviction::Eviction;
pub(crate) use eviction::MemoryLimit;
use footprint::Footprint;
use getv_fill::Fills;
use invalidation::Invalidations;
pub(crate) use load::LoadError;
use load::{check_entry, load_snapshot};
use message_files::MessageFiles;
pub(crate) use metrics::ShardCounters;
use proposals::{Admitted, Proposal, Proposals, split_for_entry};
pub(crate) use shortage::ShardResources;
pub use shortage::Shortage;
use snapshot_transfer::SnapshotTransfer;
pub(crate) use snapshot_transfer::{PIECE, SnapshotReport, gone};

/// If the other replicas do not confirm within this time, in microseconds, that this node still
/// leads, the leader asks them again. It needs this confirmation before it answers reads, unless it
/// has a lease.
const READ_RETRY: u64 = 5 * TICK;
/// The leader writes its wall clock to the log, so that all replicas use the same clock for
/// absolute deadlines. It writes the clock again if the logged value is wrong by more than this, in
/// milliseconds.
const CLOCK_TOLERANCE_MS: u64 = 10;
/// Commands are collected while this number of earlier ones is being written to the disk. With
/// fewer commands, a short latency is more important: a client may wait for another one, for
/// example for its lock.
const COLLECTED_BEHIND: usize = 8;
/// Every logged command names a connection. When a leader logs its wall clock, it uses this
/// connection number, which no client has.
const INTERNAL_CONNECTION: u64 = u64::MAX - 2;

/// Output of a shard: a reply, a push message, or a line for the server's log output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ShardOutput {
    /// A reply to a request. The router of the node `answer.conn.node` passes it to the client.
    Answer(Answer),
    /// A message for a client that is not a reply.
    Push(ConnId, Push),
    /// A line for the log output of this node's server.
    Notice(String),
}

struct Read {
    asker: Requester,
    sending: u32,
    /// If the node that sent this read wants to cache the value: the number of its cache lease, or
    /// a request for such a lease. Otherwise 0. See `ForwardedRequest::line`.
    line: u64,
    work: Work,
}

struct Round {
    asked: u64,
    reads: Vec<Read>,
}

/// The settings with which a replica is created or loaded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplicaConfig {
    /// Seed of the pseudo-random election timeouts. The same seed gives the same timeouts.
    pub seed: u64,
    pub shard: ShardId,
    /// The place of this replica in the order in which replicas campaign. The first one has rank 0.
    pub rank: usize,
    /// The queue messages of the shard may use this much memory, in bytes. Above that, they move to
    /// a file.
    pub message_memory: usize,
    pub memory_limit: MemoryLimit,
    /// The shard keeps about this many bytes of applied log entries in memory. Older entries are
    /// read from the journal if a follower needs them.
    pub log_memory: usize,
    /// The maximum number of commands in progress in the shard. Further commands get `-BUSY`.
    pub in_flight_max: usize,
    /// If true, a majority confirms each read, even during the leader lease.
    pub quorum_reads: bool,
    pub bug: ActiveBug,
}

impl ReplicaConfig {
    /// Enables the deliberate bug that a test has chosen, if any, in a new or loaded state.
    fn configure(&self, mut state: State) -> State {
        state.set_bug(self.bug);
        state
    }
}

/// A replica as loaded from the data directory.
#[derive(Debug)]
pub(crate) struct LoadedReplica {
    /// The record of the replica in the manifest (term, vote, configuration, snapshot).
    pub row: ReplicaRecord,
    /// The bytes of the replica's snapshot file, mapped into memory if possible. Empty without a
    /// snapshot.
    pub snapshot: Bytes,
    /// The replica's files with queue messages, mapped into memory.
    pub messages: BTreeMap<FileNumber, Bytes>,
    /// The log entries after the snapshot.
    pub entries: Vec<Entry>,
}

/// What the replica has to store and to send after it has applied entries.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Raft messages that can be sent at once.
    pub messages: Vec<RaftMessage>,
    /// Raft messages that may be sent only when `row` and `entries` are durable.
    pub after_persist: Vec<RaftMessage>,
    /// The record of the replica (term, vote, configuration and snapshot), if it has changed.
    pub row: Option<ReplicaRecord>,
    /// Files that are not needed any more when `row` is on stable storage.
    pub unneeded: Vec<File>,
    /// Entries to write to the journal.
    pub entries: Vec<Entry>,
    /// When `row` and `entries` are durable, the engine calls `Shard::persisted` with this number.
    /// 0 if no call is needed.
    pub number: u64,
    /// The size of the entries that were applied, in bytes. A turn stops applying entries when the
    /// total reaches `APPLY_BYTES`.
    pub applied_bytes: usize,
    /// True if a snapshot of another node replaced the state. This replica then skipped log
    /// entries, and does not know the replies to the requests in them.
    pub skipped: bool,
}

/// One replica of a shard.
pub(crate) struct Shard {
    id: ShardId,
    config: ReplicaConfig,
    me: NodeId,
    consensus: Consensus,
    state: State,
    /// The replica record that is on the disk, or that the next `Progress` will write there.
    row: ReplicaRecord,
    /// True if `row` differs from the record on the disk, so that the next `Progress` must contain
    /// it.
    changed: bool,
    /// After a snapshot was installed: the journal must drop the former log of this replica, and
    /// start a new one after this index and term.
    reset: Option<(Index, Term)>,
    transfer: SnapshotTransfer,
    /// If log entries are being read from the journal for a follower: the index of the first one.
    reading_log: Option<Index>,
    /// True if messages to subscribers on other nodes may have been lost, because a link was down.
    may_have_lost_pushes: bool,
    message_files: MessageFiles,
    /// Files that the server must map into memory (`Effect::Map`).
    wanted_maps: Vec<File>,
    applied: Index,
    applied_term: Term,
    checkpoints: Checkpoints,
    /// The last index that was in the journal when the node started. Entries up to this index cause
    /// no replies, because the connections of their clients no longer exist.
    replayed: Index,
    /// Shard time of the last applied entry, in milliseconds.
    time: u64,
    /// The clock of shard time. Only the leader has it, so it is `None` on all other nodes.
    clock: Option<ShardClock>,
    /// The difference between the wall clock and the monotonic clock `now`, in milliseconds.
    /// `None` while the node cannot check its wall clock.
    wall_offset_ms: Option<i64>,
    /// The wall clock time at which shard time was 0, as this leader has logged it last
    /// (`Work::SetClock`).
    logged_clock: Option<i64>,
    /// If a read had to wait until a certain log index is applied: that index. Later reads wait for
    /// it too, so that they do not overtake the earlier one.
    read_floor: Index,
    /// Time at which this node became the leader.
    led_since: u64,
    /// The index of the last entry without commands. The leader proposes such an entry so that the
    /// replicas remove expired locks, keys and leases.
    expiration_index: Index,
    /// True if a LOCK that must wait is not delayed any longer: a tick has come, or a lease or a
    /// key expires.
    ends_delay: bool,
    /// The end of the leader lease: no other node can become leader before this time. 0 without a
    /// lease.
    lease: u64,
    /// The term to which `clock` and the requests below belong.
    term: Term,
    proposals: Proposals,
    invalidations: Invalidations,
    eviction: Eviction,
    counters: ShardCounters,
    fills: Fills,
    resources: ShardResources,
    footprint: Footprint,
    /// True if `state` lacks its data, which a fetched snapshot will replace (`drop_state`).
    is_state_dropped: bool,
    /// True if an entry was committed while the state was dropped.
    misses_state: bool,
    reads: Vec<Read>,
    rounds: BTreeMap<u64, Round>,
    ready_reads: BTreeMap<Index, Vec<Read>>,
    /// The number of bytes that reads with short replies, such as BITCOUNT, have read in this turn.
    examined_bytes: usize,
    next_context: u64,
    /// For each connection (node and number) with a rejected request: the count of rejections
    /// (`Forward::run`) that came with this request. Requests with the same or a lower count are
    /// rejected too, because the client sent them before it knew of the rejection. So none of them
    /// takes effect before the rejected one is sent again.
    refused: BTreeMap<(NodeId, u64), u64>,
    outputs: Vec<ShardOutput>,
    deferred: DeferredDrop,
}

impl Shard {
    /// Creates a replica from the data that the node had stored before it stopped.
    ///
    /// # Errors
    /// If a message file is damaged, or this release cannot decode the snapshot or an entry.
    pub(crate) fn recovered(
        now: u64,
        replica_config: ReplicaConfig,
        found: LoadedReplica,
        meta: &Meta,
    ) -> Result<Self, LoadError> {
        let LoadedReplica { row, snapshot, messages, entries } = found;
        entries.iter().try_for_each(check_entry)?;
        let has_snapshot = row.snapshot.0 > 0;
        let at = (replica_config.shard, row.snapshot.0);
        let loaded = has_snapshot.then(|| load_snapshot(at, &snapshot, &messages, meta)).transpose()?;
        let setup = Setup {
            seed: replica_config.seed,
            me: Replica { node: meta.node, incarnation: row.incarnation },
            shard: replica_config.shard,
            rank: replica_config.rank,
            hard: row.hard,
            conf: row.conf.clone(),
            snapshot: row.snapshot,
            snapshot_conf: loaded.as_ref().map(|(header, _)| header.conf.clone()).unwrap_or_default(),
            entries,
            log_memory: replica_config.log_memory,
            newborn: false,
        };
        let replayed = setup.entries.last().map_or(row.snapshot.0, |entry| entry.index);
        let has_entries = !setup.entries.is_empty();
        let mut this = Self::new(now, replica_config, setup, row.clone(), meta);
        if let Some((header, state)) = loaded {
            (this.applied, this.applied_term, this.time) = (header.index, header.term, header.time);
            this.transfer.found(snapshot.len() as u64, &header);
            this.state = replica_config.configure(state);
        }
        this.message_files.found(&messages, &this.state);
        this.measure();
        this.replayed = replayed;
        this.transfer.has_entries(has_entries);
        this.changed = false;
        Ok(this)
    }

    /// Creates a replica without data, either in a new cluster or because the leader adds this node
    /// to the shard.
    #[must_use]
    pub(crate) fn newborn(
        now: u64,
        replica_config: ReplicaConfig,
        incarnation: u32,
        hard: HardState,
        conf: Configuration,
        meta: &Meta,
    ) -> Self {
        let setup = Setup {
            seed: replica_config.seed,
            me: Replica { node: meta.node, incarnation },
            shard: replica_config.shard,
            rank: replica_config.rank,
            hard,
            conf: conf.clone(),
            snapshot: (0, 0),
            snapshot_conf: Configuration::default(),
            entries: Vec::new(),
            log_memory: replica_config.log_memory,
            newborn: true,
        };
        let row = ReplicaRecord { hard, incarnation, standing: Standing::Whole, conf, snapshot: (0, 0) };
        let mut this = Self::new(now, replica_config, setup, row, meta);
        this.reset = (incarnation > 0).then_some((0, 0));
        this
    }

    fn new(now: u64, config: ReplicaConfig, setup: Setup, row: ReplicaRecord, meta: &Meta) -> Self {
        let mut consensus = Consensus::new(now, setup);
        consensus.set_bug(config.bug);
        Self {
            id: config.shard,
            config,
            me: meta.node,
            state: config.configure(State::new(config.shard, meta)),
            replayed: 0,
            consensus,
            row,
            changed: true,
            reset: None,
            transfer: SnapshotTransfer::default(),
            reading_log: None,
            may_have_lost_pushes: false,
            message_files: MessageFiles::default(),
            wanted_maps: Vec::new(),
            applied: 0,
            applied_term: 0,
            checkpoints: Checkpoints::default(),
            time: 0,
            clock: None,
            wall_offset_ms: None,
            logged_clock: None,
            read_floor: 0,
            led_since: 0,
            expiration_index: 0,
            ends_delay: false,
            lease: 0,
            term: 0,
            proposals: Proposals::default(),
            invalidations: Invalidations::default(),
            eviction: Eviction::new(config.memory_limit),
            counters: ShardCounters::default(),
            fills: Fills::default(),
            resources: ShardResources::unlimited(meta.node),
            footprint: Footprint::default(),
            is_state_dropped: false,
            misses_state: false,
            reads: Vec::new(),
            rounds: BTreeMap::new(),
            ready_reads: BTreeMap::new(),
            examined_bytes: 0,
            next_context: 1,
            refused: BTreeMap::new(),
            outputs: Vec::new(),
            deferred: DeferredDrop::default(),
        }
    }

    #[must_use]
    pub(crate) fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Returns the index of the last applied entry.
    #[must_use]
    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    /// Returns the term of the last applied entry.
    #[must_use]
    pub(crate) fn applied_term(&self) -> Term {
        self.applied_term
    }

    /// Returns true if this replica sends replies when it applies the next entries. After a
    /// restart, it sends none for entries that were in the log already, because the connections of
    /// their clients no longer exist.
    #[must_use]
    pub(crate) fn tells(&self) -> bool {
        self.applied >= self.replayed
    }

    /// Returns the digest (a hash) of the applied state. Replicas with the same applied index must
    /// have the same digest.
    #[must_use]
    pub(crate) fn digest(&self) -> u64 {
        self.state.digest()
    }

    /// Returns the feature level of the newest entry in the log, which may not be applied yet.
    #[must_use]
    pub(crate) fn log_level(&self) -> FeatureLevel {
        self.consensus.data_after(self.applied).find_map(Batch::level_of).unwrap_or(self.state.level())
    }

    /// Returns the feature level of the applied state.
    #[must_use]
    pub(crate) fn level(&self) -> FeatureLevel {
        self.state.level()
    }

    /// Returns the level that a member has reported. Only shard 0 has it.
    #[must_use]
    pub(crate) fn reported_level(&self, node: NodeId) -> Option<FeatureLevel> {
        self.state.membership()?.reported_level(node)
    }

    /// Returns the list of cluster members if it may have changed since the last call. Only shard 0
    /// has it.
    pub(crate) fn take_members(&mut self) -> Option<MemberList> {
        self.state.membership_mut()?.take_list(self.applied)
    }

    /// Returns true if this message would make the replica write data of clients to the disk. A
    /// node with a full disk may ignore such messages.
    #[must_use]
    pub(crate) fn would_write(&self, message: &RaftMessage) -> bool {
        message.kind == SNAPSHOT
            || message.entries.iter().any(|entry| entry.kind == COMMANDS && !entry.data.is_empty())
    }

    /// Removes and returns the replies, the push messages, and the lines for the server's log
    /// output.
    pub(crate) fn take_outputs(&mut self) -> Vec<ShardOutput> {
        core::mem::take(&mut self.outputs)
    }

    /// Processes a tick of the timers. If `beat` is set, a leader sends heartbeats in this tick.
    pub(crate) fn tick(&mut self, now: u64, beat: bool) {
        self.ends_delay = true;
        self.consensus.tick(now, beat);
        self.retry_reads(now);
        self.tick_directory(now);
        self.tick_fills(now);
        self.watch_transfers(now);
        self.measure();
    }

    /// Processes a Raft message of another replica. The offer of a snapshot is handled here,
    /// because the snapshot must be fetched first. All other messages go to consensus.
    pub(crate) fn receive(&mut self, now: u64, message: RaftMessage, meta: &Meta) {
        if message.kind == SNAPSHOT {
            self.receive_offer(now, message, meta);
        } else {
            self.consensus.receive(now, message);
        }
    }

    /// Returns the first log entry that must be read from the journal, because a follower needs it.
    /// `None` if there is no such entry, or if the server is already reading entries.
    pub(crate) fn take_missing_entry(&mut self) -> Option<Index> {
        if self.reading_log.is_none() {
            self.reading_log = self.consensus.missing_entry();
            return self.reading_log;
        }
        None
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

    /// On the leader: proposes the commands that have arrived in this turn, and answers the reads.
    /// Without a leader lease, the reads must wait until other replicas have confirmed that this
    /// node still leads. `cluster_level` is the feature level for new entries. While it is unknown,
    /// the commands stay queued.
    pub(crate) fn flush(&mut self, now: u64, cluster_level: Option<FeatureLevel>) {
        self.update_role(now);
        self.renew_lease(now);
        self.continue_transfer(now);
        let Some(mut clock) = self.clock else { return };
        if self.consensus.is_transferring() {
            // During a transfer of leadership, the commands stay queued. If the transfer fails,
            // this leader proposes them later. If it succeeds, this node rejects them, and the
            // nodes that forwarded them send them to the next leader.
            return;
        }
        if core::mem::take(&mut self.may_have_lost_pushes) && self.state.queues.has_subscriptions() {
            // All replicas must learn this, so it is an entry: the one without data.
            self.consensus.propose(Vec::new());
        }
        self.answer_reads(now);
        self.continue_ready(now);
        self.evict_for_waiting(now);
        let Some(cluster_level) = cluster_level else { return };
        let log_level = self.log_level();
        let level = cluster_level.max(log_level);
        let is_due = clock.is_due(now, self.state.next_deadline());
        self.ends_delay = self.proposals.has_waiting() && (self.ends_delay || is_due);
        self.log_clock(&clock);
        // A shard without commands needs an entry to reach a new level.
        let due = level > log_level || self.has_expired_rest() || (!self.proposals.has_waiting() && is_due);
        if due || self.can_propose() {
            let stamp = clock.stamp(now);
            self.clock = Some(clock);
            if due {
                // This entry contains no commands, only the time. It may remove more expired locks,
                // keys and leases than an entry with commands.
                self.propose_entry(now, Batch::begin(level, stamp, 0), &[]);
                self.expiration_index = self.consensus.last_index();
            }
            if self.can_propose() {
                self.propose(now, level, stamp);
            }
        }
        self.ask_read_round(now);
    }

    /// Sets the difference between the wall clock and the monotonic clock `now`, in milliseconds. A
    /// change by 1 ms is ignored, because it is a rounding error.
    pub(crate) fn set_wall(&mut self, wall: Option<i64>) {
        if wall.zip(self.wall_offset_ms).is_none_or(|(new, old)| new.abs_diff(old) > 1) {
            self.wall_offset_ms = wall;
        }
    }

    /// Adds a command to the log with the wall clock time at which shard time was 0. With it, all
    /// replicas can convert absolute deadlines to shard time. This is necessary when the difference
    /// between wall clock and shard time has changed: because the shard had no leader for a while,
    /// or because an operator set the clock. The command is not added if the shard has no other
    /// commands to log and no absolute deadlines.
    fn log_clock(&mut self, clock: &ShardClock) {
        let Some(wall_offset_ms) = self.wall_offset_ms else { return };
        let unix_ms = wall_offset_ms.saturating_add(clock.origin());
        let has_moved = self.logged_clock.is_none_or(|logged| logged.abs_diff(unix_ms) > CLOCK_TOLERANCE_MS);
        if has_moved && (self.can_propose() || self.state.has_absolute_deadlines()) {
            let conn = ConnId { node: self.me, session: SessionId(0), counter: INTERNAL_CONNECTION };
            let asker = Requester { conn, request: 0, client: None };
            let principal = Principal::Node(self.me);
            let logged = Logged { asker, principal, work: Work::SetClock(unix_ms) };
            self.proposals.push(Admitted { sending: 0, logged, growth: 0, weight: 0 });
            self.logged_clock = Some(unix_ms);
        }
    }

    /// Returns true if commands can be proposed now. While this node writes many commands to its
    /// disk, further ones are collected for the next entry. They would have to wait for the disk
    /// anyway, and all nodes have less work with one entry than with many.
    ///
    /// For the same reason, a LOCK that must wait for the present holder is written together with
    /// the next command, for example the UNLOCK of this holder, or else at the next tick.
    fn can_propose(&self) -> bool {
        self.proposals.has_next()
            && (!self.is_busy() || self.consensus.is_synced())
            && (self.ends_delay || !self.proposals.must_all_wait(&self.state.locks))
    }

    /// Returns true if so many commands are in flight that batches matter more than latency.
    #[must_use]
    pub(crate) fn is_busy(&self) -> bool {
        self.proposals.in_flight() >= COLLECTED_BEHIND
    }

    fn propose(&mut self, now: u64, level: FeatureLevel, stamp: u64) {
        self.ends_delay = false;
        let commands = self.proposals.take_next();
        if self.config.bug.is(Bug::FalseTryAgain) && self.consensus.last_index().is_multiple_of(7) {
            for Admitted { sending, logged: Logged { asker, .. }, .. } in &commands {
                let reply = Reply::error(Code::TryAgain, "a deliberate bug");
                self.reject(asker.conn, asker.request, *sending, Response::Reply(reply));
            }
        }
        let mut rest = commands.as_slice();
        while !rest.is_empty() {
            let (commands, bytes);
            (commands, rest, bytes) = split_for_entry(rest);
            let mut entry = Batch::begin(level, stamp, bytes);
            commands.iter().for_each(|command| command.logged.put(&mut entry));
            self.propose_entry(now, entry, commands);
        }
    }

    fn propose_entry(&mut self, now: u64, mut entry: Vec<u8>, commands: &[Admitted]) {
        let (count, bytes) = (commands.len(), entry.len());
        Batch::finish(&mut entry, u32::try_from(count).expect("ENTRY_TARGET bounds the commands"));
        let weight: usize = commands.iter().map(|command| command.weight).sum();
        self.proposals.proposed(Proposal {
            index: self.consensus.propose(entry),
            proposed_at: now,
            commands: count,
            bytes,
            weight: weight.max(bytes),
            heavy_weight: commands.iter().map(Admitted::heavy_weight).sum(),
            growth: commands.iter().map(|command| command.growth).sum(),
        });
    }

    /// Returns true if expired locks, keys or leases are left. An entry removes only a limited
    /// number of them. So the leader proposes another entry, but only after the previous one was
    /// applied.
    fn has_expired_rest(&self) -> bool {
        let has_rest = || self.state.next_deadline().is_some_and(|deadline| deadline <= self.time);
        self.clock.is_some() && self.applied >= self.expiration_index && has_rest()
    }

    /// Returns true if `flush` or `progress` has something to do.
    #[must_use]
    pub(crate) fn has_work(&self) -> bool {
        self.changed
            || self.consensus.has_progress()
            || self.can_propose()
            || !self.reads.is_empty()
            || self.invalidations.has_ready(&self.proposals)
            || self.has_expired_rest()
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
        let has_something = ready.is_some() || self.changed;
        if let Some(ready) = ready {
            self.changed |= ready.row;
            if let Some(at) = ready.installed {
                self.take_installed(at);
                progress.skipped = true;
            }
            self.rounds_answered(ready.reads);
            for entry in ready.committed {
                self.apply(now, entry, &is_unanswered);
            }
            self.renew_lease(now);
            self.answer_reads(now);
            progress.messages = ready.messages;
            progress.after_persist = ready.after_persist;
            progress.entries = ready.entries;
            progress.number = ready.number;
            progress.applied_bytes = ready.committed_bytes;
        }
        if core::mem::take(&mut self.changed) {
            self.row.hard = self.consensus.hard();
            self.row.conf.clone_from(self.consensus.conf());
            progress.row = Some(self.row.clone());
            progress.unneeded = self.take_unneeded_files();
        }
        if let Some((index, term)) = self.reset.take() {
            let reset = Entry { shard: self.id, term, index, kind: RESET, data: Bytes::new() };
            progress.entries.insert(0, reset);
        }
        has_something.then_some(progress)
    }

    /// If this replica has become leader or has lost leadership, resets the data that belongs to
    /// one term of a leader.
    fn update_role(&mut self, now: u64) {
        let (leads, term) = (self.consensus.leads(), self.consensus.term());
        if self.clock.is_some() == leads && (!leads || self.term == term) {
            return;
        }
        self.end_term();
        self.term = term;
        if leads {
            self.led_since = now;
            self.logged_clock = None;
            self.counters.led += 1;
            self.expiration_index = 0;
            // Shard time must continue after the highest time in the log, including entries that
            // are not applied yet. That is the time of the newest entry.
            let in_log = self.consensus.data_after(self.applied).find_map(Batch::stamp_of);
            self.clock = Some(ShardClock::new(now, self.time.max(in_log.unwrap_or(0))));
            self.begin_directory();
        }
    }

    fn end_term(&mut self) {
        self.reject_waiting();
        self.end_fills();
        (self.clock, self.lease, self.read_floor) = (None, 0, 0);
        self.refused.clear();
        let waiting = self.proposals.give_up();
        let rounds = core::mem::take(&mut self.rounds).into_values().flat_map(|round| round.reads);
        let ready = core::mem::take(&mut self.ready_reads).into_values().flatten();
        let reads = core::mem::take(&mut self.reads).into_iter().chain(rounds).chain(ready);
        let given_up: Vec<_> = waiting.chain(reads.map(|read| (read.sending, read.asker))).collect();
        for (sending, asker) in given_up {
            self.reject(asker.conn, asker.request, sending, Response::Moved);
        }
    }

    /// Returns the term in which this node leads the shard. `None` if it does not lead.
    #[must_use]
    pub(crate) fn leading(&self) -> Option<Term> {
        self.clock.is_some().then_some(self.term)
    }

    /// Returns the role of this replica, for status reports. A follower that does not vote is
    /// reported as a learner.
    #[must_use]
    pub(crate) fn role(&self) -> Role {
        match self.consensus.role() {
            Role::Follower if !self.consensus.counts() => Role::Learner,
            role => role,
        }
    }
}
