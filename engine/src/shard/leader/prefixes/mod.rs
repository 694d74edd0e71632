//! The indexes from which the leader answers GETPREFIX.
//!
//! Keys are stored in the order of their hashes, so only the prefixes in use have a sorted index.
//! A scan in steps builds it, while writes keep it current. The scan of a database goes round for
//! as long as any prefix needs it, and a prefix is complete one round after its first request.
//!
//! Invariants:
//! - After `refresh`, a complete index has exactly the string keys of its prefix in the applied
//!   state, at the time of the last applied entry.
//! - An index is no part of the replicated state, and may be dropped whenever no read is parked on
//!   it. The next read builds it again.

mod index;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use core::mem::take;
use core::ops::Bound::{Included, Unbounded};
use quorate_protocol::database::{Database, name_of, split};
use quorate_protocol::id::Index as LogIndex;
use quorate_protocol::limits::{PREFIX_IDLE, PREFIX_MEMORY_MAX, PREFIX_MEMORY_PARTS};
use quorate_protocol::op::PrefixReply;
use quorate_protocol::reply::{Code, Reply};

use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::shard::applied_state::AppliedState;
use crate::state::keys::prefixes::LiveString;
use crate::turn_budget::TurnBudget;
use index::Index;

/// The revision of a prefix whose index is not complete, and that of a client that knows none.
pub(super) const NO_REVISION: u64 = u64::MAX;
/// The revision of a prefix whose reads get an error.
const REFUSED: u64 = u64::MAX - 1;
/// The memory of a prefix, without its text and its index.
const PREFIX_BYTES: usize = 1024;
/// The work of examining a key in a scan, which mostly waits for memory.
const KEY_WORK: usize = 4;
/// Unused indexes are dropped this often.
const CLEANUP_US: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The scan must get to this position.
    Building(Position),
    Complete,
    TooBig,
    NoRoom,
}

/// The number of rounds that a scan has finished, and the hash at which it continues.
type Position = (u64, u64);

struct Prefix {
    stage: Stage,
    index: Index,
    /// The reads that are parked on the prefix, or whose large replies wait.
    parked: usize,
    used_us: u64,
    /// `Shared::flushes` and the applied entry at the last `remove_missing`.
    refreshed: (u64, LogIndex),
}

#[derive(Default)]
struct OfDatabase {
    /// By their plain texts.
    prefixes: BTreeMap<Bytes, Prefix>,
    scanned: Position,
    /// The prefixes that the scan serves, in the order in which they are complete.
    building: VecDeque<(Stage, Bytes)>,
}

/// What all prefixes share.
#[derive(Default)]
struct Shared {
    memory_bytes: usize,
    memory_max_bytes: usize,
    flushes: u64,
    /// The qualified prefixes with parked reads whose revision may have changed.
    changed: Vec<Bytes>,
    dropped: DeferredDrop,
}

#[derive(Default)]
pub(super) struct Prefixes {
    databases: BTreeMap<Database, OfDatabase>,
    shared: Shared,
    cleanup_at_us: u64,
    bug: ActiveBug,
}

/// Calls `visit` with each prefix of `name`, in about one search for each.
fn for_each_prefix(
    prefixes: &mut BTreeMap<Bytes, Prefix>,
    name: &[u8],
    mut visit: impl FnMut(&Bytes, &mut Prefix),
) {
    let mut rest = name;
    while let Some((text, prefix)) = prefixes.range_mut::<[u8], _>((Unbounded, Included(rest))).next_back() {
        let mut common = text.iter().zip(rest).take_while(|(a, b)| a == b).count();
        if common == text.len() {
            visit(text, prefix);
            let Some(shorter) = common.checked_sub(1) else { return };
            common = shorter;
        }
        rest = &rest[..common];
    }
}

impl Shared {
    /// Changes an index, and counts its memory.
    fn change<R>(&mut self, prefix: &mut Prefix, change: impl FnOnce(&mut Index) -> R) -> R {
        let others_bytes = self.memory_bytes - prefix.index.memory_bytes();
        let result = change(&mut prefix.index);
        self.memory_bytes = others_bytes + prefix.index.memory_bytes();
        result
    }

    /// Sets the present state of a key. Returns true if the revision of the prefix has changed.
    fn set(&mut self, prefix: &mut Prefix, name: &[u8], key: Option<LiveString<'_>>) -> bool {
        let is_complete = match prefix.stage {
            Stage::TooBig | Stage::NoRoom => return false,
            stage => stage == Stage::Complete,
        };
        let keys = prefix.index.len();
        let has_changed = self.change(prefix, |index| index.set(name, key, is_complete));
        prefix.stage = if prefix.index.is_too_big() {
            Stage::TooBig
        } else if prefix.index.len() > keys && self.memory_bytes > self.memory_max_bytes {
            Stage::NoRoom
        } else {
            return has_changed && is_complete;
        };
        self.change(prefix, take).discard(&mut self.dropped);
        true
    }

