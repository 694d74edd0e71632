//! The peer port: accepts the connections that other nodes open, and the requests of new nodes to
//! join the cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_engine::effect::{Input, Side};
use quorate_protocol::feature_level::NodeLevels;
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::{Channel, Greeting, Hello, Join, NodeProcess, Opening, Welcome};
use quorate_protocol::wire::Wire;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::channels::{receive_raft, receive_snapshots, run_link};
use super::dial::REDIAL_DELAYS;
use super::framing::{ReadError, read_frame, write_frame};
use super::handshake::{HELLO_BYTES_MAX, LocalNode, RemoteNode};
use super::join;
use super::log_throttle::WarningKind;
use super::peer_tls::{AcceptError, HANDSHAKE_TIMEOUT};
use super::state::Peers;
use super::strangers::{Admission, Strangers};
use super::stream::PeerStream;
use crate::os::connection_limit::ConnectionLimit;
use crate::os::log_limit;

/// Accepts up to `max` connections of other nodes at a time, as long as the process runs.
pub async fn accept_all(listener: TcpListener, max: usize, local: LocalNode, peers: Arc<Peers>) {
    let mut limit = ConnectionLimit::new("peer", max);
    let mut strangers = Strangers::default();
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                if limit.is_full()
                    && let Some(host) = strangers.close_one().await
                {
                    let line = format!(
                        "the peer port has {max} connections, the maximum; closed one from {host} that had not \
                         completed its handshake. Let only nodes reach this port"
                    );
                    peers.warn(WarningKind::PortFull, None, line);
                }
                let Some(permit) = limit.enter() else { continue };
                let connection = IncomingConnection { from, local: local.clone(), peers: Arc::clone(&peers) };
                let admission = Admission::default();
                let task = tokio::spawn({
                    let admission = admission.clone();
                    async move {
                        connection.serve(PeerStream::new(stream), &admission).await;
                        drop(permit);
                    }
                });
                // Without a secret, a stranger could as well send a greeting.
                if peers.tls.has_secret() {
                    strangers.add(from.ip(), admission, task);
                }
            }
            Err(error) => {
                log_limit::warn(
                    "cannot accept",
                    format_args!("cannot accept a connection on the peer port: {error}"),
                );
                tokio::time::sleep(REDIAL_DELAYS.1).await;
            }
        }
    }
}

/// The reasons why a connection does not begin with a valid greeting, the first frame that a node
/// sends.
enum GreetingError {
    Closed,
    PlainText,
    Handshake(WarningKind, String),
    Malformed(String),
    OtherVersion(u16),
}

async fn read_opening(stream: &mut PeerStream, peers: &Peers) -> Result<Opening, GreetingError> {
    peers.tls.accept(stream).await.map_err(|error| match error {
        AcceptError::Closed => GreetingError::Closed,
        AcceptError::PlainText => GreetingError::PlainText,
        AcceptError::Handshake(kind, why) => GreetingError::Handshake(kind, why),
    })?;
    let frame = read_frame(stream, HELLO_BYTES_MAX).await.map_err(|error| match error {
        ReadError::Closed => GreetingError::Closed,
        ReadError::Malformed(why) => GreetingError::Malformed(why),
        ReadError::Tls(error) => GreetingError::Malformed(error.to_string()),
    })?;
    let version = Greeting::version_of(&frame);
    match (Greeting::from_wire(frame), version) {
        (Ok(greeting), _) if greeting.version == quorate_protocol::peer::PEER_VERSION => Ok(greeting.opening),
        (_, Some(version)) if version != quorate_protocol::peer::PEER_VERSION => {
            Err(GreetingError::OtherVersion(version))
        }
        (Err(malformed), _) => Err(GreetingError::Malformed(malformed.to_string())),
        (Ok(_), _) => Err(GreetingError::Malformed("the greeting has no version".to_owned())),
    }
}

struct IncomingConnection {
    from: SocketAddr,
    local: LocalNode,
    peers: Arc<Peers>,
}

