//! The queue of inputs for the engine.
//!
//! The queue has two bounded channels: one for urgent inputs (Raft frames, events of the disk) and
//! one for work (requests of clients and other nodes). The engine works in turns: at the beginning
//! of each turn, the event loop takes inputs from this queue (`event_loop.rs`).
//!
//! Invariants:
//! - A turn takes the urgent inputs first, then work. Inputs of the same channel stay in order.
//! - A turn takes only a limited number of inputs from the work channel, because client connections
//!   on the engine's thread cannot do anything before the turn ends, not even answer reads from the
//!   cache.
//! - While the work channel is full, connections do not read more requests from their sockets. So
//!   clients are slowed down, but no request is refused. Work does not use the space of the urgent
//!   channel, so heartbeats still reach the engine.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_engine::effect::Input;
use quorate_protocol::limits::{ENGINE_QUEUE_BYTES_MAX, ENGINE_QUEUE_REQUESTS_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::peer::{ForwardedRequest, LinkFrame, Work};
use tokio::sync::Notify;

/// A turn takes at most this number of inputs from the work channel.
const TURN_INPUTS_MAX: usize = 256;
/// A turn takes no further work after this number of requests and replies. They need about 1 ms.
const TURN_REQUESTS_MAX: usize = 256;
/// This many keys of a forwarded MGET count as one request.
const KEYS_PER_REQUEST: usize = 4;
/// A turn takes no further work after requests of this total size.
const TURN_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
struct Channels {
    urgent: Vec<Input>,
    urgent_bytes: usize,
    work: VecDeque<(Input, usize)>,
    requests: usize,
    bytes: usize,
    /// Replaces `ENGINE_QUEUE_BYTES_MAX` on a node with little memory.
    bytes_max: Option<usize>,
    stopped: bool,
}

impl Channels {
    fn bytes_max(&self) -> usize {
        self.bytes_max.unwrap_or(ENGINE_QUEUE_BYTES_MAX)
    }

    fn are_full(&self) -> bool {
        self.requests >= ENGINE_QUEUE_REQUESTS_MAX || self.bytes + self.urgent_bytes >= self.bytes_max()
    }

    fn has_room(&self, channel: Priority) -> bool {
        match channel {
            Priority::Work => !self.are_full(),
            Priority::Urgent => self.urgent_bytes < self.bytes_max(),
        }
    }

    /// Moves the oldest inputs of the work channel to `inputs`, as many as one turn may take.
    fn take_work(&mut self, inputs: &mut Vec<Input>) {
        let (mut requests, mut bytes) = (0, 0);
        let enough = self.work.iter().take(TURN_INPUTS_MAX).position(|(input, weight)| {
            let full = requests >= TURN_REQUESTS_MAX || bytes >= TURN_BYTES_MAX;
            requests += requests_in(input) + peer_messages_in(input);
            bytes += weight;
            full
        });
        let count = enough.unwrap_or(self.work.len().min(TURN_INPUTS_MAX));
        for (input, weight) in self.work.drain(..count) {
            self.requests -= requests_in(&input);
            self.bytes -= weight;
            inputs.push(input);
        }
    }
}

fn requests_in(input: &Input) -> usize {
    if let Input::Requests { requests, .. } = input { requests.len() } else { 0 }
}

/// Counts the requests, replies and push messages in a frame of another node.
fn peer_messages_in(input: &Input) -> usize {
    let Input::Link { frame, .. } = input else { return 0 };
    match frame {
        LinkFrame::Forward(forward) => forward.requests.iter().map(counted_requests).sum(),
        LinkFrame::Answers(answers) => answers.len(),
        LinkFrame::Pushes(pushes) => pushes.len(),
        LinkFrame::TrackedPushes(pushes) => pushes.len(),
        LinkFrame::LiveRequests(requests) => requests.len(),
        LinkFrame::LiveReplies(replies) => replies.len(),
        _ => 0,
    }
}

/// An MGET may stand for many GETs (`client/get_batch.rs`).
fn counted_requests(request: &ForwardedRequest) -> usize {
    if let Work::Op(Op::MGet(keys) | Op::Gets(keys)) = &*request.work {
        keys.len().div_ceil(KEYS_PER_REQUEST)
    } else {
        1
    }
}

/// One of the two channels of the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Requests of clients and other nodes.
    Work,
    /// Raft frames, and events of the disk.
    Urgent,
}

