//! The leader's side of the coherent cache: lets nodes cache the values in replies, and makes them
//! drop a key before it is written. `cache/mod.rs` describes the protocol.
//!
//! Invariants:
//! - Before a write is proposed, its keys are closed: from then on, no node is allowed to cache
//!   them. They are opened again when the write is applied.
//! - A write is proposed only when no other node caches the old value.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::num::NonZeroU64;
use quorate_protocol::cache::Grant;
use quorate_protocol::database::{name_of, split};
use quorate_protocol::id::{ConnId, NodeId, Term};
use quorate_protocol::op::{HashRead, Op};
use quorate_protocol::peer::{GrantedBatch, Response};
use quorate_protocol::reply::Reply;

use super::context::Context;
use super::request::{ConnKey, Read};
use crate::cache::directory::{Directory, WriteId};
use crate::cache::mesi_states::State;
use crate::capacity::admission::commands::may_cache_keys;
use crate::capacity::usage::MemoryLimit;
use crate::clock_rates::shortened;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::hash::Hash;
use crate::shard::applied_state::AppliedState;
use crate::shard::config::ReplicaConfig;
use crate::shard_time::over_at;

/// A node may cache a key that can be evicted for this time. After that, it must read the
/// key from the leader again, so that the leader learns that the key is in use.
pub(super) const CACHED_MAX_US: u64 = 5_000_000;
/// A node that reads one field gets the whole hash for its cache. What exceeds this size counts
/// against a rate, so that a large hash that changes often cannot fill a link.
const SMALL_HASH_BYTES: usize = 2 << 10;
/// No node caches a hash with more fields. Its flat form and its index would take too long.
const CACHED_FIELDS_MAX: usize = 16_384;
const UNASKED_BYTES_PER_US: u64 = 4;
/// The rate may be used up this far ahead, which is enough for a hash of 256 KiB.
const UNASKED_BURST_US: u64 = (256 << 10) / UNASKED_BYTES_PER_US;

/// The times on which a grant depends.
#[derive(Clone, Copy)]
pub(super) struct GrantTime {
    pub now: u64,
    pub leader_lease_until: u64,
    /// Shard time by the clock of the leader.
    pub shard_ms: u64,
}

pub(super) struct Invalidations {
    directory: Directory,
    /// The writes that wait until other nodes have dropped the old value, each with its connection.
    waiting: BTreeMap<WriteId, ConnKey>,
    memory_limit: MemoryLimit,
    hashes_paid_until_us: u64,
    bug: ActiveBug,
}

impl Invalidations {
    pub(super) fn new(config: &ReplicaConfig, term: Term) -> Self {
        let mut directory = Directory::new(config.shard, term);
        directory.set_bug(config.bug);
        Self {
            directory,
            waiting: BTreeMap::new(),
            memory_limit: config.memory_limit,
            hashes_paid_until_us: 0,
            bug: config.bug,
        }
    }

    pub(super) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// For messages, ticks and cache leases. Keys are closed and opened through this type.
    pub(super) fn directory_mut(&mut self) -> &mut Directory {
        &mut self.directory
    }

    pub(super) fn into_directory(self) -> Directory {
        self.directory
    }

    /// Closes the keys of a write. Returns true if the write must wait until `take_ready` returns
    /// its connection.
    pub(super) fn close(
        &mut self,
        now: u64,
        conn: ConnKey,
        keys: &[Bytes],
        released_grant: Option<NonZeroU64>,
    ) -> bool {
        let write = self.directory.close(now, keys, conn.node, released_grant);
        self.waiting.extend(write.map(|write| (write, conn)));
        write.is_some()
    }

    /// Like `close`, for a command such as FLUSHALL.
    pub(super) fn close_all(&mut self, now: u64, conn: ConnKey) -> bool {
        let write = self.directory.close_all(now);
        self.waiting.extend(write.map(|write| (write, conn)));
        write.is_some()
    }

