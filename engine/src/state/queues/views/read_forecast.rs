//! Estimates which messages a log entry will read, from the state before the entry.
//!
//! A message is read when it is delivered, when it moves to another topic, and when its end adds an
//! event. The replica has the cold ones loaded before it applies the entry
//! (`shard/cold_messages.rs`).
//!
//! Invariant: a wrong estimate changes no result. The event loop then waits for the disk.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::{EVENT_MESSAGE_BYTES_MAX, FETCH_BYTES_MAX, FETCH_MAX, PREFETCH};
use quorate_protocol::op::{JobIds, OnExpiry, Op, Receipt};
use quorate_protocol::peer::Work;

use super::View;
use super::deadlines::DUE_COST;
use super::jobs::JobAction;
use crate::shard_time::is_over;
use crate::state::outcome::{Audience, Requester};
use crate::state::queues::parts::deliveries::Upcoming;
use crate::state::queues::parts::steps::{JobKey, job_key};
use crate::state::queues::parts::topic_work::Stage;
use crate::state::queues::types::{DeliveryKey, GroupNumber, Tenant, TopicNumber, shard_time};
use crate::state::work_budget::COMMAND_UNITS;

/// One command serves about this many waiting consumers, or skips this many expired messages.
const SERVED_MAX: usize = FETCH_MAX as usize;
/// A hold, or the return of a node, is assumed to concern at most this many groups.
const GROUPS_MAX: usize = 256;
/// If an entry must wait for the disk anyway, so many further deliveries of its groups are loaded.
const LOOK_AHEAD_MESSAGES: usize = 32;
const LOOK_AHEAD_BYTES: usize = 256 << 10;

/// What the entry does in a group.
#[derive(Default)]
struct GroupChanges {
    /// The messages that its FETCH and SUB commands ask for.
    requested: usize,
    /// True if this replica needs the bodies for one of these commands.
    needs_bodies: bool,
    /// True if a pause or a limit may end, so that all waiting consumers get messages.
    opens: bool,
    /// The deliveries that end. Each may let a waiting consumer get another message.
    ended: Vec<u64>,
    /// The messages that become ready.
    readied: Vec<u64>,
}

pub(crate) struct ReadForecast<'a> {
    view: View<'a>,
    /// The shard time of the entry.
    time: u64,
    audience: Audience,
    groups: BTreeMap<GroupNumber, GroupChanges>,
    ids: Vec<u64>,
}

/// The IDs of messages, in any order and with repetitions.
pub(crate) struct ForecastReads {
    pub needed: Vec<u64>,
    /// The messages that later entries will probably deliver.
    pub later: Vec<u64>,
}

impl<'a> ReadForecast<'a> {
    pub(crate) fn new(view: View<'a>, time: u64, audience: Audience) -> Self {
        Self { view, time, audience, groups: BTreeMap::new(), ids: Vec::new() }
    }

    fn group(&mut self, group: GroupNumber) -> &mut GroupChanges {
        self.groups.entry(group).or_default()
    }

    fn find_group(&self, topic: &Bytes, group: Option<&Bytes>) -> Option<GroupNumber> {
        self.view.topics.find_group(topic, group).ok().flatten()
    }

    /// Adds the work that begins the entry (`Queues::expire`), which has `units` of `WorkBudget`.
    pub(crate) fn add_deadlines(&mut self, clock: i64, units: usize) {
        let View { deliveries, messages, throttles, tenants, topics, .. } = self.view;
        let time = self.time;
        let scheduled =
            deliveries.scheduled().range(..).take_while(|(at, _)| is_over(shard_time(*at, clock), time));
        let (count, lease_time) = (units.div_ceil(DUE_COST), self.view.downtime.lease_time(time));
        let delays = deliveries.delays().range(..).take_while(|(at, _)| is_over(*at, time));
        let leases = deliveries.lease_ends().range(..).take_while(|(at, _)| is_over(*at, lease_time));
        for &(_, key) in scheduled.chain(delays).take(count).chain(leases.take(count)) {
            if deliveries.get(key).is_some_and(|row| row.lease().is_some()) {
                self.add_failure(key);
            } else {
                self.group(key.group).readied.push(key.id);
            }
        }
        for id in messages.ttls().due(time).take(units.div_ceil(DUE_COST)) {
            let groups = messages.options(id).map_or(&[][..], |options| topics.groups_of(options.topic()));
            if groups.iter().any(|group| self.is_read_at_expiry(DeliveryKey { group: *group, id })) {
                self.ids.push(id);
            }
        }
        for group in throttles.due(time).take(units) {
            self.group(group).opens = true;
        }
        for topic in tenants.due_topics(time).take(units) {
            self.open_topic(topic);
        }
        self.add_deferred_work(units);
    }

