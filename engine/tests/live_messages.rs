//! Tests that a burst of live messages is delivered in bounded turns, completely and in order, and
//! that the backlogs between nodes are bounded.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::effect::{Effect, Input, Now, Request, RequestKind, Side, TICK};
use quorate_engine::engine::{Config, Engine};
use quorate_engine::turn_budget::TURN_WORK;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::{LIVE_BACKLOG_BYTES_MAX, LIVE_WINDOW_BYTES};
use quorate_protocol::live_messages::{LiveMessage, LiveRequest};
use quorate_protocol::members::{Member, MemberList, MemberStanding};
use quorate_protocol::peer::{LinkFrame, Push};
use quorate_protocol::reply::Reply;

use crate::simulated_cluster::{Disk, meta};

const PEER: NodeId = NodeId(2);
const PUBLISHER: u64 = 1;
const MIB: usize = 1 << 20;

/// One engine. The test plays its clients and the other node.
struct Node {
    engine: Engine,
    now: Now,
    /// The last request number of each connection.
    last_requests: BTreeMap<u64, u64>,
    /// The bodies that each subscriber has got.
    received: BTreeMap<u64, Vec<Bytes>>,
    /// The replies to `PUBLISHER`.
    replies: Vec<Reply>,
    requests_to_peer: Vec<(u64, LiveRequest)>,
    replies_to_peer: Vec<(u64, Vec<Reply>)>,
    logs: Vec<String>,
}

impl Node {
    fn new() -> Self {
        let now = Now { mono: 1_000_000, wall: 0 };
        let founders = [1, 2].map(|id| (NodeId(id), format!("peer{id}")));
        let mut recovered = Disk::default().recover(meta(1, &founders));
        let members = founders.map(|(node, peer_address)| Member {
            node,
            identity: None,
            life: 0,
            standing: MemberStanding::Active,
            client_address: String::new(),
            peer_address,
        });
        recovered.members = Some(MemberList {
            level: FeatureLevel::NEWEST,
            members: members.into(),
            ..MemberList::default()
        });
        Self {
            engine: Engine::new(now, Config::new(7, "client1".into()), recovered),
            now,
            last_requests: BTreeMap::new(),
            received: BTreeMap::new(),
            replies: Vec::new(),
            requests_to_peer: Vec::new(),
            replies_to_peer: Vec::new(),
            logs: Vec::new(),
        }
    }

    /// Creates a node on which `count` connections have subscribed to the channel `ch`.
    fn with_subscribers(count: u64) -> Self {
        let mut node = Self::new();
        (0..count).for_each(|n| node.send(PUBLISHER + 1 + n, "SUBSCRIBE ch"));
        node.finish();
        node
    }

    /// Creates a node with one subscriber, whose window is full because the other node hangs.
    fn with_full_window() -> Self {
        let mut node = Self::with_subscribers(1);
        node.fill_window();
        node
    }

    fn fill_window(&mut self) {
        self.step(Input::LinkUp { peer: PEER, side: Side::Opener });
        let body = Bytes::from(vec![0; MIB]);
        (0..LIVE_WINDOW_BYTES / MIB).for_each(|_| self.publish(3, &body));
        self.finish();
        self.received.clear();
    }

    /// Ends the wait for the other node, and returns what the first subscriber then has got.
    fn finish_without_peer(&mut self) -> &[Bytes] {
        self.step(Input::LinkDown { peer: PEER, side: Side::Opener });
        self.finish();
        &self.received[&2]
    }

    /// Returns the number of messages that the input has delivered.
    fn step(&mut self, input: Input) -> usize {
        let (mut effects, mut delivered) = (Vec::new(), 0);
        self.engine.step(self.now, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Push { conn, push: Push::Live(delivery) } => {
                    delivered += 1;
                    self.received.entry(conn).or_default().push(delivery.message.body);
                }
                Effect::Reply { conn: PUBLISHER, reply, .. } => self.replies.push(reply),
                Effect::Link { frame: LinkFrame::LiveRequests(all), .. } => self.requests_to_peer.extend(all),
                Effect::Link { frame: LinkFrame::LiveReplies(all), .. } => self.replies_to_peer.extend(all),
                Effect::LogEvent(_, event) => self.logs.push(event.to_string()),
                _ => {}
            }
        }
        delivered
    }

    fn send(&mut self, conn: u64, line: &str) {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        self.send_words(conn, &words);
    }

    fn publish(&mut self, conn: u64, body: &Bytes) {
        self.send_words(conn, &["PUBLISH".into(), "ch".into(), body.clone()]);
    }

    fn send_words(&mut self, conn: u64, words: &[Bytes]) {
        let Ok(Command::Live(command)) = parse(words) else { panic!("no command about live messages") };
        let id = *self.last_requests.entry(conn).and_modify(|id| *id += 1).or_insert(1);
        if id == 1 {
            self.step(Input::Connected { conn, ordered: true, user: None });
        }
        let request = Request { id, kind: RequestKind::Live(command), client: None, after: None };
        self.step(Input::Requests { conn, requests: vec![request] });
    }

    /// The other node publishes these bodies, with the request numbers from 1 on.
    fn publish_at_peer(&mut self, bodies: &[Bytes]) {
        let message =
            |body: &Bytes| LiveMessage { is_sharded: false, channel: "ch".into(), body: body.clone() };
        let requests = (1..).zip(bodies.iter().map(|body| LiveRequest::Publish(vec![message(body)])));
        let frame = LinkFrame::LiveRequests(requests.collect());
        self.step(Input::Link { peer: PEER, side: Side::Reached, frame });
    }

    fn reply_as_peer(&mut self, replies: Vec<(u64, Vec<Reply>)>) {
        self.step(Input::Link { peer: PEER, side: Side::Opener, frame: LinkFrame::LiveReplies(replies) });
    }

    fn tick(&mut self) {
        self.now.mono += TICK;
        self.step(Input::Tick);
        self.step(Input::EndOfTurn);
    }

    /// Runs turns until no work is left. Returns the number of messages that each has delivered.
    fn finish(&mut self) -> Vec<usize> {
        let mut turns = vec![self.step(Input::EndOfTurn)];
        while self.engine.has_deferred_work() {
            turns.push(self.step(Input::EndOfTurn));
        }
        turns
    }
}

