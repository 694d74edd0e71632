//! Deliveries to subscriptions whose lease has ended without an answer. The client may have
//! stopped, so its subscription gets no message until it has answered them all.

use alloc::vec::Vec;

use quorate_protocol::id::ConnId;
use quorate_protocol::op::Receipt;

use super::tables::{DeliveryKey, GroupNumber, UnansweredKey};
use super::{PUSHES_LOST, Queues};
use crate::deliberate_bugs::Bug;

/// The number of rows in `Queues::unanswered` whose removal costs as much as the release of one
/// message.
const FORGOTTEN_AT_ONCE: usize = 8;

impl Queues {
    /// Stops deliveries to a subscription, because its client has not answered the delivery
    /// `attempt` of a message in time.
    pub(super) fn suspend_subscription(&mut self, (group, id): DeliveryKey, conn: ConnId, attempt: u32) {
        if self.bug.is(Bug::SilentClientServed) {
            return;
        }
        if self.subscriptions.contains(&(group, conn)) {
            self.add_unanswered(((group, conn), (id, attempt)));
        }
    }

    /// Records that a client has answered a delivery, perhaps too late. A subscription with
    /// deliveries that were not answered in time gets no messages until all of them are answered.
    /// If the client names the delivery as `id@attempt`, the answer counts on any connection. If it
    /// names only the message ID, the connection `conn` must have received the delivery.
    pub(super) fn record_answer(&mut self, conn: ConnId, group: GroupNumber, receipt: &Receipt) {
        if self.index.unanswered.is_empty() {
            return;
        }
        let first = (group, receipt.id, receipt.attempt.unwrap_or(0), ConnId::default());
        let of_message = self
            .index
            .unanswered
            .range(first..)
            .take_while(|(other_group, id, ..)| (*other_group, *id) == (group, receipt.id));
        let answered: Vec<(u32, ConnId)> = of_message
            .filter(|(.., attempt, by)| receipt.attempt.map_or(*by == conn, |named| named == *attempt))
            .map(|(.., attempt, by)| (*attempt, *by))
            .collect();
        for (attempt, conn) in answered {
            self.remove_unanswered(((group, conn), (receipt.id, attempt)));
            self.pending.push(group);
        }
    }

    /// Records that messages to subscribers may have been lost on their way, if log entries before
    /// `index` have delivered them. This happens when the leader changes or a link fails.
    pub fn note_lost_pushes(&mut self, index: u64) {
        if self.bug.is(Bug::LostPushesCounted) {
            return;
        }
        self.counters.insert(PUSHES_LOST, index);
        // Some leases may have ended before the failure was noticed. Their subscriptions must not
        // wait for an answer any more.
        self.unanswered.remove_all();
        let suspended = self.index.remove_all_unanswered(&mut self.deferred);
        suspended.into_iter().for_each(|group| self.interrupt(group));
    }

    /// The deliveries that a subscription has not answered in time.
    pub(super) fn unanswered_of(
        &self,
        group: GroupNumber,
        conn: ConnId,
    ) -> impl DoubleEndedIterator<Item = UnansweredKey> {
        let subscription = (group, conn);
        let rows = self.unanswered.range((subscription, (0, 0))..=(subscription, (u64::MAX, u32::MAX)));
        rows.map(|(key, _)| *key)
    }

    /// Removes some of the deliveries that a subscription has not answered in time. The caller is
    /// about to remove the subscription. Returns false when none are left; until then, the
    /// subscription gets no message.
    pub(super) fn forget_unanswered(&mut self, group: GroupNumber, conn: ConnId) -> bool {
        let keys: Vec<UnansweredKey> = self.unanswered_of(group, conn).take(FORGOTTEN_AT_ONCE + 1).collect();
        keys.iter().take(FORGOTTEN_AT_ONCE).for_each(|key| self.remove_unanswered(*key));
        keys.len() > FORGOTTEN_AT_ONCE
    }

    pub(super) fn add_unanswered(&mut self, key: UnansweredKey) {
        self.unanswered.insert(key, 0);
        self.index.add_unanswered(key);
    }

    fn remove_unanswered(&mut self, key: UnansweredKey) {
        if self.unanswered.remove(&key).is_some() {
            self.index.remove_unanswered(key);
        }
    }
}
