//! The order in which a consumer group receives the ready messages of one tenant, or of none.
//!
//! These messages are in subqueues: one for each key, and one for each priority of the
//! messages without a key. Within a subqueue, the lowest ID comes first, so a message that was
//! returned keeps its position. The subqueue that has waited longest is served next. So a key with
//! a million messages does not delay a key with three. But a subqueue whose next message has a
//! higher priority always comes first.
//!
//! Most messages have neither a key nor a priority. They are in the *main subqueue*. The topic
//! knows their IDs (`Backlog::main`), and each group only remembers up to which ID it has received
//! them (`Group::cursor`). So this file stores only those that were returned or delayed.
//!
//! Invariants:
//! - Consumers process at most KEYLIMIT messages of a key at a time. A message that waits for its
//!   next attempt counts too, so that later messages of the key do not overtake it.
//! - Between two calls, each subqueue that fits into a `Single` is stored as one.
//! - All data here is computed from replicated rows. So every replica chooses the same message.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;
use quorate_protocol::limits::PRIORITY;

use super::rows::{Delivery, ServedAt};
use super::upcoming::{Lane, Upcoming, in_turns};
use crate::collections::deque_map::DequeSet;
use crate::state::queues::types::{MessageKey, Order, Subqueue};

/// The subqueue with the lowest rank is served next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The priority of the next message.
    priority: Reverse<u8>,
    /// With `number`, the `ServedAt` of the last delivery, or of the PUB of the next message if
    /// that was later. So the time in which a subqueue was empty does not count. No two subqueues
    /// have the same pair.
    waits_since: u64,
    number: u32,
    /// The ID of the next message.
    id: u64,
}

impl Rank {
    fn new((id, priority): (u64, u8), last_served: ServedAt) -> Self {
        let ServedAt { at, number } = last_served.max(ServedAt { at: id, number: 0 });
        Self { priority: Reverse(priority), waits_since: at, number, id }
    }
}

/// The short form of `SubqueueIds`, for a key that has one message and was not served yet. A
/// backlog may have millions of such keys.
#[derive(Clone, Copy, PartialEq)]
struct Single {
    id: u64,
    priority: u8,
    is_ready: bool,
}

impl Single {
    fn of(messages: &SubqueueIds) -> Option<Self> {
        let SubqueueIds { ready, delayed, priorities, leased, last_served, .. } = messages;
        if ready.len() + delayed.len() > 1 || !leased.is_empty() || *last_served != ServedAt::default() {
            return None;
        }
        let id = *ready.first().or(delayed.first())?;
        Some(Self {
            id,
            priority: priorities.get(&id).copied().unwrap_or(PRIORITY),
            is_ready: !ready.is_empty(),
        })
    }

    fn expand(self) -> SubqueueIds {
        let Self { id, priority, is_ready } = self;
        let mut messages = SubqueueIds::default();
        messages.priorities.extend((priority != PRIORITY).then_some((id, priority)));
        if is_ready {
            messages.ready.insert(id);
            messages.rank = Some(Rank::new((id, priority), ServedAt::default()));
        } else {
            messages.delayed.insert(id);
        }
        messages
    }
}

/// The messages of a subqueue.
#[derive(Default, PartialEq)]
struct SubqueueIds {
    ready: BTreeSet<u64>,
    delayed: BTreeSet<u64>,
    /// The priorities of the messages with a key, unless they are the default.
    priorities: BTreeMap<u64, u8>,
    /// A subqueue with leased messages stays and keeps `last_served`, because they may return.
    leased: BTreeSet<u64>,
    last_served: ServedAt,
    rank: Option<Rank>,
}

