//! Returns the messages that a waiting FETCH DETACHED gets after its client has left. Otherwise
//! they would wait for the end of their lease, which is a failure.
//!
//! Invariant: a message is returned only if its reply was never passed to the connection.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_protocol::op::{Group, Nack, Op, Receipt};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

/// The reply to a closed connection is awaited for this time.
const AWAITED_US: u64 = 10_000_000;
/// After a standstill, a reply is held for this time, in which the node finds closed connections.
const HELD_US: u64 = 200_000;

/// The numbers of a connection and of its request.
type RequestKey = (u64, u64);

#[derive(Default)]
pub(super) struct UnseenMessages {
    /// The unanswered FETCHes of closed connections, each with the end of `AWAITED_US`.
    awaited: BTreeMap<RequestKey, (Group, u64)>,
    held: Vec<(RequestKey, Group, Reply)>,
    held_until_us: u64,
}

impl UnseenMessages {
    pub(super) fn await_reply(&mut self, now: u64, request: RequestKey, source: Group) {
        self.awaited.insert(request, (source, now + AWAITED_US));
    }

    /// Takes a reply to a closed connection, and returns the commands that give its messages back.
    pub(super) fn receive(&mut self, request: RequestKey, reply: &Reply) -> Vec<Work> {
        // The local replica omits the messages for a closed connection. The leader sends them.
        if matches!(reply, Reply::Array(messages) if messages.is_empty()) {
            return Vec::new();
        }
        self.awaited.remove(&request).map(|(source, _)| nacks(&source, reply)).unwrap_or_default()
    }

    pub(super) fn hold(&mut self, now: u64, request: RequestKey, source: Group, reply: Reply) {
        if self.held.is_empty() {
            self.held_until_us = now + HELD_US;
        }
        self.held.push((request, source, reply));
    }

    /// Returns the replies that were held long enough.
    pub(super) fn tick(&mut self, now: u64) -> Vec<(RequestKey, Group, Reply)> {
        self.awaited.retain(|_, (_, until_us)| now < *until_us);
        if now < self.held_until_us { Vec::new() } else { core::mem::take(&mut self.held) }
    }
}

/// A NACK KEEP for each message in the reply to a FETCH.
pub(super) fn nacks(source: &Group, reply: &Reply) -> Vec<Work> {
    let Reply::Array(messages) = reply else { return Vec::new() };
    messages.iter().filter_map(receipt).map(|receipt| nack(source, receipt)).collect()
}

pub(super) fn nack(source: &Group, receipt: Receipt) -> Work {
    let nack = Nack { group: source.group.clone(), keep: true, ..Nack::new(source.topic.clone(), receipt) };
    Work::Op(Op::Nack(nack.into()))
}

fn receipt(message: &Reply) -> Option<Receipt> {
    let number = |at: usize| {
        let value = match message {
            Reply::Array(values) => values.get(at)?,
            Reply::Map(fields) => &fields.get(at)?.1,
            _ => return None,
        };
        if let Reply::Int(number) = value { u64::try_from(*number).ok() } else { None }
    };
    Some(Receipt { id: number(0)?, attempt: Some(u32::try_from(number(1)?).ok()?) })
}