/// The queue of inputs for the engine.
#[derive(Debug, Default)]
pub struct EngineQueue {
    channels: Mutex<Channels>,
    input_notify: Notify,
    room_notify: Notify,
    /// True if the work channel is full. Tasks check this flag before each read from a
    /// socket, because the check locks no mutex.
    full: AtomicBool,
}

/// The inputs that the engine gets in one turn.
#[derive(Debug, Default)]
pub struct TurnInputs {
    /// The inputs in the order in which the engine must process them.
    pub inputs: Vec<Input>,
    /// True if the event loop must stop. Once true, it stays true.
    pub stopped: bool,
}

impl EngineQueue {
    /// Sets the total weight at which the queue is full.
    pub fn set_bytes_max(&self, bytes: usize) {
        self.channels.lock().bytes_max = Some(bytes);
    }

    /// Adds an input of `weight` bytes to the urgent channel.
    pub fn post_urgent(&self, input: Input, weight: usize) {
        let mut channels = self.channels.lock();
        channels.urgent.push(input);
        channels.urgent_bytes += weight;
        drop(channels);
        self.input_notify.notify_one();
    }

    /// Adds an input of `weight` bytes to the work channel, even if the channel is full.
    /// Tasks that read requests from sockets wait for space before they read (`wait_for_room`).
    pub fn post(&self, input: Input, weight: usize) {
        let mut channels = self.channels.lock();
        channels.requests += requests_in(&input);
        channels.bytes += weight;
        channels.work.push_back((input, weight));
        self.full.store(channels.are_full(), Ordering::Relaxed);
        drop(channels);
        self.input_notify.notify_one();
    }

    /// Waits until the given channel has space.
    pub async fn wait_for_room(&self, channel: Priority) {
        if channel == Priority::Work && !self.is_full() {
            return;
        }
        loop {
            let notified = self.room_notify.notified();
            if self.channels.lock().has_room(channel) {
                return;
            }
            notified.await;
        }
    }

    /// Returns true if the work channel is full. Then the caller must not read requests
    /// from a socket.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Tells the event loop to stop.
    pub fn stop(&self) {
        self.channels.lock().stopped = true;
        self.input_notify.notify_one();
    }

    /// Returns true if the queue contains an input or a request to stop.
    #[must_use]
    pub fn has_input(&self) -> bool {
        let channels = self.channels.lock();
        !channels.urgent.is_empty() || !channels.work.is_empty() || channels.stopped
    }

    /// Waits until the queue contains an input or a request to stop.
    pub async fn wait_for_input(&self) {
        while !self.has_input() {
            self.input_notify.notified().await;
        }
    }