impl SubqueueIds {
    /// Returns `first` with its priority, unless the order or the limit of its key holds it back.
    /// Of `first` and `other`, one is the first ready suspect, and one the first ordinary message.
    fn next(
        &self,
        subqueue: &Subqueue,
        key_limit: u32,
        first: Option<u64>,
        other: Option<u64>,
    ) -> Option<(u64, u8)> {
        let id = first?;
        match subqueue {
            Subqueue::Plain(priority) => Some((id, *priority)),
            Subqueue::Keyed(_) => {
                let limit = key_limit as usize;
                let before = self.delayed.range(..id).take(limit).count();
                let is_free = self.leased.len() + before < limit && other.is_none_or(|other| id < other);
                is_free.then(|| (id, self.priorities.get(&id).copied().unwrap_or(PRIORITY)))
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.delayed.is_empty() && self.leased.is_empty()
    }
}

/// The ready suspects of a subqueue. They have a rank of their own, because not every consumer
/// accepts them. In `SubqueueIds`, they count as delayed.
#[derive(Default, PartialEq)]
struct Suspects {
    ids: BTreeSet<u64>,
    rank: Option<Rank>,
}

/// The messages that a connection may get now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Accepts {
    All,
    NoSuspects,
    Nothing,
}

fn set_rank(ranks: &mut DequeSet<Rank>, stored: &mut Option<Rank>, rank: Option<Rank>) {
    if *stored != rank {
        if let Some(old) = stored {
            ranks.remove(old);
        }
        if let Some(new) = rank {
            ranks.insert(new);
        }
        *stored = rank;
    }
}

/// How the caller must change the row that says when a subqueue was last served.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum RowChange {
    None,
    Store(ServedAt),
    /// The subqueue has no messages any more.
    Remove,
}

/// The subqueues of a group.
#[derive(Default, PartialEq)]
pub(super) struct FairQueue {
    main: BTreeSet<u64>,
    main_last_served: ServedAt,
    singles: BTreeMap<Subqueue, Single>,
    others: BTreeMap<Subqueue, Box<SubqueueIds>>,
    ranks: DequeSet<Rank>,
    suspects: BTreeMap<Subqueue, Suspects>,
    suspect_ranks: DequeSet<Rank>,
    ready: usize,
    key_limit: u32,
}

impl FairQueue {
    pub(super) fn new(key_limit: u32) -> Self {
        Self { key_limit, ..Self::default() }
    }

    /// The number of the maps of subqueues that are in use. Even one entry takes a whole tree node.
    pub(super) fn used_maps(&self) -> usize {
        usize::from(!self.singles.is_empty())
            + usize::from(!self.others.is_empty())
            + usize::from(!self.suspects.is_empty())
    }

    pub(super) fn key_limit(&self) -> u32 {
        self.key_limit
    }

    /// The ID and the priority of the next message, or `None` if none can be delivered now. `new`
    /// is the next message of the main subqueue that the group has never received.
    #[inline]
    pub(super) fn offer(&self, new: Option<u64>, accepts: Accepts) -> Option<(u64, u8)> {
        let main = self.main.first().copied().into_iter().chain(new).min();
        let with_suspects = match accepts {
            Accepts::Nothing => return None,
            Accepts::NoSuspects => false,
            Accepts::All => !self.suspects.is_empty(),
        };
        if self.ranks.is_empty() && !with_suspects {
            return main.map(|id| (id, PRIORITY));
        }
        let main =
            main.into_iter().chain(self.first_suspect(&Subqueue::MAIN).filter(|_| with_suspects)).min();
        let main = main.map(|id| Rank::new((id, PRIORITY), self.main_last_served));
        let suspect = self.suspect_ranks.first().filter(|_| with_suspects);
        main.iter().chain(self.ranks.first()).chain(suspect).min().map(|rank| (rank.id, rank.priority.0))
    }

