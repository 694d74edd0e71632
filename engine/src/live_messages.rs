//! Live messages (SUBSCRIBE, PUBLISH, PUBSUB): the subscriptions of this node's clients, and the
//! requests to the other nodes.
//!
//! No node knows the subscriptions of another one. So PUBLISH sends its message to all nodes, and
//! each delivers it to its own clients and replies with their number.
//!
//! Invariants:
//! - A client gets the reply to SUBSCRIBE before the first message, and no message after the reply
//!   to UNSUBSCRIBE. For this, replies and messages take the same way, through the router.
//! - A message is delivered at most once. A node that cannot be reached misses it.
//! - A request waits for other nodes for at most `REPLY_TIMEOUT_US`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::CHANNELS_MAX;
use quorate_protocol::live_messages::{
    ChannelKind, ChannelNames, LiveCommand, LiveDelivery, LiveMessage, LiveRequest, combine,
};
use quorate_protocol::peer::Push;
use quorate_protocol::reply::{Code, Reply};

use crate::compact_bytes::compact_bytes;
use crate::router::{LiveTask, Router};
use crate::state::pattern::matches_pattern;

/// PUBLISH and PUBSUB wait at most this long for the other nodes. Then the client gets a reply that
/// leaves out the nodes that have not answered.
const REPLY_TIMEOUT_US: u64 = 1_000_000;

type Subscription = (ChannelKind, Bytes);
/// For each other node, the requests that must be sent to it, with their numbers.
type Requests = BTreeMap<NodeId, Vec<(u64, LiveRequest)>>;
/// For each other node, the replies that must be sent to it, with the numbers of its requests.
type Replies = BTreeMap<NodeId, Vec<(u64, Vec<Reply>)>>;

/// Determines how the replies of all nodes become one reply to the client.
enum ReplyForm {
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

/// A request of a client that waits for the replies of other nodes.
struct Unanswered {
    conn: u64,
    request: u64,
    since: u64,
    form: ReplyForm,
    replies: Vec<Reply>,
    awaited: BTreeSet<NodeId>,
}

/// The subscriptions of this node's clients, and the requests that wait for replies of other nodes.
#[derive(Default)]
pub(crate) struct LiveMessages {
    subscribers: BTreeMap<Subscription, BTreeSet<u64>>,
    by_connection: BTreeMap<u64, BTreeSet<Subscription>>,
    unanswered: BTreeMap<u64, Unanswered>,
    last_number: u64,
    requests: Requests,
    replies: Replies,
    /// Nodes that have not replied in time. Requests are still sent to such a node, but no client
    /// waits for its reply until it has replied again.
    silent: BTreeSet<NodeId>,
}

impl LiveMessages {
    /// Executes the commands that the router has released. Returns true if there were any, because
    /// later requests of their connections may then be sent.
    pub(crate) fn run(&mut self, now: u64, router: &mut Router) -> bool {
        let tasks = router.take_live_tasks();
        let has_tasks = !tasks.is_empty();
        for (conn, id, task) in tasks {
            self.execute(now, conn, id, task, router);
        }
        has_tasks
    }

    fn execute(&mut self, now: u64, conn: u64, id: u64, task: LiveTask, router: &mut Router) {
        let (request, form) = match task {
            LiveTask::Command(LiveCommand::Subscribe(channels)) => {
                let reply = self.subscribe(conn, channels);
                return router.complete(conn, id, reply);
            }
            LiveTask::Command(LiveCommand::Unsubscribe(channels)) => {
                let reply = self.unsubscribe(conn, channels);
                return router.complete(conn, id, reply);
            }
            LiveTask::Command(LiveCommand::Publish(message)) => {
                (LiveRequest::Publish([message].into()), ReplyForm::Number)
            }
            LiveTask::Command(LiveCommand::NumSub(channels)) => {
                let names = channels.names.clone();
                (LiveRequest::Subscribers(channels), ReplyForm::Pairs(names))
            }
            LiveTask::Command(LiveCommand::Channels(filter)) => {
                (LiveRequest::Channels(filter), ReplyForm::List)
            }
            LiveTask::Command(LiveCommand::NumPat) => (LiveRequest::Patterns, ReplyForm::Length),
            LiveTask::Committed(replies, messages) => {
                let (positions, messages) = messages.into_iter().unzip();
                (LiveRequest::Publish(messages), ReplyForm::Transaction(replies, positions))
            }
        };
        self.last_number += 1;
        for node in router.linked_nodes() {
            self.requests.entry(node).or_default().push((self.last_number, request.clone()));
        }
        let awaited = router.linked_nodes().filter(|node| !self.silent.contains(node)).collect();
        let replies = self.answer(request, router);
        let unanswered = Unanswered { conn, request: id, since: now, form, replies, awaited };
        if unanswered.awaited.is_empty() {
            return complete(unanswered, router);
        }
        self.unanswered.insert(self.last_number, unanswered);
    }

