//! Sends the outputs of one turn of the engine: Raft messages, replies, queue messages, and
//! messages about cached keys.
//!
//! Invariants:
//! - Messages are split into frames of about `PEER_FRAME_TARGET` bytes. So a large batch does not
//!   delay other frames for long.
//! - Messages to one node keep the order in which they were created.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use quorate_protocol::cache::CacheMessage;
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::PEER_FRAME_TARGET;
use quorate_protocol::peer::{Answer, LinkFrame, RaftFrame, RaftMessage};
use quorate_protocol::reply::Reply;

use super::Engine;
use crate::effect::{Effect, Effects, Level, Side};
use crate::shard::{Shard, ShardOutput};
use crate::shard_set::ShardSet;

impl Engine {
    /// Sends the replies, cache messages and Raft messages that a turn has collected.
    pub(super) fn send_turn(
        &mut self,
        mono: u64,
        mut messages: Vec<RaftMessage>,
        cache_words: BTreeMap<NodeId, Vec<CacheMessage>>,
        fx: &mut Effects,
    ) {
        self.deliver_answers(fx);
        // A reply can also bring a value for the cache of this node. The server must get the cached
        // value before the reply, because it checks the cache when it processes the reply.
        self.router.cache.take_effects(fx);
        self.router.take_effects(fx);
        self.send_cache_words(cache_words, fx);
        let with_leading = self.is_leading_report_due(fx);
        self.delayed_appends.send_due(mono, &mut messages);
        self.send_raft(messages, with_leading, fx);
    }

    pub(super) fn send_raft(&self, messages: Vec<RaftMessage>, with_leading: bool, fx: &mut Effects) {
        if with_leading {
            self.report_to_peers(fx);
        }
        let mut by_peer: BTreeMap<NodeId, Vec<RaftMessage>> = BTreeMap::new();
        for message in messages {
            by_peer.entry(message.to.node).or_default().push(message);
        }
        for (to, messages) in by_peer {
            for messages in in_frames(messages, RaftMessage::weight) {
                // With each vote, a candidate gets a clock to compare its own with.
                let unix_ms = self.wall_clocks.own_unix_ms();
                let frame = RaftFrame { messages, unix_ms, ..RaftFrame::default() };
                fx.push(Effect::Raft { to, frame });
            }
        }
    }

    /// Processes the messages of the cache protocol, such as invalidations, that are for this node
    /// itself, and collects those for other nodes in `out`. Returns true if there were any for this
    /// node, because they may have caused new work for its shards.
    pub(super) fn deliver_cache_words(
        &mut self,
        mono: u64,
        ready_shards: ShardSet,
        out: &mut BTreeMap<NodeId, Vec<CacheMessage>>,
    ) -> bool {
        let mut here = Vec::new();
        let mut words = Vec::new();
        for id in ready_shards.iter() {
            words.append(&mut self.shards.get_mut(&id).map(Shard::take_cache_messages).unwrap_or_default());
        }
        words.append(&mut self.router.cache.take_messages());
        for (to, word) in words {
            if to == self.me {
                here.push(word);
            } else {
                out.entry(to).or_default().push(word);
            }
        }
        let any = !here.is_empty();
        for word in here {
            self.receive_cache_word(mono, self.me, word);
        }
        any
    }

    pub(super) fn receive_cache_word(&mut self, mono: u64, from: NodeId, word: CacheMessage) {
        if !word.is_for_home() {
            return self.router.cache.hear(mono, from, word);
        }
        let id = word.shard();
        if let Some(shard) = self.shards.get_mut(&id) {
            shard.hear_cache(mono, from, word);
            self.ready_shards.insert(id);
        }
    }

    /// Sends the collected cache messages to other nodes. If this node confirms an invalidation,
    /// its server must remove the key from the cache before the confirmation leaves. So the effects
    /// for the cache come first.
    fn send_cache_words(&mut self, words: BTreeMap<NodeId, Vec<CacheMessage>>, fx: &mut Effects) {
        self.router.cache.take_effects(fx);
        for (to, words) in words {
            for cache in in_frames(words, CacheMessage::weight) {
                fx.push(Effect::Raft { to, frame: RaftFrame { cache, ..RaftFrame::default() } });
            }
        }
    }

    /// Delivers the outputs of shards: replies, queue messages, and lines for the server's log
    /// output. Returns true if the local router got a reply. The router may then be able to send
    /// further requests.
    pub(super) fn deliver_outputs(&mut self, mono: u64, ready_shards: ShardSet, fx: &mut Effects) -> bool {
        let mut here = false;
        let mut pushes: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        let of_shards =
            ready_shards.iter().filter_map(|id| self.shards.get_mut(&id).map(Shard::take_outputs));
        for output in self.final_outputs.drain(..).chain(of_shards.flatten()) {
            match output {
                ShardOutput::Answer(answer) if answer.conn.node == self.me => {
                    here = true;
                    self.router.answered(mono, answer);
                }
                ShardOutput::Answer(answer) => self.answers.entry(answer.conn.node).or_default().push(answer),
                ShardOutput::Push(conn, push) if conn.node == self.me => self.router.pushed(conn, push),
                ShardOutput::Push(conn, push) => pushes.entry(conn.node).or_default().push((conn, push)),
                ShardOutput::Notice(line) => fx.push(Effect::Log(Level::Warn, line)),
            }
        }
        if !pushes.is_empty() {
            // A subscriber must get the reply to its SUB before its first message. So the replies
            // are sent first.
            self.deliver_answers(fx);
        }
        for (peer, pushes) in pushes {
            for pushes in in_frames(pushes, |(_, delivery)| delivery.weight()) {
                fx.push(Effect::Link { peer, side: Side::Reached, frame: LinkFrame::Pushes(pushes) });
            }
        }
        here
    }

    /// Sends Pub/Sub requests to other nodes, and the replies to requests that other nodes have
    /// sent.
    pub(super) fn send_live_messages(&mut self, fx: &mut Effects) {
        let (requests, replies) = self.live.take_outgoing();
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

    fn deliver_answers(&mut self, fx: &mut Effects) {
        for (peer, answers) in core::mem::take(&mut self.answers) {
            for answers in in_frames(answers, Answer::weight) {
                fx.push(Effect::Link { peer, side: Side::Reached, frame: LinkFrame::Answers(answers) });
            }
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
