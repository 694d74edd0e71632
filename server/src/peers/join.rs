//! Joining: a node with an empty data directory asks a member for admission to the cluster.
//!
//! This module has both sides. The member proposes the change of membership like a client command,
//! and returns what the new node needs to create its data directory. The new node writes nothing
//! before the cluster has admitted it.
//!
//! Subtlety: the response can be lost after the cluster has admitted the node. Then the node
//! repeats its request. A second admission with the same id and address changes nothing.

use std::sync::Arc;
use std::time::Duration;

use quorate_engine::effect::{Input, Request, RequestKind};
use quorate_protocol::feature_level::NodeLevels;
use quorate_protocol::limits::ADDRESS_MAX;
use quorate_protocol::op::{MemberAdd, MemberOp, Op};
use quorate_protocol::peer::{Join, Joined, Opening, Welcome};
use quorate_protocol::reply::{Code, Reply};
use tokio::time::timeout;

use super::handshake::{GreetingFailure, LocalNode, greet};
use super::peer_tls::PeerTls;
use super::resolver::Resolver;
use super::state::Peers;
use crate::handoff::output_queue::{Output, OutputQueue};
use crate::os::clock;
use crate::security::Security;

/// Time limit for the cluster to decide whether it admits the new node.
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for a member's response to the request to join. It covers the decision and the check
/// that the member can connect to the new node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Time after which the new node gives up if no member could admit it.
const RETRY_PERIOD_US: u64 = 10_000_000;
/// If none of the members has admitted the new node, it asks them again after this delay.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// Maximum size of the response to a request to join. It holds two lists of addresses, the founders
/// and the members, each with up to `NODES_MAX` nodes.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Asks the members in turn until one of them admits this node.
///
/// # Errors
/// Returns one line that says what to do.
pub async fn join_cluster(
    members: &[String],
    join: &Join,
    levels: NodeLevels,
    security: Arc<Security>,
) -> Result<Joined, String> {
    let since = clock::now().mono;
    let mut logged = String::new();
    let (resolver, tls) = (Resolver::default(), PeerTls::start(security));
    loop {
        let mut last_error = String::new();
        for member in members {
            let opening = Opening::Join((join.clone(), levels));
            let greeted =
                greet((&resolver, &tls), member, opening, RESPONSE_TIMEOUT, RESPONSE_BYTES_MAX).await;
            match greeted.map(|(_, welcome)| welcome) {
                Ok(Welcome::Joined(joined)) => return Ok(joined),
                Ok(Welcome::No(why) | Welcome::Removed(why)) | Err(GreetingFailure::Refused(why)) => {
                    return Err(format!("--join {member}: {why}"));
                }
                Ok(Welcome::Later(why)) => last_error = format!("--join {member}: {why}"),
                Ok(Welcome::Yes(_)) => {
                    return Err(format!(
                        "--join {member}: unexpected response; run the same release on all nodes"
                    ));
                }
                Err(failure) => {
                    let why = String::from(failure);
                    last_error = format!("--join {member}: {why}; give the peer address of a running member");
                }
            }
        }
        if clock::now().mono > since + RETRY_PERIOD_US {
            return Err(last_error);
        }
        if logged != last_error {
            tracing::info!("not admitted to the cluster yet: {last_error}");
            logged = last_error;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Handles a node's request to join and returns the response.
pub(super) async fn handle_join(
    join: &Join,
    levels: NodeLevels,
    local: &LocalNode,
    peers: &Peers,
) -> Welcome {
    let node = join.node.0;
    if node == 0 || join.node == local.meta.node {
        return Welcome::No(format!("this is node {}; choose another --node-id", local.meta.node.0));
    }
    let book = &peers.address_book;
    if let Some(why) = book.level_refusal(join.node, levels).or_else(|| book.join_refusal(join.node)) {
        return Welcome::No(why);
    }
    if join.peer_address.len() > ADDRESS_MAX {
        return Welcome::No(format!("the address of node {node} exceeds {ADDRESS_MAX} bytes"));
    }
    if book.is_directory_refused() {
        return Welcome::Later(format!(
            "the cluster has refused the data directory of node {}",
            local.meta.node.0
        ));
    }
    let addresses = book.addresses();
    if let Some(listed) =
        addresses.get(&local.meta.node).filter(|at| addresses.len() == 1 && **at != local.peer_address)
    {
        return Welcome::Later(format!(
            "node {} has moved to {}, but is listed at {listed}; retry when the cluster has stored the move",
            local.meta.node.0, local.peer_address
        ));
    }
    // The node may replace an earlier one with the same name.
    peers.resolver.look_up(&join.peer_address).await;
    // A member that cannot be reached would never get a replica.
    if let Err(why) = peers.resolver.connect(&join.peer_address).await {
        return Welcome::No(format!(
            "node {} cannot reach node {node} at {}: {why}; correct --peer-listen or --peer-advertise",
            local.meta.node.0, join.peer_address,
        ));
    }
    match admit(peers, join_command(join)).await {
        Ok(life) => Welcome::Joined(joined(local, peers, life)),
        Err(refusal) => refusal,
    }
}

fn joined(local: &LocalNode, peers: &Peers, life: u32) -> Joined {
    let mut members = peers.address_book.addresses();
    members.insert(local.meta.node, local.peer_address.clone());
    Joined {
        cluster: local.meta.cluster,
        shards: local.meta.shards,
        founders: local.meta.founders.clone(),
        members: members.into_iter().collect(),
        life,
    }
}

fn join_command(join: &Join) -> RequestKind {
    let add = MemberAdd { node: join.node, peer_address: join.peer_address.clone() };
    RequestKind::from(Op::Member(MemberOp::Join(add)))
}

/// Proposes to add the node to the cluster. The engine gets the command through an internal
/// connection, as if a client had sent it. Returns the node's life number: how often the node has
/// started again without its earlier data.
#[expect(clippy::result_large_err, reason = "a node joins rarely, and the error is its reply")]
async fn admit(peers: &Peers, command: RequestKind) -> Result<u32, Welcome> {
    let conn = peers.output_queues.next_conn();
    let output_queue = Arc::<OutputQueue>::default();
    peers.output_queues.insert(conn, Arc::clone(&output_queue));
    peers.engine_queue.post(Input::Connected { conn, ordered: true, user: None }, 64);
    let request = Request { id: 1, kind: command, client: None, after: None };
    peers.engine_queue.post(Input::Requests { conn, requests: vec![request] }, 256);
    let decision = timeout(DECISION_TIMEOUT, first_reply(&output_queue)).await;
    peers.output_queues.remove(conn);
    peers.engine_queue.post(Input::Disconnected { conn }, 64);
    match decision {
        Ok(Ok(Reply::Int(life))) => u32::try_from(life).map_err(|_| {
            Welcome::No("this node id was added and removed too often; choose another --node-id".to_owned())
        }),
        Ok(Ok(reply)) => match reply.failure() {
            None => Err(Welcome::Later("the cluster gave an unexpected reply".to_owned())),
            Some(failure) => Err(match failure.code {
                Code::ClusterDown | Code::TryAgain | Code::Busy | Code::Loading | Code::InDoubt => {
                    Welcome::Later(failure.text.clone())
                }
                _ => Welcome::No(failure.text.clone()),
            }),
        },
        Ok(Err(why)) => Err(Welcome::Later(why)),
        Err(_) => Err(Welcome::Later(format!("the cluster has not decided within {DECISION_TIMEOUT:?}"))),
    }
}

/// Waits for the engine's reply to the command that adds the node. If the engine closes the
/// internal connection instead, returns its reason as an error.
async fn first_reply(output_queue: &OutputQueue) -> Result<Reply, String> {
    loop {
        for out in output_queue.take().unwrap_or_default() {
            match out {
                Output::Reply(_, reply) => return Ok(reply),
                Output::Close(why) => return Err(why),
                Output::Push(_)
                | Output::Invalidate(_)
                | Output::ReleaseMemory
                | Output::Kill
                | Output::SendAway
                | Output::CheckLogin
                | Output::ScriptAction(_) => {}
            }
        }
        output_queue.woken().await;
    }
}
