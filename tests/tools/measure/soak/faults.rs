//! The faults of the soak test, injected one after the other in a seeded, random order.
//!
//! Invariant: a fault has ended and all replicas are healthy again before the next fault begins. So
//! at most one node has lost data at any time, and all acknowledged operations must survive.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use quorate_harness::file_corruption::CORRUPTIONS;
use quorate_harness::network_namespaces::Network;
use quorate_harness::rng::Rng;
use quorate_harness::small_disk::SmallDisk;
use quorate_harness::{Cluster, millis};
use rustix::process::Signal;
use tokio::runtime::Handle;

use super::clients::Clients;
use super::health::{Nodes, find_problem};
use super::results::Ledger;

/// After a fault, the cluster must recover within this time, in milliseconds. It usually recovers
/// much faster.
const RECOVERY_TIMEOUT_MS: u64 = 120_000;

/// A direction of the network between two nodes: the sender and the receiver. The test can cut each
/// direction separately.
type Direction = (usize, usize);

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Kind {
    /// kill -9 of one node.
    Kill,
    /// kill -9 of all nodes but one.
    KillMost,
    /// kill -9 of all nodes.
    KillAll,
    /// A node is stopped with SIGSTOP, and continues later.
    Freeze,
    /// A node runs slowly, because it is frozen again and again.
    Throttle,
    /// A node is stopped with SIGTERM and started again.
    Stop,
    /// kill -9 of a node, whose files are then damaged.
    Damage,
    /// kill -9 of a node, whose directory is then deleted. The node is removed from the members and
    /// joins again.
    Wipe,
    /// The disk of a node is full for a while.
    FullDisk,
    /// A node is cut off in both directions.
    CutOff,
    /// One direction is cut, between two nodes or between a node and all others.
    CutOneWay,
    /// A node is cut off and reconnected several times.
    Flap,
    /// An additional node joins, or is drained and removed.
    Member,
}

impl Kind {
    fn needs_network(self) -> bool {
        matches!(self, Self::CutOff | Self::CutOneWay | Self::Flap)
    }
}

/// The tested cluster and everything that is needed to inject faults.
#[derive(Debug)]
pub(super) struct Soak {
    pub(super) cluster: Cluster,
    pub(super) network: Option<Arc<Network>>,
    pub(super) handle: Handle,
    pub(super) clients: Arc<Clients>,
    pub(super) ledger: Arc<Ledger>,
    /// The IDs of the nodes that are members of the cluster now.
    pub(super) members: Vec<usize>,
    /// The ID of the additional node, which joins and leaves the cluster during the test.
    pub(super) extra_node: usize,
    pub(super) rng: Rng,
    /// The kinds of faults that the test injects.
    pub(super) kinds: Vec<Kind>,
    deck: Vec<Kind>,
    /// False after an attempt to mount a small disk has failed. The test then injects no more full
    /// disks.
    can_mount: bool,
}

pub(super) fn wait(ms: u64) {
    let until = millis() + ms;
    while millis() < until {
        std::thread::park_timeout(Duration::from_millis(until.saturating_sub(millis())));
    }
}

fn mebibytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => mebibytes(&entry.path()),
        Ok(meta) => (meta.len() >> 20) + 1,
        Err(_) => 0,
    });
    sizes.sum()
}

impl Soak {
    pub(super) fn new(
        cluster: Cluster,
        network: Option<Arc<Network>>,
        handle: Handle,
        clients: Arc<Clients>,
        ledger: Arc<Ledger>,
        seed: u64,
    ) -> Self {
        let extra_node = cluster.size();
        let members = (1..extra_node).collect();
        let (rng, deck) = (Rng::new(seed, 0), Vec::new());
        let kinds = Kind::value_variants().to_vec();
        Self {
            cluster,
            network,
            handle,
            clients,
            ledger,
            members,
            extra_node,
            rng,
            kinds,
            deck,
            can_mount: true,
        }
    }

    /// Returns the client address of each member, by node id.
    pub(super) fn nodes(&self) -> Nodes {
        let node = |id: &usize| (*id as u64, self.cluster.address(*id).to_string());
        self.members.iter().map(node).collect()
    }

    /// Chooses the next fault. Each possible kind occurs once before any occurs again. Returns
    /// `None` if no enabled kind is possible.
    pub(super) fn next_fault(&mut self) -> Option<Kind> {
        if self.deck.is_empty() {
            let possible = |kind: &Kind| {
                (self.network.is_some() || !kind.needs_network())
                    && (self.can_mount || *kind != Kind::FullDisk)
            };
            self.deck = self.kinds.iter().copied().filter(possible).collect();
            for n in (1..self.deck.len()).rev() {
                let other = self.rng.index(n + 1);
                self.deck.swap(n, other);
            }
        }
        self.deck.pop()
    }

