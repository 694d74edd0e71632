//! A cluster of three nodes and one shard, together with its network.

use std::time::Duration;

use quorate_harness::external_programs::or_skip;
use quorate_harness::metrics::metric;
use quorate_harness::network_namespaces::{Link, Network};
use quorate_harness::resp::{RespClient, Value};
use quorate_harness::secret::SecretFile;
use quorate_harness::{Cluster, millis, poll};

/// The preferred leader of the shard.
pub(super) const LEADER: usize = 1;
pub(super) const FOLLOWER: usize = 2;
pub(super) const NODES: [usize; 3] = [1, 2, 3];

pub(super) const ZONES: Link = Link::new(2, 1000);
pub(super) const REGIONS: Link = Link::new(30, 100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Plain,
    Tls,
}

/// Returns `None`, and says so, if the test must be skipped on this machine.
pub(super) fn network(nodes: u8) -> Option<Network> {
    or_skip(Network::new(nodes))
}

/// Returns true as soon as `check` does, or false after 30 s. Unlike with `poll`, a test can still
/// print its figures then.
pub(super) fn becomes_true(mut check: impl FnMut() -> bool) -> bool {
    let end = millis() + 30_000;
    while millis() < end {
        if check() {
            return true;
        }
        std::thread::park_timeout(Duration::from_millis(20));
    }
    false
}

pub(super) fn errors_in(replies: Vec<Value>) -> Vec<String> {
    replies.iter().filter(|reply| matches!(reply, Value::Error(_))).map(Value::text).collect()
}

pub(super) struct LinkedCluster {
    pub(super) cluster: Cluster,
    pub(super) network: Network,
}

impl LinkedCluster {
    /// Founds a cluster on these links, and waits until the preferred leader has taken a write.
    pub(super) fn found(link: Link, transport: Transport) -> Option<Self> {
        let network = network(3)?;
        network.set_node_links(link);
        let mut cluster = Cluster::plan_at(network.places()).with_default_timing();
        if transport == Transport::Tls {
            cluster.secret = Some(SecretFile::generate());
            // Only the connections between the nodes matter here.
            cluster.flags = vec!["--allow", "plain-clients"];
        }
        cluster.spawn_all();
        let this = Self { cluster, network };
        poll("the preferred leader", || (this.is_led_as_preferred() && this.can_write(LEADER)).then_some(()));
        Some(this)
    }

    /// Starts a cluster that has had the time to adapt to these links. They have their delay from
    /// the beginning, because TCP with BBR sends slowly for 10 s after a round trip has grown.
    pub(super) fn start(link: Link, transport: Transport) -> Option<Self> {
        let this = Self::found(link, transport)?;
        if !this.becomes_steady() {
            println!("the cluster has not adapted to {link:?}");
        }
        Some(this)
    }

    /// Waits until the preferred leader leads, and 40 reads in a row hit on each follower.
    pub(super) fn becomes_steady(&self) -> bool {
        let mut in_a_row = 0;
        let keys = ["steady".to_owned()];
        becomes_true(|| {
            let is_steady =
                self.hits_of(2, &keys) + self.hits_of(3, &keys) == 2 && self.is_led_as_preferred();
            in_a_row = if is_steady { in_a_row + 1 } else { 0 };
            in_a_row >= 40 && NODES.into_iter().all(|node| self.can_write(node))
        })
    }

    fn is_led_as_preferred(&self) -> bool {
        NODES.into_iter().all(|node| self.cluster.leader(node) == LEADER)
    }

    pub(super) fn can_write(&self, node: usize) -> bool {
        self.client(node).ask(["SET", "probe", "1"]).text() == "OK"
    }

    pub(super) fn client(&self, node: usize) -> RespClient {
        let mut client = self.cluster.resp_client(node);
        if let Some(secret) = &self.cluster.secret {
            assert_eq!(client.ask(["AUTH", "root", &secret.password()]).text(), "OK");
        }
        client
    }

    pub(super) fn running_nodes(&self) -> impl Iterator<Item = usize> {
        NODES.into_iter().filter(|node| self.cluster.runs(*node))
    }

    /// A number in the STATUS of a node, or 0 if the node has no replica yet.
    pub(super) fn status(&self, node: usize, field: &str) -> u64 {
        let status = self.cluster.root(node).ask_all("STATUS");
        let mut words = status.split_whitespace().skip_while(|word| word.strip_suffix(':') != Some(field));
        words.nth(1).map_or(0, |word| word.parse().expect("a number"))
    }

    pub(super) fn term(&self) -> u64 {
        let highest = self.running_nodes().map(|node| self.status(node, "term")).max();
        highest.filter(|term| *term > 0).expect("a node reports its term")
    }

    /// Waits until all nodes have applied what any of them has applied now.
    pub(super) fn catches_up(&self) -> bool {
        let applied = || self.running_nodes().map(|node| self.status(node, "applied"));
        let newest = applied().max().filter(|index| *index > 0).expect("a node reports its index");
        becomes_true(|| applied().all(|index| index >= newest))
    }

    pub(super) fn hits(&self, node: usize) -> usize {
        metric(&self.cluster, node, "quorate_cache_hits_total").try_into().expect("a small number")
    }

    /// Reads keys through a node, and returns how many of them were in its cache.
    pub(super) fn hits_of(&self, node: usize, keys: &[String]) -> usize {
        let before = self.hits(node);
        self.client(node).pipeline(keys.iter().map(|key| ["GET", key]));
        self.hits(node) - before
    }

    /// The bytes that a node has received from the other nodes so far.
    pub(super) fn received_bytes(&self, node: usize) -> usize {
        NODES.into_iter().map(|from| self.network.bytes(from, node)).sum()
    }
}
