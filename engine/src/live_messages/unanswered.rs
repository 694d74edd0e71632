//! The requests of this node's clients that wait for the replies of all nodes.
//!
//! Invariant: a request waits for another node until that node has sent no report for
//! `REPLY_TIMEOUT_US`. So a busy node or a slow link slows the publishers down, and a failed node
//! does not.

use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem::take;

use bytes::Bytes;
use quorate_protocol::id::NodeId;
use quorate_protocol::live_messages::combine;
use quorate_protocol::reply::Reply;

use super::subscriptions::list_refusal;
use crate::router::Router;

/// After this time, the client gets a reply that leaves out the nodes that have not answered.
const REPLY_TIMEOUT_US: u64 = 1_000_000;
/// No request has this number. A reply with it says that requests wait in the sender's backlog.
pub(super) const BACKLOG_REPORT: u64 = 0;

/// Determines how the replies of all nodes become one reply to the client.
pub(super) enum ReplyForm {
    /// For PUBLISH: the number of receivers.
    Number,
    /// For EXEC: the replies to all other commands of the transaction, and the positions at which
    /// the replies to its PUBLISH commands are inserted.
    Transaction(Vec<Reply>, Vec<usize>),
    /// For PUBSUB NUMSUB: each channel is followed by the number of its subscribers.
    Pairs(Vec<Bytes>),
    List,
    /// For PUBSUB NUMPAT: the number of patterns.
    Length,
}

impl ReplyForm {
    fn is_for_messages(&self) -> bool {
        matches!(self, Self::Number | Self::Transaction(..))
    }

    /// Returns the memory of the replies that are known already.
    pub(super) fn reply_bytes(&self) -> usize {
        let Self::Transaction(replies, _) = self else { return 0 };
        replies.iter().map(|reply| size_of::<Reply>() + reply.weight()).sum()
    }
}

/// A command of a client, and the memory that it holds.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub(super) conn: u64,
    pub(super) request: u64,
    pub(super) bytes: usize,
}

struct Request {
    caller: Caller,
    since_us: u64,
    form: ReplyForm,
    replies: Vec<Reply>,
    awaits_own_node: bool,
    awaited: Vec<NodeId>,
}

impl Request {
    fn stop_awaiting(&mut self, peer: NodeId) -> bool {
        let at = self.awaited.iter().position(|node| *node == peer);
        at.map(|at| self.awaited.swap_remove(at)).is_some()
    }

    fn add_replies(&mut self, replies: Vec<Reply>) {
        self.replies =
            if self.replies.is_empty() { replies } else { combine(take(&mut self.replies), replies) };
    }
}

#[derive(Default)]
pub(super) struct Unanswered {
    requests: BTreeMap<u64, Request>,
    last_number: u64,
    bytes: usize,
    /// When each node has last sent a report: a regular one, or that of a backlog.
    reported_us: BTreeMap<NodeId, u64>,
    /// Nodes that have not replied in time. Requests are still sent to such a node, but no client
    /// waits for its reply until it has replied again.
    silent: BTreeSet<NodeId>,
    /// The nodes that should confirm each message.
    expected: Vec<NodeId>,
    /// The nodes whose confirmation of a message is not awaited, since `take_unconfirmed`.
    unconfirmed: BTreeSet<NodeId>,
}

impl Unanswered {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn take_unconfirmed(&mut self, expected: &[NodeId]) -> BTreeSet<NodeId> {
        self.expected = expected.to_vec();
        take(&mut self.unconfirmed)
    }

    /// Adds a request that goes to this node and to all linked ones, and returns its number.
    pub(super) fn insert(&mut self, now: u64, caller: Caller, form: ReplyForm, router: &Router) -> u64 {
        let awaited: Vec<NodeId> = router.linked_nodes().filter(|node| !self.silent.contains(node)).collect();
        if form.is_for_messages() {
            self.unconfirmed.extend(self.expected.iter().filter(|node| !awaited.contains(node)));
        }
        let request =
            Request { caller, since_us: now, form, replies: Vec::new(), awaits_own_node: true, awaited };
        self.last_number += 1;
        self.bytes += caller.bytes;
        self.requests.insert(self.last_number, request);
        self.last_number
    }