fn numbers(count: usize) -> Vec<Bytes> {
    (0..count).map(|n| n.to_string().into()).collect()
}

#[test]
fn a_burst_arrives_in_order_and_in_bounded_turns() {
    let mut node = Node::with_subscribers(1000);
    node.publish_at_peer(&numbers(50));
    (50..100).for_each(|n| node.send(PUBLISHER, &format!("PUBLISH ch {n}")));
    assert!(node.finish().iter().all(|delivered| *delivered < TURN_WORK + 1000));
    assert_eq!(node.received.len(), 1000);
    assert!(node.received.values().all(|bodies| *bodies == numbers(100)));
    assert_eq!(node.replies, vec![Reply::Int(1000); 50]);
    assert_eq!(node.replies_to_peer, (1..=50).map(|n| (n, vec![Reply::Int(1000)])).collect::<Vec<_>>());
}

#[test]
fn later_turns_pay_for_a_large_message() {
    let mut node = Node::with_subscribers(100);
    node.publish_at_peer(&vec![vec![0; MIB].into(); 2]);
    let turns = node.finish();
    assert_eq!((turns[0], turns.len(), turns[50]), (100, 51, 100), "a turn pays for 2 MiB");
}

#[test]
fn one_message_for_many_patterns_takes_several_turns() {
    let mut node = Node::new();
    for conn in 2..22 {
        let patterns: Vec<String> = (0..1000).map(|n| format!("[c{conn}x{n}]h")).collect();
        node.send(conn, &format!("PSUBSCRIBE {}", patterns.join(" ")));
    }
    node.finish();
    ["PUBLISH ch 0", "PUBLISH ch 1", "PUBSUB NUMPAT"].iter().for_each(|line| node.send(PUBLISHER, line));
    assert!(node.finish().iter().all(|delivered| *delivered <= TURN_WORK));
    assert_eq!(node.replies, vec![Reply::Int(20_000); 3]);
    assert!(node.received.values().all(|bodies| bodies.len() == 2000 && bodies.is_sorted()));
}

#[test]
fn a_costly_pattern_counts_even_if_it_does_not_match() {
    let mut node = Node::new();
    (0..20).for_each(|n| node.send(2, &format!("PSUBSCRIBE *{}b{n}", "a".repeat(500))));
    node.finish();
    node.send(PUBLISHER, &format!("PUBLISH {} m", "a".repeat(1000)));
    assert!(node.finish().len() > 5);
    assert_eq!(node.replies, [Reply::Int(0)]);
}

#[test]
fn a_closed_connection_still_publishes_but_subscribes_to_nothing() {
    let mut node = Node::with_subscribers(1000);
    (0..20).for_each(|n| node.send(5000, &format!("PUBLISH ch {n}")));
    node.send(5001, "SUBSCRIBE ch");
    node.step(Input::EndOfTurn);
    [2, 5000, 5001].into_iter().for_each(|conn| _ = node.step(Input::Disconnected { conn }));
    node.send(PUBLISHER, "PUBLISH ch 20");
    node.finish();
    assert_eq!((&node.replies[..], &node.received[&3]), (&[Reply::Int(999)][..], &numbers(21)));
}

