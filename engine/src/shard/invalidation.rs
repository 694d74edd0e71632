//! Invalidation before a write: the leader proposes a write only when no other node caches the old
//! value.
//!
//! If the keys of a write are cached on other nodes, the leader tells these nodes to drop them, and
//! the write waits for their answers. Later requests of the same connection wait too; other
//! connections continue. This module also decides whether a node may cache the value in a reply.
//! This permission is a *grant*, and a cached key is a *line*.
//!
//! Invariants:
//! - Before a write is proposed, its keys are closed: from then on, no node is allowed to cache
//!   them. They are opened again when the write is applied. A write that waits for invalidations
//!   was never proposed.
//! - A heavy write waits here for its turn, too, if other heavy ones are in progress: see `heavy`.
//! - A turn of the engine continues at most `CONTINUED_PER_TURN_MAX` waiting requests, so that a
//!   long queue does not delay the node. Only the first waiting request of each connection is
//!   checked.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::cache::{CacheMessage, Grant};
use quorate_protocol::id::{NodeId, Replica};
use quorate_protocol::limits::CONTINUED_PER_TURN_MAX;
use quorate_protocol::peer::Response;
use quorate_protocol::reply::Reply;

use super::eviction::Fits;
use super::proposals::{Admitted, HEAVY_WEIGHT, Proposals, weight_of};
use super::{Read, Shard};
use crate::cache::directory::{Directory, WriteId};
use crate::deliberate_bugs::Bug;
use crate::shard_time::over_at;
use crate::state::command_batch::Logged;
use crate::state::outcome::Requester;

/// Identifies a connection of a client: its node, and its number on that node.
pub(super) type Conn = (NodeId, u64);

/// A request that the leader has accepted. It may have to wait before the leader processes it.
pub(super) enum Job {
    /// A request that the leader answers from its state, without a log entry.
    Read(Read),
    /// A request that the leader must write to the log.
    Write {
        /// How often the node of the client has sent this request. A rejection repeats this number,
        /// so that the node ignores a late rejection of an earlier attempt.
        sending: u32,
        logged: Logged,
        /// Before a node forwards a write of a single key, it drops the key from its own cache.
        /// This is the number of the permission to cache the key (the grant) that the node has
        /// given up. Otherwise 0.
        gave_up: u64,
    },
}

impl Job {
    fn weight(&self) -> usize {
        match self {
            Self::Read(_) => 0,
            Self::Write { logged, .. } => logged.work.weight(),
        }
    }
}

/// The reason why a waiting request is processed again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ContinueReason {
    /// The request waited until other nodes had dropped its keys from their caches, and now they
    /// have.
    Invalidated,
    /// The request waited for memory, and now there is enough.
    HasMemory,
    /// The request waited for memory, but no more keys can be evicted. It is rejected with -OOM.
    NoMemory,
    /// The request is a heavy write, and now it is its turn.
    HasRoom,
    /// The request only had to wait until the earlier requests of its connection were processed.
    /// Now it is processed like a new request.
    IsNextInOrder,
}

/// The requests that wait until other nodes have dropped cached keys, until there is memory, or for
/// the turn of a heavy write. Also contains the cache directory (which node caches which key).
#[derive(Default)]
pub(super) struct Invalidations {
    pub(super) directory: Directory,
    /// The writes that wait until other nodes have dropped the old value, each with its connection.
    held: BTreeMap<WriteId, Conn>,
    /// For each connection, its waiting requests in order. The first one waits until other nodes
    /// have dropped a cached key, until there is memory, or in `heavy`. The others wait only for
    /// the requests before them.
    queues: BTreeMap<Conn, VecDeque<Job>>,
    /// Connections whose first waiting request can continue, with the reason.
    ready: VecDeque<(Conn, ContinueReason)>,
    /// Connections whose first waiting request is a heavy write (`HEAVY_WEIGHT`). They take turns
    /// when `Proposals::has_room` allows the next one. So a client that changes large values does
    /// not delay the writes of others for long.
    heavy: VecDeque<Conn>,
    /// The number of requests that continued after a wait: in this turn, and since this node became
    /// leader.
    continued: (usize, u64),
    waiting: usize,
    /// The total size in bytes of the writes that wait.
    waiting_bytes: usize,
    /// While a write is applied: the permission to cache the new value. The node that forwarded the
    /// write gets it with the reply.
    written: Option<(Requester, Grant)>,
    /// The replica to which leadership will be transferred. The transfer starts when all cache
    /// leases have ended.
    transfer_target: Option<Replica>,
    /// The replica to which this leader last tried to transfer leadership, and the time of this
    /// attempt.
    pub(super) last_transfer: Option<(Replica, u64)>,
}

