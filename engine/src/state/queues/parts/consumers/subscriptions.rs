//! The subscriptions, and which of them may get another message.
//!
//! A subscription gets no message while one of these holds:
//! - It has PREFETCH unsettled messages.
//! - Its connection is *full*: the unsettled messages of all its subscriptions have
//!   `FETCH_BYTES_MAX` bytes. So it cannot reach `PUSHES_MAX`, at which a client is disconnected.
//! - It is *suspended*: a lease has ended without an answer. The client may have stopped, so it
//!   must first answer all such deliveries.
//! - The leader does not reach its node.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::FETCH_BYTES_MAX;
use quorate_protocol::op::Receipt;
use quorate_protocol::wire::{Added, Malformed, Wire};

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::types::{GroupNumber, Label};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

pub(crate) type SubscriptionKey = (GroupNumber, ConnId);
/// A delivery whose lease has ended without an answer: the subscription, the message ID, and the
/// attempt.
pub(crate) type UnansweredKey = (SubscriptionKey, (u64, u32));

/// A subscription. The key of this row is (group, connection).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subscription {
    /// PREFETCH: the maximum number of messages that the client has received but not acknowledged.
    pub prefetch: u32,
    /// The option FULL.
    pub full: Added<()>,
    /// The lease of each message in milliseconds; `None` stands for the lease in the topic's
    /// settings.
    pub lease: Option<u64>,
    /// The option WORKER.
    pub worker: Option<Label>,
    /// The option ISOLATE.
    pub isolates: bool,
    /// The log position at which the subscription got its last message, as a number. It shows which
    /// subscription has waited longest.
    pub last_served: u64,
}

impl Wire for Subscription {
    fn put(&self, out: &mut Vec<u8>) {
        (self.prefetch, self.full).put(out);
        // Without these options, this byte is the one with which the `Option` of the lease begins.
        [self.lease.is_some(), self.worker.is_some(), self.isolates].put(out);
        if let Some(lease) = self.lease {
            lease.put(out);
        }
        if let Some(worker) = &self.worker {
            worker.put(out);
        }
        self.last_served.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (prefetch, full) = Wire::take(input)?;
        let [has_lease, has_worker, isolates] = <[bool; 3]>::take(input)?;
        let lease = has_lease.then(|| Wire::take(input)).transpose()?;
        let worker = has_worker.then(|| Wire::take(input)).transpose()?;
        Ok(Self { prefetch, full, lease, worker, isolates, last_served: Wire::take(input)? })
    }
}

/// The removal of this many unanswered deliveries costs as much as the release of one message.
const FORGOTTEN_AT_ONCE: usize = 8;
/// (group, message ID, attempt, connection)
type UnansweredByMessage = BTreeSet<(GroupNumber, u64, u32, ConnId)>;

/// The subscription with the lowest rank is served first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub unsettled: u32,
    pub last_served: u64,
    pub conn: ConnId,
}

#[derive(PartialEq)]
struct Credit {
    prefetch: u32,
    rank: Rank,
    unanswered: usize,
    is_unreached: bool,
}

impl Credit {
    fn rank_if_any(&self) -> Option<Rank> {
        (self.rank.unsettled < self.prefetch && self.unanswered == 0 && !self.is_unreached)
            .then_some(self.rank)
    }
}