    fn add_deferred_work(&mut self, units: usize) {
        let (topics, topic_work) = (self.view.topics, self.view.topic_work);
        if let Some(last) = self.view.disconnects.first() {
            let next = self.view.disconnects.progress(last).next;
            self.add_disconnect(ConnId { conn_number: next, ..last }..=last, units);
        }
        for group in topics.interrupted().filter(|group| !topics.group(*group).is_deleted) {
            self.group(group).opens = true;
            self.add_failed_messages(group, units);
        }
        if let Some((topic, pass)) = self.view.dead_letter_passes.first()
            && is_over(pass.deadline, self.time)
            && self.view.history.of_topic(topic).is_some()
        {
            let old =
                self.view.dead_letter_ends(topic, pass.next).take_while(|(_, end)| is_over(*end, self.time));
            let ids: Vec<u64> = old.map(|(id, _)| id).take(units).collect();
            self.ids.extend(within_bytes(&self.view, ids.into_iter(), FETCH_BYTES_MAX));
        }
        // A command gets what the earlier ones leave of the budget.
        match topic_work.commands_from(0).next().map(|(_, command)| (&command.stage, &command.topic)) {
            Some((Stage::Redriving(redrive), _)) => self.add_redrive(redrive.topic, redrive.next, units),
            Some((Stage::MovingFailed, topic)) => {
                for group in topics.number(topic).into_iter().flat_map(|topic| topics.groups_of(topic)) {
                    self.add_failed_messages(*group, units);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn add_command(&mut self, requester: &Requester, work: &Work) {
        match work {
            Work::Op(op) => {
                let needs_reply = matches!(op, Op::Multi(_)) || self.needs_reply(requester);
                for op in op.commands() {
                    self.add_op(op, needs_reply);
                }
            }
            Work::CloseConn(conn) | Work::AbortConn(conn) => {
                self.add_disconnect(*conn..=*conn, COMMAND_UNITS)
            }
            Work::HoldJobs(_) => {
                for group in self.view.deliveries.groups_with_begun_jobs(0).take(GROUPS_MAX) {
                    self.group(group).opens = true;
                }
            }
            Work::SetUnreached(_) => {
                for group in self.view.consumers.groups_with_unreached().take(GROUPS_MAX) {
                    self.add_request(Some(group), PREFETCH, self.audience == Audience::All);
                }
            }
            _ => {}
        }
    }

    /// See `Queues::fetch_ready`.
    fn needs_reply(&self, requester: &Requester) -> bool {
        requester.client.is_some() || self.audience.includes(requester)
    }

    fn add_op(&mut self, op: &Op, needs_reply: bool) {
        match op {
            Op::Fetch(op) => {
                self.add_request(self.find_group(&op.topic, op.group.as_ref()), op.count, needs_reply);
            }
            Op::Sub(op) => {
                let group = self.find_group(&op.topic, op.group.as_ref());
                self.add_request(group, op.prefetch, self.audience == Audience::All);
            }
            Op::Ack(op) => self.add_successes(&op.topic, op.group.as_ref(), &op.receipts),
            Op::Nack(op) => {
                if let Some(group) = self.find_group(&op.topic, op.group.as_ref()) {
                    self.ids.extend(op.dead.then_some(op.receipt.id));
                    self.add_failure(DeliveryKey { group, id: op.receipt.id });
                }
            }
            Op::AwaitEntries(op) => {
                if let Some(group) = self.find_group(&op.topic, None) {
                    self.group(group).ended.push(op.receipt.id);
                }
            }
            Op::Signal(op) | Op::AddToInbox(op) => {
                if let Ok(Some(JobKey { id, group })) = self.view.find_signalled_job(op) {
                    self.add_ready(DeliveryKey { group, id });
                }
            }
            Op::RemoveJobs(op) => self.add_named_jobs(op, JobAction::Remove),
            Op::RetryJobs(op) => self.add_named_jobs(op, JobAction::Retry),
            Op::Redrive(topic) => {
                if let Some(topic) = self.view.topics.number(topic) {
                    self.add_redrive(topic, 0, COMMAND_UNITS);
                }
            }
            Op::Resume(op) => self.open_named_topic(&op.topic),
            Op::QSet(op) => self.open_named_topic(&op.topic),
            Op::SetTenant(op) => self.open_named_topic(&op.topic),
            _ => {}
        }
    }

    fn add_request(&mut self, group: Option<GroupNumber>, count: u32, needs_bodies: bool) {
        if let Some(group) = group {
            let changes = self.group(group);
            changes.requested += count as usize;
            changes.needs_bodies |= needs_bodies;
        }
    }

    fn open_named_topic(&mut self, name: &Bytes) {
        if let Some(topic) = self.view.topics.number(name) {
            self.open_topic(topic);
        }
    }

    fn open_topic(&mut self, topic: TopicNumber) {
        for group in self.view.topics.groups_of(topic) {
            self.group(*group).opens = true;
        }
    }

    fn add_ready(&mut self, key: DeliveryKey) {
        let DeliveryKey { group, id } = key;
        if self.view.deliveries.contains(key) {
            self.group(group).readied.push(id);
        }
    }

    /// See `View::new_event`.
    fn is_read_for_event(&self, DeliveryKey { group, id }: DeliveryKey) -> bool {
        self.view.history_of_group(group).is_some()
            && self
                .view
                .messages
                .payload_bytes(id)
                .is_some_and(|bytes| bytes as usize <= EVENT_MESSAGE_BYTES_MAX)
    }

    fn is_read_at_expiry(&self, key: DeliveryKey) -> bool {
        self.is_read_for_event(key) || self.view.on_expiry(key) == OnExpiry::Dead
    }

    fn add_successes(&mut self, topic: &Bytes, group: Option<&Bytes>, receipts: &[Receipt]) {
        let Some(group) = self.find_group(topic, group) else { return };
        self.group(group).ended.extend(receipts.iter().map(|receipt| receipt.id));
        for key in receipts.iter().map(|receipt| DeliveryKey { group, id: receipt.id }) {
            if self.is_read_for_event(key) {
                self.ids.push(key.id);
            }
            let parent = self.view.steps.job(job_key(key)).and_then(|job| job.parent.as_ref());
            if let Some(JobKey { id, group }) = parent.and_then(|parent| self.view.find_parent(parent)) {
                self.add_ready(DeliveryKey { group, id });
            }
        }
    }

    /// See `Queues::return_message`.
    fn add_failure(&mut self, key: DeliveryKey) {
        let DeliveryKey { group, id } = key;
        let view = &self.view;
        let Some(row) = view.deliveries.get(key) else { return };
        if view.has_failed(key, row.failures + 1)
            || view.is_last_crash(key)
            || view.is_expired(key, self.time)
            || view.messages.origin(id).is_some()
        {
            self.ids.push(id);
        }
        self.group(group).ended.push(id);
        self.group(group).readied.push(id);
    }

    fn add_disconnect(&mut self, conns: RangeInclusive<ConnId>, units: usize) {
        for key in self.view.deliveries.leased_to_any(conns).take(units) {
            self.add_failure(key);
        }
    }

    fn add_failed_messages(&mut self, group: GroupNumber, units: usize) {
        let failed = self.view.deliveries.of(group).failed(self.view.topics.max_deliver(group));
        self.ids.extend(failed.map(|(_, id)| id).take(units));
    }

    fn add_redrive(&mut self, topic: TopicNumber, from: u64, units: usize) {
        if self.view.topics.contains(topic) {
            let backlog = self.view.messages.backlog(topic);
            let ids = backlog.main().range(from.max(backlog.last_purged() + 1)..).copied().take(units);
            self.ids.extend(within_bytes(&self.view, ids, LOOK_AHEAD_BYTES * 4));
        }
    }

    fn add_named_jobs(&mut self, op: &JobIds, action: JobAction) {
        let mut messages = self.view.check_jobs(op).unwrap_or_default();
        messages.append(&mut self.view.descendants(op, action).messages);
        let is_read = |topic| action == JobAction::Retry || self.view.history.of_topic(topic).is_some();
        let ids = messages.into_iter().filter(|message| is_read(message.topic)).map(|message| message.id);
        let ids: Vec<u64> = within_bytes(&self.view, ids, FETCH_BYTES_MAX).collect();
        self.ids.extend(ids);
    }

    pub(crate) fn finish(mut self) -> ForecastReads {
        let mut reads = ForecastReads { needed: core::mem::take(&mut self.ids), later: Vec::new() };
        for (&group, changes) in &self.groups {
            if self.view.topics.try_group(group).is_some_and(|row| !row.is_deleted) {
                self.add_deliveries(group, changes, &mut reads);
            }
        }
        reads
    }

    /// The number of messages that the waiting consumers of a group can take, up to `max`, and
    /// whether this replica needs the bodies for one of them.
    fn waiting_capacity(&self, group: GroupNumber, max: usize) -> (usize, bool) {
        let (waiters, subscriptions) = (self.view.consumers.waiters(), self.view.consumers.subscriptions());
        let fetches = waiters.reached(group).map(|position| waiters.get(position));
        let fetches = fetches.map(|waiter| (waiter.count, self.needs_reply(&waiter.requester)));
        let pushes = subscriptions.credits(group).map(|credit| (credit, self.audience == Audience::All));
        let (mut capacity, mut needs_bodies) = (0, false);
        for (count, needs) in fetches.chain(pushes) {
            if capacity >= max {
                break;
            }
            capacity += count as usize;
            needs_bodies |= needs;
        }
        (capacity.min(max), needs_bodies)
    }

    /// No waiting consumer could take a message before the entry. So it delivers to them only what
    /// it makes possible.
    fn add_deliveries(&self, group: GroupNumber, changes: &GroupChanges, reads: &mut ForecastReads) {
        let view = &self.view;
        let (mut count, mut needs_bodies) = (changes.requested, changes.needs_bodies);
        if view.consumers.count(group) > 0 {
            let freed = changes.ended.len();
            let max = if changes.opens { SERVED_MAX } else { freed + changes.readied.len() };
            let (capacity, waiter_needs_bodies) = self.waiting_capacity(group, max);
            count += if changes.opens { capacity + freed } else { freed };
            needs_bodies |= waiter_needs_bodies
                || (self.audience == Audience::All && view.consumers.subscriptions().count(group) > 0);
        }
        if needs_bodies {
            let successors =
                changes.ended.iter().filter_map(|id| view.key_successor(DeliveryKey { group, id: *id }));
            let ids = changes.readied.iter().copied().chain(successors);
            let ids = ids.chain(view.next_of_tenants(group, &changes.ended));
            let begun = view.job_hold.get().map(|_| view.deliveries.of(group).ready_begun(count));
            let ids = ids.chain(begun.into_iter().flatten().map(|(_, id)| id));
            reads.needed.extend(within_bytes(view, ids, FETCH_BYTES_MAX));
        }
        let has_expired = view.messages.ttls().due(self.time).next().is_some();
        if count == 0 || !(needs_bodies || has_expired) || view.throttles.is_paused(group) && !changes.opens {
            return;
        }
        let mut upcoming = view.upcoming(group).map(|(id, _)| id);
        let mut skipped = Vec::new();
        let unexpired = upcoming.by_ref().take(count + SERVED_MAX).filter(|id| {
            let is_expired = has_expired && view.is_expired(DeliveryKey { group, id: *id }, self.time);
            skipped.extend(
                (is_expired && self.is_read_at_expiry(DeliveryKey { group, id: *id })).then_some(*id),
            );
            !is_expired
        });
        let delivered: Vec<u64> = within_bytes(view, unexpired.take(count), FETCH_BYTES_MAX).collect();
        reads.needed.extend(within_bytes(view, skipped.into_iter(), FETCH_BYTES_MAX));
        if needs_bodies && delivered.iter().any(|id| view.messages.store().is_cold(*id)) {
            reads.later.extend(within_bytes(view, upcoming.take(LOOK_AHEAD_MESSAGES), LOOK_AHEAD_BYTES));
        }
        reads.needed.extend(delivered.into_iter().filter(|_| needs_bodies));
    }
}

/// Ends `ids` after the message with which they have `max_bytes`.
fn within_bytes(
    view: &View<'_>,
    ids: impl Iterator<Item = u64>,
    max_bytes: usize,
) -> impl Iterator<Item = u64> {
    let mut bytes = 0;
    ids.take_while(move |id| {
        let has_room = bytes < max_bytes;
        bytes += view.messages.payload_bytes(*id).unwrap_or(0) as usize;
        has_room
    })
}

impl<'a> View<'a> {
    fn upcoming(&self, group: GroupNumber) -> Upcoming<'a> {
        let main = self.messages.backlog(self.topics.topic_of(group)).main();
        self.deliveries.upcoming(group, main.range(self.topics.cursor(group) + 1..).copied())
    }

    /// The next message with the same KEY.
    fn key_successor(&self, key: DeliveryKey) -> Option<u64> {
        let DeliveryKey { group, id } = key;
        let row = self.deliveries.get(key)?;
        self.deliveries.of(group).next_with_key(row.tenant.as_ref(), row.key.as_ref()?, id + 1)
    }

    /// A tenant whose deliveries end has fewer leases then, so it is probably served next.
    fn next_of_tenants(&self, group: GroupNumber, ended: &[u64]) -> Vec<u64> {
        let mut counts: BTreeMap<&Tenant, usize> = BTreeMap::new();
        if self.deliveries.of(group).has_tenants() {
            for tenant in ended
                .iter()
                .filter_map(|id| self.deliveries.get(DeliveryKey { group, id: *id })?.tenant.as_ref())
            {
                *counts.entry(tenant).or_default() += 1;
            }
        }
        let next = |(tenant, count)| self.deliveries.upcoming_of_tenant(group, tenant).take(count);
        counts.into_iter().flat_map(next).map(|(id, _)| id).collect()
    }
}