    /// Takes the inputs for the next turn of the engine out of the queue. They replace the inputs
    /// of the previous turn in `turn`.
    pub fn take(&self, turn: &mut TurnInputs) {
        turn.inputs.clear();
        let mut channels = self.channels.lock();
        turn.stopped |= std::mem::take(&mut channels.stopped);
        turn.inputs.append(&mut channels.urgent);
        let (was_full, urgent_was_full) = (channels.are_full(), !channels.has_room(Priority::Urgent));
        channels.urgent_bytes = 0;
        channels.take_work(&mut turn.inputs);
        let is_full = channels.are_full();
        self.full.store(is_full, Ordering::Relaxed);
        drop(channels);
        if urgent_was_full || was_full && !is_full {
            self.room_notify.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_engine::effect::{Request, RequestKind, Side};

    use quorate_protocol::cache::CacheClaim;
    use quorate_protocol::id::{NodeId, ShardId};
    use quorate_protocol::limits::MANY_MAX;
    use quorate_protocol::live_messages::LiveRequest;
    use quorate_protocol::peer::Principal;

    use super::*;

    #[test]
    fn a_turn_takes_urgent_inputs_first_and_keeps_the_order_of_work() {
        let queue = EngineQueue::default();
        for conn in 0..TURN_INPUTS_MAX as u64 + 1 {
            queue.post(Input::Disconnected { conn }, 1);
        }
        queue.post_urgent(Input::Persisted(9), 0);
        let mut turn = TurnInputs::default();
        queue.take(&mut turn);
        assert!(matches!(turn.inputs[0], Input::Persisted(9)));
        assert!(matches!(turn.inputs[1], Input::Disconnected { conn: 0 }));
        assert_eq!(turn.inputs.len(), TURN_INPUTS_MAX + 1);
        queue.take(&mut turn);
        assert!(matches!(turn.inputs[..], [Input::Disconnected { conn }] if conn == TURN_INPUTS_MAX as u64));
    }

    #[test]
    fn a_turn_takes_a_limited_amount_of_work() {
        let queue = EngineQueue::default();
        let request =
            |id| Request { id, kind: RequestKind::OpenClient(ShardId(0)), client: None, after: None };
        for conn in 0..5 {
            let requests = (1..=TURN_REQUESTS_MAX as u64 / 2).map(request).collect();
            queue.post(Input::Requests { conn, requests }, 1);
        }
        let mut turn = TurnInputs::default();
        for inputs in [2, 2, 1] {
            queue.take(&mut turn);
            assert_eq!(turn.inputs.len(), inputs);
        }
        for conn in 0..3 {
            queue.post(Input::Disconnected { conn }, TURN_BYTES_MAX);
        }
        queue.take(&mut turn);
        assert_eq!(turn.inputs.len(), 1);
    }

    #[test]
    fn the_requests_of_other_nodes_count_towards_a_turn() {
        let queue = EngineQueue::default();
        for _ in 0..3 {
            let frame = LinkFrame::LiveRequests(vec![(1, LiveRequest::Patterns); TURN_REQUESTS_MAX / 2]);
            queue.post(Input::Link { peer: NodeId(2), side: Side::Reached, frame }, 1);
        }
        let mut turn = TurnInputs::default();
        queue.take(&mut turn);
        assert_eq!(turn.inputs.len(), 2);
    }

    #[test]
    fn a_forwarded_mget_counts_by_its_keys() {
        let mget = |keys| ForwardedRequest {
            request: 1,
            attempt: 1,
            client: None,
            principal: Principal::Anonymous,
            is_logged: false,
            cache: CacheClaim::None,
            work: Work::Op(Op::MGet(vec!["k".into(); keys])).into(),
        };
        assert_eq!([1, MANY_MAX].map(|keys| counted_requests(&mget(keys))), [1, TURN_REQUESTS_MAX]);
    }

    #[tokio::test]
    async fn a_full_work_channel_leaves_space_for_heartbeats() {
        let queue = EngineQueue::default();
        queue.post(Input::Disconnected { conn: 1 }, ENGINE_QUEUE_BYTES_MAX);
        queue.wait_for_room(Priority::Urgent).await;
        let room = tokio::time::timeout(Duration::from_millis(1), queue.wait_for_room(Priority::Work));
        assert!(room.await.is_err(), "the work channel is full");
        queue.post_urgent(Input::Tick, ENGINE_QUEUE_BYTES_MAX);
        let room = tokio::time::timeout(Duration::from_millis(1), queue.wait_for_room(Priority::Urgent));
        assert!(room.await.is_err(), "the urgent channel is full");
    }

    #[test]
    fn a_full_queue_reports_full_until_a_turn_takes_its_inputs() {
        let queue = EngineQueue::default();
        queue.post(Input::Disconnected { conn: 1 }, ENGINE_QUEUE_BYTES_MAX);
        assert!(queue.is_full());
        queue.take(&mut TurnInputs::default());
        assert!(!queue.is_full());
    }
}
