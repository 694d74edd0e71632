//! Tests of the connections between nodes, on loopback. The nodes have no engine: the tests check
//! when they connect, refuse each other and disconnect.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_engine::effect::{Input, MemberList, Side};
use quorate_engine::journal::{File, FilePart, Meta};
use quorate_protocol::feature_level::NodeLevels;
use quorate_protocol::id::{Boot, ClusterId, Identity, NodeId, ShardId};
use quorate_protocol::members::{Member, MemberStanding};
use quorate_protocol::peer::{
    Channel, Greeting, Hello, Join, Opening, PEER_VERSION, SnapshotAt, SnapshotFrame, SnapshotPiece, Welcome,
};
use quorate_protocol::peer_framing::put_frame;
use quorate_protocol::wire::Wire;
use quorate_security::Secret;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use super::framing::read_frame;
use super::link_output::LinkOutput;
use super::log_throttle::WarningKind;
use super::stream::PeerStream;
use super::*;
use crate::handoff::engine_queue::TurnInputs;
use crate::security::{Allow, Keys, Security};
use quorate_protocol::peer::NodeProcess;

const PROCESS: NodeProcess = NodeProcess { levels: NodeLevels::NEWEST, started_us: 1 };

/// A node without an engine, and the inputs that its engine would receive.
struct Node {
    peers: Arc<Peers>,
    local: LocalNode,
    inputs: Vec<Input>,
}

impl Node {
    /// Starts a node of cluster 7 that knows the addresses of the given nodes.
    async fn start(node: u64, known: &[&Node]) -> Self {
        Self::start_secured(node, known, &Arc::default()).await
    }

    async fn start_secured(node: u64, known: &[&Node], security: &Arc<Security>) -> Self {
        let known = known.iter().map(|node| (node.local.meta.node, node.local.peer_address.clone()));
        Self::start_with_founders(node, known.collect(), Arc::clone(security)).await
    }

    async fn start_with_founders(
        node: u64,
        founders: Vec<(NodeId, String)>,
        security: Arc<Security>,
    ) -> Self {
        let (listener, address) = listen().await;
        let meta = Meta {
            cluster: ClusterId(7),
            node: NodeId(node),
            identity: Identity(u128::from(node)),
            boot: Boot(1),
            shards: 1,
            founders: founders.clone(),
        };
        let local = LocalNode {
            meta,
            client_address: String::new(),
            peer_address: address,
            levels: NodeLevels::NEWEST,
        };
        let peers = Arc::new(Peers::new(Arc::default(), Arc::default(), security));
        peers.address_book.begin(founders, BTreeMap::new());
        tokio::spawn(accept_all(listener, 100, local.clone(), Arc::clone(&peers)));
        tokio::spawn(dial_all(local.clone(), Arc::clone(&peers)));
        Self { peers, local, inputs: Vec::new() }
    }

    fn as_member(&self) -> Member {
        Member {
            node: self.local.meta.node,
            identity: Some(self.local.meta.identity),
            life: 0,
            standing: MemberStanding::Active,
            client_address: String::new(),
            peer_address: self.local.peer_address.clone(),
        }
    }

    /// Waits until the node passes a matching input to its engine. Removes this input and all
    /// earlier ones from `inputs`.
    async fn receives(&mut self, what: &str, matches: impl Fn(&Input) -> bool) {
        poll(what, || {
            let mut taken = TurnInputs::default();
            self.peers.engine_queue.take(&mut taken);
            self.inputs.append(&mut taken.inputs);
            let at = self.inputs.iter().position(&matches)?;
            self.inputs.drain(..=at);
            Some(())
        })
        .await;
    }

    async fn has_link(&mut self, to: u64, end: Side) {
        let matches = |input: &Input| matches!(input, Input::LinkUp { peer, side } if *peer == NodeId(to) && *side == end);
        self.receives("a link is open", matches).await;
    }

    /// Returns the link that this node has opened to another.
    fn link(&self, to: u64) -> Option<Arc<LinkOutput>> {
        self.peers.links.lock().get(&(NodeId(to), Side::Opener)).cloned()
    }

    fn warnings(&self, kind: WarningKind) -> u64 {
        self.peers.log_throttle.lock().count(kind, None)
    }

    async fn loses_link(&mut self, to: u64, end: Side) {
        let matches = |input: &Input| matches!(input, Input::LinkDown { peer, side } if *peer == NodeId(to) && *side == end);
        self.receives("a link is closed", matches).await;
    }
}