    /// Executes a request with the subscriptions of this node only: delivers messages to its
    /// clients, or counts or lists their subscriptions.
    fn answer(&self, request: LiveRequest, router: &mut Router) -> Vec<Reply> {
        let names = |kind: ChannelKind| {
            let all = self.subscribers.range((kind, Bytes::new())..).map(|(subscription, _)| subscription);
            all.take_while(move |(other, _)| *other == kind).map(|(_, name)| name)
        };
        match request {
            LiveRequest::Publish(messages) => {
                messages.into_iter().map(|message| Reply::int(self.deliver(message, router))).collect()
            }
            LiveRequest::Subscribers(channels) => {
                let count = |name| self.subscribers.get(&(channels.kind, name)).map_or(0, BTreeSet::len);
                channels.names.into_iter().map(|name| Reply::int(count(name) as u64)).collect()
            }
            LiveRequest::Channels(filter) => {
                let fits = |name: &&Bytes| filter.pattern.as_ref().is_none_or(|pattern| fits(pattern, name));
                names(filter.kind).filter(fits).cloned().map(Reply::Bulk).collect()
            }
            LiveRequest::Patterns => names(ChannelKind::Pattern).cloned().map(Reply::Bulk).collect(),
        }
    }

    /// Delivers a message to the subscribers of this node, and returns their number. A client that
    /// has several matching subscriptions gets the message several times, as in Redis.
    fn deliver(&self, message: LiveMessage, router: &mut Router) -> u64 {
        if self.subscribers.is_empty() {
            return 0;
        }
        let LiveMessage { is_sharded, channel, body } = message;
        let message = LiveMessage { is_sharded, channel: compact_bytes(channel), body: compact_bytes(body) };
        let mut receivers = 0;
        let mut send = |conns: &BTreeSet<u64>, pattern: Option<&Bytes>| {
            receivers += conns.len() as u64;
            for conn in conns {
                let delivery = LiveDelivery { pattern: pattern.cloned(), message: message.clone() };
                router.push(*conn, Push::Live(delivery));
            }
        };
        let kind = if is_sharded { ChannelKind::Sharded } else { ChannelKind::Channel };
        if let Some(conns) = self.subscribers.get(&(kind, message.channel.clone())) {
            send(conns, None);
        }
        if !is_sharded {
            let patterns = self.subscribers.range((ChannelKind::Pattern, Bytes::new())..);
            for ((_, pattern), conns) in patterns.take_while(|((kind, _), _)| *kind == ChannelKind::Pattern) {
                if fits(pattern, &message.channel) {
                    send(conns, Some(pattern));
                }
            }
        }
        receivers
    }

    fn subscribe(&mut self, conn: u64, channels: ChannelNames) -> Reply {
        let ChannelNames { kind, names } = channels;
        let own = self.by_connection.entry(conn).or_default();
        if own.len() + names.len() > CHANNELS_MAX {
            let text = format!(
                "a connection can have at most {CHANNELS_MAX} subscriptions; send UNSUBSCRIBE for some, \
                 use a pattern, or open another connection"
            );
            return Reply::error(Code::Err, text);
        }
        let mut count = count(own, kind);
        let mut replies = Vec::new();
        for name in names {
            // The name is copied. Without a copy, it would keep the whole read buffer in memory.
            let name = Bytes::copy_from_slice(&name);
            if own.insert((kind, name.clone())) {
                self.subscribers.entry((kind, name.clone())).or_default().insert(conn);
                count += 1;
            }
            replies.push(notice(["subscribe", "psubscribe", "ssubscribe"], kind, Reply::Bulk(name), count));
        }
        Reply::Array(replies)
    }

    fn unsubscribe(&mut self, conn: u64, channels: ChannelNames) -> Reply {
        let ChannelNames { kind, mut names } = channels;
        let mut own = self.by_connection.remove(&conn).unwrap_or_default();
        let commands = ["unsubscribe", "punsubscribe", "sunsubscribe"];
        let mut count = count(&own, kind);
        if names.is_empty() {
            names = own.iter().filter(|(other, _)| *other == kind).map(|(_, name)| name.clone()).collect();
        }
        let mut replies = Vec::new();
        for name in names {
            let subscription = (kind, name);
            if own.remove(&subscription) {
                self.remove_subscriber(conn, &subscription);
                count -= 1;
            }
            replies.push(notice(commands, kind, Reply::Bulk(subscription.1), count));
        }
        if replies.is_empty() {
            replies.push(notice(commands, kind, Reply::Nil, count));
        }
        if !own.is_empty() {
            self.by_connection.insert(conn, own);
        }
        Reply::Array(replies)
    }

