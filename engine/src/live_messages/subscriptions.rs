//! The subscriptions of this node's clients, and the execution of requests on them.
//!
//! Invariant: a request stops between two channels or patterns when the budget is spent. So its
//! longest slice is one message for each connection.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::mem::take;

use bytes::Bytes;
use quorate_protocol::limits::{CHANNELS_MAX, VALUES_MAX};
use quorate_protocol::live_messages::{ChannelKind, ChannelNames, LiveDelivery, LiveMessage, LiveRequest};
use quorate_protocol::pattern::matches_pattern;
use quorate_protocol::peer::Push;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::sentinel::is_event_channel;

use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::router::Router;
use crate::turn_budget::{TurnBudget, delivery_work};

/// The work of adding or removing a subscription.
const CHANGE_WORK: usize = 4;
/// Counting this many subscriptions is one unit of work.
const COUNTED_PER_UNIT: usize = 32;
/// This many comparisons in `matches_pattern` are one unit of work.
const COMPARISONS_PER_UNIT: usize = 64;

type Subscription = (ChannelKind, Bytes);
/// The connections that have a subscription.
type Subscribers = BTreeMap<u64, Scope>;

/// Which of the matching messages a subscriber gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// Only the events of this node as a Sentinel.
    Events,
}

/// A request, and how far its execution has come.
pub(super) struct Execution {
    request: LiveRequest,
    /// True if the messages are events of this node as a Sentinel.
    has_events: bool,
    replies: Vec<Reply>,
    /// The channel or pattern with which an interrupted search continues.
    next_name: Option<Bytes>,
    /// How often the present message was delivered.
    receivers: u64,
    /// The size of the listed names. One name beyond `VALUES_MAX` shows that the list is too long.
    listed_bytes: usize,
}

impl Execution {
    pub(super) fn new(request: LiveRequest) -> Self {
        Self {
            request,
            has_events: false,
            replies: Vec::new(),
            next_name: None,
            receivers: 0,
            listed_bytes: 0,
        }
    }

    pub(super) fn of_events(events: Vec<LiveMessage>) -> Self {
        Self { has_events: true, ..Self::new(LiveRequest::Publish(events)) }
    }
}

#[derive(Default)]
pub(super) struct Subscriptions {
    bug: ActiveBug,
    is_sentinel: bool,
    subscribers: BTreeMap<Subscription, Subscribers>,
    by_connection: BTreeMap<u64, BTreeSet<Subscription>>,
}

impl Subscriptions {
    pub(super) fn new(is_sentinel: bool, bug: ActiveBug) -> Self {
        Self { bug, is_sentinel, ..Self::default() }
    }

    /// Continues a request: delivers messages to this node's clients, or counts or lists their
    /// subscriptions. Returns the replies when it is complete.
    pub(super) fn execute(
        &self,
        execution: &mut Execution,
        router: &mut Router,
        budget: &mut TurnBudget,
    ) -> Option<Vec<Reply>> {
        let Execution { request, has_events, replies, next_name, receivers, listed_bytes } = execution;
        let (kind, pattern) = match request {
            LiveRequest::Publish(messages) => {
                while let Some(message) = messages.get(replies.len()) {
                    budget.has_room().then_some(())?;
                    // A node that is no Sentinel lets its clients publish on any channel.
                    let is_forged = self.is_sentinel && !*has_events && is_event_channel(&message.channel);
                    if !is_forged {
                        self.deliver(message, next_name, receivers, router, budget)?;
                    }
                    replies.push(Reply::int(take(receivers)));
                }
                return Some(take(replies));
            }
            LiveRequest::Subscribers(ChannelNames { kind, names }) => {
                budget.spend(names.len());
                let count = |name| self.subscribers.get(&(*kind, name)).map_or(0, Subscribers::len);
                return Some(names.drain(..).map(|name| Reply::int(count(name) as u64)).collect());
            }
            LiveRequest::Channels(filter) => (filter.kind, filter.pattern.as_ref()),
            LiveRequest::Patterns => (ChannelKind::Pattern, None),
        };
        self.search(kind, next_name, budget, |name, _, budget| {
            if *listed_bytes <= VALUES_MAX && pattern.is_none_or(|pattern| fits(pattern, name, budget)) {
                *listed_bytes += listed_bytes_of(name.len());
                replies.push(Reply::Bulk(name.clone()));
            }
        })?;
        Some(take(replies))
    }

    /// Continues the delivery of a message, and returns `None` if it is interrupted. A client that
    /// has several matching subscriptions gets the message several times, as in Redis.
    fn deliver(
        &self,
        message: &LiveMessage,
        next_pattern: &mut Option<Bytes>,
        receivers: &mut u64,
        router: &mut Router,
        budget: &mut TurnBudget,
    ) -> Option<()> {
        budget.spend(1);
        if self.subscribers.is_empty() {
            return Some(());
        }
        let is_new = next_pattern.is_none() || self.bug.is(Bug::InterruptedMessageRepeated);
        let is_event = self.is_sentinel && is_event_channel(&message.channel);
        let mut send = |conns: &Subscribers, pattern: Option<&Bytes>, budget: &mut TurnBudget| {
            for (conn, scope) in conns {
                if *scope == Scope::Events && !is_event {
                    budget.spend(1);
                    continue;
                }
                *receivers += 1;
                let push = Push::Live(LiveDelivery { pattern: pattern.cloned(), message: message.clone() });
                budget.spend(delivery_work(push.weight()));
                router.push(*conn, push);
            }
        };
        let kind = if message.is_sharded { ChannelKind::Sharded } else { ChannelKind::Channel };
        if is_new && let Some(conns) = self.subscribers.get(&(kind, message.channel.clone())) {
            send(conns, None, budget);
        }
        if message.is_sharded {
            return Some(());
        }
        self.search(ChannelKind::Pattern, next_pattern, budget, |pattern, conns, budget| {
            if fits(pattern, &message.channel, budget) {
                send(conns, Some(pattern), budget);
            }
        })
    }

