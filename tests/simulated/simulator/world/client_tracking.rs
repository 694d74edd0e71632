//! Simulates clients that cache values with CLIENT TRACKING.
//!
//! The nodes run the code of the server that records which keys each client caches. When such a key
//! changes, the client gets an invalidation. Some clients track the keys that they have read, some
//! track all writes, and some get no invalidations for their own writes (NOLOOP). A client caches
//! the reply to a GET until it receives an invalidation or its connection ends. Clients never use
//! the cached values. But at the end of the run, each cached value must equal the value in the
//! cluster. If it differs, an invalidation was missing.

use bytes::Bytes;
use quorate_engine::deliberate_bugs::Bug;
use quorate_engine::effect::{CacheEffect, Input, TrackEffect};
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;
use quorate_server::cache::client_tracking::{Invalidation, Invalidations, TrackedReply};

use super::World;
use crate::parts::client::ClientMessage;
use crate::workload::names::{COUNTERS, PAIR, REGISTERS, name};

/// After the last fault, every invalidation (the message that a cached key has changed) must reach
/// its client within this time. By then, the nodes have repeated lost messages, and old cache
/// leases have ended.
const PUSH_DELAY_MAX_US: u64 = 1_000_000;
/// At the end of the run, cached values are compared with the current ones. If a cached value is
/// out of date, an invalidation may still be on its way. So the comparison is repeated up to this
/// many times. It is a violation only if the value is still out of date in the last one.
const COMPARISONS_MAX: usize = 3;

impl World {
    /// Enables CLIENT TRACKING on a new connection, if the client caches values.
    pub fn begin_tracking(&mut self, at: usize, conn: u64, counter: u64) {
        let Some(cache) = &self.clients[self.conns[&conn].client].cache else { return };
        let mut mode = None;
        self.nodes[at].tracking.begin(counter, cache.tracks().clone(), |tracked| mode = Some(tracked));
        mode.into_iter().for_each(|mode| self.post(at, Input::Track(mode)));
    }

    /// Disables CLIENT TRACKING on a connection that has ended.
    pub fn end_tracking(&mut self, at: usize, counter: u64) {
        let mut mode = None;
        self.nodes[at].tracking.end(counter, |tracked| mode = Some(tracked));
        mode.into_iter().for_each(|mode| self.post(at, Input::Track(mode)));
    }

    /// Applies a change to a node's read cache. If clients of the node have cached the changed key
    /// too, they get an invalidation.
    pub fn cache_effect(&mut self, at: usize, effect: CacheEffect) {
        let mut pushes = Invalidations::new();
        let node = &mut self.nodes[at];
        node.tracking.apply(&node.read_cache, effect, &mut node.evicted, &mut pushes);
        if self.plan.active_bug.0 != Some(Bug::InvalidationPushMissed) {
            self.send_invalidations(at, pushes);
        }
    }

    /// Handles a notification of the engine about written keys: sends invalidations to the clients
    /// of this node that cache these keys.
    pub fn track_effect(&mut self, at: usize, effect: TrackEffect) {
        let mut pushes = Invalidations::new();
        self.nodes[at].tracking.apply_track_effect(effect, &mut pushes);
        self.send_invalidations(at, pushes);
    }

    /// Sends the invalidations that follow the last effect of a turn.
    pub fn end_tracking_turn(&mut self, at: usize) {
        let mut pushes = Invalidations::new();
        self.nodes[at].tracking.end_turn(&mut pushes);
        self.send_invalidations(at, pushes);
    }

    /// Sends invalidations, which tell clients of node `at` which of their cached keys have
    /// changed.
    pub fn send_invalidations(&mut self, at: usize, pushes: Invalidations) {
        for (counter, stale) in pushes {
            if let Some(&conn) = self.nodes[at].conns.get(&counter) {
                self.note(at, &[15, counter], || format!("sends invalidation to {counter}: {stale:?}"));
                self.send_to_client(conn, 0, ClientMessage::Stale(stale));
            }
        }
    }

    /// Called when a node has sent a reply. If the client must not cache what it has read, for
    /// example because the key has changed in the meantime, the node sends an invalidation after
    /// the reply.
    pub fn send_invalidations_after_reply(
        &mut self,
        at: usize,
        (conn, request): (u64, u64),
        tracked_reply: Option<Box<TrackedReply>>,
        reply: &Reply,
    ) {
        let client = &self.clients[self.conns[&conn].client];
        let (Some(tracked_reply), Some(cache)) = (tracked_reply, &client.cache) else { return };
        if self.plan.active_bug.0 == Some(Bug::CachedReplyUnchecked) {
            return;
        }
        let counter = self.conns[&conn].counter.expect("a connection with a reply has a counter");
        let node = &self.nodes[at];
        let (mut pushes, now) = (Invalidations::new(), node.clock.read(self.time).mono);
        let connection = (counter, cache.tracks());
        let mut stale =
            node.tracking.track_reply(&node.read_cache, connection, *tracked_reply, reply, now, &mut pushes);
        if self.plan.active_bug.0 == Some(Bug::OwnWriteAssumedDone) && !may_have_no_effect(reply) {
            let written = self.pending_operation(conn, request).map(Op::writes).unwrap_or_default();
            stale.retain(|key| !written.contains(key));
        }
        if !stale.is_empty() {
            pushes.insert(0, (counter, Invalidation::Keys(stale)));
        }
        self.send_invalidations(at, pushes);
    }

    /// Checks at the end of the run that all values in the clients' caches are current. Returns
    /// false if a check fails.
    pub fn caches_are_current(&mut self) -> bool {
        let later = self.time + PUSH_DELAY_MAX_US;
        if !self.run_until(later) {
            return false;
        }
        let auditor = self.add_auditor();
        let registers = (0..REGISTERS).map(|n| name("r", n));
        let counters = (0..COUNTERS).map(|n| name("n", n));
        let keys: Vec<Bytes> =
            registers.chain(counters).chain(PAIR.map(|name| Bytes::from_static(name.as_bytes()))).collect();
        for key in keys {
            for attempt in 0.. {
                let Some(reply) = self.request_until_reply(auditor, Op::Get(key.clone())) else {
                    return false;
                };
                let value = if let Reply::Bulk(value) = reply { Some(value) } else { None };
                let wrong = self.clients.iter().enumerate().find_map(|(at, client)| {
                    let cached = client.cache.as_ref()?.get(&key).filter(|cached| *cached != value)?;
                    Some((at, cached))
                });
                let Some((at, cached)) = wrong else { break };
                if attempt == COMPARISONS_MAX {
                    let text =
                        format!("client {at} caches {cached:?} for {key:?}, but the value is {value:?}");
                    self.fail("cached values are current", text);
                    return false;
                }
                // The value may have changed just now, and the invalidation may still be on its way
                // to the client. So the test compares again later.
                let later = self.time + PUSH_DELAY_MAX_US;
                if !self.run_until(later) {
                    return false;
                }
            }
        }
        true
    }
}

/// Returns true if the command that got this reply may have had no effect, or only a part of its
/// effect.
fn may_have_no_effect(reply: &Reply) -> bool {
    match reply {
        Reply::Error(_) | Reply::Nil | Reply::Int(0) => true,
        Reply::Array(replies) => replies.iter().any(may_have_no_effect),
        _ => false,
    }
}