fn list(members: Vec<Member>) -> MemberList {
    MemberList { members, ..MemberList::default() }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a loopback port is free");
    let address = listener.local_addr().expect("the listener is bound").to_string();
    (listener, address)
}

async fn poll<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    for _ in 0..2000 {
        if let Some(result) = check() {
            return result;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timeout after 20 s: {what}");
}

/// Connects to the peer port of a node, sends `first_frame` and returns the response.
async fn response_to(node: &Node, first_frame: &[u8]) -> Welcome {
    let mut stream = TcpStream::connect(&node.local.peer_address).await.expect("the node listens");
    stream.write_all(first_frame).await.expect("the connection is open");
    let frame = read_frame(&mut PeerStream::new(stream), 1 << 20).await.expect("the node responds");
    Welcome::from_wire(frame).expect("the response is valid")
}

#[tokio::test]
async fn an_unknown_node_is_accepted_and_dialled_until_it_is_removed() {
    let mut one = Node::start(1, &[]).await;
    let mut four = Node::start(4, &[&one]).await;
    one.has_link(4, Side::Opener).await;
    four.has_link(1, Side::Opener).await;
    one.peers
        .address_book
        .set_members(MemberList { removed: vec![(NodeId(4), 0)], ..list(vec![one.as_member()]) });
    one.loses_link(4, Side::Opener).await;
    four.loses_link(1, Side::Opener).await;
    // The Raft log of node 4 may end before the entry that removes the node. So node 4 learns of
    // its removal when node 1 refuses its connection.
    four.receives("the removal is reported", |input| matches!(input, Input::Removed)).await;
    assert!(
        four.peers.address_book.is_self_removed(NodeId(4), 0)
            && !one.peers.address_book.is_self_removed(NodeId(1), 0)
    );
    let mut hello = four.local.hello(NodeId(1), Channel::Raft);
    let greet = async |hello| {
        let mut first_frame = Vec::new();
        put_frame(
            &Greeting { version: PEER_VERSION, opening: Opening::Hello((hello, PROCESS)) },
            &mut first_frame,
        );
        response_to(&one, &first_frame).await
    };
    let assert_refused = |response: Welcome, words: &str| match response {
        Welcome::No(why) | Welcome::Removed(why) => assert!(why.contains(words), "{why}"),
        other => panic!("{other:?}"),
    };
    assert_refused(
        greet(hello.clone()).await,
        "node 4 has been removed from this cluster; start it with an empty",
    );
    hello.node = NodeId(5);
    assert!(matches!(greet(hello.clone()).await, Welcome::Yes(_)));
    hello.to = NodeId(2);
    assert_refused(greet(hello.clone()).await, "this is node 1, not node 2");
    hello.cluster = ClusterId(8);
    assert_refused(greet(hello).await, "belongs to another cluster");
    assert!(
        one.peers.snapshots.lock().get(&NodeId(4)).is_none(),
        "the snapshot queue of the removed node is removed"
    );
}

#[tokio::test]
async fn a_node_is_disconnected_when_the_member_list_names_another_data_directory() {
    let mut one = Node::start(1, &[]).await;
    let mut two = Node::start(2, &[&one]).await;
    one.has_link(2, Side::Reached).await;
    let mut known = two.as_member();
    known.identity = Some(Identity(22));
    one.peers.address_book.set_members(list(vec![known]));
    one.loses_link(2, Side::Reached).await;
    two.loses_link(1, Side::Opener).await;
}

#[tokio::test]
async fn a_node_is_dialled_at_the_address_in_the_member_list() {
    let mut two = Node::start(2, &[]).await;
    let mut one = Node::start(1, &[&two]).await;
    one.has_link(2, Side::Opener).await;
    // Node 2 starts again with the same data directory, but on another port. When the member list
    // names the new address, node 1 must connect to it.
    let mut moved = Node::start(2, &[]).await;
    one.peers.address_book.set_members(list(vec![moved.as_member()]));
    one.has_link(2, Side::Opener).await;
    moved.has_link(1, Side::Reached).await;
    two.loses_link(1, Side::Reached).await;
}

#[tokio::test]
async fn snapshot_requests_and_pieces_are_delivered() {
    let mut two = Node::start(2, &[]).await;
    let mut one = Node::start(1, &[&two]).await;
    let dir = std::env::temp_dir().join(format!("quorate-pieces-{}", std::process::id()));
    let (shard, index) = (ShardId(3), 40);
    let path = dir.join(File::Snapshot(shard, index).path());
    std::fs::create_dir_all(path.parent().expect("the path has a parent")).expect("the disk is writable");
    std::fs::write(&path, b"0123456789").expect("the disk is writable");
    tokio::spawn(read_pieces(dir.clone(), Arc::clone(&one.peers)));
    one.has_link(2, Side::Opener).await;
    let at = |index, offset| SnapshotAt { shard, index, of_messages: false, offset };
    for (index, offset, length, expected) in
        [(40, 0, 4, "0123"), (40, 7, 100, "789"), (40, 10, 100, ""), (41, 0, 100, "")]
    {
        let at = at(index, offset);
        poll("node 1 has a snapshot queue for node 2", || {
            one.peers.snapshots.lock().contains_key(&NodeId(2)).then_some(())
        })
        .await;
        let part = FilePart { file: File::Snapshot(shard, index), offset, length };
        one.peers.send_piece(NodeId(2), at, vec![part]);
        let piece = SnapshotFrame::Piece(SnapshotPiece { at, bytes: expected.into() });
        let matches = |input: &Input| matches!(input, Input::Snapshot { from, frame } if *from == NodeId(1) && *frame == piece);
        two.receives("node 2 receives the piece", matches).await;
    }
    two.peers.address_book.set_members(list(vec![one.as_member()]));
    poll("node 2 has a snapshot queue for node 1", || {
        two.peers.snapshots.lock().contains_key(&NodeId(1)).then_some(())
    })
    .await;
    two.peers.send_snapshot(NodeId(1), SnapshotFrame::Request(at(40, 0)));
    one.receives("node 1 receives the request", |input| {
        matches!(input, Input::Snapshot { frame: SnapshotFrame::Request(request), .. } if *request == at(40, 0))
    })
    .await;
    std::fs::remove_dir_all(dir).expect("the test owns the directory");
}

/// Accepts a connection of node 1 and answers its greeting (first frame) as node 2 would.
async fn accept_channel(listener: &TcpListener) -> (Channel, PeerStream) {
    let mut stream = PeerStream::new(listener.accept().await.expect("node 1 connects").0);
    let frame = read_frame(&mut stream, 4096).await.expect("node 1 sends a greeting");
    let Ok(Greeting { opening: Opening::Hello((hello, _)), .. }) = Greeting::from_wire(frame) else {
        panic!("the greeting does not open a channel");
    };
    let local = Hello { node: hello.to, to: hello.node, identity: Identity(2), ..hello.clone() };
    framing::write_frame(&mut stream, &Welcome::Yes((local, PROCESS))).await.expect("the connection is open");
    (hello.channel, stream)
}

#[tokio::test]
async fn the_snapshot_channel_is_opened_on_demand_and_closed_when_idle() {
    let (two, address) = listen().await;
    let one = Node::start_with_founders(1, vec![(NodeId(2), address)], Arc::default()).await;
    let lasting = [accept_channel(&two).await, accept_channel(&two).await, accept_channel(&two).await];
    assert!(
        lasting.iter().all(|(channel, _)| *channel != Channel::Snapshot),
        "there is no snapshot frame to send yet"
    );
    for offset in 0..2 {
        let at = SnapshotAt { shard: ShardId(1), index: 1, of_messages: false, offset };
        one.peers.send_snapshot(NodeId(2), SnapshotFrame::Request(at));
        let (channel, mut stream) = accept_channel(&two).await;
        assert_eq!(channel, Channel::Snapshot);
        let frame = read_frame(&mut stream, 4096).await.expect("node 1 sends a frame");
        assert_eq!(SnapshotFrame::from_wire(frame), Ok(SnapshotFrame::Request(at)));
        assert_eq!(
            read_frame(&mut stream, 4096).await,
            Err(framing::ReadError::Closed),
            "the idle channel is closed"
        );
    }
}

#[tokio::test]
async fn another_release_gets_an_error_text_and_malformed_greetings_are_counted() {
    let one = Node::start(1, &[]).await;
    let mut first_frame = Vec::new();
    // A greeting (first frame) as a later release of Quorate may send it. It begins with the
    // version, but the rest has an unknown format.
    put_frame(&(9u16, "something else".to_owned()), &mut first_frame);
    match response_to(&one, &first_frame).await {
        Welcome::No(why) => {
            assert!(why.contains("speaks peer version 3, not 9; run the same release"), "{why}")
        }
        other => panic!("{other:?}"),
    }
    let count = |kind, node| {
        let log_throttle = one.peers.log_throttle.lock();
        log_throttle.count(kind, (node > 0).then_some(NodeId(node)))
    };
    assert_eq!(count(WarningKind::Version, 0), 1);
    for _ in 0..3 {
        let mut stream = TcpStream::connect(&one.local.peer_address).await.expect("the node listens");
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("the connection is open");
    }
    poll("all three are counted", || (count(WarningKind::Malformed, 0) == 3).then_some(())).await;
}

#[tokio::test]
async fn a_refused_join_returns_the_reason() {
    let one = Node::start(1, &[]).await;
    let four = Node::start(4, &[]).await;
    one.peers.address_book.set_members(list(vec![one.as_member(), four.as_member()]));
    let refusal = async |node, address: &str| {
        let join = Join { node: NodeId(node), peer_address: address.to_owned() };
        join::join_cluster(
            std::slice::from_ref(&one.local.peer_address),
            &join,
            NodeLevels::NEWEST,
            Arc::default(),
        )
        .await
        .expect_err("the join is refused")
    };
    let why = refusal(4, &four.local.peer_address).await;
    assert!(why.contains("node 4 is known with another data directory"), "{why}");
    let why = refusal(1, &four.local.peer_address).await;
    assert!(why.contains("this is node 1; choose another --node-id"), "{why}");
    let why = refusal(5, "127.0.0.1:1").await;
    assert!(why.contains("cannot reach node 5 at 127.0.0.1:1") && why.contains("--peer-advertise"), "{why}");
}

/// Returns the keys of a secret file whose lines repeat these digits.
fn keys(lines: &str) -> Keys {
    let text: String = lines.chars().map(|digit| digit.to_string().repeat(64) + "\n").collect();
    Keys::derive(&Secret::parse(&text).unwrap(), &[], None).unwrap()
}

#[tokio::test]
async fn the_removal_of_a_secret_ends_only_the_connections_that_it_has_verified() {
    let [of_one, of_two, of_three] =
        ["ba", "ab", "ba"].map(|lines| Arc::new(Security::new(keys(lines), &[])));
    let two = Node::start_secured(2, &[], &of_two).await;
    let three = Node::start_secured(3, &[], &of_three).await;
    let one = Node::start_secured(1, &[&two, &three], &of_one).await;
    let (to_two, to_three, from_two) =
        poll("all links", || Some((one.link(2)?, one.link(3)?, two.link(1)?))).await;
    // Node 2 signs with the new secret from now on, but its open connections show the old one.
    of_two.replace_keys(keys("ba"));
    of_one.replace_keys(keys("b"));
    poll("a new link to node 2", || one.link(2).filter(|link| !Arc::ptr_eq(link, &to_two))).await;
    poll("a new link from node 2", || two.link(1).filter(|link| !Arc::ptr_eq(link, &from_two))).await;
    assert!(Arc::ptr_eq(&one.link(3).unwrap(), &to_three));
}

#[tokio::test]
async fn a_refused_certificate_is_no_reason_for_plain_text() {
    // Node 2 refuses the certificate of node 1, or node 1 also refuses that of node 2.
    for (lines, kind) in [("ab", WarningKind::ForeignCertificate), ("a", WarningKind::OwnCertificateRefused)]
    {
        let security = |lines| Arc::new(Security::new(keys(lines), &[Allow::PlainPeers]));
        let two = Node::start_secured(2, &[], &security("b")).await;
        let one = Node::start_secured(1, &[&two], &security(lines)).await;
        poll("repeated attempts", || (two.warnings(kind) >= 6).then_some(())).await;
        assert!(one.link(2).is_none() && two.peers.links.lock().is_empty());
    }
}

/// The length of a greeting can begin with the same two bytes as a TLS handshake.
#[tokio::test]
async fn a_plain_greeting_is_not_taken_for_tls() {
    let one = Node::start_secured(1, &[], &Arc::new(Security::new(keys("a"), &[Allow::PlainPeers]))).await;
    let hello = Node::start(2, &[]).await.local.hello(NodeId(1), Channel::Snapshot);
    let first_frame = |padding| {
        let opening =
            Opening::Hello((Hello { client_address: "a".repeat(padding), ..hello.clone() }, PROCESS));
        let mut frame = Vec::new();
        put_frame(&Greeting { version: PEER_VERSION, opening }, &mut frame);
        frame
    };
    let frame = (0..1000).map(first_frame).find(|frame| frame.starts_with(&[0x16, 3])).unwrap();
    assert!(matches!(response_to(&one, &frame).await, Welcome::Yes(_)));
}