impl Invalidations {
    /// Returns the number of requests in `queues`.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the total size in bytes of the writes that wait.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Returns true if no write waits until other nodes have dropped cached keys.
    pub(super) fn has_no_waiting_writes(&self) -> bool {
        self.held.is_empty() && self.ready.is_empty()
    }

    /// Returns true if a waiting request can continue.
    pub(super) fn has_ready(&self, proposals: &Proposals) -> bool {
        self.directory.has_ready()
            || !self.ready.is_empty()
            || (!self.heavy.is_empty() && proposals.has_room())
    }

    /// Returns the next connection whose first waiting request can continue, with the reason. Heavy
    /// writes come first: `has_room` limits them, so the others continue in the same turn.
    fn next_ready(&mut self, proposals: &Proposals) -> Option<(Conn, ContinueReason)> {
        let heavy = if proposals.has_room() { self.heavy.pop_front() } else { None };
        heavy.map(|conn| (conn, ContinueReason::HasRoom)).or_else(|| self.ready.pop_front())
    }

    /// Updates the counters when a request leaves its queue.
    fn count_continued(&mut self, job: &Job) {
        self.waiting -= 1;
        self.waiting_bytes -= job.weight();
        self.continued = (self.continued.0 + 1, self.continued.1 + 1);
    }

    /// Returns true if this turn has continued as many waiting requests as it may.
    pub(super) fn has_reached_limit(&self) -> bool {
        self.continued.0 >= CONTINUED_PER_TURN_MAX
    }

    /// Returns the number of requests that continued after a wait since this node became leader.
    pub(super) fn continued(&self) -> u64 {
        self.continued.1
    }

    pub(super) fn end_turn(&mut self) {
        self.continued.0 = 0;
    }

    /// Returns the time at which the last cache lease of a node ends. Until then, nodes may answer
    /// reads from their caches.
    pub(super) fn relied_on_until(&self) -> u64 {
        self.directory.relied_on_until()
    }
}

impl Shard {
    /// Processes a request. If earlier requests of the same connection are waiting, queues it
    /// behind them.
    pub(super) fn enqueue(&mut self, now: u64, conn: Conn, job: Job) {
        if let Some(queue) = self.invalidations.queues.get_mut(&conn) {
            self.invalidations.waiting_bytes += job.weight();
            queue.push_back(job);
            self.invalidations.waiting += 1;
        } else {
            self.admit(now, conn, job);
        }
    }

    fn admit(&mut self, now: u64, conn: Conn, job: Job) {
        match job {
            Job::Read(read) => self.reads.push(read),
            Job::Write { sending, logged, gave_up } => self.admit_write(now, conn, sending, logged, gave_up),
        }
    }

    /// Processes a new write. A heavy one must wait for its turn, if others are in progress.
    fn admit_write(&mut self, now: u64, conn: Conn, sending: u32, logged: Logged, gave_up: u64) {
        let waits = !self.invalidations.heavy.is_empty() || !self.proposals.has_room();
        if waits && weight_of(&logged.work, &self.state, self.time) >= HEAVY_WEIGHT {
            self.invalidations.heavy.push_back(conn);
            return self.block_connection(conn, Job::Write { sending, logged, gave_up });
        }
        self.find_memory(now, conn, sending, logged, gave_up);
    }

    /// Continues with a write if there is memory for it. Otherwise the write waits for memory or is
    /// rejected.
    fn find_memory(&mut self, now: u64, conn: Conn, sending: u32, logged: Logged, gave_up: u64) {
        match self.fits(&logged) {
            Fits::Yes => self.close_keys(now, conn, sending, logged, gave_up),
            Fits::Later => {
                self.eviction.waits(conn);
                self.block_connection(conn, Job::Write { sending, logged, gave_up });
            }
            Fits::No => self.reject_for_memory(&logged.asker, sending),
            Fits::NodeIsFull => self.reject_for_node_memory(&logged.asker, sending),
        }
    }