    fn remove_missing(&mut self, database: Database, prefix: &mut Prefix, applied: &AppliedState) {
        prefix.refreshed = (self.flushes, applied.index);
        let find = |name: &[u8]| applied.state.keys.live_string(database, name, applied.time_ms);
        self.change(prefix, |index| index.remove_missing(find));
    }

    fn note_change(&mut self, database: Database, text: &Bytes, prefix: &Prefix) {
        if prefix.parked > 0 {
            let mut qualified = text.clone();
            database.qualify(&mut qualified);
            self.changed.push(qualified);
        }
    }
}

impl Prefixes {
    pub(super) fn new(bug: ActiveBug) -> Self {
        Self { bug, ..Self::default() }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.shared.memory_bytes
    }

    fn get(&self, qualified: &[u8]) -> Option<&Prefix> {
        let (database, text) = split(qualified);
        self.databases.get(&database)?.prefixes.get(text)
    }

    fn get_mut(&mut self, qualified: &[u8]) -> Option<&mut Prefix> {
        let (database, text) = split(qualified);
        self.databases.get_mut(&database)?.prefixes.get_mut(text)
    }

    /// Begins to build the index of a prefix, unless it has one or there is no room.
    pub(super) fn request(&mut self, now: u64, capacity_bytes: u64, qualified: &Bytes) {
        let share_bytes = usize::try_from(capacity_bytes / PREFIX_MEMORY_PARTS).unwrap_or(usize::MAX);
        self.shared.memory_max_bytes = share_bytes.min(PREFIX_MEMORY_MAX);
        let text = name_of(qualified);
        match self.get(qualified) {
            // Keys may have been deleted since the last read was refused.
            Some(Prefix { stage: Stage::TooBig | Stage::NoRoom, parked: 0, .. }) => {}
            None if self.shared.memory_bytes < self.shared.memory_max_bytes => {
                self.shared.memory_bytes += PREFIX_BYTES + text.len();
            }
            _ => return,
        }
        let of_database = self.databases.entry(split(qualified).0).or_default();
        let stage = Stage::Building((of_database.scanned.0 + 1, of_database.scanned.1));
        let prefix = Prefix {
            stage,
            index: Index::default(),
            parked: 0,
            used_us: now,
            refreshed: (self.shared.flushes, 0),
        };
        of_database.building.push_back((stage, text.clone()));
        of_database.prefixes.insert(text, prefix);
    }

    pub(super) fn count_parked(&mut self, qualified: &[u8], change: isize) {
        if let Some(prefix) = self.get_mut(qualified) {
            prefix.parked = prefix.parked.strict_add_signed(change);
        }
    }

    /// Brings an index up to date, and returns the revision of its prefix. Writes do not report two
    /// kinds of changes: a flush, and the keys that have expired but still have a row.
    pub(super) fn refresh(&mut self, qualified: &[u8], applied: &AppliedState) -> u64 {
        let ((database, text), keys, time) = (split(qualified), &applied.state.keys, applied.time_ms);
        let prefix = self.databases.get_mut(&database).and_then(|it| it.prefixes.get_mut(text));
        let Some(prefix) = prefix else { return REFUSED };
        match prefix.stage {
            Stage::Building(_) => return NO_REVISION,
            Stage::TooBig | Stage::NoRoom => return REFUSED,
            Stage::Complete => {}
        }
        let may_have_expired = prefix.index.lives_until < time
            && prefix.refreshed.1 != applied.index
            && keys.next_deadline().is_some_and(|deadline| deadline <= time);
        if may_have_expired || prefix.refreshed.0 != self.shared.flushes {
            self.shared.remove_missing(database, prefix, applied);
        }
        prefix.index.revision()
    }

    pub(super) fn may_expire(&self, qualified: &[u8]) -> bool {
        self.get(qualified).is_some_and(|prefix| prefix.index.lives_until < u64::MAX)
    }

    pub(super) fn reply_bytes(&self, qualified: &[u8], after: u64) -> usize {
        self.get(qualified).map_or(0, |prefix| prefix.index.reply_bytes(after))
    }

    /// The caller has called `refresh`, and got a revision.
    pub(super) fn reply(&mut self, now: u64, qualified: &[u8], after: u64, applied: &AppliedState) -> Reply {
        if let Some(prefix) = self.get_mut(qualified) {
            prefix.used_us = now;
        }
        let value_of = |name: &[u8]| {
            let key = applied.state.keys.live_string(split(qualified).0, name, applied.time_ms);
            key.map(LiveString::value).unwrap_or_default()
        };
        match self.get(qualified) {
            Some(Prefix { stage: Stage::Complete, index, .. }) => {
                let mut reply = index.reply(after, value_of);
                if self.bug.is(Bug::PrefixOmitsDeletions) {
                    reply.deleted.clear();
                }
                reply.into()
            }
            Some(Prefix { stage: Stage::TooBig, .. }) => PrefixReply::too_big(),
            _ => {
                let text = format!(
                    "the indexes of prefixes use all their {} MiB in this shard; retry later, or follow fewer keys",
                    self.shared.memory_max_bytes >> 20
                );
                Reply::error(Code::Busy, text)
            }
        }
    }

