//! The coherence directory at the leader: which node caches which key of the shard.
//!
//! A directory belongs to one leader in one term, and is empty when the term begins. It decides
//! which keys are granted, which nodes get an invalidation, and when a write may be proposed.
//! `leases` grants the nodes' leases.
//!
//! Invariants:
//! - With each grant, the directory notes a copy of the key. It knows the copy until the node
//!   reports that it has dropped the key, or the node's lease ends.
//! - A write waits for every other node with a copy of the key. The node that sends the write has
//!   dropped its own copy before, and names the grant of this copy in the request. If the leader
//!   has given this node a newer grant since, that grant may still arrive. So the node gets an
//!   invalidation too.
//! - The lease of a node that has not answered an invalidation in time is not renewed. So a write
//!   waits at most this time and the length of a lease.
//!
//! Subtlety: the directory can contain copies that no longer exist, because a report of an eviction
//! can be lost. It never lacks a copy that exists.

mod leases;
mod model_fingerprint;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use core::num::NonZeroU64;
use quorate_protocol::cache::{CacheMessage, Evicted, Grant, Invalidation, LeaseName, Purged};
use quorate_protocol::id::{Boot, ConnId, NodeId, ShardId, Term};
use quorate_protocol::limits::DIRECTORY_LINES_MAX;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::answer_times::resend_after_us;
use super::broadcast_tracking::Watchers;
use super::key_map::KeyMap;
use super::mesi_states::{Event, State};
use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::timing::Timing;

/// A write of all keys, such as FLUSHALL, makes all that it knows of cached keys useless. One tick
/// frees at most this many of these keys, so that each turn stays short.
const FREED_PER_TICK: usize = 4096;

/// The lease of a node. While the node has it, it may cache keys of the shard.
#[derive(Debug, Clone)]
struct GrantedLease {
    boot: Boot,
    epoch: u64,
    /// The end of the lease by the clock of the leader. On the node itself, the lease ends earlier.
    until: u64,
    /// The end of the leader lease under which it was granted.
    leader_until: u64,
}

/// A node that caches a key, under the lease with this epoch and the grant with this number.
#[derive(Debug, Clone, Copy)]
struct Holder {
    node: NodeId,
    epoch: u64,
    number: u64,
    state: State,
}

/// The nodes that cache a key, ordered by node id. One node needs no allocation.
#[derive(Debug, Clone)]
enum Holders {
    One(Holder),
    Many(Box<[Holder]>),
}

impl Holders {
    fn as_slice(&self) -> &[Holder] {
        match self {
            Self::One(holder) => core::slice::from_ref(holder),
            Self::Many(holders) => holders,
        }
    }
}

/// A message that a node has not answered yet: it must drop keys from its cache (an invalidation)
/// or return its lease (a recall).
#[derive(Debug, Clone)]
struct Unanswered {
    node: NodeId,
    message: CacheMessage,
    /// When the message was sent first, and last.
    since_us: u64,
    sent_us: u64,
    /// The writes that the leader must not propose before the node has answered.
    writes: Vec<WriteId>,
}

impl Unanswered {
    fn is_recall(&self) -> bool {
        matches!(self.message, CacheMessage::Recall(_) | CacheMessage::Flush(_))
    }
}

/// A key that is being written. Until all its writes are applied, no node may start to cache it.
#[derive(Debug, Clone, Default)]
struct ClosedKey {
    writes: u32,
    /// The node that sent the last write, if it cached the key itself before. This node may cache
    /// the key again when the write is applied.
    writer: Option<NodeId>,
}

/// Identifies a write that waits until nodes have dropped its keys from their caches.
pub type WriteId = u64;

/// For each node: the epoch of its lease, and the keys that it must drop from its cache.
type KeysToDrop = BTreeMap<NodeId, (u64, Vec<Bytes>)>;

