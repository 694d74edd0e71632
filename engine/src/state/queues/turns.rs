//! The order in which a consumer group receives the messages that are ready.
//!
//! The messages of a group are in lanes: one for each key, and one for each priority of messages
//! without a key. Within a lane, the message with the lowest ID comes first, so a message that was
//! returned keeps its position. Lanes take turns: the lane that has waited longest is next. So a
//! key with a million messages does not delay a key with three. But a lane whose next message has a
//! higher priority always comes first.
//!
//! Most messages have neither a key nor a priority. They are in the *main lane*. The topic knows
//! their IDs (`TopicIndex::main`), and each group only remembers up to which ID it has received
//! them (`Group::cursor`). So this file stores only those messages of the main lane that were
//! returned.
//!
//! Invariants:
//! - Consumers process at most KEYLIMIT messages of a key at a time. A message that waits for its
//!   next attempt counts too, so that later messages of the key do not overtake it.
//! - All data here is computed from the tables in `Queues`. So every replica chooses the same
//!   message.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use quorate_protocol::limits::{PRIORITY, PRIORITY_MAX};

use super::tables::{Lane, Order, Turn};

/// The main lane: messages without a key and with the default priority.
pub(super) const MAIN: Lane = Lane::Plain(PRIORITY);

/// Decides which lane delivers the next message: the one with the lowest rank. A lane contains the
/// messages with the same key, or the messages without a key that have the same priority.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// `PRIORITY_MAX` minus the priority of the lane's next message, so that a high priority gives
    /// a low rank.
    priority: u8,
    /// The log position since which the lane has waited: of its last turn, or of its next message
    /// if that was published later. So the time in which a lane was empty does not count.
    waits_since: Turn,
    lane: Lane,
}

impl Rank {
    fn new(lane: &Lane, (id, priority): (u64, u8), last_turn: Turn) -> Self {
        let waits_since = last_turn.max(Turn { at: id, number: 0 });
        Self { priority: PRIORITY_MAX - priority, waits_since, lane: lane.clone() }
    }
}

/// The messages of a lane, that is, with one key or one priority. Only lanes with a key use
/// `priorities`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Messages {
    ready: BTreeSet<u64>,
    /// Messages that become ready later. If they have a key, they count towards KEYLIMIT, so that
    /// later messages do not overtake them.
    delayed: BTreeSet<u64>,
    /// For each message whose priority is not the default: its priority.
    priorities: BTreeMap<u64, u8>,
    /// The number of messages that consumers are processing. KEYLIMIT limits it for a key. The lane
    /// and its last turn stay meanwhile, because the messages may return.
    leased: u32,
    last_turn: Turn,
    rank: Option<Rank>,
}

impl Messages {
    /// The ID and the priority of the next message. `None` if no message is ready, or if the key
    /// has already reached KEYLIMIT (`limit`).
    fn next(&self, lane: &Lane, limit: u32) -> Option<(u64, u8)> {
        let id = *self.ready.first()?;
        match lane {
            Lane::Plain(priority) => Some((id, *priority)),
            Lane::Keyed(_) => {
                let limit = limit as usize;
                let before = self.delayed.range(..id).take(limit).count();
                let is_free = self.leased as usize + before < limit;
                is_free.then(|| (id, self.priorities.get(&id).copied().unwrap_or(PRIORITY)))
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.delayed.is_empty() && self.leased == 0
    }
}

/// How the caller must change the row of a lane in the table `Queues::turns`. The row says when the
/// lane (all messages with one key or priority) last had its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TurnRow {
    Unchanged,
    Store(Turn),
    /// The lane has no messages any more, so its row is removed.
    Remove,
}

/// The lanes of a group: its messages by key, and by priority if they have no key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Turns {
    /// Messages without a key or priority (the main lane) that a consumer has returned.
    main: BTreeSet<u64>,
    main_turn: Turn,
    /// The other messages, in lanes: one lane for each key, and one for each priority of messages
    /// without a key.
    lanes: BTreeMap<Lane, Messages>,
    order: BTreeSet<Rank>,
    /// The number of ready messages, including those that must wait because of KEYLIMIT. Messages
    /// without a key or priority that were never delivered are not included: `GroupIndex::new`
    /// counts them.
    ready: usize,
    /// KEYLIMIT: the number of messages with the same key that consumers may process at a time.
    limit: u32,
}

impl Turns {
    pub(super) fn new(limit: u32) -> Self {
        Self {
            main: BTreeSet::new(),
            main_turn: Turn::default(),
            lanes: BTreeMap::new(),
            order: BTreeSet::new(),
            ready: 0,
            limit,
        }
    }

    /// The ID of the next message, or `None` if no message can be delivered now. `new` is the next
    /// message without a key or priority that was never delivered.
    pub(super) fn next(&self, new: Option<u64>) -> Option<u64> {
        let main = self.main.first().copied().into_iter().chain(new).min();
        let Some(best) = self.order.first() else { return main };
        match main {
            Some(id) if Rank::new(&MAIN, (id, PRIORITY), self.main_turn) < *best => Some(id),
            _ => self.lanes[&best.lane].ready.first().copied(),
        }
    }

    /// The number of ready messages. Messages without a key or priority that were never delivered
    /// are not included: `GroupIndex::new` counts them.
    pub(super) fn ready(&self) -> usize {
        self.ready
    }

