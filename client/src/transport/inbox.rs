//! The messages of one subscription that have arrived and that its owner has not taken yet.
//!
//! Invariants for queue messages:
//! - At most PREFETCH messages are buffered, because the cluster delivers further ones only after
//!   the client has answered some, for example with ACK. So the inbox never overflows, and the
//!   client never has to drop a message.
//! - The inbox contains only deliveries of the current connection. When a connection is lost, the
//!   cluster delivers its messages again, perhaps to other consumers.
//!
//! Live messages have no flow control. Their subscription ends if more than `PUSHES_MAX` bytes
//! wait.

use std::collections::VecDeque;

use parking_lot::Mutex;
use quorate_protocol::limits::PUSHES_MAX;
use quorate_protocol::live_messages::LiveDelivery;
use quorate_protocol::reply::{Code, Failure};
use tokio::sync::Notify;

use crate::error::Error;
use crate::message::Message;

/// A queue of messages from the connection to one task.
#[derive(Debug)]
pub(crate) struct Inbox<M> {
    state: Mutex<State<M>>,
    changed: Notify,
}

#[derive(Debug)]
struct State<M> {
    /// Each message, with its share of `live_bytes`.
    messages: VecDeque<(M, usize)>,
    live_bytes: usize,
    /// True once the cluster has accepted the subscription.
    is_active: bool,
    end: Option<Error>,
}

impl<M> Inbox<M> {
    pub(super) fn new() -> Self {
        let state = State { messages: VecDeque::new(), live_bytes: 0, is_active: false, end: None };
        Self { state: Mutex::new(state), changed: Notify::new() }
    }

    fn change(&self, change: impl FnOnce(&mut State<M>)) {
        change(&mut self.state.lock());
        self.changed.notify_one();
    }

    pub(crate) fn activate(&self) {
        self.change(|state| state.is_active = true);
    }

    /// Ends the subscription. `next` first returns the remaining messages, and then this error.
    pub(crate) fn end(&self, why: Error) {
        self.change(|state| _ = state.end.get_or_insert(why));
    }

    /// Waits until the cluster has accepted the subscription.
    pub(crate) async fn active(&self) -> Result<(), Error> {
        loop {
            match &*self.state.lock() {
                State { end: Some(error), .. } => return Err(error.clone()),
                State { is_active: true, .. } => return Ok(()),
                _ => {}
            }
            self.changed.notified().await;
        }
    }

    /// Waits for the next message. If the future is dropped, no message is lost.
    pub(crate) async fn next(&self) -> Result<M, Error> {
        loop {
            if let Some(result) = self.try_next() {
                return result;
            }
            self.changed.notified().await;
        }
    }

    pub(crate) fn try_next(&self) -> Option<Result<M, Error>> {
        let mut state = self.state.lock();
        let Some((message, bytes)) = state.messages.pop_front() else { return state.end.clone().map(Err) };
        state.live_bytes -= bytes;
        Some(Ok(message))
    }
}

impl Inbox<Message> {
    /// Adds a queue message. An older delivery of the same message is removed, because it can no
    /// longer be acknowledged.
    pub(super) fn put(&self, delivery: Message) {
        self.change(|state| {
            state.messages.retain(|(older, _)| older.id != delivery.id);
            state.messages.push_back((delivery, 0));
        });
    }

    pub(super) fn clear(&self) {
        self.state.lock().messages.clear();
    }
}

impl Inbox<LiveDelivery> {
    pub(super) fn put(&self, delivery: LiveDelivery) {
        let bytes = 64 + delivery.message.channel.len() + delivery.message.body.len();
        self.change(|state| match state.end {
            Some(_) => {}
            None if state.live_bytes + bytes > PUSHES_MAX => {
                let text = format!(
                    "{PUSHES_MAX} bytes of live messages are waiting in this client; subscribe again and \
                     read them faster"
                );
                state.end = Some(Error::Refused(Failure { code: Code::Busy, text }));
            }
            None => {
                state.live_bytes += bytes;
                state.messages.push_back((delivery, bytes));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::live_messages::LiveMessage;

    #[test]
    fn an_inbox_holds_only_the_newest_delivery_of_each_message() {
        let inbox = Inbox::<Message>::new();
        for (id, attempt) in [(1, 1), (2, 1), (1, 2), (3, 1)] {
            inbox.put(Message { id, attempt, ..Message::default() });
        }
        let taken: Vec<_> =
            std::iter::from_fn(|| inbox.try_next()).map(|m| m.map(|m| (m.id, m.attempt))).collect();
        assert_eq!(taken, [Ok((2, 1)), Ok((1, 2)), Ok((3, 1))]);
        inbox.end(Error::Closed);
        assert_eq!(inbox.try_next(), Some(Err(Error::Closed)));
    }

    #[test]
    fn a_subscription_ends_when_too_many_live_messages_wait() {
        let inbox = Inbox::<LiveDelivery>::new();
        let message = |body| LiveDelivery {
            pattern: None,
            message: LiveMessage { is_sharded: false, channel: "c".into(), body },
        };
        let big = message(vec![0; PUSHES_MAX - 100].into());
        inbox.put(big.clone());
        assert_eq!(inbox.try_next(), Some(Ok(big.clone())));
        inbox.put(big.clone());
        inbox.put(message("one".into()));
        inbox.put(message("two".into()));
        assert_eq!(inbox.try_next(), Some(Ok(big)));
        assert!(matches!(inbox.try_next(), Some(Err(Error::Refused(failure))) if failure.code == Code::Busy));
    }
}