#[derive(Debug, Clone, Default)]
pub struct Directory {
    shard: ShardId,
    term: Term,
    next_epoch: u64,
    /// The number of the last invalidation or grant. Both are numbered in one sequence, so that a
    /// node can recognize a grant that is older than an invalidation.
    number: u64,
    leases: BTreeMap<NodeId, GrantedLease>,
    holders: KeyMap<Holders>,
    /// The keys with writes in progress, by their hashes. No node may start to cache them. If two
    /// keys have one hash, a write of either closes both, which is safe.
    closed: BTreeMap<u64, ClosedKey>,
    /// The number of writes in progress that affect all keys of the shard, such as FLUSHALL.
    all_closed: u32,
    /// Cached keys that are not valid any more, because a write of all keys has
    /// invalidated them. They are freed in slices.
    expired_keys: VecDeque<KeyMap<Holders>>,
    next_write: WriteId,
    /// The writes that wait until nodes have dropped keys from their caches, and the number of
    /// answers that each write still needs.
    waiting: BTreeMap<WriteId, usize>,
    unanswered: BTreeMap<u64, Unanswered>,
    /// The keys in `unanswered`, with the numbers of their messages. They are not granted.
    invalidating: BTreeMap<Bytes, Vec<u64>>,
    ready: Vec<WriteId>,
    /// True if the leader has asked all nodes to return their leases, because it wants to transfer
    /// its leadership. Meanwhile, no node gets a lease or may cache a further key.
    recalling: bool,
    messages: Vec<(NodeId, CacheMessage)>,
    watchers: Watchers,
    /// The number of invalidations sent, without repetitions, for statistics.
    invalidations: u64,
    timing: Timing,
    bug: ActiveBug,
}

impl Directory {
    /// Creates the cache directory of a new leader. No node caches a key yet.
    #[must_use]
    pub fn new(shard: ShardId, term: Term) -> Self {
        Self { shard, term, ..Self::default() }
    }

    /// Sets the deliberate bug that a test has enabled.
    pub fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// Deletes the cache directory. The cached keys go to `deferred`, which drops them
    /// in slices.
    pub fn discard(self, deferred: &mut DeferredDrop) {
        for mut holders in self.expired_keys.into_iter().chain([self.holders]) {
            deferred.push(core::iter::from_fn(move || holders.pop().map(|(key, _)| key.len())));
        }
    }

    fn lease_name(&self, epoch: u64) -> LeaseName {
        LeaseName { shard: self.shard, term: self.term, epoch }
    }

    /// Returns the new messages for other nodes, and removes them from the directory.
    pub fn take_messages(&mut self) -> Vec<(NodeId, CacheMessage)> {
        let mut messages = core::mem::take(&mut self.messages);
        let (shard, term) = (self.shard, self.term);
        messages.append(&mut self.watchers.take_messages(|epoch| LeaseName { shard, term, epoch }));
        messages
    }

    /// Called when a write of these keys is applied. Notifies the nodes whose clients want to know
    /// of all writes. `by` is the connection that sent the write, or `None` if the keys have
    /// expired.
    pub fn written(&mut self, now: u64, by: Option<&ConnId>, keys: &[Bytes]) {
        self.watchers.note_write(now, by, keys);
    }

    /// Returns true if a node may want to know of each key that expires.
    pub(crate) fn has_watchers(&self) -> bool {
        !self.watchers.is_empty()
    }

    /// Returns the writes that may be proposed now, because no other node caches their keys any
    /// more.
    pub fn take_ready(&mut self) -> Vec<WriteId> {
        core::mem::take(&mut self.ready)
    }

    /// Returns true if `take_ready` would return a write.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Handles a message of the cache protocol from a node. `leader_until` is the end of the leader
    /// lease.
    pub fn receive(&mut self, now: u64, leader_until: u64, from: NodeId, message: CacheMessage) {
        match message {
            CacheMessage::LeaseRequest(want) if self.is_mine(want.lease) => {
                self.handle_lease_request(now, leader_until, from, want, true);
            }
            CacheMessage::Purged(purged) if self.is_mine(purged.lease) => self.handle_purged(from, purged),
            CacheMessage::Returned(lease) if self.is_mine(lease) => self.handle_returned(from, lease.epoch),
            CacheMessage::Evicted(evicted) if self.is_mine(evicted.lease) => {
                self.handle_evicted(from, evicted)
            }
            CacheMessage::Noted(noted) if self.is_mine(noted.lease) => self.watchers.confirm(from, noted),
            _ => {}
        }
    }