impl IncomingConnection {
    async fn serve(self, mut stream: PeerStream, admission: &Admission) {
        let opening = timeout(HANDSHAKE_TIMEOUT, read_opening(&mut stream, &self.peers)).await;
        if let Ok(Ok(_)) = opening {
            admission.grant();
        }
        match opening {
            Ok(Ok(Opening::Hello((hello, process)))) => self.run_channel(stream, hello, process).await,
            Ok(Ok(Opening::Join((join, levels)))) => self.join(stream, join, levels).await,
            Ok(Err(GreetingError::PlainText)) => {
                let local = self.local.meta.node.0;
                let why = format!(
                    "node {local} accepts no plain text from other nodes; give all nodes the same --secret-file, \
                     and until then start node {local} with --allow plain-peers"
                );
                self.log_refused(WarningKind::PlainText, None, &why);
                self.respond(&mut stream, &Welcome::No(why)).await;
                stream.linger().await;
            }
            Ok(Err(GreetingError::Handshake(kind, why))) => {
                self.log_refused(kind, None, &why);
                stream.linger().await;
            }
            Ok(Err(GreetingError::Malformed(why))) => {
                self.log_refused(WarningKind::Malformed, None, &why);
            }
            Ok(Err(GreetingError::OtherVersion(version))) => {
                let why = self.local.version_refusal(version).unwrap_or_default();
                self.log_refused(WarningKind::Version, None, &why);
                self.respond(&mut stream, &Welcome::No(why)).await;
            }
            Ok(Err(GreetingError::Closed)) | Err(_) => {
                tracing::debug!("a connection from {} to the peer port sent no greeting", self.from);
            }
        }
    }

    fn log_refused(&self, kind: WarningKind, node: Option<NodeId>, why: &str) {
        let line = format!("refused a connection from {} to the peer port: {why}", self.from);
        self.peers.warn(kind, node, line);
    }

    /// Sends the response to a greeting, the first frame of a node. Returns false if the connection
    /// failed.
    async fn respond(&self, stream: &mut PeerStream, welcome: &Welcome) -> bool {
        matches!(timeout(HANDSHAKE_TIMEOUT, write_frame(stream, welcome)).await, Ok(Ok(())))
    }

    async fn run_channel(self, mut stream: PeerStream, hello: Hello, process: NodeProcess) {
        let certificate = stream.certificate();
        let remote = RemoteNode { hello, process, certificate };
        let (hello, node, peers) = (&remote.hello, remote.hello.node, &*self.peers);
        let refusal = match self.local.refusal(&remote, peers) {
            None => self.local.clone_refusal(&remote, self.from.ip(), peers).await,
            refusal => refusal,
        };
        if let Some(why) = refusal {
            // Repeated warnings are suppressed separately for each node id. But a peer from another
            // cluster may send any id, and could fill the log file with new ones. So all such peers
            // count as one unknown node.
            let known = (hello.cluster == self.local.meta.cluster).then_some(node);
            self.log_refused(WarningKind::Refused, known, &why);
            let is_own = (hello.cluster, hello.to) == (self.local.meta.cluster, self.local.meta.node);
            let is_removed = is_own && peers.address_book.is_retired(node, hello.identity, hello.boot.life());
            let welcome = if is_removed { Welcome::Removed(why) } else { Welcome::No(why) };
            self.respond(&mut stream, &welcome).await;
            return;
        }
        let own = self.local.hello(node, hello.channel);
        let welcome = Welcome::Yes((own, self.local.process(peers)));
        if !self.respond(&mut stream, &welcome).await {
            return;
        }
        peers.engine_queue.post_urgent(
            Input::Greeted { peer: node, boot: hello.boot, allowed: remote.process.levels.allowed },
            0,
        );
        peers.address_book.note_greeting(node, &hello.peer_address, hello.boot.life());
        let until = self.local.until_refused(&remote, peers);
        match hello.channel {
            Channel::Raft => receive_raft(stream, node, peers, until).await,
            Channel::Work => run_link(stream, node, Side::Reached, peers, until).await,
            Channel::Snapshot => receive_snapshots(stream, node, peers, until).await,
        }
    }

    async fn join(self, mut stream: PeerStream, join: Join, levels: NodeLevels) {
        let (node, address) = (join.node.0, &join.peer_address);
        let welcome = join::handle_join(&join, levels, &self.local, &self.peers).await;
        match &welcome {
            Welcome::No(why) | Welcome::Later(why) | Welcome::Removed(why) => {
                let line = format!("refused the request of node {node} at {address} to join: {why}");
                self.peers.warn(WarningKind::Join, Some(join.node), line);
            }
            Welcome::Yes(_) | Welcome::Joined(_) => {
                tracing::info!("node {node} at {address} joins the cluster")
            }
        }
        self.respond(&mut stream, &welcome).await;
    }
}