    /// Returns the connections whose writes need not wait any longer.
    pub(super) fn take_ready(&mut self) -> impl Iterator<Item = ConnKey> {
        let ready = self.directory.take_ready().into_iter();
        ready.map(|write| self.waiting.remove(&write).expect("every waiting write has a connection"))
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns true if no write of the key is in progress.
    pub(super) fn is_open(&self, key: &Bytes) -> bool {
        self.directory.is_open(key)
    }

    pub(super) fn is_cached(&self, now: u64, key: &Bytes) -> bool {
        self.directory.is_cached(now, key)
    }

    /// Opens the keys of a write that was applied. If the node of the writer had cached the key and
    /// dropped it for this write, returns a grant for the new value.
    pub(super) fn open(
        &mut self,
        time: GrantTime,
        applied: &AppliedState,
        writer: &ConnId,
        keys: &[Bytes],
    ) -> Option<Grant> {
        self.directory.written(time.now, Some(writer), keys);
        let node = self.directory.open(keys).filter(|node| *node == writer.node)?;
        let [key] = keys else { return None };
        let (version, left) = self.version_and_lifetime(time, applied, key)?;
        let grant = self.directory.grant_written(time.now, node, key)?;
        Some(Grant { version, left, ..grant })
    }

    /// Adds grants to a reply if the node that forwarded the read may cache the values.
    pub(super) fn with_grants(
        &mut self,
        cx: &Context<'_>,
        time: GrantTime,
        read: &Read,
        reply: Reply,
    ) -> (Response, Option<Grant>) {
        let (reply, grant) = match (read.work.op(), reply) {
            (_, reply) if reply.failure().is_some() || read.lease_claim.is_none() => (reply, None),
            (Some(Op::Gets(keys)), Reply::Array(values)) => {
                let grants = self.grants_for_batch(cx, time, read, keys, &values);
                return (Response::Granted(GrantedBatch { values, grants }.into()), None);
            }
            (Some(Op::HashRead(op)), reply) => self.with_hash_grant(cx, time, read, op, reply),
            (_, reply) => (reply, self.grant_for_read(cx, time, read)),
        };
        (Response::Reply(reply), grant)
    }

    fn grants_for_batch(
        &mut self,
        cx: &Context<'_>,
        time: GrantTime,
        read: &Read,
        keys: &[Bytes],
        values: &[Reply],
    ) -> Vec<Option<Grant>> {
        let (mut epoch, mut first) = (None, None);
        let grant = |(key, value): (&Bytes, &Reply)| {
            let (version, left) =
                self.version_and_lifetime(time, cx.applied, key).filter(|_| value.failure().is_none())?;
            if cx.config.bug.is(Bug::BatchGrantsUnrecorded) && first.is_some() {
                return first;
            }
            let epoch = (*epoch.get_or_insert_with(|| self.epoch_for(cx, time, read)))?;
            let grant = self.directory.grant(time.now, read.requester.conn.node, epoch, key, false)?;
            first.get_or_insert(grant);
            Some(Grant { version, left, ..grant })
        };
        keys.iter().zip(values).map(grant).collect()
    }

    /// With a grant, the node gets the whole stored value, and answers its client from that.
    fn with_hash_grant(
        &mut self,
        cx: &Context<'_>,
        time: GrantTime,
        read: &Read,
        op: &HashRead,
        reply: Reply,
    ) -> (Reply, Option<Grant>) {
        let stored = cx.applied.state.keys.stored_hash(&op.key, cx.applied.time_ms).unwrap_or(Hash::MISSING);
        let unasked_bytes = stored.flat_bytes().saturating_sub(reply.weight() + SMALL_HASH_BYTES) as u64;
        let paid_until_us = self.hashes_paid_until_us.max(time.now) + unasked_bytes / UNASKED_BYTES_PER_US;
        let has_room = paid_until_us <= time.now + UNASKED_BURST_US
            && !cx.full_links.contains(&read.requester.conn.node);
        if (has_room || unasked_bytes == 0)
            && stored.count() <= CACHED_FIELDS_MAX
            && let Some(grant) = self.grant_for_read(cx, time, read)
        {
            self.hashes_paid_until_us = paid_until_us;
            return (Reply::Bulk(stored.to_flat()), Some(grant));
        }
        (reply, None)
    }

    fn grant_for_read(&mut self, cx: &Context<'_>, time: GrantTime, read: &Read) -> Option<Grant> {
        let key = read.work.cacheable_key()?;
        let (version, left) = self.version_and_lifetime(time, cx.applied, key)?;
        let epoch = self.epoch_for(cx, time, read)?;
        let grant = self.directory.grant(time.now, read.requester.conn.node, epoch, key, false)?;
        Some(Grant { version, left, ..grant })
    }

    /// Returns the epoch of the cache lease that a read claims or requests.
    fn epoch_for(&mut self, cx: &Context<'_>, time: GrantTime, read: &Read) -> Option<u64> {
        let claim = read.lease_claim.filter(|_| may_cache_keys(cx.resources.memory))?;
        let conn = read.requester.conn;
        self.directory.epoch_for(time.now, time.leader_lease_until, (conn.node, conn.boot()), claim)
    }

    /// Returns the version of a key, and the microseconds for which a node may cache it, if they
    /// are limited. `None` without a leader lease, or if the key expires too soon.
    fn version_and_lifetime(
        &self,
        time: GrantTime,
        applied: &AppliedState,
        key: &Bytes,
    ) -> Option<(u64, Option<u64>)> {
        if time.now >= time.leader_lease_until {
            return None;
        }
        let (version, deadline) = applied.state.keys.version_and_earliest_deadline(key, applied.time_ms);
        let cached_max_us = self.memory_limit.evictable.contains(split(key).0).then_some(CACHED_MAX_US);
        let Some(deadline) = deadline else { return Some((version, cached_max_us)) };
        // The time is shortened by up to 1 ms, because times are rounded.
        let left_us = over_at(deadline).saturating_sub(time.shard_ms + 1) * 1000;
        let left_us =
            if self.bug.is(Bug::ExpiryIgnoresSlew) { left_us / 100 * 99 } else { shortened(left_us) };
        let left_us = cached_max_us.map_or(left_us, |max_us| max_us.min(left_us));
        (left_us > 0).then_some((version, Some(left_us)))
    }

    /// Returns the reply to CACHEINFO: which nodes cache a key. The client is connected to `asker`.
    pub(super) fn cache_info(&self, cx: &Context<'_>, key: &Bytes, asker: NodeId) -> Reply {
        let version = cx.applied.state.keys.version_and_deadline(key, cx.applied.time_ms).0;
        let holders = self.directory.holders(cx.now, key);
        let local_state =
            holders.iter().find(|(node, _)| *node == asker).map_or(State::Invalid, |copy| copy.1);
        let holders = holders.into_iter().map(|(node, state)| {
            Reply::Map(vec![
                (Reply::text("node"), Reply::int(node.0)),
                (Reply::text("state"), Reply::text(state.letter())),
            ])
        });
        Reply::Map(vec![
            (Reply::text("key"), Reply::Bulk(name_of(key))),
            (Reply::text("shard"), Reply::int(u64::from(cx.config.shard.0))),
            (Reply::text("home"), Reply::int(cx.me().0)),
            (Reply::text("version"), Reply::int(version)),
            (Reply::text("local_state"), Reply::text(local_state.letter())),
            (Reply::text("holders"), Reply::Array(holders.collect())),
        ])
    }
}
