//! A network of nodes in which a test can cut each link, also in only one direction.
//!
//! Each node runs in its own network namespace. The test process runs outside these namespaces, at
//! the bridge that connects them. So its clients reach every node, unless the test calls
//! `cut_clients`. The network is removed when the `Network` is dropped. If a test is killed, the
//! next test removes the network of the killed test.
//!
//! `cut` gives the sender a false hardware address for the receiver. So packets are lost in this
//! direction only. As in a broken network, the sender gets no error.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use super::real_cluster::Place;

/// No network interface has this hardware address, so packets to it are lost.
const UNUSED_ADDRESS: &str = "02:00:00:00:00:01";

/// A network with one namespace for each node.
#[derive(Debug)]
pub struct Network {
    tag: String,
    /// The second and third byte of the IP addresses in this network.
    subnet: (u8, u8),
    nodes: u8,
}

fn ip(line: &str) -> Result<(), String> {
    let output = Command::new("ip").args(line.split(' ')).stdin(Stdio::null()).output();
    match output {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("ip {line}: {}", String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(format!("ip: {error}")),
    }
}

impl Network {
    /// Creates a network for this many nodes, in which all nodes reach each other.
    ///
    /// # Errors
    /// If this machine or this user cannot create namespaces. The error contains the reason.
    pub fn new(nodes: u8) -> Result<Self, String> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        remove_stale_networks();
        let (pid, n) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let part = |number: u32| u8::try_from(number % 250).expect("the number is below 250");
        let this = Self { tag: format!("{pid}-{n}"), subnet: (part(pid / 250), part(pid + n)), nodes };
        // If a later step fails, `this` is dropped. Its `drop` removes everything that was created
        // before.
        let bridge = this.bridge();
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("addr add {}/24 dev {bridge}", this.address(254)))?;
        ip(&format!("link set {bridge} up"))?;
        for node in 1..=nodes {
            let (namespace, outside) = (this.namespace(node), format!("qv{}{node}", this.tag));
            ip(&format!("netns add {namespace}"))?;
            ip(&format!("link add {outside} type veth peer name eth0 netns {namespace}"))?;
            ip(&format!("link set {outside} master {bridge} up"))?;
            ip(&format!("-n {namespace} addr add {}/24 dev eth0", this.address(node)))?;
            ip(&format!("-n {namespace} link set eth0 up"))?;
            ip(&format!("-n {namespace} link set lo up"))?;
        }
        Ok(this)
    }

    fn bridge(&self) -> String {
        format!("qb{}", self.tag)
    }

    fn namespace(&self, node: u8) -> String {
        format!("quorate-{}-{node}", self.tag)
    }

    fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, self.subnet.0, self.subnet.1, host)
    }

    /// Returns the IP address and the network namespace of each node.
    #[must_use]
    pub fn places(&self) -> Vec<Place> {
        let place =
            |node| Place { ip: IpAddr::V4(self.address(node)), namespace: Some(self.namespace(node)) };
        (1..=self.nodes).map(place).collect()
    }

    /// Drops all packets from one node to another.
    ///
    /// # Panics
    /// If the namespace of the sender no longer exists.
    pub fn cut(&self, from: usize, to: usize) {
        let (namespace, to) = self.link(from, to);
        let line =
            format!("-n {namespace} neigh replace {to} lladdr {UNUSED_ADDRESS} nud permanent dev eth0");
        ip(&line).expect("the namespace exists");
    }

    /// Drops all packets between a node and the clients in the test process, as if the machine of
    /// these clients had lost its power.
    ///
    /// # Panics
    /// If the namespace of the node no longer exists.
    pub fn cut_clients(&self, node: u8) {
        let (namespace, bridge) = (self.namespace(node), self.bridge());
        let unused = format!("lladdr {UNUSED_ADDRESS} nud permanent dev");
        let lines = [
            format!("-n {namespace} neigh replace {} {unused} eth0", self.address(254)),
            format!("neigh replace {} {unused} {bridge}", self.address(node)),
        ];
        lines.iter().for_each(|line| ip(line).expect("the namespace exists"));
    }

    /// Delivers packets from one node to another again.
    pub fn heal(&self, from: usize, to: usize) {
        let (namespace, to) = self.link(from, to);
        // The command fails if the link was not cut, which is harmless.
        let _ = ip(&format!("-n {namespace} neigh del {to} dev eth0"));
    }

    fn link(&self, from: usize, to: usize) -> (String, Ipv4Addr) {
        let number = |node: usize| u8::try_from(node).expect("fewer than 256 nodes");
        (self.namespace(number(from)), self.address(number(to)))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for node in 1..=self.nodes {
            let _ = ip(&format!("netns del {}", self.namespace(node)));
        }
        let _ = ip(&format!("link del {}", self.bridge()));
    }
}

/// Removes the networks of test processes that have ended.
fn remove_stale_networks() {
    let is_stale = |tag: &str| {
        let pid = tag.split('-').next().filter(|pid| pid.parse::<u32>().is_ok());
        pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists())
    };
    let names = |place: &str, prefix: &str| -> Vec<String> {
        let entries = std::fs::read_dir(place).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.strip_prefix(prefix).is_some_and(is_stale)).collect()
    };
    for namespace in names("/run/netns", "quorate-") {
        let _ = ip(&format!("netns del {namespace}"));
    }
    for bridge in names("/sys/class/net", "qb") {
        let _ = ip(&format!("link del {bridge}"));
    }
}
