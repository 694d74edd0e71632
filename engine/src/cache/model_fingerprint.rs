//! Describes the state of a cache directory or a cache client as a list of numbers (a fingerprint),
//! so that the model checker can compare states.
//!
//! The model checker (`engine/tests/cache_model`) treats two states as equal if no later event can
//! distinguish them. For example, all grant numbers may be higher by a hundred, all times may be an
//! hour later, or two nodes may have exchanged their places. So a fingerprint contains remaining
//! and elapsed times instead of points in time, and no counters that only produce new numbers.
//!
//! Invariant: a fingerprint contains everything that a later step can depend on. The structures are
//! destructured with all their fields, so that a new field does not compile before it is considered
//! here.
#![cfg(feature = "bugs")]

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::cache::{CacheMessage, LeaseName};
use quorate_protocol::id::NodeId;

use super::key_map::KeyMap;

impl<V> KeyMap<V> {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &V)> {
        let Self { by_hash, collided } = self;
        let by_hash = by_hash.runs_from(0).flatten().map(|(_, (name, value))| (name, value));
        by_hash.chain(collided).map(|(name, value)| (&**name, value))
    }
}

/// The kind of a number in a fingerprint. The engine compares a number only with others of its
/// kind. So the model checker may replace the numbers of one kind by others, if their order stays
/// the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The exact value matters, for example a term or a remaining time.
    Plain,
    /// The numbers of one node's invalidations and grants. Only their order matters.
    Number(u8),
    /// The numbers (epochs) of one node's cache leases.
    Epoch(u8),
    /// The generation numbers of one node's cache leases. Each new lease gets a higher one.
    Generation(u8),
    /// Ids of writes that wait until nodes have dropped the written keys from their caches.
    Write,
    /// The value of a key. In the model, each write stores a higher number than all earlier writes.
    Value,
}

/// A list of numbers that describes the state of the cache protocol. The directory and the cache
/// clients add their states to it.
#[derive(Debug)]
pub struct Fingerprint<'a> {
    /// The present time.
    pub now: u64,
    /// The nodes, in the order in which the fingerprint describes them.
    pub order: &'a [NodeId],
    /// All numbers that were added so far.
    pub numbers: Vec<(Kind, u64)>,
}

impl Fingerprint<'_> {
    /// Returns the position of a node in `order`, or the number of nodes if `node` is `None`.
    #[must_use]
    pub fn place(&self, node: Option<NodeId>) -> u8 {
        let at = node.and_then(|node| self.order.iter().position(|other| *other == node));
        u8::try_from(at.unwrap_or(self.order.len())).expect("the model has few nodes")
    }

    /// Adds a number whose exact value matters.
    pub fn plain(&mut self, value: impl Into<u64>) {
        self.numbers.push((Kind::Plain, value.into()));
    }

    pub fn count(&mut self, count: usize) {
        self.plain(count as u64);
    }

    pub fn node(&mut self, node: Option<NodeId>) {
        let place = self.place(node);
        self.plain(place);
    }

    /// Adds the time that remains until `until`.
    pub fn remaining(&mut self, until: u64) {
        self.plain(until.saturating_sub(self.now));
    }

    /// Adds the time that has passed since `since`. Above `max_us`, the exact time makes no
    /// difference, so the fingerprint then contains `max_us`.
    pub fn elapsed(&mut self, since: u64, max_us: u64) {
        self.plain(self.now.saturating_sub(since).min(max_us));
    }

    /// Adds a number of any kind.
    pub fn number(&mut self, kind: Kind, value: u64) {
        self.numbers.push((kind, value));
    }

    /// Adds a lease of a node. `place` is the position of the node in `order`.
    pub fn lease(&mut self, place: u8, lease: &LeaseName) {
        self.plain(lease.term);
        self.number(Kind::Epoch(place), lease.epoch);
    }

    /// Adds a message between the leader and another node. `place` is the position of this other
    /// node in `order`. A request that is older than `max_us` counts as `max_us` old.
    pub fn message(&mut self, place: u8, message: &CacheMessage, max_us: u64) {
        match message {
            CacheMessage::LeaseRequest(want) => {
                self.plain(1_u8);
                self.lease(place, &want.lease);
                self.elapsed(want.sent, max_us);
            }
            CacheMessage::Lease(granted) => {
                self.plain(2_u8);
                self.lease(place, &granted.lease);
                self.elapsed(granted.sent, max_us);
                self.remaining(granted.sent + granted.length);
            }
            CacheMessage::Invalid(invalid) => {
                self.plain(3_u8);
                self.lease(place, &invalid.lease);
                self.number(Kind::Number(place), invalid.number);
                self.count(invalid.keys.len());
                for key in &invalid.keys {
                    self.bytes(key);
                }
            }
            CacheMessage::Purged(purged) => {
                self.plain(4_u8);
                self.lease(place, &purged.lease);
                self.number(Kind::Number(place), purged.number);
            }
            CacheMessage::Evicted(evicted) => {
                self.plain(5_u8);
                self.lease(place, &evicted.lease);
                self.count(evicted.keys.len());
                for (key, number) in &evicted.keys {
                    self.bytes(key);
                    self.number(Kind::Number(place), *number);
                }
            }
            CacheMessage::Recall(lease) => {
                self.plain(6_u8);
                self.lease(place, lease);
            }
            CacheMessage::Flush(lease) => {
                self.plain(8_u8);
                self.lease(place, lease);
            }
            CacheMessage::Changed(_) | CacheMessage::Noted(_) => unreachable!("no node of the model watches"),
            CacheMessage::Returned(lease) => {
                self.plain(7_u8);
                self.lease(place, lease);
            }
        }
    }

    /// Adds the value of a key. All values in the model are numbers.
    pub fn value(&mut self, value: Option<&Bytes>) {
        let number = value.and_then(|value| value[..].try_into().ok()).map_or(0, u64::from_le_bytes);
        self.number(Kind::Value, number);
    }

    /// Adds a short key as one number.
    pub fn bytes(&mut self, key: &[u8]) {
        let number = key.iter().fold(key.len() as u64, |number, byte| number << 8 | u64::from(*byte));
        self.plain(number);
    }
}