    /// Injects a fault, waits until it has ended, and returns a description for the output.
    pub(super) fn inject(&mut self, kind: Kind) -> String {
        let id = self.rng.pick(&self.members);
        match kind {
            Kind::Kill => self.kill(&[id]),
            Kind::KillMost => {
                let spared = id;
                let most: Vec<usize> = self.members.iter().copied().filter(|id| *id != spared).collect();
                self.kill(&most)
            }
            Kind::KillAll => self.kill(&self.members.clone()),
            Kind::Freeze => self.freeze(id),
            Kind::Throttle => self.throttle(id),
            Kind::Stop => self.stop(id),
            Kind::Damage => self.damage(id),
            Kind::Wipe => self.wipe(id),
            Kind::FullDisk => self.fill(id),
            Kind::CutOff => self.cut_off(id),
            Kind::CutOneWay => self.cut_one_way(id),
            Kind::Flap => self.flap(id),
            Kind::Member => self.change_members(),
        }
    }

    /// Waits until the cluster is healthy and every shard has served a client. Returns false after
    /// a time-out.
    pub(super) fn recover(&self) -> bool {
        let start = millis();
        loop {
            let nodes = self.nodes();
            let mut problem = self.handle.block_on(find_problem(&nodes, self.ledger.shards));
            if problem.is_none() {
                let unserved = self.ledger.silent_since(start);
                if unserved.is_empty() {
                    return true;
                }
                problem = Some(format!("shards {unserved:?} have not served any client"));
            }
            if millis() > start + RECOVERY_TIMEOUT_MS {
                let problem = problem.unwrap_or_default();
                self.ledger.violation(&format!(
                    "the cluster has not recovered after {RECOVERY_TIMEOUT_MS} ms: {problem}"
                ));
                return false;
            }
            wait(50);
        }
    }

    fn kill(&mut self, ids: &[usize]) -> String {
        // All signals are sent first, so that the nodes end at the same time.
        ids.iter().for_each(|id| self.cluster.signal(*id, Signal::KILL));
        ids.iter().for_each(|id| self.wait_killed(*id));
        let down = self.rng.below(3000);
        wait(down);
        ids.iter().for_each(|id| self.cluster.spawn(*id));
        format!("kill -9 of {ids:?}, started again after {down} ms")
    }

    /// Waits for the end of a killed node. A process that was killed by a signal has no exit code.
    /// So an exit code shows that the node had ended by itself before the signal.
    fn wait_killed(&mut self, id: usize) {
        if let Some(code) = self.cluster.wait_exit(id) {
            self.ledger.violation(&format!("node {id} had exited by itself with code {code}"));
        }
    }

    fn freeze(&mut self, id: usize) -> String {
        // A quarter of the pauses is so long that the cluster considers the frozen node dead, and
        // releases the locks of its clients.
        let long = self.rng.chance(250);
        let time = if long { self.rng.between(10_500..14_000) } else { self.rng.between(100..4000) };
        self.cluster.signal(id, Signal::STOP);
        wait(time);
        self.cluster.signal(id, Signal::CONT);
        format!("node {id} frozen for {time} ms")
    }

    fn throttle(&mut self, id: usize) -> String {
        let (frozen, runs) = (self.rng.between(20..250), self.rng.between(5..40));
        let start = millis();
        let time = self.rng.between(2000..8000);
        while millis() < start + time {
            self.cluster.signal(id, Signal::STOP);
            wait(frozen);
            self.cluster.signal(id, Signal::CONT);
            wait(runs);
        }
        format!(
            "node {id} slowed down for {time} ms: frozen for {frozen} ms, then running for {runs} ms, repeatedly"
        )
    }

    fn stop(&mut self, id: usize) -> String {
        let start = millis();
        let code = self.cluster.stop(id);
        let took = millis() - start;
        if code != Some(0) {
            self.ledger.violation(&format!("node {id} was stopped and exited with {code:?}"));
        }
        let down = self.rng.below(3000);
        wait(down);
        self.cluster.spawn(id);
        format!("node {id} stopped within {took} ms, started again after {down} ms")
    }

    fn damage(&mut self, id: usize) -> String {
        let data = self.cluster.data_dir(id);
        self.cluster.signal(id, Signal::KILL);
        self.wait_killed(id);
        let fitting: Vec<_> = CORRUPTIONS.iter().filter(|damage| damage.fits(&data)).collect();
        if fitting.is_empty() {
            self.cluster.spawn(id);
            return format!("node {id} killed; it has no files yet that could be damaged");
        }
        let damage = self.rng.pick(&fitting);
        let before = self.cluster.log(id).len();
        let named = (damage.corrupt)(&data);
        let down = self.rng.below(2000);
        wait(down);
        self.cluster.spawn(id);
        self.cluster.wait_ready(id);
        let log = self.cluster.log(id)[before..].to_owned();
        let reported = log.contains(" is damaged at offset ");
        if named.is_some() != reported {
            self.ledger.violation(&format!(
                "node {id}, {}: damage reported: {reported}, damaged file: {named:?}",
                damage.name
            ));
        }
        format!("node {id} killed, files damaged: {}; started again after {down} ms", damage.name)
    }

