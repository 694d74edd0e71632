//! Collects the messages of a turn for other nodes, and sends them in frames.
//!
//! Invariants:
//! - Messages are split into frames of about `PEER_FRAME_TARGET` bytes. So a large batch does not
//!   delay other frames for long.
//! - Appends and other Raft messages never share a frame, because they take different connections.
//!   Apart from that, messages to one node keep the order in which they were created.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use quorate_protocol::cache::CacheMessage;
use quorate_protocol::id::{ConnId, NodeId};
use quorate_protocol::limits::PEER_FRAME_TARGET;
use quorate_protocol::peer::{Answer, LinkFrame, RaftFrame, RaftMessage};
use quorate_protocol::reply::Reply;
use quorate_protocol::tracked_push::TrackedPush;

use super::delayed_appends::DelayedAppends;
use crate::effect::{Effect, Effects, Level, Side};
use crate::live_messages::LiveMessages;
use crate::log_event::LogEvent;
use crate::router::Router;
use crate::shard::{Shard, ShardOutput};

#[derive(Default)]
pub(super) struct OutgoingMessages {
    answers: BTreeMap<NodeId, Vec<Answer>>,
    cache_messages: BTreeMap<NodeId, Vec<CacheMessage>>,
    raft_messages: Vec<RaftMessage>,
    delayed_appends: DelayedAppends,
}

impl OutgoingMessages {
    pub(super) fn add_raft_message(&mut self, now: u64, shard: &Shard, message: RaftMessage) {
        self.delayed_appends.send(now, shard, message, &mut self.raft_messages);
    }

    pub(super) fn add_cache_message(&mut self, to: NodeId, message: CacheMessage) {
        self.cache_messages.entry(to).or_default().push(message);
    }

    /// Delivers the outputs of shards to the router of their node. Returns true if the local router
    /// got a reply, because it may then send further requests.
    pub(super) fn deliver(
        &mut self,
        now: u64,
        me: NodeId,
        outputs: impl Iterator<Item = ShardOutput>,
        router: &mut Router,
        fx: &mut Effects,
    ) -> bool {
        let mut has_local_reply = false;
        let mut pushes: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for output in outputs {
            match output {
                ShardOutput::Answer(answer) if answer.conn.node == me => {
                    has_local_reply = true;
                    router.answered(now, answer);
                }
                ShardOutput::Answer(answer) => self.answers.entry(answer.conn.node).or_default().push(answer),
                ShardOutput::Push(conn, push) if conn.node == me => router.pushed(now, conn, push),
                ShardOutput::Push(conn, push) => pushes.entry(conn.node).or_default().push((conn, push)),
                ShardOutput::Notice(line) => fx.push(Effect::LogEvent(Level::Warn, LogEvent::Notice(line))),
            }
        }
        if !pushes.is_empty() {
            // A subscriber must get the reply to its SUB before its first message. So the replies
            // are sent first.
            self.send_answers(fx);
        }
        while let Some((peer, pushes)) = pushes.pop_first() {
            for pushes in in_frames(pushes, |(_, delivery)| delivery.weight()) {
                fx.push(Effect::Link { peer, side: Side::Reached, frame: frame_of_pushes(pushes) });
            }
        }
        has_local_reply
    }

    /// Drops the answers for a link that has closed.
    pub(super) fn drop_answers(&mut self, peer: NodeId) {
        self.answers.remove(&peer);
    }

    pub(super) fn send_answers(&mut self, fx: &mut Effects) {
        while let Some((peer, answers)) = self.answers.pop_first() {
            for answers in in_frames(answers, Answer::weight) {
                fx.push(Effect::Link { peer, side: Side::Reached, frame: LinkFrame::Answers(answers) });
            }
        }
    }

    pub(super) fn send_cache_messages(&mut self, fx: &mut Effects) {
        while let Some((to, messages)) = self.cache_messages.pop_first() {
            for cache in in_frames(messages, CacheMessage::weight) {
                fx.push(Effect::Raft { to, frame: RaftFrame { cache, ..RaftFrame::default() } });
            }
        }
    }

    /// Takes the Raft messages that must leave now.
    pub(super) fn take_raft_messages(&mut self, now: u64) -> Vec<RaftMessage> {
        self.delayed_appends.send_due(now, &mut self.raft_messages);
        core::mem::take(&mut self.raft_messages)
    }

    /// Returns the time at which delayed messages must leave.
    pub(super) fn deadline(&self) -> Option<u64> {
        self.delayed_appends.deadline()
    }
}

/// Sends Raft messages with this node's wall clock. So with each vote, a candidate gets a clock to
/// compare its own with.
pub(super) fn send_raft_messages(messages: Vec<RaftMessage>, unix_ms: u64, fx: &mut Effects) {
    if messages.is_empty() {
        return;
    }
    let mut by_peer: BTreeMap<(NodeId, bool), Vec<RaftMessage>> = BTreeMap::new();
    for message in messages {
        by_peer.entry((message.to.node, message.is_ordered())).or_default().push(message);
    }
    for ((to, _), messages) in by_peer {
        for messages in in_frames(messages, RaftMessage::weight) {
            fx.push(Effect::Raft { to, frame: RaftFrame { messages, unix_ms, ..RaftFrame::default() } });
        }
    }
}

/// Sends Pub/Sub requests to other nodes, and the replies to requests that other nodes have
/// sent.
pub(super) fn send_live_messages(live: &mut LiveMessages, fx: &mut Effects) {
    let Some((requests, replies)) = live.take_outgoing() else { return };
    for (peer, requests) in requests {
        for requests in in_frames(requests, |(_, request)| request.weight()) {
            fx.push(Effect::Link { peer, side: Side::Opener, frame: LinkFrame::LiveRequests(requests) });
        }
    }
    for (peer, replies) in replies {
        for replies in in_frames(replies, |(_, replies)| replies.iter().map(Reply::weight).sum()) {
            fx.push(Effect::Link { peer, side: Side::Reached, frame: LinkFrame::LiveReplies(replies) });
        }
    }
}

/// Splits messages into frames of at most `PEER_FRAME_TARGET` bytes. A larger message gets its own
/// frame.
fn in_frames<T>(all: Vec<T>, weight: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    if !all.is_empty() && all.iter().map(&weight).sum::<usize>() <= PEER_FRAME_TARGET {
        return alloc::vec![all];
    }
    let mut frames: Vec<Vec<T>> = Vec::new();
    let mut size = usize::MAX;
    for one in all {
        let more = weight(&one);
        if size.saturating_add(more) > PEER_FRAME_TARGET {
            frames.push(Vec::new());
            size = 0;
        }
        size += more;
        frames.last_mut().expect("the first message adds a frame").push(one);
    }
    frames
}

/// Plain pushes take the frame that every release knows.
fn frame_of_pushes(pushes: Vec<(ConnId, TrackedPush)>) -> LinkFrame {
    let plain = pushes.iter().map(|(conn, push)| match push {
        TrackedPush::Plain(push) => Some((*conn, push.clone())),
        _ => None,
    });
    plain.collect::<Option<_>>().map_or(LinkFrame::TrackedPushes(pushes), LinkFrame::Pushes)
}
