//! Tests of leader leases: while a leader has one, no other replica may lead. Each test runs a
//! history, that is, a sequence of events in which a leader might keep its lease although another
//! replica leads already.
//!
//! Most histories run twice. First they run with all rules for leader leases, and must cause no
//! violation. Then they run without the one rule that they test, and must cause a violation. The
//! tests use bare replicas of one shard, clocks that drift, and a controlled network.

use quorate_engine::consensus::configuration_change::{Change, Target};
use quorate_engine::consensus::leader_lease::LEASE;
use quorate_engine::consensus::{Consensus, ELECTION_TIMEOUT, HEARTBEAT_TICKS, Setup};
use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_engine::effect::TICK;
use quorate_engine::journal::{Configuration, Entry, HardState};
use quorate_protocol::id::{NodeId, Replica, ShardId};
use quorate_protocol::peer::RaftMessage;

const REPLY_KINDS: [u8; 2] = [2, 6];
/// The difference between the slowest and the fastest clock, in thousandths.
const CLOCK_DIFFERENCE_PERMILLE: u64 = 10;

fn replica(node: usize) -> Replica {
    Replica { node: NodeId(node as u64), incarnation: 0 }
}

fn place(replica: Replica) -> usize {
    usize::try_from(replica.node.0).expect("a node ID fits in usize")
}

/// The durable state of a replica.
#[derive(Clone)]
struct Disk {
    hard: HardState,
    conf: Configuration,
    entries: Vec<Entry>,
}

/// The replicas of a shard, numbered from 1.
struct Cluster {
    /// Simulated time, in microseconds.
    now: u64,
    ticks: usize,
    bug: ActiveBug,
    replicas: Vec<Consensus>,
    disks: Vec<Disk>,
    /// The speed of each clock, in thousandths; 1000 is exact.
    rates: Vec<u64>,
    /// Replicas that are suspended, as if their processes had stopped for a while. Messages to them
    /// are delayed.
    frozen: Vec<usize>,
    /// Interrupted connections: messages from the first replica of a pair to the second one are
    /// lost.
    cut: Vec<(usize, usize)>,
    /// Replies to this replica are delayed until the test calls `arrive`.
    delay_replies_to: Option<usize>,
    delayed: Vec<RaftMessage>,
    /// For each replica: the term of its latest leader lease, and the end of the lease by the
    /// replica's own clock.
    leases: Vec<(u64, u64)>,
    violation: bool,
}

impl Cluster {
    fn new(count: usize, voters: usize, bug: ActiveBug) -> Self {
        Self::with_clocks(vec![1000; count], voters, bug)
    }

    fn with_clocks(rates: Vec<u64>, voters: usize, bug: ActiveBug) -> Self {
        let count = rates.len();
        let learners = (voters + 1..=count).map(replica).collect();
        let conf = Configuration::founding((1..=voters).map(replica).collect(), learners);
        let disk = Disk { hard: HardState::default(), conf, entries: Vec::new() };
        let mut this = Self {
            now: 1000 * TICK,
            ticks: 0,
            bug,
            replicas: Vec::new(),
            disks: vec![disk; count],
            rates,
            frozen: Vec::new(),
            cut: Vec::new(),
            delay_replies_to: None,
            delayed: Vec::new(),
            leases: vec![(0, 0); count],
            violation: false,
        };
        for node in 1..=count {
            let started = this.start(node, true);
            this.replicas.push(started);
        }
        this.settle();
        (0..10).for_each(|_| this.tick());
        assert!(this.of(1).leads() && this.lease_of(1) > 0, "replica 1 must lead and have a lease");
        this
    }

    fn start(&self, node: usize, newborn: bool) -> Consensus {
        let disk = self.disks[node - 1].clone();
        let setup = Setup {
            seed: 1,
            me: replica(node),
            shard: ShardId(1),
            rank: node - 1,
            hard: disk.hard,
            conf: disk.conf,
            snapshot: (0, 0),
            snapshot_conf: Configuration::default(),
            kept_terms: Vec::new(),
            entries: disk.entries,
            log_memory: usize::MAX,
            is_new: newborn,
        };
        let mut replica = Consensus::new(self.clock(node), setup);
        replica.set_bug(self.bug);
        replica
    }

    fn restart(&mut self, node: usize) {
        self.replicas[node - 1] = self.start(node, false);
    }

    /// The time on a replica's clock.
    fn clock(&self, node: usize) -> u64 {
        self.now * self.rates[node - 1] / 1000
    }

    fn of(&self, node: usize) -> &Consensus {
        &self.replicas[node - 1]
    }