    fn remove_subscriber(&mut self, conn: u64, subscription: &Subscription) {
        let conns = self.subscribers.get_mut(subscription).expect("each subscription is in both tables");
        conns.remove(&conn);
        if conns.is_empty() {
            self.subscribers.remove(subscription);
        }
    }

    /// Ends all subscriptions of a connection.
    pub(crate) fn disconnected(&mut self, conn: u64) {
        for subscription in self.by_connection.remove(&conn).unwrap_or_default() {
            self.remove_subscriber(conn, &subscription);
        }
    }

    /// Executes the Pub/Sub requests of another node with the subscriptions of this node's clients.
    pub(crate) fn requested(&mut self, peer: NodeId, requests: Vec<(u64, LiveRequest)>, router: &mut Router) {
        for (number, request) in requests {
            let replies = self.answer(request, router);
            self.replies.entry(peer).or_default().push((number, replies));
        }
    }

    /// Processes the replies of another node to the Pub/Sub requests of this node.
    pub(crate) fn replied(&mut self, peer: NodeId, replies: Vec<(u64, Vec<Reply>)>, router: &mut Router) {
        self.silent.remove(&peer);
        for (number, replies) in replies {
            let Some(unanswered) = self.unanswered.get_mut(&number) else { continue };
            if unanswered.awaited.remove(&peer) {
                unanswered.replies = combine(core::mem::take(&mut unanswered.replies), replies);
            }
            self.complete_if_answered(number, router);
        }
    }

    fn complete_if_answered(&mut self, number: u64, router: &mut Router) {
        if self.unanswered.get(&number).is_some_and(|unanswered| unanswered.awaited.is_empty()) {
            complete(self.unanswered.remove(&number).expect("the request exists"), router);
        }
    }

    /// Stops waiting for the replies of a node, because the link to it has failed.
    pub(crate) fn link_down(&mut self, peer: NodeId, router: &mut Router) {
        self.requests.remove(&peer);
        self.silent.remove(&peer);
        let concerned: Vec<u64> =
            self.unanswered.iter().filter(|(_, one)| one.awaited.contains(&peer)).map(|(n, _)| *n).collect();
        for number in concerned {
            self.unanswered.get_mut(&number).expect("the request exists").awaited.remove(&peer);
            self.complete_if_answered(number, router);
        }
    }

    /// Replies to clients whose requests have waited too long for other nodes. Such a reply leaves
    /// out the nodes that have not answered.
    pub(crate) fn tick(&mut self, now: u64, router: &mut Router) {
        while let Some(first) = self.unanswered.first_entry()
            && first.get().since + REPLY_TIMEOUT_US < now
        {
            let late = first.remove();
            self.silent.extend(&late.awaited);
            complete(late, router);
        }
    }

    /// Returns the requests and replies that must be sent to other nodes, and removes them here.
    pub(crate) fn take_outgoing(&mut self) -> (Requests, Replies) {
        (core::mem::take(&mut self.requests), core::mem::take(&mut self.replies))
    }
}

fn fits(pattern: &[u8], name: &[u8]) -> bool {
    let mut work = usize::MAX;
    matches_pattern(pattern, name, &mut work)
}

/// Counts the subscriptions of a connection, for the reply to SUBSCRIBE or UNSUBSCRIBE.
/// Subscriptions of SSUBSCRIBE are counted separately from all others.
fn count(own: &BTreeSet<Subscription>, kind: ChannelKind) -> u64 {
    let is_sharded = |kind| kind == ChannelKind::Sharded;
    own.iter().filter(|(other, _)| is_sharded(*other) == is_sharded(kind)).count() as u64
}

fn notice(commands: [&str; 3], kind: ChannelKind, name: Reply, count: u64) -> Reply {
    let command = match kind {
        ChannelKind::Channel => commands[0],
        ChannelKind::Pattern => commands[1],
        ChannelKind::Sharded => commands[2],
    };
    Reply::Array([Reply::text(command), name, Reply::int(count)].into())
}

fn complete(unanswered: Unanswered, router: &mut Router) {
    let Unanswered { conn, request, form, replies, .. } = unanswered;
    let reply = match form {
        ReplyForm::Number => replies.into_iter().next().unwrap_or(Reply::Int(0)),
        ReplyForm::Transaction(mut all, positions) => {
            positions.into_iter().zip(replies).for_each(|(position, reply)| all.insert(position, reply));
            Reply::Array(all)
        }
        ReplyForm::Pairs(names) => {
            let pairs = names.into_iter().zip(replies);
            Reply::Array(pairs.flat_map(|(name, number)| [Reply::Bulk(name), number]).collect())
        }
        ReplyForm::List => Reply::Array(replies),
        ReplyForm::Length => Reply::int(replies.len() as u64),
    };
    router.complete(conn, request, reply);
}