    /// Forbids all nodes to cache the keys of a write. If no other node caches them now, the write
    /// is queued to be proposed. Otherwise it waits until the other nodes have dropped them.
    fn close_keys(&mut self, now: u64, conn: Conn, sending: u32, logged: Logged, gave_up: u64) {
        let directory = &mut self.invalidations.directory;
        let keys = logged.work.writes();
        let waits = if logged.work.writes_all() {
            directory.close_all(now)
        } else if keys.is_empty() {
            None
        } else {
            directory.close(now, &keys, conn.0, gave_up)
        };
        match waits {
            None => self.queue_proposal(sending, logged),
            Some(id) => {
                self.invalidations.held.insert(id, conn);
                self.block_connection(conn, Job::Write { sending, logged, gave_up });
            }
        }
    }

    /// Makes a write wait. Later requests of its connection wait behind it.
    fn block_connection(&mut self, conn: Conn, first: Job) {
        self.invalidations.waiting += 1;
        self.invalidations.waiting_bytes += first.weight();
        let before = self.invalidations.queues.insert(conn, [first].into());
        assert!(before.is_none(), "only one write blocks a connection");
    }

    /// Returns the first waiting write of a connection. All later requests of the connection wait
    /// behind it.
    pub(super) fn first_waiting(&self, conn: Conn) -> Option<&Logged> {
        match self.invalidations.queues.get(&conn)?.front()? {
            Job::Write { logged, .. } => Some(logged),
            Job::Read(_) => None,
        }
    }

    /// Continues the waiting requests of a connection until one of them must wait again.
    pub(super) fn continue_requests(&mut self, now: u64, conn: Conn, how: ContinueReason) {
        let mut queue = self.invalidations.queues.remove(&conn).expect("a blocked connection has a queue");
        let first = queue.pop_front().expect("the queue of a blocked connection is not empty");
        self.invalidations.count_continued(&first);
        match (first, how) {
            // A read waits only for the requests before it, so it is processed like a new request.
            (job, ContinueReason::IsNextInOrder) | (job @ Job::Read(_), _) => self.enqueue(now, conn, job),
            (Job::Write { sending, logged, .. }, ContinueReason::Invalidated) => {
                self.queue_proposal(sending, logged)
            }
            (Job::Write { sending, logged, gave_up }, ContinueReason::HasRoom) => {
                self.find_memory(now, conn, sending, logged, gave_up);
            }
            (Job::Write { sending, logged, gave_up }, ContinueReason::HasMemory) => {
                self.close_keys(now, conn, sending, logged, gave_up);
            }
            (Job::Write { sending, logged, .. }, ContinueReason::NoMemory) => {
                self.reject_for_memory(&logged.asker, sending);
            }
        }
        loop {
            if let Some(again) = self.invalidations.queues.get_mut(&conn) {
                // The request that was just processed must wait again. The remaining requests are
                // queued behind it.
                queue.push_front(again.pop_front().expect("the queue of a blocked connection is not empty"));
                *again = queue;
                return;
            }
            if !queue.is_empty() && self.invalidations.has_reached_limit() {
                self.invalidations.queues.insert(conn, queue);
                self.invalidations.ready.push_back((conn, ContinueReason::IsNextInOrder));
                return;
            }
            let Some(job) = queue.pop_front() else { return };
            self.invalidations.count_continued(&job);
            self.enqueue(now, conn, job);
        }
    }

    fn queue_proposal(&mut self, sending: u32, logged: Logged) {
        self.note_admitted(&logged.asker);
        if self.config.bug.is(Bug::FalseOom) && self.consensus.last_index().is_multiple_of(7) {
            self.reject_for_memory(&logged.asker, sending);
        }
        let growth = self.growth_of(&logged);
        let weight = weight_of(&logged.work, &self.state, self.time);
        self.proposals.push(Admitted { sending, logged, growth, weight });
    }

