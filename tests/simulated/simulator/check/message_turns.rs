//! Checks which message a FETCH gets (docs/reference/commands/delivery.md):
//! - Key limits: consumers have at most KEYLIMIT messages of a key, and get the oldest one first.
//! - Priorities: no message is delivered while one with a higher priority could be.
//! - Turns: a key does not get a second turn while another key waits for one.
//! - Failures: a message is delivered until it is acknowledged or has failed MAXDELIVER times. NACK
//!   and the end of a lease are failures, but NACK KEEP is not, nor a lease whose node has failed.
//!
//! The check applies the commands of the topic `TURNS` to a model, in the order of the log. It does
//! not know in which entry a lease has ended. So it follows all possible states, and drops those
//! that contradict a reply, or the numbers of messages and leases in the shard. One must remain.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::id::{LogPos, NodeId};
use quorate_protocol::op::{Fetch, Op, Receipt};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use super::verdicts::Verdict;
use crate::history::{History, Place, Record, message_of};
use crate::log_replay::Step;
use crate::replies::{elements, field, number};
use crate::workload::names::{FAILURES_MAX, TURNS};

/// If more states are possible, the run is undecided.
const STATES_MAX: usize = 300;

/// Messages that share their turns: those with one key, or those without a key and one priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane<'a> {
    Key(&'a Bytes),
    Priority(u8),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Message<'a> {
    body: &'a Bytes,
    lane: Lane<'a>,
    priority: u8,
    /// The log entry of the PUB.
    published: u64,
    attempt: u32,
    failures: u32,
    /// Further failures that may not have counted, because a node may have lost its session.
    possible_failures: u32,
    leased_until: Option<u64>,
    /// The node and the stamp of the FETCH that has leased it.
    fetched: Option<(NodeId, u64)>,
    /// The lanes that have had a turn while this message could have been delivered.
    passed_by: BTreeSet<Lane<'a>>,
}

/// A possible state of the topic. The messages are in the order of their publication.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Topic<'a> {
    messages: Vec<Message<'a>>,
    key_limit: usize,
}

/// The bodies of the messages that clients have received, by their IDs.
type Bodies = BTreeMap<u64, Bytes>;

/// The numbers of messages and of leases in the topic, after each of its commands.
#[derive(Default)]
pub struct Sizes(BTreeMap<LogPos, (u64, u64)>);

impl Sizes {
    pub fn observe(&mut self, step: &Step<'_>) {
        if step.command.is_some_and(|logged| matches!(&logged.work, Work::Op(op) if uses_topic(op))) {
            let info = step.state.read(step.ctx.time, &Work::Op(Op::QInfo(TURNS.into())));
            let leased =
                elements(field(&info, "groups")).iter().map(|group| number(field(group, "unacknowledged")));
            self.0.insert(step.ctx.at, (number(field(&info, "messages")), leased.sum()));
        }
    }
}

/// Checks the replies to all FETCH, ACK and NACK commands of the topic `TURNS`.
pub fn check(history: &History, sizes: &Sizes) -> Verdict {
    let mut log = Vec::new();
    let mut bodies = Bodies::new();
    for record in history.records().iter().filter(|record| uses_topic(&record.op)) {
        for (place, logged) in history.executions(record) {
            let is_only = record.session.is_some() || record.places.len() == 1;
            let reply = record.reply().filter(|_| record.succeeded() && is_only).unwrap_or(&logged.reply);
            log.extend(reply.failure().is_none().then_some((place, record, reply)));
            bodies.extend(fetched(reply).into_iter().map(|(id, _, body)| (id, body)));
        }
    }
    if log.is_empty() {
        return Verdict::NotApplicable;
    }
    log.sort_by_key(|(place, ..)| place.pos);
    let mut states = BTreeSet::from([Topic { messages: Vec::new(), key_limit: 1 }]);
    for (place, record, reply) in log {
        let before: BTreeSet<_> =
            states.into_iter().flat_map(|state| state.end_leases(place, history)).collect();
        if before.len() > 10 * STATES_MAX {
            return Verdict::Undecided;
        }
        states = BTreeSet::new();
        let mut reasons = BTreeSet::new();
        for state in before {
            match state.apply(place, record, reply, &bodies) {
                Ok(next) => {
                    for next in next.with_dead_letters() {
                        if next.size() == sizes.0[&place.pos] {
                            states.insert(next);
                        } else {
                            reasons.insert("the topic has another number of messages or leases");
                        }
                    }
                }
                Err(reason) => _ = reasons.insert(reason),
            }
            if states.len() > STATES_MAX {
                return Verdict::Undecided;
            }
        }
        if states.is_empty() {
            return Verdict::Failed(format!(
                "{}, but {}",
                record.describe(),
                Vec::from_iter(reasons).join(", or ")
            ));
        }
    }
    Verdict::Passed
}

fn uses_topic(op: &Op) -> bool {
    match op {
        Op::QSet(op) => op.topic == TURNS,
        Op::Pub(op) => op.topic == TURNS,
        Op::Fetch(op) => op.topic == TURNS,
        Op::Ack(op) => op.topic == TURNS,
        Op::Nack(op) => op.topic == TURNS,
        _ => false,
    }
}

fn fetched(reply: &Reply) -> Vec<(u64, u32, Bytes)> {
    if let Reply::Array(all) = reply { all.iter().filter_map(message_of).collect() } else { Vec::new() }
}