    /// Visits the names of a kind from `next` on, with their subscribers. If the budget does not
    /// suffice, sets `next` and returns `None`.
    fn search(
        &self,
        kind: ChannelKind,
        next: &mut Option<Bytes>,
        budget: &mut TurnBudget,
        mut visit: impl FnMut(&Bytes, &Subscribers, &mut TurnBudget),
    ) -> Option<()> {
        let later = self.subscribers.range((kind, next.take().unwrap_or_default())..);
        // The first name is always visited, so that each call makes progress.
        for (at, ((_, name), conns)) in later.take_while(|((other, _), _)| *other == kind).enumerate() {
            if at > 0 && !budget.has_room() {
                *next = Some(name.clone());
                return None;
            }
            budget.spend(1);
            visit(name, conns, budget);
        }
        Some(())
    }

    pub(super) fn subscribe(
        &mut self,
        conn: u64,
        channels: ChannelNames,
        scope: Scope,
        budget: &mut TurnBudget,
    ) -> Reply {
        let ChannelNames { kind, names } = channels;
        let own = self.by_connection.entry(conn).or_default();
        budget.spend(change_work(names.len(), own.len()));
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
            count += u64::from(own.insert((kind, name.clone())));
            self.subscribers.entry((kind, name.clone())).or_default().insert(conn, scope);
            replies.push(notice(["subscribe", "psubscribe", "ssubscribe"], kind, Reply::Bulk(name), count));
        }
        Reply::Array(replies)
    }

    pub(super) fn unsubscribe(
        &mut self,
        conn: u64,
        channels: ChannelNames,
        budget: &mut TurnBudget,
    ) -> Reply {
        let ChannelNames { kind, mut names } = channels;
        let mut own = self.by_connection.remove(&conn).unwrap_or_default();
        let commands = ["unsubscribe", "punsubscribe", "sunsubscribe"];
        let mut count = count(&own, kind);
        if names.is_empty() {
            names = own.iter().filter(|(other, _)| *other == kind).map(|(_, name)| name.clone()).collect();
        }
        budget.spend(change_work(names.len(), own.len()));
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

    /// Returns the connections that can get a message of a client.
    pub(super) fn receivers(&self) -> Vec<u64> {
        let receives = |conn: &u64, subscription: &Subscription| {
            let is_event = self.is_sentinel && is_event_channel(&subscription.1);
            !is_event && self.subscribers[subscription][conn] == Scope::All
        };
        let connections = self.by_connection.iter();
        connections
            .filter(|(conn, own)| own.iter().any(|one| receives(conn, one)))
            .map(|(conn, _)| *conn)
            .collect()
    }

    pub(super) fn has_connection(&self, conn: u64) -> bool {
        self.by_connection.contains_key(&conn)
    }

    /// Ends all subscriptions of a connection.
    pub(super) fn remove_connection(&mut self, conn: u64, budget: &mut TurnBudget) {
        for subscription in self.by_connection.remove(&conn).unwrap_or_default() {
            budget.spend(CHANGE_WORK);
            self.remove_subscriber(conn, &subscription);
        }
    }
}

/// Returns the replies of a node without subscribers.
pub(super) fn empty_replies(request: &LiveRequest) -> Vec<Reply> {
    let numbers = match request {
        LiveRequest::Publish(messages) => messages.len(),
        LiveRequest::Subscribers(channels) => channels.names.len(),
        LiveRequest::Channels(_) | LiveRequest::Patterns => 0,
    };
    alloc::vec![Reply::Int(0); numbers]
}

fn listed_bytes_of(name_bytes: usize) -> usize {
    32 + name_bytes
}

/// Returns an error if a node may have left names out of this list.
pub(super) fn list_refusal(names: &[Reply]) -> Option<Reply> {
    let bytes: usize = names.iter().map(|name| listed_bytes_of(name.weight())).sum();
    (bytes > VALUES_MAX).then(|| {
        let text = format!("the names would exceed {VALUES_MAX} bytes; list fewer channels with a pattern");
        Reply::error(Code::TooBig, text)
    })
}

fn fits(pattern: &[u8], name: &[u8], budget: &mut TurnBudget) -> bool {
    let mut comparisons_left = usize::MAX;
    let is_match = matches_pattern(pattern, name, &mut comparisons_left);
    budget.spend((usize::MAX - comparisons_left) / COMPARISONS_PER_UNIT);
    is_match
}

/// Returns the work of a command that changes subscriptions of a connection that has `present`.
fn change_work(changed: usize, present: usize) -> usize {
    changed * CHANGE_WORK + present / COUNTED_PER_UNIT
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
