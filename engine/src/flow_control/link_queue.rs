//! The frames that wait to be sent on a link. The server and the simulator both send through it.
//!
//! While little waits, the frames leave as they are. Otherwise they are divided by client
//! connection, and the connections take turns. The sender writes one large frame at a time, in
//! pieces, and small frames between the pieces.
//!
//! Invariant: the requests, replies and pushes of a connection stay in order, and the report of its
//! end or of a withdrawal follows its requests.

use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::mem::take;

use quorate_protocol::peer::{Forward, ForwardedRequest, LinkFrame};

use super::turns::Turns;

/// The sender alternates between this many bytes of small frames and of a large one.
pub const TURN_BYTES: usize = 128 << 10;
/// A link is full from so many turns of waiting bytes, until half of them have left.
const FULL_TURNS: usize = 256;

/// Frames that must stay in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Connection(u64),
    LiveMessages,
    Reports,
}

#[derive(Debug)]
pub struct LinkQueue {
    turn_bytes: usize,
    undivided: Vec<LinkFrame>,
    undivided_bytes: usize,
    /// The frames with their sizes. Each lane is in `small`, in `large` or in `sending`.
    lanes: BTreeMap<Lane, VecDeque<(LinkFrame, usize)>>,
    lane_bytes: usize,
    small: Turns<Lane>,
    large: Turns<Lane>,
    sending: Option<Lane>,
    is_full: bool,
}

impl LinkQueue {
    /// A frame of more than `turn_bytes` is large.
    #[must_use]
    pub fn new(turn_bytes: usize) -> Self {
        Self {
            turn_bytes,
            undivided: Vec::new(),
            undivided_bytes: 0,
            lanes: BTreeMap::new(),
            lane_bytes: 0,
            small: Turns::default(),
            large: Turns::default(),
            sending: None,
            is_full: false,
        }
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        self.undivided_bytes + self.lane_bytes
    }

    pub fn push(&mut self, frame: LinkFrame) {
        self.undivided_bytes += frame.weight();
        self.undivided.push(frame);
    }

    /// Drops all frames.
    pub fn clear(&mut self) {
        *self = Self { is_full: self.is_full, ..Self::new(self.turn_bytes) };
    }

    /// Returns the value for `Input::LinkFull`, if it has changed since the last call.
    pub fn take_fullness(&mut self) -> Option<bool> {
        let turns = if self.is_full { FULL_TURNS / 2 } else { FULL_TURNS };
        let is_full = self.bytes() >= turns * self.turn_bytes;
        (core::mem::replace(&mut self.is_full, is_full) != is_full).then_some(is_full)
    }

    /// Takes the small frames of one turn.
    pub fn take_small(&mut self) -> Vec<LinkFrame> {
        let is_short = take(&mut self.undivided_bytes) <= self.turn_bytes;
        let mut frames = take(&mut self.undivided);
        if is_short && self.lanes.is_empty() {
            return frames;
        }
        for frame in frames.drain(..) {
            self.divide(frame);
        }
        let before_bytes = self.lane_bytes;
        while before_bytes - self.lane_bytes < self.turn_bytes
            && let Some(lane) = self.small.pop()
        {
            frames.extend(self.pop(lane));
            self.schedule(lane);
        }
        frames
    }

    /// Takes the next large frame, after `take_small`. Its connection waits until `finish_large`.
    pub fn take_large(&mut self) -> Option<LinkFrame> {
        if self.sending.is_some() {
            return None;
        }
        self.sending = self.large.pop();
        self.pop(self.sending?)
    }

    /// Called when the last piece of the large frame is sent.
    pub fn finish_large(&mut self) {
        if let Some(lane) = self.sending.take() {
            self.schedule(lane);
        }
    }

    fn pop(&mut self, lane: Lane) -> Option<LinkFrame> {
        let (frame, bytes) = self.lanes.get_mut(&lane)?.pop_front()?;
        self.lane_bytes -= bytes;
        Some(frame)
    }

    fn schedule(&mut self, lane: Lane) {
        match self.lanes.get(&lane).and_then(VecDeque::front) {
            Some(&(_, bytes)) if bytes > self.turn_bytes => self.large.push(lane, bytes),
            Some(&(_, bytes)) => self.small.push(lane, bytes),
            None => drop(self.lanes.remove(&lane)),
        }
    }