    fn is_mine(&self, lease: LeaseName) -> bool {
        (lease.shard, lease.term) == (self.shard, self.term)
    }

    fn handle_answer(&mut self, number: u64) {
        let Some(open) = self.unanswered.remove(&number) else { return };
        if let CacheMessage::Invalid(Invalidation { keys, .. }) = open.message {
            for key in keys {
                let Entry::Occupied(mut numbers) = self.invalidating.entry(key) else { continue };
                numbers.get_mut().retain(|other| *other != number);
                if numbers.get().is_empty() {
                    numbers.remove();
                }
            }
        }
        for write in open.writes {
            let left = self.waiting.get_mut(&write).expect("the write waits for this answer");
            *left -= 1;
            if *left == 0 {
                self.waiting.remove(&write);
                self.ready.push(write);
            }
        }
    }

    fn handle_purged(&mut self, from: NodeId, purged: Purged) {
        let answers = self
            .unanswered
            .get(&purged.number)
            .is_some_and(|open| open.node == from && is_invalidation(&open.message, &purged.lease));
        if answers {
            self.handle_answer(purged.number);
        }
    }

    fn handle_evicted(&mut self, from: NodeId, evicted: Evicted) {
        for (key, number) in evicted.keys {
            let mut copies = self.copies(&key).to_vec();
            copies.retain(|copy| (copy.node, copy.number) != (from, number));
            self.set_copies(&key, &copies);
        }
    }

    fn copies(&self, key: &[u8]) -> &[Holder] {
        self.holders.get(key).map_or(&[], Holders::as_slice)
    }

    fn set_copies(&mut self, key: &[u8], copies: &[Holder]) {
        match copies {
            [] => self.holders.remove(key),
            [one] => self.holders.insert(key, Holders::One(*one)),
            many => self.holders.insert(key, Holders::Many(many.into())),
        };
    }

    /// Allows the node that has written a key to cache the key, unless another write is in
    /// progress.
    pub fn grant_written(&mut self, now: u64, node: NodeId, key: &Bytes) -> Option<Grant> {
        let epoch = self.leases.get(&node)?.epoch;
        self.grant(now, node, epoch, key, true)
    }

    /// Allows a node to cache a key that it has read or written. Returns `None` if this is not
    /// possible now, for example because another write of the key is in progress.
    pub fn grant(&mut self, now: u64, node: NodeId, epoch: u64, key: &Bytes, written: bool) -> Option<Grant> {
        let open = !self.is_being_written(key) || self.bug.is(Bug::CachedDuringWrite);
        let lease = self.leases.get(&node).filter(|lease| lease.epoch == epoch && lease.until > now)?;
        let lease = LeaseName { shard: self.shard, term: self.term, epoch: lease.epoch };
        let open = open && self.all_closed == 0 && !self.invalidating.contains_key(key);
        let full = self.holders.len() >= DIRECTORY_LINES_MAX && self.copies(key).is_empty();
        if !open || self.recalling || full {
            return None;
        }
        let mut copies: SmallVec<Holder, 3> =
            self.copies(key).iter().filter(|copy| self.is_live(copy, now)).copied().collect();
        let old_copy = copies.iter().position(|copy| copy.node == node).map(|at| copies.swap_remove(at));
        for copy in &mut copies {
            copy.state = copy.state.after(Event::OtherReads).expect("no copy is in state I");
        }
        let is_alone = copies.is_empty();
        let event = match (is_alone, written) {
            (true, true) => Event::Written,
            (true, false) => Event::ReadAlone,
            (false, _) => Event::ReadShared,
        };
        let state = old_copy.map_or(State::Invalid, |copy| copy.state);
        let state = state.after(event).expect("reads and writes are possible in every state");
        self.number += 1;
        copies.push(Holder { node, epoch, number: self.number, state });
        copies.sort_unstable_by_key(|copy| copy.node);
        self.set_copies(key, &copies);
        Some(Grant { lease, number: self.number, version: 0, left: None, exclusive: is_alone })
    }