    /// The remaining time of a replica's leader lease, by its own clock.
    fn lease_of(&self, node: usize) -> u64 {
        self.leases[node - 1].1.saturating_sub(self.clock(node))
    }

    fn settle(&mut self) {
        loop {
            let mut messages = Vec::new();
            for node in (1..=self.replicas.len()).filter(|node| !self.frozen.contains(node)) {
                let now = self.clock(node);
                let (replica, disk) = (&mut self.replicas[node - 1], &mut self.disks[node - 1]);
                while let Some(progress) = replica.progress(now) {
                    for entry in progress.entries {
                        disk.entries.retain(|before| before.index < entry.index);
                        disk.entries.push(entry);
                    }
                    messages.extend(progress.messages.into_iter().chain(progress.after_persist));
                    if let Some(last) = progress.committed.last() {
                        replica.note_applied(last.index);
                    }
                    replica.persisted(progress.number);
                }
                (disk.hard, disk.conf) = (replica.hard(), replica.conf().clone());
            }
            if messages.is_empty() {
                return;
            }
            messages.into_iter().for_each(|message| self.send(message));
        }
    }

    fn send(&mut self, message: RaftMessage) {
        let (from, to) = (place(message.from), place(message.to));
        let is_delayed = self.delay_replies_to == Some(to) && REPLY_KINDS.contains(&message.kind);
        if is_delayed || self.frozen.contains(&to) {
            self.delayed.push(message);
        } else if !self.cut.contains(&(from, to)) {
            let now = self.clock(to);
            self.replicas[to - 1].receive(now, message);
        }
    }

    /// Delivers the delayed messages, except those to replicas that are still suspended.
    fn arrive(&mut self) {
        self.delay_replies_to = None;
        let frozen = self.frozen.clone();
        let (wait, come): (Vec<_>, Vec<_>) =
            core::mem::take(&mut self.delayed).into_iter().partition(|m| frozen.contains(&place(m.to)));
        self.delayed = wait;
        come.into_iter().for_each(|message| self.send(message));
        self.take_leases();
        self.settle();
    }

    fn tick(&mut self) {
        self.now += TICK;
        self.ticks += 1;
        let beat = self.ticks.is_multiple_of(HEARTBEAT_TICKS);
        for node in (1..=self.replicas.len()).filter(|node| !self.frozen.contains(node)) {
            let now = self.clock(node);
            self.replicas[node - 1].tick(now, beat);
        }
        self.settle();
        self.take_leases();
        self.check_leases();
    }

    fn take_leases(&mut self) {
        for node in (1..=self.replicas.len()).filter(|node| !self.frozen.contains(node)) {
            let now = self.clock(node);
            let replica = &mut self.replicas[node - 1];
            let until = replica.take_lease(now);
            if until > 0 {
                self.leases[node - 1] = (replica.term(), until);
            } else if replica.leads() {
                self.leases[node - 1] = (0, 0);
            }
        }
    }

    fn check_leases(&mut self) {
        let all = 1..=self.replicas.len();
        let is_violated = all.clone().filter(|&node| self.of(node).leads()).any(|leader| {
            let term = self.of(leader).term();
            all.clone()
                .any(|node| node != leader && self.leases[node - 1].0 < term && self.lease_of(node) > 0)
        });
        self.violation |= is_violated;
    }

    /// Runs ticks until a replica other than replica 1 leads, but at most for three election
    /// time-outs.
    fn wait_for_another(&mut self) {
        for _ in 0..3 * ELECTION_TIMEOUT / TICK {
            self.tick();
            if (2..=self.replicas.len()).any(|node| self.of(node).leads()) {
                return;
            }
        }
    }
}

/// Runs a sequence of events twice. With all rules for leader leases, no replica may lead during
/// the lease of another. Without the rule that `bug` disables, this must happen, which proves that
/// the rule is necessary.
fn assert_rule_prevents_violation(bug: Bug, run: impl Fn(ActiveBug) -> Cluster) {
    let (with, without) = (run(ActiveBug::default()), run(ActiveBug(Some(bug))));
    assert!(!with.violation, "a replica led during the lease of another, although all rules were active");
    assert!(
        without.violation,
        "the history causes no violation without the rule, so it does not test the rule"
    );
}

#[test]
fn a_lease_ends_before_the_vote_lockouts_although_clocks_drift() {
    assert_rule_prevents_violation(Bug::LeaseTooLong, |bug| {
        let (slow, fast) = (1000 - CLOCK_DIFFERENCE_PERMILLE / 2, 1000 + CLOCK_DIFFERENCE_PERMILLE / 2);
        let mut cluster = Cluster::with_clocks(vec![slow, fast, fast], 3, bug);
        (0..60).for_each(|_| cluster.tick());
        cluster.frozen.push(1);
        cluster.wait_for_another();
        assert!(cluster.of(2).leads());
        cluster
    });
}