    /// Like `offer`, for `Deliveries::upcoming`. It leaves out suspects, which are delivered one at
    /// a time.
    pub(super) fn upcoming<'a>(
        &'a self,
        new: impl Iterator<Item = u64> + 'a,
        row_of: impl Fn(u64) -> Option<&'a Delivery> + 'a,
    ) -> Upcoming<'a> {
        let (mut returned, mut new) = (self.main.iter().copied().peekable(), new.peekable());
        let main = core::iter::from_fn(move || {
            returned.next_if(|id| new.peek().is_none_or(|new| id < new)).or_else(|| new.next())
        });
        let main: Upcoming<'a> = Box::new(main.map(|id| (id, PRIORITY)));
        if self.ranks.is_empty() {
            return main;
        }
        let others = self.ranks.range(..).filter_map(move |rank| {
            let subqueue = row_of(rank.id)?.order().subqueue();
            let ids = self.others.get(&subqueue);
            let count = match subqueue {
                Subqueue::Plain(_) => usize::MAX,
                Subqueue::Keyed(_) => {
                    (self.key_limit as usize).saturating_sub(ids.map_or(0, |ids| ids.leased.len()))
                }
            };
            let later = ids.into_iter().flat_map(|ids| ids.ready.range(rank.id + 1..).copied());
            let messages = [rank.id].into_iter().chain(later).map(|id| (id, rank.priority.0));
            Some(Lane { served: 0, messages: Box::new(messages.take(count)) })
        });
        in_turns(Lane { served: 0, messages: main }, others)
    }

    /// The lowest ID from `from` on of a message with this key, in any state.
    pub(super) fn next_with_key(&self, key: &MessageKey, from: u64) -> Option<u64> {
        let subqueue = Subqueue::Keyed(key.clone());
        let single = self.singles.get(&subqueue).map(|single| single.id).filter(|id| *id >= from);
        let sets =
            self.others.get(&subqueue).into_iter().flat_map(|ids| [&ids.ready, &ids.delayed, &ids.leased]);
        sets.filter_map(|ids| ids.range(from..).next().copied()).chain(single).min()
    }

    /// Returns true if other messages with its key must be settled before a ready one can be
    /// delivered.
    pub(super) fn waits_for_key(&self, id: u64, key: &MessageKey) -> bool {
        let limit = self.key_limit as usize;
        self.others.get(&Subqueue::Keyed(key.clone())).is_some_and(|messages| {
            let before = messages.ready.range(..id).chain(messages.delayed.range(..id));
            messages.leased.len() + before.take(limit).count() >= limit
        })
    }

    /// Returns a subqueue in its long form, and creates it if necessary. `update_rank` must follow.
    fn open(&mut self, subqueue: &Subqueue) -> &mut SubqueueIds {
        let expand = || Box::new(self.singles.remove(subqueue).map(Single::expand).unwrap_or_default());
        self.others.entry(subqueue.clone()).or_insert_with(expand)
    }

    fn first_suspect(&self, subqueue: &Subqueue) -> Option<u64> {
        self.suspects.get(subqueue)?.ids.first().copied()
    }

    pub(super) fn add_suspect(&mut self, id: u64, order: &Order) {
        self.ready += 1;
        self.suspects.entry(order.subqueue()).or_default().ids.insert(id);
        self.add_delayed(id, order);
    }

    /// Returns true if the message was a ready suspect.
    fn remove_suspect(&mut self, id: u64, subqueue: &Subqueue) -> bool {
        let Some(suspects) = self.suspects.get_mut(subqueue) else { return false };
        let was_suspect = suspects.ids.remove(&id);
        if suspects.ids.is_empty() {
            set_rank(&mut self.suspect_ranks, &mut suspects.rank, None);
            self.suspects.remove(subqueue);
        }
        was_suspect
    }

    pub(super) fn ready(&self) -> usize {
        self.ready
    }

    /// Returns true if there is no other subqueue and no suspect, and no delivery was noted.
    pub(super) fn has_only_main(&self) -> bool {
        self.singles.is_empty()
            && self.others.is_empty()
            && self.suspects.is_empty()
            && self.main_last_served == ServedAt::default()
    }

    pub(super) fn add_ready(&mut self, id: u64, order: &Order) {
        if order.subqueue() == Subqueue::MAIN {
            return self.add_ready_to_main(id);
        }
        self.ready += 1;
        self.add_to_other(id, order, |messages| &mut messages.ready);
    }

    pub(super) fn add_ready_to_main(&mut self, id: u64) {
        self.ready += 1;
        self.main.insert(id);
    }

    /// In the main subqueue, a delayed message affects no other one, so it is not stored.
    pub(super) fn add_delayed(&mut self, id: u64, order: &Order) {
        if order.subqueue() != Subqueue::MAIN {
            self.add_to_other(id, order, |messages| &mut messages.delayed);
        }
    }

    fn add_to_other(&mut self, id: u64, order: &Order, set: fn(&mut SubqueueIds) -> &mut BTreeSet<u64>) {
        let subqueue = order.subqueue();
        let messages = self.open(&subqueue);
        set(messages).insert(id);
        if order.key.is_some() && order.priority != PRIORITY {
            messages.priorities.insert(id, order.priority);
        }
        self.update_rank(&subqueue);
    }

    /// Removes a ready or delayed message.
    pub(super) fn remove(&mut self, id: u64, order: &Order) -> RowChange {
        let subqueue = order.subqueue();
        self.take_out(id, &subqueue);
        self.update_rank(&subqueue)
    }

    fn take_out(&mut self, id: u64, subqueue: &Subqueue) {
        let was_suspect = self.remove_suspect(id, subqueue);
        let was_ready = if *subqueue == Subqueue::MAIN {
            self.main.remove(&id)
        } else {
            let messages = self.open(subqueue);
            messages.priorities.remove(&id);
            let (was_ready, was_delayed) = (messages.ready.remove(&id), messages.delayed.remove(&id));
            assert!(was_ready || was_delayed, "the message is in its subqueue");
            was_ready
        };
        self.ready -= usize::from(was_ready || was_suspect);
    }

    /// Removes the message that `offer` has returned, after `begin_lease`.
    pub(super) fn serve(&mut self, id: u64, order: &Order, served_at: ServedAt) -> RowChange {
        let subqueue = order.subqueue();
        self.take_out(id, &subqueue);
        if subqueue == Subqueue::MAIN && self.others.is_empty() && self.singles.is_empty() {
            return RowChange::None;
        }
        self.set_last_served(&subqueue, served_at);
        RowChange::Store(served_at)
    }

    pub(super) fn begin_lease(&mut self, id: u64, order: &Order) {
        let subqueue = order.subqueue();
        if subqueue != Subqueue::MAIN {
            self.open(&subqueue).leased.insert(id);
            self.update_rank(&subqueue);
        }
    }

    pub(super) fn end_lease(&mut self, id: u64, order: &Order) -> RowChange {
        let subqueue = order.subqueue();
        let Some(messages) = self.others.get_mut(&subqueue) else { return RowChange::None };
        messages.leased.remove(&id);
        self.update_rank(&subqueue)
    }

    /// Sets when a subqueue with messages was last served.
    pub(super) fn set_last_served(&mut self, subqueue: &Subqueue, served_at: ServedAt) {
        self.load_last_served(subqueue, served_at);
        self.update_rank(subqueue);
    }

    /// Like `set_last_served`, before the messages of the subqueue are loaded.
    pub(super) fn load_last_served(&mut self, subqueue: &Subqueue, served_at: ServedAt) {
        if *subqueue == Subqueue::MAIN {
            self.main_last_served = served_at;
        } else {
            self.open(subqueue).last_served = served_at;
        }
    }

    pub(super) fn set_key_limit(&mut self, limit: u32) {
        if core::mem::replace(&mut self.key_limit, limit) != limit {
            // The limit affects only keys that have a ready message, and a leased or delayed one.
            let is_busy = |messages: &SubqueueIds| {
                !messages.ready.is_empty() && (!messages.leased.is_empty() || !messages.delayed.is_empty())
            };
            let busy = self.others.iter().filter(|(_, messages)| is_busy(messages));
            let busy: Vec<Subqueue> =
                busy.map(|(subqueue, _)| subqueue).chain(self.suspects.keys()).cloned().collect();
            for subqueue in &busy {
                self.update_rank(subqueue);
            }
        }
    }

    /// Also removes the subqueue if it is empty, or gives it the short form.
    fn update_rank(&mut self, subqueue: &Subqueue) -> RowChange {
        let Some(messages) = self.others.get_mut(subqueue) else { return RowChange::None };
        let rank = |id, other| {
            let next = messages.next(subqueue, self.key_limit, id, other)?;
            Some(Rank::new(next, messages.last_served))
        };
        let (ready, mut suspect) = (messages.ready.first().copied(), None);
        if let Some(suspects) = self.suspects.get_mut(subqueue) {
            suspect = suspects.ids.first().copied();
            set_rank(&mut self.suspect_ranks, &mut suspects.rank, rank(suspect, ready));
        }
        let rank = rank(ready, suspect);
        set_rank(&mut self.ranks, &mut messages.rank, rank);
        if messages.is_empty() {
            self.others.remove(subqueue);
            return RowChange::Remove;
        }
        if let (Subqueue::Keyed(_), None, Some(single)) = (subqueue, suspect, Single::of(messages)) {
            self.others.remove(subqueue);
            self.singles.insert(subqueue.clone(), single);
        }
        RowChange::None
    }

    /// Moves all data out, so that its memory can be freed in slices.
    pub(super) fn into_ids(self) -> impl Iterator<Item = u64> + Send + 'static {
        let ids = |messages: Box<SubqueueIds>| {
            messages.ready.into_iter().chain(messages.delayed).chain(messages.leased)
        };
        let suspects = self.suspects.into_values().flat_map(|suspects| suspects.ids);
        let ranks = self.ranks.into_keys().chain(self.suspect_ranks.into_keys()).map(|rank| rank.id);
        let singles = self.singles.into_values().map(|single| single.id);
        self.main
            .into_iter()
            .chain(suspects)
            .chain(ranks)
            .chain(singles)
            .chain(self.others.into_values().flat_map(ids))
    }
}
