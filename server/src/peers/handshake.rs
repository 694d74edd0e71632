//! The handshake between nodes: both sides identify themselves, then each checks the other.

use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use quorate_engine::effect::Input;
use quorate_engine::journal::Meta;
use quorate_protocol::feature_level::NodeLevels;
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::{Channel, Greeting, Hello, NodeProcess, Opening, PEER_VERSION, Welcome};
use quorate_protocol::wire::Wire;
use rustls::pki_types::CertificateDer;
use tokio::time::timeout;

use super::address_book::other_directory;
use super::clones::{ProcessMarks, runs_twice};
use super::framing::{ReadError, read_frame, write_frame};
use super::levels::STOP_ALL_NODES;
use super::peer_tls::{DialError, HANDSHAKE_TIMEOUT, PeerTls, dial_error};
use super::resolver::Resolver;
use super::state::Peers;
use super::stream::PeerStream;

/// Maximum size of the first frame in each direction. A longer frame is rejected, because it cannot
/// come from a node.
pub(super) const HELLO_BYTES_MAX: usize = 4096;

/// The identity and the addresses of this node, for handshakes.
#[derive(Debug, Clone)]
pub struct LocalNode {
    /// The identity of this node from its data directory: the ids of the cluster, the node and the
    /// directory.
    pub meta: Meta,
    /// The address for clients.
    pub client_address: String,
    /// The address for other nodes.
    pub peer_address: String,
    /// The feature levels that this node supports and allows.
    pub levels: NodeLevels,
}

/// What the other node of a connection has said about itself.
#[derive(Debug, Clone)]
pub(super) struct RemoteNode {
    pub(super) hello: Hello,
    pub(super) process: NodeProcess,
    /// `None` on a plain connection.
    pub(super) certificate: Option<CertificateDer<'static>>,
}

impl RemoteNode {
    pub(super) fn marks(&self) -> ProcessMarks {
        let Hello { boot, client_address, .. } = &self.hello;
        ProcessMarks {
            boot: *boot,
            client_address: client_address.clone(),
            started_us: self.process.started_us,
        }
    }
}

impl LocalNode {
    pub(super) fn process(&self, peers: &Peers) -> NodeProcess {
        NodeProcess { levels: self.levels, started_us: peers.clones.own_start_us }
    }

    pub(super) fn hello(&self, to: NodeId, channel: Channel) -> Hello {
        Hello {
            cluster: self.meta.cluster,
            node: self.meta.node,
            to,
            identity: self.meta.identity,
            boot: self.meta.boot,
            channel,
            client_address: self.client_address.clone(),
            peer_address: self.peer_address.clone(),
        }
    }

    /// Returns an error text for the log file of the peer if the peer uses another protocol
    /// version.
    pub(super) fn version_refusal(&self, version: u16) -> Option<String> {
        let local = self.meta.node.0;
        (version != PEER_VERSION).then(|| {
            format!(
                "node {local} speaks peer version {PEER_VERSION}, not {version}; run the same release on all \
                 nodes"
            )
        })
    }

    /// Returns an error text for the log file of the peer if the peer must be refused, for example
    /// because it belongs to another cluster.
    pub(super) fn refusal(&self, remote: &RemoteNode, peers: &Peers) -> Option<String> {
        let hello = &remote.hello;
        let local = self.meta.node.0;
        let node = hello.node.0;
        if hello.cluster != self.meta.cluster {
            return Some(format!(
                "{}; compare --initial-cluster, --shards and --join of both nodes; after a restore, check that all \
                 nodes were restored from the same file",
                other_cluster(self.meta.node)
            ));
        }
        if hello.to != self.meta.node {
            return Some(format!(
                "this is node {local}, not node {}; correct the address of one of them",
                hello.to.0
            ));
        }
        if hello.node == self.meta.node || node == 0 {
            return Some(format!(
                "the id of another node cannot be {node}: it is 0 or the id of this node; correct --node-id"
            ));
        }
        let book = &peers.address_book;
        if book.is_directory_refused() {
            // What this node knows of other directories may come from a second founding.
            return Some(format!(
                "the cluster has refused the data directory of node {local}; read the log of that node"
            ));
        }
        book.refusal(hello.node, hello.identity, hello.boot.life())
            .or_else(|| book.level_refusal(hello.node, remote.process.levels))
    }

    /// Returns an error text for the log files of both nodes if a peer that has greeted from the
    /// host `from` is a clone.
    pub(super) async fn clone_refusal(
        &self,
        remote: &RemoteNode,
        from: IpAddr,
        peers: &Peers,
    ) -> Option<String> {
        let (node, marks) = (remote.hello.node, remote.marks());
        if !peers.clones.is_clone(node, &marks) {
            let (address, probe_timeout) = peers.clones.address_of_other(node, &marks)?;
            // A channel for snapshots replaces no other connection.
            let probe = open_channel(self, node, &address, Channel::Snapshot, peers);
            let (_, original) = timeout(probe_timeout, probe).await.ok()?.ok()?;
            if original.marks() == marks {
                return None;
            }
            peers.clones.set_clone(node, marks);
        }
        peers.engine_queue.post_urgent(Input::Cloned(node), 0);
        Some(format!(
            "{}: one process has answered at its address, and another one on {from} has a copy of its data directory; stop \
             the copy. A new node needs its own --node-id, an empty directory and --join",
            runs_twice(node)
        ))
    }