#[test]
fn publishers_wait_for_a_busy_node_but_not_for_a_silent_one() {
    let (mut node, mut busy) = (Node::new(), Node::with_subscribers(1000));
    busy.publish_at_peer(&vec![vec![0; MIB].into(); 2]);
    busy.step(Input::EndOfTurn);
    busy.replies_to_peer.clear();
    node.step(Input::LinkUp { peer: PEER, side: Side::Opener });
    (0..10).for_each(|_| node.send(PUBLISHER, &format!("PUBLISH ch {}", "m".repeat(MIB))));
    for _ in 0..2_000_000 / TICK {
        busy.tick();
        node.reply_as_peer(std::mem::take(&mut busy.replies_to_peer));
        node.tick();
    }
    assert_eq!((node.requests_to_peer.len(), node.replies.len()), (LIVE_WINDOW_BYTES / MIB, 0));
    node.reply_as_peer(vec![(1, vec![Reply::Int(7)])]);
    (0..2_100_000 / TICK).for_each(|_| node.tick());
    assert_eq!(node.replies, [7, 0, 0, 0, 0, 0, 0, 0, 0, 0].map(Reply::Int));
}

#[test]
fn a_backlog_is_reported() {
    let mut node = Node::new();
    node.publish_at_peer(&numbers(3 * TURN_WORK));
    node.step(Input::EndOfTurn);
    node.tick();
    assert_eq!(node.replies_to_peer.iter().filter(|(number, _)| *number == 0).count(), 1);
}

#[test]
fn subscriptions_change_while_publishers_wait_for_another_node() {
    let mut node = Node::with_full_window();
    node.send(3, "PUBLISH ch late");
    for (line, replies) in [("SUBSCRIBE other", 1), ("UNSUBSCRIBE other", 2)] {
        node.send(PUBLISHER, line);
        node.finish();
        assert_eq!((node.replies.len(), node.received.len()), (replies, 0));
    }
    assert_eq!(node.finish_without_peer(), ["late"]);
}

#[test]
fn subscriptions_beyond_their_window_wait() {
    let (mut node, line) = (Node::new(), format!("SUBSCRIBE {}", ["ch"; 1000].join(" ")));
    (2..202).for_each(|conn| node.send(conn, &line));
    node.step(Input::EndOfTurn);
    node.step(Input::Disconnected { conn: 200 });
    node.finish();
    node.send(PUBLISHER, "PUBLISH ch m");
    node.finish();
    assert_eq!(node.replies, [Reply::Int(199)]);
}

#[test]
fn a_waiting_command_does_not_keep_its_read_buffer() {
    let (mut node, buffer) = (Node::with_full_window(), Bytes::from(vec![b'm'; 64 << 10]));
    node.publish(PUBLISHER, &buffer.slice(..2));
    node.send_words(4, &["PUBSUB".into(), "NUMSUB".into(), buffer.slice(..2)]);
    node.finish();
    assert!(buffer.is_unique());
    assert_eq!(node.finish_without_peer(), ["mm"]);
}

#[test]
fn closed_connections_lose_only_the_waiting_messages_beyond_their_limit() {
    let (mut node, fitting) = (Node::with_full_window(), LIVE_BACKLOG_BYTES_MAX / MIB);
    let [open, closed, dropped] = [1, 2, 3].map(|byte| Bytes::from(vec![byte; MIB]));
    // The second round shows that the first one has given its memory back.
    for first in [100, 1000] {
        (0..=fitting).for_each(|_| node.publish(PUBLISHER, &open));
        for (conn, body) in (first..).zip(std::iter::repeat_n(&closed, fitting).chain([&dropped; 2])) {
            node.publish(conn, body);
            // Every other connection closes in the turn of its command.
            if conn % 2 == 0 {
                node.finish();
            }
            node.step(Input::Disconnected { conn });
            node.finish();
        }
        let received: Vec<u8> = node.finish_without_peer().iter().map(|body| body[0]).collect();
        assert_eq!(received, [vec![1; fitting + 1], vec![2; fitting]].concat());
        node.fill_window();
    }
    assert_eq!(node.logs.len(), 4);
    assert!(node.logs[0].starts_with("dropped live messages of the closed connection 164: 64 MiB"));
}

#[test]
fn the_backlog_of_another_node_is_bounded() {
    let (mut node, fitting) = (Node::with_subscribers(1), LIVE_BACKLOG_BYTES_MAX / MIB);
    node.publish_at_peer(&vec![vec![0; MIB].into(); fitting + 1]);
    node.finish();
    assert_eq!((node.received[&2].len(), node.replies_to_peer.len()), (fitting, fitting + 1));
    assert_eq!(node.replies_to_peer[0], (fitting as u64 + 1, vec![Reply::Int(0)]));
    assert!(
        matches!(&node.logs[..], [line] if line.starts_with("dropped a live message from node 2: 64 MiB"))
    );
}

#[test]
fn a_new_link_gets_no_reply_to_a_request_of_the_old_one() {
    let mut node = Node::with_subscribers(1);
    node.publish_at_peer(&numbers(3));
    node.step(Input::LinkUp { peer: PEER, side: Side::Reached });
    node.publish_at_peer(&["3".into()]);
    node.finish();
    assert_eq!((&node.received[&2], node.replies_to_peer), (&numbers(4), vec![(1, vec![Reply::Int(1)])]));
}