    /// Adds a message that no consumer has. A delayed message of the main lane must not be added
    /// before it is ready.
    pub(super) fn add(&mut self, id: u64, order: &Order, is_delayed: bool) {
        self.ready += usize::from(!is_delayed);
        let lane = order.lane();
        if lane == MAIN {
            self.main.insert(id);
            return;
        }
        let messages = self.lanes.entry(lane.clone()).or_default();
        if is_delayed {
            messages.delayed.insert(id)
        } else {
            messages.ready.insert(id)
        };
        if order.key.is_some() && order.priority != PRIORITY {
            messages.priorities.insert(id, order.priority);
        }
        self.update(&lane);
    }

    /// Removes a message that no consumer has, for example because its TTL is over. Returns how the
    /// caller must change the row of its lane in `Queues::turns`.
    pub(super) fn remove(&mut self, id: u64, order: &Order) -> TurnRow {
        let lane = order.lane();
        self.take_out(id, &lane);
        self.update(&lane)
    }

    fn take_out(&mut self, id: u64, lane: &Lane) {
        let was_ready = match self.lanes.get_mut(lane) {
            _ if *lane == MAIN => self.main.remove(&id),
            None => panic!("the message is in its lane"),
            Some(messages) => {
                messages.priorities.remove(&id);
                let was_delayed = messages.delayed.remove(&id);
                let was_ready = messages.ready.remove(&id);
                assert!(was_ready || was_delayed, "the message is in its lane");
                was_ready
            }
        };
        self.ready -= usize::from(was_ready);
    }

    /// Records that a message is delivered: removes it from its lane (all messages with one key or
    /// priority), and stores when the lane had its turn. `is_new` means that the message has
    /// neither a key nor a priority and was never delivered. Such a message is not stored here.
    pub(super) fn deliver(&mut self, id: u64, order: &Order, is_new: bool, turn: Turn) -> TurnRow {
        let lane = order.lane();
        if lane == MAIN {
            if !is_new {
                self.take_out(id, &lane);
            }
            if self.lanes.is_empty() {
                return TurnRow::Unchanged;
            }
            self.main_turn = turn;
            return TurnRow::Store(turn);
        }
        self.take_out(id, &lane);
        let messages = self.lanes.get_mut(&lane).expect("the message is in its lane");
        messages.last_turn = turn;
        match self.update(&lane) {
            TurnRow::Unchanged => TurnRow::Store(turn),
            change => change,
        }
    }

    /// Records that a consumer processes a message. If the message has a key, then it counts
    /// towards KEYLIMIT.
    pub(super) fn begin_lease(&mut self, order: &Order) {
        let lane = order.lane();
        if lane != MAIN {
            self.lanes.entry(lane.clone()).or_default().leased += 1;
            self.update(&lane);
        }
    }

    /// Gives a lane its last turn back. The lane was empty for a moment, because the state of its
    /// only message has changed.
    pub(super) fn restore_turn(&mut self, lane: &Lane, turn: Turn) {
        self.load_turn(lane, turn);
        self.update(lane);
    }

    /// Loads the last turn of a lane (all messages with one key or priority) from a snapshot.
    pub(super) fn load_turn(&mut self, lane: &Lane, turn: Turn) {
        if *lane == MAIN {
            self.main_turn = turn;
        } else {
            self.lanes.entry(lane.clone()).or_default().last_turn = turn;
        }
    }

    /// Records that a consumer does not process a message any more. If the message has a key, then
    /// the next message with this key may be delivered.
    pub(super) fn end_lease(&mut self, order: &Order) -> TurnRow {
        let lane = order.lane();
        match self.lanes.get_mut(&lane) {
            None => TurnRow::Unchanged,
            Some(messages) => {
                messages.leased -= 1;
                self.update(&lane)
            }
        }
    }

    /// Changes KEYLIMIT, the number of messages with the same key that consumers may process at a
    /// time.
    pub(super) fn set_limit(&mut self, limit: u32) {
        if core::mem::replace(&mut self.limit, limit) != limit {
            // The limit affects only keys that have a ready message, and another one that a
            // consumer processes or that is delayed.
            let is_busy = |messages: &Messages| {
                !messages.ready.is_empty() && (messages.leased > 0 || !messages.delayed.is_empty())
            };
            let busy = self.lanes.iter().filter(|(_, messages)| is_busy(messages));
            let lanes: Vec<Lane> = busy.map(|(lane, _)| lane.clone()).collect();
            lanes.iter().for_each(|lane| _ = self.update(lane));
        }
    }

    /// Computes again when a lane (all messages with one key or priority) has its next turn.
    /// Removes the lane if it is empty.
    fn update(&mut self, lane: &Lane) -> TurnRow {
        let Some(messages) = self.lanes.get_mut(lane) else { return TurnRow::Unchanged };
        let next = messages.next(lane, self.limit);
        let rank = next.map(|next| Rank::new(lane, next, messages.last_turn));
        if messages.rank != rank {
            if let Some(old) = &messages.rank {
                self.order.remove(old);
            }
            self.order.extend(rank.clone());
            messages.rank = rank;
        }
        if messages.is_empty() {
            self.lanes.remove(lane);
            return TurnRow::Remove;
        }
        TurnRow::Unchanged
    }

    /// Moves all data out, so that its memory can be freed in small steps.
    pub(super) fn into_items(self) -> impl Iterator<Item = usize> + Send + 'static {
        let others =
            self.lanes.into_values().flat_map(|messages| messages.ready.into_iter().chain(messages.delayed));
        self.main.into_iter().chain(others).map(|_| 0)
    }
}
