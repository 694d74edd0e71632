//! The FETCHes that wait for a message, by their log positions.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;
use quorate_protocol::id::{ClientId, ConnId};
use quorate_protocol::peer::CancelledRequest;
use quorate_protocol::wire::{Added, Malformed, Wire};

use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::deque_map::DequeSet;
use crate::state::ordered_table::{Table, discard};
use crate::state::outcome::Requester;
use crate::state::queues::types::{GroupNumber, Label, Receiver};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

/// A FETCH that waits for messages. The key of this row is the log position of the FETCH, as a
/// number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FetchWaiter {
    pub group: u64,
    pub requester: Requester,
    /// The maximum number of messages in the reply.
    pub count: u32,
    /// The option WORKER.
    pub worker: Option<Label>,
    /// The lease of each message in milliseconds; `None` stands for the lease in the topic's
    /// settings.
    pub lease: Option<u64>,
    pub receiver: Receiver,
    /// The shard time at which the request stops waiting and gets the reply nil.
    pub deadline: u64,
    /// The option FULL.
    pub is_full: bool,
    /// The option ISOLATE.
    pub isolates: bool,
}

impl Wire for FetchWaiter {
    fn put(&self, out: &mut Vec<u8>) {
        (self.group, self.requester).put(out);
        self.count.put(out);
        (Added(self.worker.clone()), self.lease).put(out);
        [self.receiver == Receiver::Detached, self.is_full, self.isolates].put(out);
        self.deadline.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let ((group, requester), count) = Wire::take(input)?;
        let (Added(worker), lease) = Wire::take(input)?;
        let [is_detached, is_full, isolates] = <[bool; 3]>::take(input)?;
        let receiver = if is_detached { Receiver::Detached } else { Receiver::Fetch };
        let deadline = Wire::take(input)?;
        Ok(Self { group, requester, count, worker, lease, receiver, deadline, is_full, isolates })
    }
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Waiters {
        replicated {
            rows: Table<u64, FetchWaiter> = Table::new(TableId::Waiters),
        }
        local {
            /// Whether the node is unreached, and the position. So the reached ones are first.
            by_group: BTreeMap<GroupNumber, BTreeSet<(bool, u64)>>,
            by_conn: BTreeSet<(ConnId, u64)>,
            /// The connection, the number of the request, and the position.
            by_request: BTreeSet<(ConnId, u64, u64)>,
            /// By client session and sequence number.
            by_client: BTreeMap<(ClientId, u64), u64>,
            deadlines: DequeSet<(u64, u64)>,
        }
    }
}

impl Waiters {
    pub(crate) fn get(&self, position: u64) -> &FetchWaiter {
        self.rows.get(&position).expect("every indexed waiter has a row")
    }

    pub(crate) fn count(&self, group: GroupNumber) -> usize {
        self.by_group.get(&group).map_or(0, BTreeSet::len)
    }

    pub(crate) fn first_of_group(&self, group: GroupNumber) -> Option<u64> {
        self.of_group(group).next()
    }

    pub(crate) fn of_group(&self, group: GroupNumber) -> impl Iterator<Item = u64> {
        self.by_group.get(&group).into_iter().flatten().map(|(_, position)| *position)
    }

    /// The positions of the waiters that may get a message of a group, the oldest first.
    pub(crate) fn reached(&self, group: GroupNumber) -> impl Iterator<Item = u64> {
        let all = self.by_group.get(&group).into_iter().flatten();
        all.take_while(|(is_unreached, _)| !is_unreached).map(|(_, position)| *position)
    }

    /// Marks the waiters of these connections, and adds their groups to `groups`.
    pub(super) fn set_unreached(
        &mut self,
        conns: &RangeInclusive<ConnId>,
        is_unreached: bool,
        groups: &mut BTreeSet<GroupNumber>,
    ) {
        for &(_, position) in self.by_conn.range((*conns.start(), 0)..=(*conns.end(), u64::MAX)) {
            let group = self.get(position).group;
            let of_group = self.by_group.get_mut(&group).expect("every row is indexed");
            of_group.remove(&(!is_unreached, position));
            of_group.insert((is_unreached, position));
            groups.insert(group);
        }
    }

    pub(crate) fn of_conn(&self, conn: ConnId) -> impl Iterator<Item = u64> {
        self.by_conn.range((conn, 0)..=(conn, u64::MAX)).map(|(_, position)| *position)
    }

    pub(crate) fn find(&self, cancelled: &CancelledRequest) -> Option<u64> {
        match cancelled.client {
            Some(client) => self.by_client.get(&(client.client, client.seq)).copied(),
            None => {
                let CancelledRequest { conn, request, .. } = *cancelled;
                self.by_request
                    .range((conn, request, 0)..=(conn, request, u64::MAX))
                    .next()
                    .map(|found| found.2)
            }
        }
    }

    pub(crate) fn first_of_conns(&self, conns: RangeInclusive<ConnId>) -> Option<(ConnId, u64)> {
        self.by_conn.range((*conns.start(), 0)..=(*conns.end(), u64::MAX)).next().copied()
    }

    /// The deadline that has passed last before the shard time `time`.
    pub(crate) fn newest_due(&self, time: u64) -> Option<(u64, u64)> {
        self.deadlines.range(..(time, 0)).next_back().copied()
    }

    pub(crate) fn first_deadline(&self) -> Option<(u64, u64)> {
        self.deadlines.first().copied()
    }

    pub(super) fn insert(&mut self, position: u64, waiter: FetchWaiter, is_unreached: bool) {
        self.by_group.entry(waiter.group).or_default().insert((is_unreached, position));
        self.by_conn.insert((waiter.requester.conn, position));
        self.by_request.insert((waiter.requester.conn, waiter.requester.request, position));
        self.by_client.extend(waiter.requester.client.map(|client| ((client.client, client.seq), position)));
        self.deadlines.insert((waiter.deadline, position));
        self.rows.insert(position, waiter);
    }

    pub(super) fn remove(&mut self, position: u64) -> FetchWaiter {
        let waiter = self.rows.remove(&position).expect("every indexed waiter has a row");
        let of_group = self.by_group.get_mut(&waiter.group).expect("every row is indexed");
        if !of_group.remove(&(false, position)) {
            of_group.remove(&(true, position));
        }
        if of_group.is_empty() {
            self.by_group.remove(&waiter.group);
        }
        self.by_conn.remove(&(waiter.requester.conn, position));
        self.by_request.remove(&(waiter.requester.conn, waiter.requester.request, position));
        if let Some(client) = waiter.requester.client {
            self.by_client.remove(&(client.client, client.seq));
        }
        self.deadlines.remove(&(waiter.deadline, position));
        waiter
    }

    pub(super) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.by_group.into_values().flatten(), deferred);
        discard(self.by_client, deferred);
        discard(self.by_conn, deferred);
        discard(self.by_request, deferred);
        discard(self.deadlines.into_keys(), deferred);
    }
}