    /// Closes the keys of a write that has arrived: until the write is applied, no node may start
    /// to cache them. Returns `None` if the write may be proposed at once. Otherwise nodes must
    /// drop the keys first. When they have, `take_ready` returns the id of the write.
    ///
    /// Before a node sends a write of a single key, it drops the key from its own cache.
    /// `released_grant` is the number of the grant under which it had cached the key.
    pub fn close(
        &mut self,
        now: u64,
        keys: &[Bytes],
        writer: NodeId,
        released_grant: Option<NonZeroU64>,
    ) -> Option<WriteId> {
        self.end_expired_leases(now);
        let earlier = self.number;
        self.invalidate(now, keys, writer, released_grant);
        for key in keys {
            let closed = self.closed.entry(xxh3_64(key)).or_default();
            closed.writes += 1;
            closed.writer = (keys.len() == 1 && released_grant.is_some()).then_some(writer);
        }
        if self.unanswered.is_empty() {
            return None;
        }
        let mut awaited: BTreeSet<u64> =
            keys.iter().filter_map(|key| self.invalidating.get(key)).flatten().copied().collect();
        if self.all_closed > 0 {
            awaited.extend(
                self.unanswered.iter().filter(|(_, open)| open.is_recall()).map(|(number, _)| *number),
            );
        }
        if self.bug.is(Bug::EarlierInvalidationIgnored) {
            awaited.retain(|number| *number > earlier);
        }
        let write = self.next_write + 1;
        for number in &awaited {
            self.unanswered.get_mut(number).expect("an answered message is not awaited").writes.push(write);
        }
        self.wait(write, awaited.len())
    }

    /// Asks the nodes to drop the keys of a write. This may happen before `close`, to save time.
    pub fn invalidate(
        &mut self,
        now: u64,
        keys: &[Bytes],
        writer: NodeId,
        released_grant: Option<NonZeroU64>,
    ) {
        if keys.iter().all(|key| self.copies(key).is_empty()) {
            return;
        }
        let mut to_drop = KeysToDrop::new();
        for key in keys {
            for copy in self.holders.remove(key).iter().flat_map(Holders::as_slice) {
                let is_dropped = copy.node == writer
                    && released_grant.is_some_and(|grant| grant.get() == copy.number)
                    && keys.len() == 1;
                let is_missed = self.bug.is(Bug::MissedInvalidation) && self.number.is_multiple_of(5);
                if !is_dropped && !is_missed && self.is_live(copy, now) {
                    to_drop.entry(copy.node).or_insert((copy.epoch, Vec::new())).1.push(key.clone());
                }
            }
        }
        for (node, (epoch, keys)) in to_drop {
            self.number += 1;
            for key in &keys {
                self.invalidating.entry(key.clone()).or_default().push(self.number);
            }
            let message = Invalidation { lease: self.lease_name(epoch), number: self.number, keys };
            let message = CacheMessage::Invalid(message);
            self.invalidations += 1;
            self.messages.push((node, message.clone()));
            let open = Unanswered { node, message, since_us: now, sent_us: now, writes: Vec::new() };
            self.unanswered.insert(self.number, open);
        }
    }

    fn wait(&mut self, write: WriteId, waits_for: usize) -> Option<WriteId> {
        if waits_for == 0 {
            return None;
        }
        self.next_write = write;
        self.waiting.insert(write, waits_for);
        Some(write)
    }

