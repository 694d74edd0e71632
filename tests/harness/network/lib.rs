//! A network on one machine whose links have delay, jitter, loss and a bottleneck, and can be cut.
//!
//! Each host is a network namespace with one TUN device. A thread moves the packets between these
//! devices, so TCP itself meets the delay and the loss. Host 0 has the clients, and the nodes are
//! numbered from 1.
//!
//! The network of the machine is not changed, and no host can reach it. The namespaces have no
//! names, so the kernel removes them with their last process, also after a kill.

mod host;
mod link;
mod router;

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::thread::ThreadId;

pub use link::Link;
use router::Router;

/// The host of the thread that has created the network.
pub const CLIENTS: usize = 0;

/// The hosts and the links between them. Methods panic if they get an unknown host.
#[derive(Debug)]
pub struct Network {
    namespaces: Vec<File>,
    router: Router,
    creator: ThreadId,
    /// The namespace that the creator has left.
    outside: File,
}

impl Network {
    /// Creates a network in which every link is [`Link::FAST`].
    ///
    /// The calling thread moves to the host [`CLIENTS`] until it drops the network. Threads and
    /// processes that it starts meanwhile are there too. Earlier threads cannot reach the nodes.
    ///
    /// # Errors
    /// If this machine or this user cannot create namespaces. The message says what is needed.
    pub fn new(nodes: u8) -> Result<Self, String> {
        Self::create(nodes).map_err(|error| {
            format!(
                "cannot create network namespaces ({error}): run as root, in a container with --privileged, \
                 and install iproute2 and util-linux"
            )
        })
    }

    fn create(nodes: u8) -> io::Result<Self> {
        let (namespaces, devices): (Vec<_>, Vec<_>) =
            (0..=nodes).map(host::create).collect::<io::Result<_>>()?;
        let (router, outside) = (Router::start(devices)?, host::current_namespace()?);
        host::enter(&namespaces[CLIENTS])?;
        Ok(Self { namespaces, router, creator: std::thread::current().id(), outside })
    }

    /// The numbers of all hosts except [`CLIENTS`].
    #[must_use]
    pub fn nodes(&self) -> std::ops::Range<usize> {
        1..self.namespaces.len()
    }

    #[must_use]
    pub fn address(&self, host: usize) -> Ipv4Addr {
        host::address(u8::try_from(host).expect("fewer than 256 hosts"))
    }

    /// The path with which `nsenter --net=PATH` runs a program on a host.
    #[must_use]
    pub fn namespace(&self, host: usize) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.namespaces[host].as_raw_fd()).into()
    }

    /// Changes both directions between two hosts. A cut stays, and packets on their way keep their
    /// time of arrival.
    pub fn set_link(&self, one: usize, other: usize, link: Link) {
        self.router.direction(one, other).link = link;
        self.router.direction(other, one).link = link;
    }

    /// Changes all links between nodes, but not those of the clients.
    pub fn set_node_links(&self, link: Link) {
        for one in self.nodes() {
            (1..one).for_each(|other| self.set_link(one, other, link));
        }
    }

    /// Drops all further packets in one direction. The sender gets no error.
    pub fn cut(&self, from: usize, to: usize) {
        self.router.direction(from, to).is_cut = true;
    }

    /// Ends a cut.
    pub fn heal(&self, from: usize, to: usize) {
        self.router.direction(from, to).is_cut = false;
    }

    /// The bytes that one direction has carried so far, with the headers of IP and TCP. Dropped
    /// packets do not count.
    #[must_use]
    pub fn bytes(&self, from: usize, to: usize) -> usize {
        self.router.direction(from, to).carried_bytes
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if std::thread::current().id() == self.creator {
            // This fails only if the process has no rights in the namespace in which it started.
            let _ = host::enter(&self.outside);
        }
    }
}