    pub(super) fn own_node_replied(&mut self, number: u64, replies: Vec<Reply>, router: &mut Router) {
        let Some(request) = self.requests.get_mut(&number) else { return };
        request.awaits_own_node = false;
        request.add_replies(replies);
        self.complete_if_answered(number, router);
    }

    pub(super) fn note_report(&mut self, now: u64, peer: NodeId) {
        self.reported_us.insert(peer, now);
    }

    pub(super) fn peer_replied(
        &mut self,
        now: u64,
        peer: NodeId,
        replies: Vec<(u64, Vec<Reply>)>,
        router: &mut Router,
    ) {
        self.silent.remove(&peer);
        for (number, replies) in replies {
            if number == BACKLOG_REPORT {
                self.note_report(now, peer);
            } else if let Some(request) = self.requests.get_mut(&number)
                && request.stop_awaiting(peer)
            {
                request.add_replies(replies);
                self.complete_if_answered(number, router);
            }
        }
    }

    /// Stops waiting for the replies of a node, because the link to it has failed.
    pub(super) fn link_down(&mut self, peer: NodeId, router: &mut Router) {
        self.silent.remove(&peer);
        self.reported_us.remove(&peer);
        let changed =
            self.requests.iter_mut().filter_map(|(number, one)| one.stop_awaiting(peer).then_some(*number));
        for number in changed.collect::<Vec<u64>>() {
            if self.requests[&number].form.is_for_messages() {
                self.unconfirmed.insert(peer);
            }
            self.complete_if_answered(number, router);
        }
    }

    /// Stops waiting for the nodes that are late.
    pub(super) fn tick(&mut self, now: u64, router: &mut Router) {
        let is_recent = |time_us: &u64| now <= time_us + REPLY_TIMEOUT_US;
        while let Some((&number, first)) = self.requests.iter_mut().next()
            && !is_recent(&first.since_us)
        {
            let is_late = |node: &mut NodeId| !self.reported_us.get(node).is_some_and(is_recent);
            for node in first.awaited.extract_if(.., is_late) {
                self.silent.insert(node);
                if first.form.is_for_messages() {
                    self.unconfirmed.insert(node);
                }
            }
            if !self.complete_if_answered(number, router) {
                return;
            }
        }
    }

    /// Replies to the client and returns true, if no node is awaited any more.
    fn complete_if_answered(&mut self, number: u64, router: &mut Router) -> bool {
        let is_answered = |request: &Request| !request.awaits_own_node && request.awaited.is_empty();
        match self.requests.entry(number) {
            Entry::Occupied(entry) if is_answered(entry.get()) => {
                let Request { caller, form, replies, .. } = entry.remove();
                self.bytes -= caller.bytes;
                router.complete(caller.conn, caller.request, reply_of(form, replies));
                true
            }
            _ => false,
        }
    }
}

fn reply_of(form: ReplyForm, replies: Vec<Reply>) -> Reply {
    match form {
        ReplyForm::Number => replies.into_iter().next().unwrap_or(Reply::Int(0)),
        ReplyForm::Transaction(mut all, positions) => {
            for (position, reply) in positions.into_iter().zip(replies) {
                all.insert(position, reply);
            }
            Reply::Array(all)
        }
        ReplyForm::Pairs(names) => {
            let pairs = names.into_iter().zip(replies);
            Reply::Array(pairs.flat_map(|(name, number)| [Reply::Bulk(name), number]).collect())
        }
        ReplyForm::List => list_refusal(&replies).unwrap_or(Reply::Array(replies)),
        ReplyForm::Length => list_refusal(&replies).unwrap_or(Reply::int(replies.len() as u64)),
    }
}