#[derive(Default, PartialEq)]
struct Subscribers {
    credits: BTreeMap<ConnId, Credit>,
    /// Those with credit. Full connections stay here: one with a backlog is full after each
    /// delivery and not full after each ACK, and may have a thousand subscriptions. There are few
    /// of them, because each has 16 MiB of messages.
    ranks: BTreeSet<Rank>,
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Subscriptions {
        replicated {
            rows: Table<SubscriptionKey, Subscription> = Table::new(TableId::Subscriptions),
            /// The set of deliveries whose lease has ended without an answer. The values are 0. A
            /// subscription can have thousands, so those of a deleted group are removed in slices.
            unanswered: Table<UnansweredKey, u8> = Table::new(TableId::Unanswered),
        }
        local {
            by_group: BTreeMap<GroupNumber, Subscribers>,
            by_conn: BTreeSet<(ConnId, GroupNumber)>,
            unanswered_by_message: UnansweredByMessage,
            /// Former values of `unanswered_by_message` whose memory is not freed yet.
            dropped: Vec<UnansweredByMessage>,
            /// The numbers of unsettled pushed messages. They stay after UNSUB, because they count
            /// again after the next SUB.
            unsettled: BTreeMap<SubscriptionKey, u32>,
            unsettled_bytes: BTreeMap<ConnId, usize>,
            /// Connections that are not full any more. `next_resumed` must still examine their
            /// subscriptions to groups with a lower number than the one stored here.
            resumed: Vec<(ConnId, GroupNumber)>,
        }
    }
}

impl Subscriptions {
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn contains(&self, key: SubscriptionKey) -> bool {
        self.rows.contains(&key)
    }

    pub(super) fn worker(&self, key: SubscriptionKey) -> Option<&Label> {
        self.rows.get(&key)?.worker.as_ref()
    }

    pub(crate) fn count(&self, group: GroupNumber) -> usize {
        self.by_group.get(&group).map_or(0, |group| group.credits.len())
    }

    pub(crate) fn first_of_group(&self, group: GroupNumber) -> Option<ConnId> {
        self.of_group(group).next()
    }

    pub(crate) fn of_group(&self, group: GroupNumber) -> impl Iterator<Item = ConnId> {
        self.by_group.get(&group).into_iter().flat_map(|group| group.credits.keys().copied())
    }

    pub(crate) fn first_of_conns(&self, conns: RangeInclusive<ConnId>) -> Option<(ConnId, GroupNumber)> {
        self.by_conn.range((*conns.start(), 0)..=(*conns.end(), GroupNumber::MAX)).next().copied()
    }

    /// The subscriptions that may get a message of a group, in the order of their turns.
    pub(crate) fn with_credit(&self, group: GroupNumber) -> impl Iterator<Item = Rank> {
        let ranks = self.by_group.get(&group).into_iter().flat_map(|group| &group.ranks);
        ranks.filter(|rank| !self.is_full(rank.conn)).copied()
    }

    /// How many more messages each subscription of `with_credit` may get.
    pub(crate) fn credits(&self, group: GroupNumber) -> impl Iterator<Item = u32> {
        self.with_credit(group)
            .filter_map(move |rank| Some(self.rows.get(&(group, rank.conn))?.prefetch - rank.unsettled))
    }

    pub(crate) fn groups_of(&self, conn: ConnId) -> impl Iterator<Item = GroupNumber> {
        self.by_conn.range((conn, 0)..=(conn, GroupNumber::MAX)).map(|(_, group)| *group)
    }

    pub(super) fn insert(
        &mut self,
        key @ (group, conn): SubscriptionKey,
        row: Subscription,
        is_unreached: bool,
    ) {
        let unsettled = self.unsettled.get(&key).copied().unwrap_or(0);
        let rank = Rank { unsettled, last_served: row.last_served, conn };
        let credit = Credit { prefetch: row.prefetch, rank, unanswered: 0, is_unreached };
        let subscribers = self.by_group.entry(group).or_default();
        subscribers.ranks.extend(credit.rank_if_any());
        subscribers.credits.insert(conn, credit);
        self.by_conn.insert((conn, group));
        self.rows.insert(key, row);
    }

    /// Changes a subscription, and returns its new row.
    pub(super) fn change(
        &mut self,
        key: SubscriptionKey,
        change: impl FnOnce(&mut Subscription),
    ) -> Subscription {
        let row = self.rows.change(&key, |row| {
            change(row);
            row.clone()
        });
        let row = row.expect("the caller has seen it");
        self.change_credit(key, |credit| {
            credit.prefetch = row.prefetch;
            credit.rank.last_served = row.last_served;
        });
        row
    }