    fn wipe(&mut self, id: usize) -> String {
        self.cluster.signal(id, Signal::KILL);
        self.wait_killed(id);
        self.cluster.wipe(id);
        wait(self.rng.below(2000));
        let start = millis();
        self.remove(id);
        let took = millis() - start;
        self.cluster.spawn(id);
        format!("node {id} lost its directory; removed within {took} ms, joins again")
    }

    /// Sends a MEMBER command, which adds, drains or removes a node, and waits for the reply.
    pub(super) fn member(&self, words: &[&str]) {
        let command = std::iter::once("MEMBER").chain(words.iter().copied()).map(|word| word.to_owned());
        let client = self.clients.at(0);
        let asked = self.handle.block_on(client.call(command));
        if let Err(error) = asked {
            self.ledger.violation(&format!("MEMBER {words:?}: {error}"));
        }
    }

    /// Removes a member, and waits until the cluster no longer lists it.
    pub(super) fn remove(&self, id: usize) {
        self.member(&["REMOVE", &id.to_string()]);
        let start = millis();
        loop {
            let members = self.handle.block_on(self.clients.at(0).members());
            if members.is_ok_and(|members| members.iter().all(|member| member.node != id as u64)) {
                return;
            }
            if millis() > start + RECOVERY_TIMEOUT_MS {
                self.ledger.violation(&format!("node {id} is not removed after {RECOVERY_TIMEOUT_MS} ms"));
                return;
            }
            wait(50);
        }
    }

    fn fill(&mut self, id: usize) -> String {
        let size = mebibytes(&self.cluster.data_dir(id)) + 256;
        let small = match SmallDisk::move_node(&mut self.cluster, id, size) {
            Ok(small) => small,
            Err(why) => {
                self.can_mount = false;
                self.cluster.spawn(id);
                println!("SKIPPED: {why}: no more faults with full disks");
                return "no full disk".to_owned();
            }
        };
        self.recover();
        small.fill();
        let time = self.rng.between(2000..6000);
        wait(time);
        let kill = self.rng.chance(400);
        if kill {
            self.cluster.crash(id);
            wait(1000);
        }
        small.clear();
        self.recover();
        small.move_back(&mut self.cluster, id);
        self.cluster.spawn(id);
        let killed = if kill { ", node killed during that time" } else { "" };
        format!("disk of node {id} ({size} MiB) full for {time} ms{killed}")
    }

    /// Returns the network directions from this node to each other member, and the opposite
    /// directions.
    fn directions(&self, id: usize) -> (Vec<Direction>, Vec<Direction>) {
        let others = self.members.iter().filter(|other| **other != id);
        others.map(|other| ((id, *other), (*other, id))).unzip()
    }

    fn cut(&self, directions: &[Direction], time: u64) {
        let Some(network) = &self.network else { return };
        directions.iter().for_each(|(from, to)| network.cut(*from, *to));
        wait(time);
        directions.iter().for_each(|(from, to)| network.heal(*from, *to));
    }

    fn cut_off(&mut self, id: usize) -> String {
        let (outgoing, incoming) = self.directions(id);
        let long = self.rng.chance(250);
        let time = if long { self.rng.between(10_500..13_000) } else { self.rng.between(500..5000) };
        self.cut(&[outgoing, incoming].concat(), time);
        format!("node {id} cut off for {time} ms")
    }

    fn cut_one_way(&mut self, id: usize) -> String {
        let (outgoing, incoming) = self.directions(id);
        let time = self.rng.between(500..5000);
        let (what, directions) = match self.rng.below(3) {
            0 => ("cannot send", outgoing),
            1 => ("cannot receive", incoming),
            _ => ("cannot send to one node", vec![self.rng.pick(&outgoing)]),
        };
        self.cut(&directions, time);
        format!("node {id} {what} for {time} ms")
    }

    fn flap(&mut self, id: usize) -> String {
        let (outgoing, incoming) = self.directions(id);
        let all = [outgoing, incoming].concat();
        let times = self.rng.between(4..12);
        for _ in 0..times {
            let time = self.rng.between(150..500);
            self.cut(&all, time);
            wait(self.rng.between(150..500));
        }
        format!("node {id} cut off and reconnected {times} times")
    }

    fn change_members(&mut self) -> String {
        let (extra_node, name) = (self.extra_node, self.extra_node.to_string());
        if self.members.contains(&extra_node) {
            self.member(&["DRAIN", &name]);
            wait(self.rng.below(2000));
            self.remove(extra_node);
            self.members.retain(|id| *id != extra_node);
            if self.cluster.stop(extra_node) != Some(0) {
                self.ledger.violation("the removed node did not exit with code 0");
            }
            // A removed node cannot join again with its old directory, so the directory is deleted.
            self.cluster.wipe(extra_node);
            return format!("node {extra_node} drained and removed");
        }
        let peer = self.cluster.peer_address(extra_node).to_string();
        self.member(&["ADD", &name, &peer]);
        self.members.push(extra_node);
        self.cluster.spawn(extra_node);
        format!("node {extra_node} added")
    }
}