    /// Waits until a node that was accepted must be refused, for example because it was removed
    /// from the cluster. Returns the reason.
    pub(super) async fn until_refused(&self, remote: &RemoteNode, peers: &Peers) -> String {
        let mut distrusted = pin!(peers.tls.until_distrusted(remote.certificate.as_ref()));
        let (node, marks) = (remote.hello.node, remote.marks());
        let mut cloned = pin!(peers.clones.until_clone(node, &marks));
        loop {
            let changed = peers.address_book.changed();
            if let Some(why) = self.refusal(remote, peers) {
                return why;
            }
            tokio::select! {
                biased;
                why = &mut distrusted => return why,
                () = &mut cloned => return runs_twice(node),
                () = changed => {}
            }
        }
    }
}

/// The beginning of the refusal by a node of another cluster. The refused node recognizes it by
/// these words, which are the same in all releases.
fn other_cluster(node: NodeId) -> String {
    format!("node {} belongs to another cluster", node.0)
}

/// Why a greeting got no response.
pub(super) enum GreetingFailure {
    /// One node has refused the certificate of the other.
    Refused(String),
    Other(String),
}

impl From<DialError> for GreetingFailure {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Refused(why) => Self::Refused(why),
            DialError::Other(why) => Self::Other(why),
        }
    }
}

impl From<GreetingFailure> for String {
    fn from(failure: GreetingFailure) -> Self {
        match failure {
            GreetingFailure::Refused(why) | GreetingFailure::Other(why) => why,
        }
    }
}

/// Sends a greeting on a new connection, and returns the response.
pub(super) async fn greet(
    (resolver, tls): (&Resolver, &PeerTls),
    address: &str,
    opening: Opening,
    response_timeout: Duration,
    response_bytes_max: usize,
) -> Result<(PeerStream, Welcome), GreetingFailure> {
    let failed = |why: &dyn std::fmt::Display| GreetingFailure::Other(why.to_string());
    let mut stream = tls.dial(resolver, address).await?;
    let greeting = Greeting { version: PEER_VERSION, opening };
    write_frame(&mut stream, &greeting).await.map_err(|error| failed(&error))?;
    let response = timeout(response_timeout, read_frame(&mut stream, response_bytes_max)).await;
    let response =
        response.map_err(|_| failed(&"no response to the greeting"))?.map_err(|error| match error {
            ReadError::Closed => failed(&format!("{error}; if it runs an old release, {STOP_ALL_NODES}")),
            ReadError::Tls(error) => dial_error(&error).into(),
            error => failed(&error),
        })?;
    let welcome = Welcome::from_wire(response)
        .map_err(|malformed| failed(&format!("the response is not from a Quorate node ({malformed})")))?;
    Ok((stream, welcome))
}

/// Opens a connection to a node and checks that the expected node answers. `channel` says which
/// frames the connection will carry.
pub(super) async fn open_channel(
    local: &LocalNode,
    node: NodeId,
    address: &str,
    channel: Channel,
    peers: &Peers,
) -> Result<(PeerStream, RemoteNode), String> {
    let dialler = (&peers.resolver, &peers.tls);
    let opening = Opening::Hello((local.hello(node, channel), local.process(peers)));
    let (stream, welcome) = greet(dialler, address, opening, HANDSHAKE_TIMEOUT, HELLO_BYTES_MAX).await?;
    let certificate = stream.certificate();
    let remote = match welcome {
        Welcome::Yes((hello, process)) => RemoteNode { hello, process, certificate },
        Welcome::No(why) if why.starts_with(&other_directory(local.meta.node)) => {
            peers.set_directory_refused(why.clone());
            return Err(why);
        }
        Welcome::No(why) if why.starts_with(&other_cluster(node)) => {
            peers.engine_queue.post_urgent(Input::ForeignPeer(node), 0);
            return Err(why);
        }
        Welcome::No(why) if why.starts_with(&runs_twice(local.meta.node)) => {
            peers.engine_queue.post_urgent(Input::Cloned(local.meta.node), 0);
            return Err(why);
        }
        Welcome::No(why) | Welcome::Later(why) => return Err(why),
        Welcome::Removed(why) => {
            peers.address_book.set_self_removed();
            return Err(why);
        }
        Welcome::Joined(_) => return Err("unexpected response; run the same release on all nodes".to_owned()),
    };
    if remote.hello.node != node {
        return Err(format!(
            "node {} answers at this address; correct --initial-cluster, or the address with which the node was added",
            remote.hello.node.0
        ));
    }
    local.refusal(&remote, peers).map_or(Ok((stream, remote)), Err)
}