    /// Removes a subscription, but not its unanswered deliveries (`forget_unanswered`).
    pub(super) fn remove(&mut self, key @ (group, conn): SubscriptionKey) -> Option<Subscription> {
        let row = self.rows.remove(&key)?;
        let subscribers = self.by_group.get_mut(&group).expect("every row is indexed");
        let credit = subscribers.credits.remove(&conn).expect("every row is indexed");
        subscribers.ranks.remove(&credit.rank);
        if subscribers.credits.is_empty() {
            self.by_group.remove(&group);
        }
        self.by_conn.remove(&(conn, group));
        Some(row)
    }

    pub(super) fn remove_all(&mut self) {
        while let Some((&key, _)) = self.rows.first() {
            self.remove(key);
        }
    }

    fn change_credit(&mut self, (group, conn): SubscriptionKey, change: impl FnOnce(&mut Credit)) {
        let Some(Subscribers { credits, ranks }) = self.by_group.get_mut(&group) else { return };
        let Some(credit) = credits.get_mut(&conn) else { return };
        ranks.remove(&credit.rank);
        change(credit);
        ranks.extend(credit.rank_if_any());
    }

    /// Marks the subscriptions of these connections, and adds their groups to `groups`.
    pub(super) fn set_unreached(
        &mut self,
        conns: &RangeInclusive<ConnId>,
        is_unreached: bool,
        groups: &mut BTreeSet<GroupNumber>,
    ) {
        let of_conns = self.by_conn.range((*conns.start(), 0)..=(*conns.end(), GroupNumber::MAX));
        for (conn, group) in of_conns.copied().collect::<Vec<_>>() {
            self.change_credit((group, conn), |credit| credit.is_unreached = is_unreached);
            groups.insert(group);
        }
    }

    /// Counts a pushed message until `end_push`.
    pub(super) fn begin_push(&mut self, key: SubscriptionKey, payload_bytes: u32) {
        *self.unsettled.entry(key).or_default() += 1;
        if payload_bytes > 0 {
            *self.unsettled_bytes.entry(key.1).or_default() += payload_bytes as usize;
        }
        self.change_credit(key, |credit| credit.rank.unsettled += 1);
    }

    pub(super) fn end_push(&mut self, key @ (_, conn): SubscriptionKey, payload_bytes: u32) {
        let was_full = self.is_full(conn);
        subtract(&mut self.unsettled, key, 1);
        subtract(&mut self.unsettled_bytes, conn, payload_bytes as usize);
        self.change_credit(key, |credit| credit.rank.unsettled -= 1);
        if was_full && !self.is_full(conn) {
            self.resumed.push((conn, GroupNumber::MAX));
        }
    }

    fn is_full(&self, conn: ConnId) -> bool {
        self.unsettled_bytes.get(&conn).is_some_and(|&bytes| bytes >= FETCH_BYTES_MAX)
    }

    /// The next group with a ready message for a connection that was full. Stops when the
    /// connection is full again, which is usually the case after one delivery.
    pub(super) fn next_resumed(&mut self, has_ready: impl Fn(GroupNumber) -> bool) -> Option<GroupNumber> {
        while let Some((conn, before)) = self.resumed.pop() {
            let mut subscribed = self.by_conn.range((conn, 0)..(conn, before)).rev();
            if !self.is_full(conn)
                && let Some(&(_, group)) = subscribed.find(|(_, group)| has_ready(*group))
            {
                self.resumed.push((conn, group));
                return Some(group);
            }
        }
        None
    }

    /// Suspends a subscription until this delivery is answered.
    pub(super) fn add_unanswered(&mut self, key @ ((group, conn), (id, attempt)): UnansweredKey) {
        self.unanswered.insert(key, 0);
        self.unanswered_by_message.insert((group, id, attempt, conn));
        self.change_credit(key.0, |credit| credit.unanswered += 1);
    }

