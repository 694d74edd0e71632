//! Tests of Raft without the other parts of the engine, mostly of elections: which replicas
//! campaign, and when. A passive replica, for example on a node with a slow disk, campaigns only if
//! no other replica is elected.
//!
//! The tests use bare replicas of one shard, without state and disks, on a network that can lose
//! messages.

use bytes::Bytes;
use quorate_engine::consensus::{Consensus, ELECTION_TIMEOUT, HEARTBEAT_TICKS, Role, Setup};
use quorate_engine::effect::TICK;
use quorate_engine::journal::{CONFIGURATION, Configuration, HardState};
use quorate_protocol::id::{NodeId, Replica, ShardId};
use quorate_protocol::peer::{RaftEntry, RaftMessage};

const APPEND: u8 = 1;
const PRE_VOTE: u8 = 8;
const HEARTBEAT: u8 = 5;

fn replica(node: usize) -> Replica {
    Replica { node: NodeId(node as u64), incarnation: 0 }
}

/// The replicas 1, 2 and 3 of a shard. If there is no leader, replica 1 campaigns first, then
/// replica 2.
struct Cluster {
    now: u64,
    ticks: usize,
    replicas: Vec<Consensus>,
    /// Replicas that neither send nor receive.
    dead: Vec<usize>,
    /// The messages sent since the last tick.
    sent: Vec<RaftMessage>,
}

impl Cluster {
    fn new() -> Self {
        let conf = Configuration::founding((1..=3).map(replica).collect(), Vec::new());
        let setup = |node| Setup {
            seed: 1,
            me: replica(node),
            shard: ShardId(1),
            rank: node - 1,
            hard: HardState::default(),
            conf: conf.clone(),
            snapshot: (0, 0),
            snapshot_conf: Configuration::default(),
            kept_terms: Vec::new(),
            entries: Vec::new(),
            log_memory: usize::MAX,
            is_new: true,
        };
        let replicas = (1..=3).map(|node| Consensus::new(1, setup(node))).collect();
        let mut this = Self { now: 1, ticks: 0, replicas, dead: Vec::new(), sent: Vec::new() };
        this.settle();
        this
    }

    fn of(&self, node: usize) -> &Consensus {
        &self.replicas[node - 1]
    }

    fn settle(&mut self) {
        loop {
            let mut messages = Vec::new();
            for replica in &mut self.replicas {
                while let Some(progress) = replica.progress(self.now) {
                    messages.extend(progress.messages.into_iter().chain(progress.after_persist));
                    if let Some(last) = progress.committed.last() {
                        replica.note_applied(last.index);
                    }
                    replica.persisted(progress.number);
                }
            }
            if messages.is_empty() {
                return;
            }
            for message in messages {
                self.sent.push(message.clone());
                let place =
                    |replica: Replica| usize::try_from(replica.node.0).expect("a node ID fits in usize");
                let (from, to) = (place(message.from), place(message.to));
                if !self.dead.contains(&from) && !self.dead.contains(&to) {
                    self.replicas[to - 1].receive(self.now, message);
                }
            }
        }
    }

    fn tick(&mut self) {
        self.now += TICK;
        self.ticks += 1;
        self.sent.clear();
        let beat = self.ticks.is_multiple_of(HEARTBEAT_TICKS);
        self.replicas.iter_mut().for_each(|replica| replica.tick(self.now, beat));
        self.settle();
    }

    /// Advances time by ticks until a live replica leads. Returns the leader and the number of
    /// ticks.
    fn elect(&mut self) -> (usize, u64) {
        for ticks in 0..200 {
            let alive = (1..=3).filter(|node| !self.dead.contains(node));
            if let Some(leader) = alive.into_iter().find(|node| self.of(*node).leads()) {
                return (leader, ticks);
            }
            self.tick();
        }
        panic!("no leader was elected");
    }
}

#[test]
fn the_next_replica_on_the_ring_wins_the_first_election_after_the_vote_lockout() {
    for (dead, transfer_target) in [(1, 2), (2, 3)] {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.elect(), (1, 0), "replica 1 must campaign at once in a new cluster");
        if dead == 2 {
            let to = replica(2);
            cluster.replicas[0].transfer(to);
            cluster.settle();
            assert!(cluster.of(2).leads());
            cluster.dead.push(1);
        }
        (0..20).for_each(|_| cluster.tick());
        let term = cluster.of(transfer_target).term();
        if dead == 2 {
            cluster.dead.clear();
            (0..4).for_each(|_| cluster.tick());
            // Replica 1 is connected again and has received heartbeats. It is passive from now on,
            // so it must not campaign when the leader fails.
            cluster.replicas[0].set_passive(true);
        }
        cluster.dead.push(dead);
        let (leader, ticks) = cluster.elect();
        assert_eq!((leader, cluster.of(transfer_target).term()), (transfer_target, term + 1));
        let most = ELECTION_TIMEOUT / TICK + if transfer_target == 2 { 3 } else { 5 };
        assert!(ticks > ELECTION_TIMEOUT / TICK - HEARTBEAT_TICKS as u64 && ticks <= most, "{ticks} ticks");
    }
}