    /// Called when these keys may have changed.
    #[inline]
    pub(super) fn keys_changed(&mut self, keys: &[Bytes], applied: &AppliedState) {
        if self.databases.is_empty() {
            return;
        }
        for (database, name) in keys.iter().map(|key| split(key)) {
            let Some(of_database) = self.databases.get_mut(&database) else { continue };
            for_each_prefix(&mut of_database.prefixes, name, |text, prefix| {
                // Flushed keys must not count toward the limits.
                if prefix.refreshed.0 != self.shared.flushes {
                    self.shared.remove_missing(database, prefix, applied);
                }
                let key = applied.state.keys.live_string(database, name, applied.time_ms);
                let lived_until = prefix.index.lives_until;
                let has_changed =
                    self.shared.set(prefix, name, key) && !self.bug.is(Bug::PrefixWakesNoReader);
                // A parked read must learn of the first deadline, or the expiry would be put off.
                if has_changed || (lived_until == u64::MAX && prefix.index.lives_until < u64::MAX) {
                    self.shared.note_change(database, text, prefix);
                }
            });
        }
    }

    pub(super) fn all_keys_changed(&mut self) {
        self.shared.flushes += 1;
    }

    /// Returns the prefixes with parked reads whose revision may have changed since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<Bytes> {
        take(&mut self.shared.changed)
    }

    pub(super) fn is_scanning(&self) -> bool {
        self.databases.values().any(|of_database| !of_database.building.is_empty())
    }

    /// Continues the scans: each by one step, and by more while the budget lasts.
    pub(super) fn scan(&mut self, applied: &AppliedState, budget: &mut TurnBudget) {
        for (&database, of_database) in &mut self.databases {
            while !of_database.building.is_empty() {
                of_database.scan_step(database, budget.shard_share(), applied, &mut self.shared);
                budget.spend(budget.shard_share() * KEY_WORK);
                if !budget.has_room() {
                    break;
                }
            }
        }
    }

    /// Drops the indexes that nobody has read for long, or for a moment if their room is short.
    pub(super) fn tick(&mut self, now: u64) {
        if now < self.cleanup_at_us {
            return;
        }
        self.cleanup_at_us = now + CLEANUP_US;
        let is_short = self.shared.memory_bytes > self.shared.memory_max_bytes / 2;
        let idle_us = if is_short { CLEANUP_US } else { PREFIX_IDLE * 1000 };
        let is_unused =
            |_: &Bytes, prefix: &mut Prefix| prefix.parked == 0 && now >= prefix.used_us + idle_us;
        self.databases.retain(|_, of_database| {
            for (text, prefix) in of_database.prefixes.extract_if(.., &is_unused) {
                self.shared.memory_bytes -= PREFIX_BYTES + text.len() + prefix.index.memory_bytes();
                prefix.index.discard(&mut self.shared.dropped);
            }
            !of_database.prefixes.is_empty()
        });
    }

    pub(super) fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        deferred.append(&mut self.shared.dropped);
    }

    pub(super) fn discard(mut self, deferred: &mut DeferredDrop) {
        for prefix in self.databases.into_values().flat_map(|of_database| of_database.prefixes.into_values())
        {
            prefix.index.discard(deferred);
        }
        deferred.append(&mut self.shared.dropped);
    }
}

impl OfDatabase {
    fn scan_step(&mut self, database: Database, keys: usize, applied: &AppliedState, shared: &mut Shared) {
        let (round, from) = self.scanned;
        let next = applied.state.keys.visit_strings(database, (from, keys), applied.time_ms, |key| {
            for_each_prefix(&mut self.prefixes, key.name(), |text, prefix| {
                if matches!(prefix.stage, Stage::Building(_)) && shared.set(prefix, key.name(), Some(key)) {
                    shared.note_change(database, text, prefix);
                }
            });
        });
        self.scanned = next.map_or((round + 1, 0), |hash| (round, hash));
        while let Some((stage, text)) = self.building.front() {
            if let Some(prefix) = self.prefixes.get_mut(text).filter(|prefix| prefix.stage == *stage)
                && let Stage::Building(end) = prefix.stage
            {
                if self.scanned < end {
                    return;
                }
                prefix.stage = Stage::Complete;
                shared.note_change(database, text, prefix);
            }
            self.building.pop_front();
        }
    }
}
