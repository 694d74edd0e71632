//! Tests the cache protocol between the leader of a shard and the cache clients of two other nodes.
//! The tests deliver each message themselves.

mod client_tracking;
mod leases;

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::cache::{CacheMessage, Grant, Invalidation, LeaseName, LeaseRequest};
use quorate_protocol::id::{Boot, NodeId, ShardId, Term};

use super::CacheEffect;
use super::answer_times::OVERDUE_AFTER_US;
use super::client::{CacheClient, Fill};
use super::directory::Directory;
use super::mesi_states::State;
use crate::effect::{Effect, Effects, TICK};

const SHARD: ShardId = ShardId(0);
const HOME: NodeId = NodeId(1);
const TERM: Term = 3;
const LEASE_US: u64 = 10 * TICK;
const START_US: u64 = 1_000_000;
/// From then on, the leader knows that the first leases have ended by every clock.
const FIRST_LEASES_END_US: u64 = START_US + crate::clock_rates::lengthened(LEASE_US);

fn key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

/// A node that caches keys: its cache client, and the keys in its read cache.
struct Node {
    id: NodeId,
    client: CacheClient,
    cached: Vec<Bytes>,
}

impl Node {
    fn new(id: u64) -> Self {
        let mut client = CacheClient::new(Boot(id), 2);
        client.set_route(SHARD, Some(HOME), TERM);
        Self { id: NodeId(id), client, cached: Vec::new() }
    }

    fn apply_effects(&mut self) {
        let mut effects = Effects::new();
        self.client.take_effects(&mut effects);
        for effect in effects {
            match effect {
                Effect::Cache(CacheEffect::Fill { key, .. }) => self.cached.push(key),
                Effect::Cache(CacheEffect::Purge { keys, .. }) => {
                    self.cached.retain(|key| !keys.contains(key));
                }
                Effect::Cache(CacheEffect::Lease { generation: 0, .. }) => self.cached.clear(),
                _ => {}
            }
        }
    }

    fn caches(&mut self, name: &str) -> bool {
        self.apply_effects();
        self.cached.contains(&key(name))
    }
}

struct Cluster {
    now: u64,
    leader_until: u64,
    leader: Directory,
    two: Node,
    three: Node,
}

impl Cluster {
    /// Returns a cluster in which nodes 2 and 3 have a cache lease.
    fn new() -> Self {
        let mut this = Self {
            now: START_US,
            leader_until: START_US + LEASE_US,
            leader: Directory::new(SHARD, TERM),
            two: Node::new(2),
            three: Node::new(3),
        };
        assert_eq!(
            (this.two.client.epoch(this.now, SHARD), this.three.client.epoch(this.now, SHARD)),
            (0, 0)
        );
        this.deliver();
        assert!(this.two.client.epoch(this.now, SHARD) > 0 && this.three.client.epoch(this.now, SHARD) > 0);
        this
    }

    /// Delivers the messages between the leader and the nodes, until no node has a further one.
    fn deliver(&mut self) {
        loop {
            let leader_messages = self.leader.take_messages();
            let node_messages = [self.two.client.take_messages(), self.three.client.take_messages()];
            if leader_messages.is_empty() && node_messages.iter().all(Vec::is_empty) {
                return;
            }
            for (to, message) in leader_messages {
                let (now, node) = self.node(to);
                node.client.receive(now, HOME, message);
            }
            for (at, messages) in node_messages.into_iter().enumerate() {
                let from = NodeId(at as u64 + 2);
                for (_, message) in messages {
                    self.leader.receive(self.now, self.leader_until, from, message);
                }
            }
        }
    }

    fn node(&mut self, id: NodeId) -> (u64, &mut Node) {
        (self.now, if id.0 == 2 { &mut self.two } else { &mut self.three })
    }

    /// The leader allows a node to cache a key that this node reads. The node gets this grant only
    /// when the test calls `fill`.
    fn grant_read(&mut self, node: u64, name: &str) -> Option<Grant> {
        let (now, node) = self.node(NodeId(node));
        let (epoch, id) = (node.client.epoch(now, SHARD), node.id);
        self.leader.grant(now, id, epoch, &key(name), false)
    }