/// In Raft, a voter rejects candidates until its own election time-out has passed. A passive
/// replica does not campaign after this time-out, but from then on it must vote for others.
#[test]
fn a_passive_replica_votes_for_others() {
    let mut cluster = Cluster::new();
    (0..10).for_each(|_| cluster.tick());
    cluster.replicas[1].set_passive(true);
    cluster.dead.push(1);
    let (leader, _) = cluster.elect();
    assert_eq!(leader, 3);
    assert_eq!(cluster.of(2).role(), Role::Follower);
}

/// A passive replica may hold the only surviving copy of the last entries. Then no other replica
/// can be elected, so the passive one must campaign.
#[test]
fn a_passive_replica_campaigns_if_no_other_replica_is_elected() {
    let mut cluster = Cluster::new();
    (0..10).for_each(|_| cluster.tick());
    cluster.replicas[1].set_passive(true);
    cluster.replicas[2].set_passive(true);
    cluster.dead.push(1);
    let (leader, ticks) = cluster.elect();
    assert!(leader != 1 && (30..60).contains(&ticks), "{leader} after {ticks} ticks");
}

#[test]
fn a_pre_vote_without_replies_is_repeated_soon_and_does_not_change_the_term() {
    let mut cluster = Cluster::new();
    (0..10).for_each(|_| cluster.tick());
    let term = cluster.of(2).term();
    cluster.dead.extend([1, 3]);
    let mut asked = Vec::new();
    for tick in 0..60 {
        cluster.tick();
        let asks = |message: &RaftMessage| message.kind == PRE_VOTE && message.from == replica(2);
        if cluster.sent.iter().any(asks) {
            asked.push(tick);
        }
    }
    assert!(asked.len() > 4 && asked.windows(2).all(|pair| pair[1] - pair[0] <= 6), "{asked:?}");
    assert_eq!(cluster.of(2).term(), term);
    cluster.dead.clear();
    (0..10).for_each(|_| cluster.tick());
    assert!(
        cluster.of(1).leads() || cluster.of(2).term() == term + 1,
        "the cluster must have a leader again"
    );
}

#[test]
fn heartbeats_are_sent_at_the_same_ticks_regardless_of_the_time_of_the_election() {
    for late in 0..4 {
        let mut cluster = Cluster::new();
        (0..late).for_each(|_| cluster.tick());
        // Replica 2 becomes the leader after `late` ticks. The leader must nevertheless send its
        // heartbeats only at the usual ticks, which are the multiples of `HEARTBEAT_TICKS`.
        cluster.replicas[0].transfer(replica(2));
        cluster.settle();
        assert!(cluster.of(2).leads());
        let mut beats = 0;
        for _ in 0..20 {
            cluster.tick();
            let beat = cluster.sent.iter().any(|message| message.kind == HEARTBEAT);
            assert!(!beat || cluster.ticks.is_multiple_of(HEARTBEAT_TICKS), "tick {}", cluster.ticks);
            beats += usize::from(beat);
        }
        assert!(beats >= 20 / HEARTBEAT_TICKS - 1, "{beats}");
    }
}

#[test]
fn a_log_contains_at_most_one_change_of_replicas_that_is_not_applied() {
    let mut cluster = Cluster::new();
    let (leader, _) = cluster.elect();
    cluster.replicas[leader - 1].propose(Vec::new());
    cluster.settle();
    let to_follower = |message: &&RaftMessage| message.kind == APPEND && message.to != replica(leader);
    let append = cluster.sent.iter().rfind(to_follower).expect("the leader sends the entry").clone();
    let follower = &mut cluster.replicas[usize::try_from(append.to.node.0).expect("small") - 1];
    let last = follower.last_index();
    // Both messages arrive in the same turn, before the follower stores the first entry.
    for index in [last + 1, last + 2] {
        let change = RaftEntry { term: append.term, index, kind: CONFIGURATION, data: Bytes::new() };
        let message =
            RaftMessage { index: index - 1, log_term: append.term, entries: vec![change], ..append.clone() };
        follower.receive(cluster.now, message);
    }
    assert_eq!(follower.last_index(), last + 1);
}