    /// Continues the writes whose keys no other node caches any more, and then the requests that
    /// waited behind them.
    pub(super) fn continue_ready(&mut self, now: u64) {
        for id in self.invalidations.directory.take_ready() {
            let conn = self.invalidations.held.remove(&id).expect("every waiting write has a connection");
            self.invalidations.ready.push_back((conn, ContinueReason::Invalidated));
        }
        while !self.invalidations.has_reached_limit() {
            let Some((conn, how)) = self.invalidations.next_ready(&self.proposals) else { return };
            self.continue_requests(now, conn, how);
        }
    }

    /// Returns true if this turn stopped at a limit although more waiting requests could continue.
    /// The next turn must then start at once.
    #[must_use]
    pub(crate) fn has_rest(&self) -> bool {
        self.invalidations.has_reached_limit()
            || self.eviction.has_looked_enough()
            || self.has_examined_enough()
    }

    /// Called when this node becomes leader. Creates an empty cache directory, which records which
    /// node caches which key.
    pub(super) fn begin_directory(&mut self) {
        assert!(self.invalidations.queues.is_empty(), "the end of a term removes all waiting requests");
        self.invalidations =
            Invalidations { directory: Directory::new(self.id, self.term), ..Invalidations::default() };
        self.eviction.begin(u64::from(self.id.0) << 32 ^ self.term);
        self.invalidations.directory.set_bug(self.config.bug);
    }

    /// Called when this node is no longer leader. Answers all waiting requests with `Moved`. The
    /// nodes that forwarded these requests then send them to the next leader.
    pub(super) fn reject_waiting(&mut self) {
        let invalidations = core::mem::take(&mut self.invalidations);
        self.eviction.give_up();
        self.counters.invalidations += invalidations.directory.invalidations();
        self.counters.continued += invalidations.continued();
        invalidations.directory.discard(&mut self.deferred);
        for job in invalidations.queues.into_values().flatten() {
            let (asker, sending) = match job {
                Job::Read(read) => (read.asker, read.sending),
                Job::Write { sending, logged, .. } => (logged.asker, sending),
            };
            self.reject(asker.conn, asker.request, sending, Response::Moved);
        }
    }

    /// Allows nodes to cache the keys of a write again, after the write was applied. If the node of
    /// the writer had cached the key and dropped it for this write, it gets the new value for its
    /// cache with the reply.
    pub(super) fn open_keys(&mut self, now: u64, asker: &Requester, keys: &[Bytes]) {
        self.invalidations.directory.written(now, Some(&asker.conn), keys);
        let owner = self.invalidations.directory.open(keys).filter(|owner| *owner == asker.conn.node);
        let (Some(owner), [key]) = (owner, keys) else { return };
        let Some((version, left)) = self.time_left(now, key).filter(|_| now < self.lease) else { return };
        if let Some(grant) = self.invalidations.directory.grant_written(now, owner, key) {
            self.invalidations.written = Some((*asker, Grant { version, left, ..grant }));
        }
    }

    /// Allows nodes to cache all keys again, after a command such as FLUSHALL was applied.
    pub(super) fn open_all(&mut self, now: u64) {
        self.invalidations.directory.open_all(now);
    }

    /// Informs the directory that keys have expired, so that clients that track these keys are
    /// notified.
    pub(super) fn notify_expired(&mut self, now: u64, keys: &[Bytes]) {
        self.invalidations.directory.written(now, None, keys);
    }

    /// With the reply to a write, the leader may allow the writer's node to cache the new value.
    /// Returns this permission, if there is one for the request `to`.
    pub(super) fn grant_written(&mut self, to: &Requester) -> Option<Grant> {
        self.invalidations.written.take_if(|(asker, _)| asker == to).map(|(_, grant)| grant)
    }

    /// Returns the version of a key, and the time in microseconds for which a node may cache the
    /// key. This time is `None` if it has no limit. The whole result is `None` if the key expires
    /// too soon to be cached.
    fn time_left(&self, now: u64, key: &Bytes) -> Option<(u64, Option<u64>)> {
        let (version, deadline) = self.state.line(key, self.time);
        let Some(deadline) = deadline else { return Some((version, self.eviction.line_life())) };
        // The time until the key expires, in microseconds. It is shortened by up to 1 ms, because
        // times are rounded, and by 1 %, because the clock of the caching node may be slower.
        let left = over_at(deadline).saturating_sub(self.clock?.read(now) + 1) * 990;
        let left = self.eviction.line_life().map_or(left, |life| life.min(left));
        (left > 0).then_some((version, Some(left)))
    }