    fn fill(&mut self, node: u64, name: &str, grant: Grant) -> bool {
        let (now, node) = self.node(NodeId(node));
        let fill = Fill { key: key(name), value: None, is_hash: false, grant, sent_us: now, written: false };
        node.client.fill(now, fill)
    }

    fn read(&mut self, node: u64, name: &str) {
        let grant = self.grant_read(node, name).expect("the key is open");
        assert!(self.fill(node, name, grant));
    }

    /// A write from this node arrives at the leader. Returns true if the leader may propose the
    /// write at once, because no other node caches the key.
    fn write(&mut self, node: u64, name: &str) -> bool {
        let (_, writer) = self.node(NodeId(node));
        let released_grant = writer.client.give_up(SHARD, &[key(name)]);
        self.leader.close(self.now, &[key(name)], NodeId(node), released_grant).is_none()
    }

    fn states(&self, name: &str) -> Vec<(u64, &'static str)> {
        self.leader
            .holders(self.now, &key(name))
            .into_iter()
            .map(|(node, state)| (node.0, state.letter()))
            .collect()
    }
}

#[test]
fn a_write_waits_only_for_other_nodes_with_the_key() {
    let mut cluster = Cluster::new();
    cluster.read(2, "k");
    assert_eq!(cluster.states("k"), [(2, "E")]);
    cluster.read(3, "k");
    assert_eq!(cluster.states("k"), [(2, "S"), (3, "S")]);
    assert!(!cluster.write(2, "k"));
    assert!(!cluster.two.caches("k"), "the writer's node drops its own copy first");
    assert!(cluster.grant_read(2, "k").is_none(), "the key is closed");
    assert!(cluster.write(2, "other"), "other keys are open");
    cluster.deliver();
    assert!(!cluster.three.caches("k"));
    assert_eq!(cluster.leader.take_ready().len(), 1);
    assert_eq!(
        cluster.leader.open(&[key("k")]),
        Some(NodeId(2)),
        "the node that gave up its key gets it back"
    );
    let grant = cluster.leader.grant_written(cluster.now, NodeId(2), &key("k")).expect("the key is open");
    assert!(grant.exclusive);
    assert_eq!(cluster.states("k"), [(2, "M")]);
    cluster.read(3, "k");
    assert_eq!(cluster.states("k"), [(2, "S"), (3, "S")]);
}

#[test]
fn the_only_node_with_the_key_writes_without_invalidations() {
    let mut cluster = Cluster::new();
    cluster.read(2, "k");
    assert!(cluster.write(2, "k"));
    assert!(cluster.leader.take_messages().is_empty());
}

#[test]
fn a_grant_in_transit_to_the_writer_is_invalidated() {
    let mut cluster = Cluster::new();
    cluster.read(2, "k");
    let late = cluster.grant_read(2, "k").expect("the key is open");
    assert!(!cluster.write(2, "k"), "node 2 gave up an older grant than the last one");
    cluster.deliver();
    assert!(!cluster.fill(2, "k", late), "an invalidation has overtaken the grant");
    assert!(!cluster.two.caches("k"));
    assert_eq!(cluster.leader.take_ready().len(), 1);
}

#[test]
fn invalidations_of_one_leader_do_not_affect_grants_of_another() {
    let mut cluster = Cluster::new();
    let (now, two) = (cluster.now, &mut cluster.two.client);
    // Shard 1 has another leader and a lower term. It numbers its grants separately. Invalidations
    // in the first shard must not affect these grants.
    let (other, term) = (ShardId(1), TERM - 2);
    let mut leader = Directory::new(other, term);
    two.set_route(other, Some(NodeId(3)), term);
    assert_eq!(two.epoch(now, other), 0);
    for (_, message) in two.take_messages() {
        leader.receive(now, now + LEASE_US, NodeId(2), message);
    }
    for (_, message) in leader.take_messages() {
        two.receive(now, NodeId(3), message);
    }
    let lease = LeaseName { shard: SHARD, term: TERM, epoch: two.epoch(now, SHARD) };
    let keys: Vec<Bytes> = (0..10_000).map(|n| key(&n.to_string())).collect();
    two.receive(
        now,
        HOME,
        CacheMessage::Invalid(Invalidation { lease, number: 1 << 20, keys: keys.clone() }),
    );
    for key in &keys[..100] {
        let epoch = two.epoch(now, other);
        let grant = leader.grant(now, NodeId(2), epoch, key, false).expect("the key is open");
        assert!(two.fill(
            now,
            Fill { key: key.clone(), value: None, is_hash: false, grant, sent_us: now, written: false }
        ));
    }
}

