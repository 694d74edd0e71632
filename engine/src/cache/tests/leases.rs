//! Tests how a read requests a lease, and how long the lease is renewed.

use super::*;
use quorate_protocol::cache::LeaseClaim;

const SECOND: u64 = 1_000_000;

/// What a node without a lease gets after its first read: messages, one of which grants the lease,
/// and the grant for the key.
struct FirstRead {
    messages: Vec<(NodeId, CacheMessage)>,
    grant: Grant,
}

impl Cluster {
    /// Returns a cluster in which nodes 2 and 3 have no cache leases.
    fn without_leases() -> Self {
        let mut cluster = Self::new();
        cluster.two = Node::new(2);
        cluster.three = Node::new(3);
        cluster.now = cluster.leader_until;
        cluster.leader_until += LEASE_US;
        cluster
    }

    /// Node 2 reads a key and requests a lease with this read. Returns the answer of the shard's
    /// leader.
    fn first_read(&mut self, name: &str) -> FirstRead {
        let claim = self.two.client.lease_claim(self.now, SHARD);
        let reader = (NodeId(2), Boot(2));
        let epoch = self
            .leader
            .epoch_for(self.now, self.leader_until, reader, claim)
            .expect("the leader has a lease");
        let grant =
            self.leader.grant(self.now, NodeId(2), epoch, &key(name), false).expect("the key is open");
        FirstRead { messages: self.leader.take_messages(), grant }
    }

    fn deliver_to_nodes(&mut self, messages: Vec<(NodeId, CacheMessage)>) {
        for (to, message) in messages {
            let (now, node) = self.node(to);
            node.client.receive(now, HOME, message);
        }
    }

    /// Lets time pass and delivers all messages. Returns how many requests for a lease node 2 has
    /// sent.
    fn run_for(&mut self, duration_us: u64) -> usize {
        let mut request_count = 0;
        for _ in 0..duration_us / TICK {
            self.now += TICK;
            self.leader_until = self.now + LEASE_US;
            self.leader.tick(self.now);
            self.two.client.tick(self.now);
            for (_, message) in self.two.client.take_messages() {
                request_count += usize::from(matches!(message, CacheMessage::LeaseRequest(_)));
                self.leader.receive(self.now, self.leader_until, NodeId(2), message);
            }
            self.deliver();
        }
        request_count
    }
}

#[test]
fn the_first_read_of_a_shard_brings_the_lease_and_the_key() {
    for key_first in [false, true] {
        let mut cluster = Cluster::without_leases();
        let FirstRead { messages, grant } = cluster.first_read("k");
        assert!(matches!(&messages[..], [(NodeId(2), CacheMessage::Lease(_))]), "{messages:?}");
        assert!(
            cluster.two.client.take_messages().is_empty(),
            "the read requests the lease, without a separate message"
        );
        if key_first {
            assert!(!cluster.fill(2, "k", grant), "the node has no lease yet");
            assert!(!cluster.two.caches("k"));
            cluster.deliver_to_nodes(messages);
        } else {
            cluster.deliver_to_nodes(messages);
            assert!(cluster.fill(2, "k", grant));
        }
        assert!(cluster.two.caches("k"), "key first: {key_first}");
        assert_eq!(cluster.states("k"), [(2, "E")]);
    }
}

#[test]
fn an_early_key_can_be_invalidated() {
    let mut cluster = Cluster::without_leases();
    let FirstRead { messages, grant } = cluster.first_read("k");
    assert!(!cluster.fill(2, "k", grant));
    assert!(!cluster.write(3, "k"), "node 2 may have the key");
    cluster.deliver();
    assert_eq!(cluster.leader.take_ready().len(), 1);
    cluster.deliver_to_nodes(messages);
    assert!(!cluster.two.caches("k"), "an invalidation has overtaken the key");
}

#[test]
fn an_early_key_is_dropped_when_the_leader_changes() {
    let mut cluster = Cluster::without_leases();
    let FirstRead { messages, grant } = cluster.first_read("k");
    assert!(!cluster.fill(2, "k", grant));
    cluster.two.client.set_route(SHARD, Some(HOME), TERM + 1);
    cluster.two.client.set_route(SHARD, Some(HOME), TERM);
    cluster.two.client.lease_claim(cluster.now, SHARD);
    cluster.deliver_to_nodes(messages);
    assert!(!cluster.two.caches("k"));
}

#[test]
fn early_keys_are_limited_in_number_and_time() {
    let mut cluster = Cluster::without_leases();
    for n in 0..1000 {
        let grant = cluster.first_read(&alloc::format!("k{n}")).grant;
        assert!(!cluster.fill(2, &alloc::format!("k{n}"), grant));
    }
    let messages = cluster.first_read("last").messages;
    cluster.deliver_to_nodes(messages);
    cluster.two.apply_effects();
    assert_eq!(cluster.two.cached.len(), 256);
    let mut cluster = Cluster::without_leases();
    let FirstRead { messages, grant } = cluster.first_read("k");
    assert!(!cluster.fill(2, "k", grant));
    cluster.now += 6 * TICK;
    cluster.two.client.tick(cluster.now);
    cluster.deliver_to_nodes(messages);
    assert!(!cluster.two.caches("k"), "an early key is dropped after a while");
}

#[test]
fn a_lease_survives_pauses_between_reads_and_ends_without_reads() {
    let mut cluster = Cluster::new();
    cluster.read(2, "k");
    // Every 8 seconds, the server reports (`shown`) that a client has read the key from the read
    // cache. This is often enough, so the lease is renewed all the time.
    for _ in 0..5 {
        assert!(cluster.run_for(8 * SECOND) > 0);
        assert!(cluster.two.caches("k"));
        cluster.two.client.note_reads(cluster.now, &[SHARD]);
    }
    let request_count = cluster.run_for(9 * SECOND);
    assert!(
        (80..=120).contains(&request_count),
        "the lease is renewed about ten times a second: {request_count} in 9 s"
    );
    cluster.run_for(110 * SECOND);
    assert!(cluster.two.caches("k"));
    cluster.run_for(2 * SECOND);
    assert!(!cluster.two.caches("k"), "the lease has ended");
    assert_eq!(cluster.run_for(60 * SECOND), 0, "a node without reads requests no leases");
    assert_eq!(cluster.leader.relied_on_until(), 0);
}

#[test]
fn a_lease_without_keys_is_not_renewed() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.run_for(SECOND), 0);
    assert_eq!(cluster.leader.relied_on_until(), 0);
}

#[test]
fn a_lease_request_of_a_read_does_not_stop_notifications() {
    use crate::cache::{TrackEffect, Tracked};
    let mut cluster = Cluster::without_leases();
    cluster.two.client.track(cluster.now, Tracked::Everything);
    cluster.deliver();
    let claim = LeaseClaim::Requested { sent_us: cluster.now };
    assert!(
        cluster.leader.epoch_for(cluster.now, cluster.leader_until, (NodeId(2), Boot(2)), claim).is_some()
    );
    cluster.leader.written(cluster.now, None, &[key("k")]);
    cluster.deliver();
    let mut effects = Effects::new();
    cluster.two.client.take_effects(&mut effects);
    let changed = Effect::Track(TrackEffect::Changed { keys: vec![(key("k"), 0)] });
    assert!(effects.contains(&changed), "{effects:?}");
}