#[test]
fn a_delayed_reply_extends_the_lease_only_from_the_time_of_its_request() {
    assert_rule_prevents_violation(Bug::LeaseFromResponse, |bug| {
        let mut cluster = Cluster::new(3, 3, bug);
        cluster.delay_replies_to = Some(1);
        (0..3).for_each(|_| cluster.tick());
        // The other replicas receive nothing more from the leader. Their earlier replies arrive
        // late, and must extend the lease only from the time at which the leader sent the requests.
        cluster.cut = vec![(1, 2), (1, 3)];
        (0..8).for_each(|_| cluster.tick());
        cluster.cut.extend([(2, 1), (3, 1)]);
        let (cut, held) = (cluster.cut.clone(), core::mem::take(&mut cluster.delayed));
        cluster.cut.clear();
        cluster.delayed = held;
        cluster.arrive();
        cluster.cut = cut;
        cluster.wait_for_another();
        assert!(cluster.of(2).leads() || cluster.of(3).leads());
        cluster
    });
}

#[test]
fn a_restarted_voter_still_respects_a_possible_lease() {
    assert_rule_prevents_violation(Bug::VoteLockoutForgotten, |bug| {
        let mut cluster = Cluster::new(3, 3, bug);
        // Replica 3 receives nothing, so it tries to become leader. Replica 2 receives heartbeats
        // until its restart, so the leader still has a lease.
        cluster.cut = vec![(1, 3), (2, 3)];
        (0..ELECTION_TIMEOUT / TICK + 6).for_each(|_| cluster.tick());
        cluster.cut = vec![(1, 3), (3, 1), (1, 2), (2, 1)];
        cluster.restart(2);
        cluster.wait_for_another();
        assert!(cluster.of(3).leads() || cluster.of(2).leads());
        cluster
    });
}

#[test]
fn a_leader_takes_no_lease_after_it_has_begun_a_transfer() {
    assert_rule_prevents_violation(Bug::LeaseKeptInTransfer, |bug| {
        let mut cluster = Cluster::new(3, 3, bug);
        // The leader asks replica 2 to campaign. It then receives no more messages, so it does not
        // know that replica 2 has become the leader.
        cluster.replicas[0].transfer(replica(2));
        cluster.cut = vec![(2, 1), (3, 1)];
        cluster.take_leases();
        cluster.settle();
        cluster.tick();
        assert!(cluster.of(2).leads());
        cluster
    });
}

#[test]
fn a_change_of_replicas_ends_only_after_the_new_voters_respect_the_lease() {
    let mut cluster = Cluster::new(5, 3, ActiveBug::default());
    // The new voters 4 and 5 cannot reply, so the present lease depends only on replies of the old
    // voters.
    cluster.cut = vec![(4, 1), (5, 1)];
    (0..6).for_each(|_| cluster.tick());
    let before = cluster.leases[0].1;
    let voters = vec![replica(1), replica(4), replica(5)];
    cluster.replicas[0].propose_change(&Change::To(Target { voters, learners: Vec::new() }));
    cluster.settle();
    assert!(cluster.of(1).conf().is_joint());
    let now = cluster.clock(1);
    assert!(!cluster.of(1).may_leave(now), "the new voters do not respect the current lease yet");
    let until = cluster.replicas[0].take_lease(now);
    assert!(until > now && until + 3 * TICK < before, "the lease needs both quorums");
    cluster.cut.clear();
    (0..2 * HEARTBEAT_TICKS).for_each(|_| cluster.tick());
    let now = cluster.clock(1);
    assert!(cluster.of(1).may_leave(now) && cluster.lease_of(1) > LEASE - 3 * TICK);
}

#[test]
fn a_leader_without_a_connection_in_both_directions_gets_no_lease() {
    for cut in [vec![(1, 2), (1, 3)], vec![(2, 1), (3, 1)]] {
        let mut cluster = Cluster::new(3, 3, ActiveBug::default());
        cluster.cut = cut;
        cluster.wait_for_another();
        assert!(!cluster.violation && cluster.lease_of(1) == 0);
    }
}

#[test]
fn a_single_replica_always_has_a_lease() {
    let mut cluster = Cluster::new(1, 1, ActiveBug::default());
    (0..40).for_each(|_| cluster.tick());
    assert_eq!(cluster.lease_of(1), LEASE);
}