#[test]
fn an_invalidation_is_repeated_until_the_lease_of_a_silent_node_ends() {
    let mut cluster = Cluster::new();
    cluster.read(3, "k");
    assert!(!cluster.write(2, "k"));
    cluster.leader.take_messages();
    cluster.now += 2 * TICK;
    cluster.leader.tick(cluster.now);
    assert!(
        matches!(&cluster.leader.take_messages()[..], [(NodeId(3), CacheMessage::Invalid(_))]),
        "the lost invalidation is sent again"
    );
    let lease = LeaseName { shard: SHARD, term: TERM, epoch: cluster.three.client.epoch(cluster.now, SHARD) };
    let want =
        CacheMessage::LeaseRequest(LeaseRequest { lease, boot: Boot(3), sent: cluster.now, watch: false });
    cluster.now += OVERDUE_AFTER_US;
    cluster.leader.receive(cluster.now, cluster.now + LEASE_US, NodeId(3), want);
    assert!(
        cluster.leader.take_messages().is_empty(),
        "the lease of a node whose answer is overdue is not renewed"
    );
    cluster.now = FIRST_LEASES_END_US - 1;
    cluster.leader.tick(cluster.now);
    assert!(cluster.leader.take_ready().is_empty());
    cluster.now += 1;
    cluster.leader.tick(cluster.now);
    assert_eq!(cluster.leader.take_ready().len(), 1, "the lease of node 3 has ended");
    cluster.three.client.tick(cluster.now);
    assert!(!cluster.three.caches("k"), "the lease ends earlier at the node");
}

#[test]
fn a_second_write_waits_for_the_same_invalidations_as_the_first() {
    let mut cluster = Cluster::new();
    cluster.read(3, "k");
    assert!(!cluster.write(2, "k"));
    assert!(!cluster.write(2, "k"), "the copy may still exist");
    cluster.deliver();
    assert_eq!(cluster.leader.take_ready().len(), 2);
    assert_eq!(cluster.leader.open(&[key("k")]), None);
    assert!(cluster.grant_read(3, "k").is_none(), "one write is still in progress");
    cluster.leader.open(&[key("k")]);
    cluster.read(3, "k");
}

#[test]
fn a_late_eviction_does_not_remove_a_newer_key() {
    let mut cluster = Cluster::new();
    cluster.read(2, "k");
    cluster.two.client.evicted(vec![(SHARD, key("k"))]);
    cluster.two.client.tick(cluster.now);
    let late = cluster.two.client.take_messages();
    cluster.read(2, "k");
    for (_, message) in late {
        cluster.leader.receive(cluster.now, cluster.leader_until, NodeId(2), message);
    }
    assert_eq!(cluster.states("k"), [(2, "E")], "the directory still has the newer key");
    cluster.two.client.evicted(vec![(SHARD, key("k"))]);
    cluster.two.client.tick(cluster.now);
    cluster.deliver();
    assert_eq!(cluster.states("k"), []);
}

