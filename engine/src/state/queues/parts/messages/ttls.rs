//! When the TTLs of messages end. A TTL starts when its message can first be delivered.
//!
//! Invariant: a row of `started` is in `deadlines` unless `GroupExpiry::is_applied`. A row without
//! `by_group` is there unless a consumer of any group has the message.

use alloc::vec::Vec;
use quorate_protocol::wire::Added;
use quorate_protocol::wire_struct;

use super::backlogs::IndexedOptions;
use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::deque_map::DequeSet;
use crate::shard_time::is_over;
use crate::state::ordered_table::{Table, discard};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

wire_struct! {
    /// The TTL of a message that was ready at least once: before that, its time does not run. The
    /// key of this row is the message's ID.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct MessageTtl {
        /// The shard time after which the message is dropped, unless a consumer has it.
        pub ends: u64,
        /// `None` if the TTL has started before `LevelChange::TtlEndsByGroup`. A lease or a step in
        /// one group then keeps the message in all groups.
        pub by_group: Added<GroupExpiry>,
        /// True if a group has dropped the message, so that `Topic::expired` counts it. Another
        /// group may still have it.
        pub is_counted: bool,
    }
}

wire_struct! {
    /// What a TTL needs in order to end in each group on its own.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct GroupExpiry {
        /// True if the job has made progress in the default group, where it so has no TTL.
        pub has_progress: bool,
        /// True if the message has expired while a group has kept it.
        pub has_ended: bool,
        /// True if it has left each group that could give it up, and nothing has changed since.
        pub is_applied: bool,
    }
}

wire_struct! {
    /// What later PUBs have asked for a message whose TTL has not started. The key of this row is
    /// the message's ID.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct LongerTtl {
        /// The longest TTL, in milliseconds.
        pub length_ms: u64,
        /// The latest shard time at which the message of one of these PUBs would have expired.
        pub until: u64,
    }
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Ttls {
        replicated {
            started: Table<u64, MessageTtl> = Table::new(TableId::Ttls),
            longer: Table<u64, LongerTtl> = Table::new(TableId::LongerTtls),
        }
        local {
            deadlines: DequeSet<(u64, u64)>,
        }
    }
}

impl Ttls {
    /// Returns true if the TTL of a message is over. If many messages expire at the same time, then
    /// the message may still be stored.
    pub(crate) fn is_over(&self, id: u64, time: u64) -> bool {
        self.started.get(&id).is_some_and(|ttl| is_over(ttl.ends, time))
    }

    /// The shard time at which the TTL of a message ends, if it has started.
    pub(crate) fn end(&self, id: u64) -> Option<u64> {
        self.started.get(&id).map(|ttl| ttl.ends)
    }

    /// Returns true if the deadline of a message has passed, but no log entry has come to it yet.
    pub(crate) fn is_due(&self, id: u64, time: u64) -> bool {
        self.end(id).is_some_and(|end| is_over(end, time) && self.deadlines.contains(&(end, id)))
    }

    pub(crate) fn by_group(&self, id: u64) -> Option<GroupExpiry> {
        *self.started.get(&id)?.by_group
    }

    /// Does nothing unless the TTL has started, and ends by group.
    pub(super) fn change_by_group(
        &mut self,
        id: u64,
        options: &IndexedOptions,
        change: impl FnOnce(&mut GroupExpiry),
    ) {
        let Some(old) = self.by_group(id) else { return };
        let mut new = old;
        change(&mut new);
        if new != old {
            self.started.change(&id, |ttl| ttl.by_group = Added(Some(new)));
            self.update_deadline(id, options);
        }
    }

    /// The deadline that has passed last before the shard time `time`.
    pub(crate) fn newest_due(&self, time: u64) -> Option<(u64, u64)> {
        self.deadlines.range(..(time, 0)).next_back().copied()
    }

    /// The messages whose deadlines have passed at the shard time `time`.
    pub(crate) fn due(&self, time: u64) -> impl Iterator<Item = u64> {
        self.deadlines.range(..(time, 0)).map(|(_, id)| *id)
    }

    pub(crate) fn first_deadline(&self) -> Option<(u64, u64)> {
        self.deadlines.first().copied()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.started.iter().map(|(id, _)| *id).chain(self.longer.iter().map(|(id, _)| *id))
    }

    /// Adds a TTL that has started. `options` is `None` while the message is not loaded.
    pub(super) fn insert(&mut self, id: u64, ttl: MessageTtl, options: Option<&IndexedOptions>) {
        if let Some(old) = self.started.insert(id, ttl) {
            self.deadlines.remove(&(old.ends, id));
        }
        if let Some(options) = options {
            self.update_deadline(id, options);
        }
    }

    /// Starts the TTL of a message, unless it has none, or it has started before.
    pub(super) fn start(&mut self, id: u64, options: &IndexedOptions, time: u64, ends_by_group: bool) {
        let Some(ttl) = options.ttl().filter(|_| !self.started.contains(&id)) else { return };
        let longer = self.longer.remove(&id).unwrap_or_default();
        let ends = time.saturating_add(ttl.max(longer.length_ms)).max(longer.until);
        let by_group = Added(ends_by_group.then(GroupExpiry::default));
        self.insert(id, MessageTtl { ends, by_group, is_counted: false }, Some(options));
    }

    pub(super) fn extend(&mut self, id: u64, options: &IndexedOptions, longer: LongerTtl) {
        if let Some(&ttl) = self.started.get(&id) {
            return self.insert(id, MessageTtl { ends: ttl.ends.max(longer.until), ..ttl }, Some(options));
        }
        let old = self.longer.get(&id).copied().unwrap_or_default();
        let (length_ms, until) = (longer.length_ms.max(old.length_ms), longer.until.max(old.until));
        self.longer.insert(id, LongerTtl { length_ms, until });
    }

    /// Called when a lease of the message has begun or ended.
    pub(super) fn update_deadline(&mut self, id: u64, options: &IndexedOptions) {
        let Some(ttl) = self.started.get(&id) else { return };
        if ttl.by_group.map_or(options.is_leased(), |by_group| by_group.is_applied) {
            self.deadlines.remove(&(ttl.ends, id));
        } else {
            self.deadlines.insert((ttl.ends, id));
        }
    }

    /// Returns true for the first of the groups that drop an expired message.
    pub(super) fn count_once(&mut self, id: u64) -> bool {
        self.started.change(&id, |ttl| core::mem::replace(&mut ttl.is_counted, true)) == Some(false)
    }

    pub(super) fn remove(&mut self, id: u64) {
        if let Some(ttl) = self.started.remove(&id) {
            self.deadlines.remove(&(ttl.ends, id));
        }
        self.longer.remove(&id);
    }

    pub(super) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.deadlines.into_keys(), deferred);
    }
}