    fn add(&mut self, lane: Lane, frame: LinkFrame) {
        let bytes = frame.weight();
        self.lane_bytes += bytes;
        let frames = self.lanes.entry(lane);
        let is_new = matches!(frames, Entry::Vacant(_));
        frames.or_default().push_back((frame, bytes));
        if is_new {
            self.schedule(lane);
        }
    }

    fn divide(&mut self, frame: LinkFrame) {
        match frame {
            LinkFrame::Forward(Forward { shard, term, conn, rejection_epoch, requests }) => {
                let describe = |ForwardedRequest { work, .. }: &_| {
                    (work.followed_conn().unwrap_or(conn).conn_number, work.weight())
                };
                self.add_items(requests, describe, |requests| {
                    LinkFrame::Forward(Forward { shard, term, conn, rejection_epoch, requests })
                });
            }
            LinkFrame::Answers(answers) => {
                self.add_items(answers, |one| (one.conn.conn_number, one.weight()), LinkFrame::Answers);
            }
            LinkFrame::Pushes(pushes) => {
                self.add_items(pushes, |(conn, push)| (conn.conn_number, push.weight()), LinkFrame::Pushes);
            }
            LinkFrame::TrackedPushes(pushes) => {
                self.add_items(
                    pushes,
                    |(conn, push)| (conn.conn_number, push.weight()),
                    LinkFrame::TrackedPushes,
                );
            }
            LinkFrame::LiveRequests(_) | LinkFrame::LiveReplies(_) => self.add(Lane::LiveMessages, frame),
            _ => self.add(Lane::Reports, frame),
        }
    }

    /// Successive items of a connection share a frame. `describe` returns the connection and the
    /// size of an item.
    fn add_items<T>(
        &mut self,
        items: Vec<T>,
        describe: impl Fn(&T) -> (u64, usize),
        frame_of: impl Fn(Vec<T>) -> LinkFrame,
    ) {
        let mut items = items.into_iter().map(|item| (describe(&item), item)).peekable();
        while let Some(((conn, mut bytes), first)) = items.next() {
            let mut run = alloc::vec![first];
            while let Some(((_, more), item)) =
                items.next_if(|((of, more), _)| *of == conn && bytes + more <= self.turn_bytes / 2)
            {
                bytes += more;
                run.push(item);
            }
            self.add(Lane::Connection(conn), frame_of(run));
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use quorate_protocol::cache::CacheClaim;
    use quorate_protocol::id::{Boot, ConnId, NodeId, SessionId, ShardId};
    use quorate_protocol::op::{Append, Op};
    use quorate_protocol::peer::{Principal, Work};

    use super::*;

    fn conn(number: u64) -> ConnId {
        ConnId::new(NodeId(1), SessionId(1), Boot(1), number)
    }

    fn forward(number: u64, work: Work) -> LinkFrame {
        let (principal, cache) = (Principal::Anonymous, CacheClaim::None);
        let request = ForwardedRequest {
            request: 1,
            attempt: 1,
            client: None,
            principal,
            is_logged: false,
            cache,
            work: work.into(),
        };
        let (conn, requests) = (conn(number), vec![request]);
        LinkFrame::Forward(Forward { shard: ShardId(0), term: 1, conn, rejection_epoch: 0, requests })
    }

    fn write(number: u64, bytes: usize) -> LinkFrame {
        forward(number, Work::Op(Op::Append(Append { key: "k".into(), value: vec![0; bytes].into() })))
    }

    #[test]
    fn only_other_connections_pass_a_large_frame() {
        let (mut queue, close) = (LinkQueue::new(1000), forward(0, Work::CloseConn(conn(1))));
        for one in [write(1, 5000), write(1, 1), close.clone(), write(2, 2)] {
            queue.push(one);
        }
        assert_eq!(queue.take_small(), [write(2, 2)]);
        assert_eq!(queue.take_large(), Some(write(1, 5000)));
        for one in [write(3, 6000), write(2, 3)] {
            queue.push(one);
        }
        assert_eq!((queue.take_small(), queue.take_large()), (vec![write(2, 3)], None));
        queue.finish_large();
        assert_eq!(queue.take_small(), [write(1, 1), close]);
        assert_eq!((queue.take_large(), queue.bytes()), (Some(write(3, 6000)), 0));
    }
}