#[test]
fn a_lease_starts_at_its_request_and_ends_with_all_its_keys() {
    let mut cluster = Cluster::new();
    cluster.read(2, "k");
    // Node 2 requests the renewal of its lease now, and gets the answer one tick later.
    cluster.now += 5 * TICK;
    cluster.leader_until = cluster.now + LEASE_US;
    cluster.two.client.tick(cluster.now);
    let asked = cluster.now;
    let wants = cluster.two.client.take_messages();
    assert!(matches!(&wants[..], [(HOME, CacheMessage::LeaseRequest(_))]), "{wants:?}");
    for (_, message) in wants {
        cluster.leader.receive(cluster.now, cluster.leader_until, NodeId(2), message);
    }
    let answers = cluster.leader.take_messages();
    cluster.now += TICK;
    for (_, message) in answers {
        cluster.two.client.receive(cluster.now, HOME, message);
    }
    cluster.now = asked + LEASE_US - 1;
    assert!(cluster.two.client.epoch(cluster.now, SHARD) > 0);
    cluster.now += 1;
    assert_eq!(cluster.two.client.epoch(cluster.now, SHARD), 0);
    cluster.two.client.tick(cluster.now);
    assert!(!cluster.two.caches("k"));
    let grant = cluster
        .leader
        .grant(cluster.now, NodeId(2), 1, &key("k"), false)
        .expect("the lease ends later at the leader");
    assert!(!cluster.fill(2, "k", grant), "no key is stored without a lease");
}

#[test]
fn a_recall_voids_earlier_grants_and_prevents_new_ones() {
    let mut cluster = Cluster::new();
    cluster.read(2, "k");
    let late = cluster.grant_read(3, "k").expect("the key is open");
    cluster.leader.recall(cluster.now);
    assert!(!cluster.leader.is_recalled(cluster.now));
    cluster.deliver();
    assert!(cluster.leader.is_recalled(cluster.now));
    assert!(!cluster.two.caches("k") && !cluster.fill(3, "k", late));
    cluster.two.client.epoch(cluster.now + 2 * TICK, SHARD);
    cluster.deliver();
    assert_eq!(cluster.two.client.epoch(cluster.now + 2 * TICK, SHARD), 0);
    assert_eq!(cluster.leader.relied_on_until(), 0);
}

#[test]
fn a_new_term_voids_the_keys_of_the_old_one() {
    let mut cluster = Cluster::new();
    cluster.read(2, "k");
    let late = cluster.grant_read(3, "k").expect("the key is open");
    for node in [&mut cluster.two, &mut cluster.three] {
        node.client.set_route(SHARD, Some(HOME), TERM + 1);
    }
    assert!(!cluster.two.caches("k") && !cluster.fill(3, "k", late));
}

#[test]
fn a_restarted_node_gets_no_lease_before_its_old_one_ends() {
    let mut cluster = Cluster::new();
    cluster.read(2, "k");
    cluster.two = Node { id: NodeId(2), ..Node::new(7) };
    cluster.two.client.epoch(cluster.now, SHARD);
    cluster.deliver();
    assert_eq!(
        cluster.two.client.epoch(cluster.now, SHARD),
        0,
        "the lease of the earlier boot has not ended"
    );
    assert_eq!(cluster.states("k"), [(2, "E")]);
    cluster.now = FIRST_LEASES_END_US;
    cluster.leader_until += LEASE_US;
    cluster.two.client.epoch(cluster.now, SHARD);
    cluster.deliver();
    assert!(cluster.two.client.epoch(cluster.now, SHARD) > 0);
    assert_eq!(cluster.states("k"), []);
}

#[test]
fn the_state_table_matches_the_documentation() {
    use super::mesi_states::Event as E;
    use State as S;
    let events = [E::ReadShared, E::ReadAlone, E::Written, E::Writes, E::OtherReads, E::Invalidated];
    let table = [
        (S::Invalid, "S E M I – I"),
        (S::Shared, "S E M I S I"),
        (S::Exclusive, "S E M I S I"),
        (S::Modified, "S M M I S I"),
    ];
    for (state, row) in table {
        let after: Vec<&str> =
            events.iter().map(|event| state.after(*event).map_or("–", State::letter)).collect();
        assert_eq!(after.join(" "), row.to_string(), "{state:?}");
        assert_eq!(state.after(E::Evicted), Some(S::Invalid));
        assert_eq!(state.after(E::Lapsed), Some(S::Invalid));
    }
}