    fn remove_unanswered(&mut self, key @ ((group, conn), (id, attempt)): UnansweredKey) {
        self.unanswered.remove(&key);
        self.unanswered_by_message.remove(&(group, id, attempt, conn));
        self.change_credit(key.0, |credit| credit.unanswered -= 1);
    }

    pub(crate) fn unanswered_of(
        &self,
        key: SubscriptionKey,
    ) -> impl DoubleEndedIterator<Item = UnansweredKey> {
        self.unanswered.range((key, (0, 0))..=(key, (u64::MAX, u32::MAX))).map(|(key, _)| *key)
    }

    /// The first connection that has not answered a delivery of the group in time.
    pub(crate) fn first_suspended(&self, group: GroupNumber) -> Option<ConnId> {
        let (((other, conn), _), _) = self.unanswered.range(((group, ConnId::default()), (0, 0))..).next()?;
        (*other == group).then_some(*conn)
    }

    /// Notes a late answer, and returns the number of deliveries that it answers. With
    /// `id@attempt`, it counts on any connection. With the message ID alone, `conn` must have
    /// received the delivery.
    pub(super) fn note_answer(&mut self, (group, conn): SubscriptionKey, receipt: &Receipt) -> usize {
        if self.unanswered.is_empty() {
            return 0;
        }
        let first = (group, receipt.id, receipt.attempt.unwrap_or(0), ConnId::default());
        let answered: Vec<UnansweredKey> = self
            .unanswered_by_message
            .range(first..)
            .take_while(|(other, id, ..)| (*other, *id) == (group, receipt.id))
            .filter(|(.., attempt, by)| receipt.attempt.map_or(*by == conn, |named| named == *attempt))
            .map(|&(group, id, attempt, by)| ((group, by), (id, attempt)))
            .collect();
        for key in &answered {
            self.remove_unanswered(*key);
        }
        answered.len()
    }

    /// Removes some unanswered deliveries of a subscription that ends. Returns true if more are
    /// left.
    pub(super) fn forget_unanswered(&mut self, key: SubscriptionKey) -> bool {
        let keys: Vec<UnansweredKey> = self.unanswered_of(key).take(FORGOTTEN_AT_ONCE + 1).collect();
        for key in keys.iter().take(FORGOTTEN_AT_ONCE) {
            self.remove_unanswered(*key);
        }
        keys.len() > FORGOTTEN_AT_ONCE
    }

    /// Removes all unanswered deliveries. Returns the groups that had a suspended subscription.
    pub(super) fn forget_all_unanswered(&mut self) -> Vec<GroupNumber> {
        self.unanswered.remove_all();
        self.dropped.push(core::mem::take(&mut self.unanswered_by_message));
        let mut groups = Vec::new();
        for (group, Subscribers { credits, ranks }) in &mut self.by_group {
            for credit in credits.values_mut().filter(|credit| credit.unanswered > 0) {
                credit.unanswered = 0;
                ranks.extend(credit.rank_if_any());
                groups.push(*group);
            }
        }
        groups.dedup();
        groups
    }

    pub(super) fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.unanswered.take_deferred_drops(deferred, |_, _| 0);
        for index in self.dropped.drain(..) {
            discard(index, deferred);
        }
    }

    pub(super) fn discard_index(self, deferred: &mut DeferredDrop) {
        let ranks =
            |group: Subscribers| group.credits.into_values().map(|credit| credit.rank).chain(group.ranks);
        discard(self.by_group.into_values().flat_map(ranks), deferred);
        discard(self.by_conn, deferred);
        discard(self.unanswered_by_message, deferred);
        discard(self.unsettled, deferred);
        discard(self.unsettled_bytes, deferred);
    }
}

/// Lowers a sum, and removes it at 0.
fn subtract<K: Ord, N: Default + PartialEq + core::ops::SubAssign>(sums: &mut BTreeMap<K, N>, key: K, n: N) {
    let Some(sum) = sums.get_mut(&key) else { return };
    *sum -= n;
    if *sum == N::default() {
        sums.remove(&key);
    }
}