impl<'a> Topic<'a> {
    /// Returns the state after a command, or why its reply is impossible.
    fn apply(
        mut self,
        place: &Place,
        record: &'a Record,
        reply: &Reply,
        bodies: &Bodies,
    ) -> Result<Self, &'static str> {
        let find = |receipt: &Receipt, needs_lease: bool| {
            let found = self.messages.iter().position(|message| {
                (Some(message.body), Some(message.attempt)) == (bodies.get(&receipt.id), receipt.attempt)
                    && (message.leased_until.is_some() || !needs_lease)
            });
            let is_right = *reply == Reply::Int(found.is_some().into());
            is_right.then_some(found).ok_or("the delivery is in another state")
        };
        match &record.op {
            Op::QSet(op) => self.key_limit = op.key_limit.expect("the workload sets it") as usize,
            Op::Pub(op) => self.messages.push(Message {
                body: &op.body,
                lane: op.key.as_ref().map_or(Lane::Priority(op.priority), Lane::Key),
                priority: op.priority,
                published: place.pos.index,
                attempt: 0,
                failures: 0,
                possible_failures: 0,
                leased_until: None,
                fetched: None,
                passed_by: BTreeSet::new(),
            }),
            Op::Ack(op) => {
                find(&op.receipts[0], false)?.into_iter().for_each(|at| _ = self.messages.remove(at))
            }
            Op::Nack(op) => find(&op.receipt, true)?.into_iter().for_each(|at| self.end_lease(at, !op.keep)),
            Op::Fetch(op) => self.fetch(place, op, reply)?,
            _ => unreachable!("`uses_topic` has selected the commands"),
        }
        Ok(self)
    }

    /// Returns this state, and the states after each lease that may have ended by this time.
    fn end_leases(self, now: &Place, history: &History) -> BTreeSet<Self> {
        let (mut states, mut open) = (BTreeSet::new(), vec![self]);
        while let Some(mut state) = open.pop().filter(|_| states.len() <= 10 * STATES_MAX) {
            states.insert(state.clone());
            let ends = state
                .messages
                .iter()
                .enumerate()
                .filter_map(|(at, message)| Some((message.leased_until?, at)));
            let Some((_, at)) = ends.min().filter(|(until, _)| *until < now.stamp) else { continue };
            let may_be_excused = state.messages[at]
                .fetched
                .is_some_and(|(node, since)| history.may_have_lost_session(node, since, now));
            state.messages[at].possible_failures += u32::from(may_be_excused);
            state.end_lease(at, !may_be_excused);
            open.extend(state.with_dead_letters());
        }
        states
    }

    /// Returns two states if the last failure may have made a dead letter, and otherwise this one.
    fn with_dead_letters(mut self) -> Vec<Self> {
        let may_be_dead =
            |message: &Message<'_>| message.failures + message.possible_failures == FAILURES_MAX;
        let Some(at) = self.messages.iter().position(may_be_dead) else { return vec![self] };
        let mut without = self.clone();
        without.messages.remove(at);
        self.messages[at].possible_failures -= 1;
        vec![self, without]
    }

    /// Returns the numbers of messages and of leases.
    fn size(&self) -> (u64, u64) {
        let leased = self.messages.iter().filter(|message| message.leased_until.is_some());
        (self.messages.len() as u64, leased.count() as u64)
    }

    fn end_lease(&mut self, at: usize, is_failure: bool) {
        let message = &mut self.messages[at];
        (message.leased_until, message.fetched) = (None, None);
        message.failures += u32::from(is_failure);
        if message.failures == FAILURES_MAX {
            self.messages.remove(at);
        }
    }

    /// The positions of the oldest waiting message of each lane that is below its limit.
    fn deliverable(&self) -> Vec<usize> {
        let mut lanes: BTreeMap<Lane<'_>, (usize, Option<usize>)> = BTreeMap::new();
        for (at, message) in self.messages.iter().enumerate() {
            let (leased, first) = lanes.entry(message.lane).or_default();
            if message.leased_until.is_some() { *leased += 1 } else { *first = first.or(Some(at)) }
        }
        lanes.retain(|lane, (leased, _)| matches!(lane, Lane::Priority(_)) || *leased < self.key_limit);
        lanes.into_values().filter_map(|(_, first)| first).collect()
    }

    fn deliver(&mut self, at: usize, place: &Place, op: &Fetch) -> Result<(), &'static str> {
        let deliverable = self.deliverable();
        if !deliverable.contains(&at) {
            return Err("the message is leased, behind an older one, or over its key's limit");
        }
        let Message { lane, priority, .. } = self.messages[at];
        for (position, other) in self.messages.iter_mut().enumerate() {
            let waits = position != at && deliverable.contains(&position);
            if waits && other.priority > priority {
                return Err("a message with a higher priority waits");
            }
            if !waits || other.published == place.pos.index {
                other.passed_by.clear();
            } else if !other.passed_by.insert(lane) && other.priority == priority {
                return Err("another key has waited since the last turn of this one");
            }
        }
        self.messages[at].attempt += 1;
        self.messages[at].fetched = Some((place.node, place.stamp));
        self.messages[at].leased_until = op.lease.map(|lease| place.stamp + lease);
        Ok(())
    }

    fn fetch(&mut self, place: &Place, op: &Fetch, reply: &Reply) -> Result<(), &'static str> {
        let messages = fetched(reply);
        for (_, attempt, body) in &messages {
            let at = self
                .messages
                .iter()
                .position(|message| (message.body, message.attempt + 1) == (body, *attempt));
            self.deliver(at.ok_or("the message is acknowledged, dead, or at another attempt")?, place, op)?;
        }
        let is_complete = messages.len() == op.count as usize || self.deliverable().is_empty();
        if is_complete { Ok(()) } else { Err("another message is ready") }
    }
}