    /// Called before a write that may change every key, such as FLUSHALL. Until it is applied, no
    /// node may cache a key of the shard: every node must return its cache lease, and then drops
    /// all cached keys of the shard. To invalidate the keys one by one, the leader would have to
    /// send a list of all cached keys.
    ///
    /// Returns `None` if no node has a lease, so that the write can be proposed at once. Otherwise
    /// returns an ID, which `take_ready` returns when the last lease has ended.
    pub fn close_all(&mut self, now: u64) -> Option<WriteId> {
        self.end_expired_leases(now);
        self.all_closed += 1;
        self.expired_keys.push_back(core::mem::take(&mut self.holders));
        let write = self.next_write + 1;
        for open in self.unanswered.values_mut() {
            open.writes.push(write);
        }
        let mut waits_for = self.unanswered.len();
        for (&node, lease) in &self.leases {
            self.number += 1;
            let message =
                CacheMessage::Flush(LeaseName { shard: self.shard, term: self.term, epoch: lease.epoch });
            self.messages.push((node, message.clone()));
            self.unanswered.insert(
                self.number,
                Unanswered { node, message, since_us: now, sent_us: now, writes: [write].into() },
            );
            waits_for += 1;
        }
        self.wait(write, waits_for)
    }

    /// Called when a write of all keys is applied. Nodes may cache keys of the shard again.
    pub fn open_all(&mut self, now: u64) {
        self.all_closed -= 1;
        self.watchers.note_write_of_all(now);
    }

    fn free_expired_keys(&mut self) {
        for _ in 0..FREED_PER_TICK {
            let Some(holders) = self.expired_keys.front_mut() else { return };
            if holders.pop().is_none() {
                self.expired_keys.pop_front();
            }
        }
    }

    /// Called when a write of these keys is applied. Nodes may cache the keys again. If the write
    /// changed only one key, and a node had dropped this key from its cache to send the write,
    /// returns this node. It gets the key back into its cache.
    pub fn open(&mut self, keys: &[Bytes]) -> Option<NodeId> {
        let mut writer = None;
        for key in keys {
            let Entry::Occupied(mut closed) = self.closed.entry(xxh3_64(key)) else {
                unreachable!("the key was closed before the write was proposed")
            };
            closed.get_mut().writes -= 1;
            if closed.get().writes == 0 {
                writer = closed.remove().writer;
            }
        }
        writer
    }

    pub fn tick(&mut self, now: u64) {
        self.end_expired_leases(now);
        let timing = self.timing;
        // A message may be behind the earlier ones for its node.
        let mut bytes: BTreeMap<NodeId, usize> = BTreeMap::new();
        for open in self.unanswered.values_mut() {
            let bytes = bytes.entry(open.node).or_default();
            *bytes += open.message.weight();
            if now < open.sent_us + resend_after_us(timing, *bytes) {
                continue;
            }
            open.sent_us = now;
            self.messages.push((open.node, open.message.clone()));
        }
        let (shard, term) = (self.shard, self.term);
        self.messages.append(&mut self.watchers.tick(now, timing, |epoch| LeaseName { shard, term, epoch }));
        self.free_expired_keys();
        if self.recalling {
            self.send_recalls();
        }
    }

    /// Returns the nodes that cache a key, and the state of the key on each of them, ordered by
    /// node id.
    #[must_use]
    pub fn holders(&self, now: u64, key: &Bytes) -> Vec<(NodeId, State)> {
        let copies = self.copies(key);
        copies.iter().filter(|copy| self.is_live(copy, now)).map(|copy| (copy.node, copy.state)).collect()
    }

    /// Returns true if no write of the key is in progress. Only then may the shard evict the key.
    #[must_use]
    pub fn is_open(&self, key: &Bytes) -> bool {
        self.all_closed == 0 && !self.is_being_written(key)
    }

    fn is_being_written(&self, key: &[u8]) -> bool {
        !self.closed.is_empty() && self.closed.contains_key(&xxh3_64(key))
    }

    /// Returns true if any node caches this key.
    #[must_use]
    pub fn is_cached(&self, now: u64, key: &Bytes) -> bool {
        self.copies(key).iter().any(|copy| self.is_live(copy, now))
    }

    #[must_use]
    pub fn invalidations(&self) -> u64 {
        self.invalidations
    }

    /// Returns the number of keys that nodes may have in their caches.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.holders.len()
    }
}

fn is_invalidation(message: &CacheMessage, under: &LeaseName) -> bool {
    matches!(message, CacheMessage::Invalid(message) if message.lease == *under)
}