    /// Returns the reply to CACHEINFO: which nodes cache a key.
    pub(super) fn cache_info(&self, now: u64, key: &Bytes) -> Reply {
        let version = self.state.line(key, self.time).0;
        let holders = self.invalidations.directory.holders(now, key).into_iter();
        let holders = holders.map(|(node, state)| {
            Reply::Map(alloc::vec![
                (Reply::text("node"), Reply::int(node.0)),
                (Reply::text("state"), Reply::text(state.letter())),
            ])
        });
        Reply::Map(alloc::vec![
            (Reply::text("key"), Reply::Bulk(key.clone())),
            (Reply::text("shard"), Reply::int(u64::from(self.id.0))),
            (Reply::text("home"), Reply::int(self.me.0)),
            (Reply::text("version"), Reply::int(version)),
            (Reply::text("holders"), Reply::Array(holders.collect())),
        ])
    }

    /// Handles a cache message from a node, for example the answer to an invalidation.
    pub(crate) fn hear_cache(&mut self, now: u64, from: NodeId, word: CacheMessage) {
        self.renew_lease(now);
        let lease = self.lease;
        self.invalidations.directory.hear(now, lease, from, word);
    }

    /// Returns the messages of the cache protocol, such as invalidations, that must be sent to
    /// other nodes.
    pub(crate) fn take_cache_messages(&mut self) -> Vec<(NodeId, CacheMessage)> {
        self.invalidations.directory.take_messages()
    }

    /// If the node that forwarded this read may cache the value in the reply, returns the
    /// permission. It is sent with the reply.
    pub(super) fn grant_for(&mut self, now: u64, read: &Read) -> Option<Grant> {
        if read.line == 0 || now >= self.lease || !self.has_memory_for_caching() {
            return None;
        }
        let key = read.work.line()?;
        let (version, left) = self.time_left(now, key)?;
        let (node, boot) = (read.asker.conn.node, read.asker.conn.boot());
        let epoch = self.invalidations.directory.epoch_for(now, self.lease, (node, boot), read.line)?;
        let grant = self.invalidations.directory.grant(now, node, epoch, key, false)?;
        Some(Grant { version, left, ..grant })
    }

    /// Processes a tick: the directory sends unanswered invalidations again and removes expired
    /// cache leases.
    pub(super) fn tick_directory(&mut self, now: u64) {
        if self.clock.is_some() {
            self.invalidations.directory.tick(now);
        }
    }

    /// Prepares a leadership transfer. First, all nodes must return their cache leases, because the
    /// next leader does not know which keys they cache. Returns false if there is no target whose
    /// log is close to the leader's log.
    pub(super) fn transfer_to(&mut self, now: u64, transfer_target: Option<Replica>) -> bool {
        let Some(transfer_target) =
            transfer_target.filter(|transfer_target| self.is_close(now, *transfer_target))
        else {
            return false;
        };
        self.invalidations.transfer_target = Some(transfer_target);
        self.invalidations.directory.recall(now);
        true
    }

    /// Returns true if a leadership transfer is in progress.
    pub(super) fn is_transferring(&self) -> bool {
        self.invalidations.transfer_target.is_some() || self.consensus.is_transferring()
    }

    /// If a leadership transfer waits for the end of all cache leases, and they have ended, asks
    /// Raft to start the transfer.
    pub(super) fn continue_transfer(&mut self, now: u64) {
        let Some(transfer_target) = self.invalidations.transfer_target else { return };
        if !self.invalidations.directory.is_recalled(now) {
            return;
        }
        self.invalidations.transfer_target = None;
        if self.is_close(now, transfer_target) && !self.consensus.is_transferring() {
            self.lease = 0;
            self.invalidations.last_transfer = Some((transfer_target, now));
            self.consensus.transfer(transfer_target);
        } else {
            self.invalidations.directory.resume();
        }
    }

    #[must_use]
    pub(crate) fn directory(&self) -> &Directory {
        &self.invalidations.directory
    }
}
