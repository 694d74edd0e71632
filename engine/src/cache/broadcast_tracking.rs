//! Notifies nodes of all written keys, for clients that track keys by prefix.
//!
//! A node with such a client (CLIENT TRACKING BCAST) *watches*. The leader of a shard notifies this
//! node of writes after they are applied, and the node confirms each notification. The reply to the
//! write never waits for this confirmation.
//!
//! Invariants:
//! - When the leader grants a lease with `watch`, the node is notified of every write from then on
//!   until the lease ends. Unconfirmed notifications are sent again. If a notification stays
//!   unconfirmed for too long, the lease of the node is not renewed. When the lease ends, the
//!   clients of the node drop all values. So no write is missed silently.
//! - Memory is limited to `UNCONFIRMED_KEYS_MAX` keys for each node.
//!
//! Subtlety: a node can start and stop to watch, and its requests can arrive in the wrong order. A
//! request that is older than the last one is ignored. Otherwise the leader could send no
//! notifications while the node relies on them.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::cache::{CacheMessage, Changed, LeaseName, Noted};
use quorate_protocol::id::{Boot, ConnId, NodeId};
use quorate_protocol::limits::UNCONFIRMED_KEYS_MAX;
use quorate_protocol::long_keys;

use super::answer_times::{overdue_after_us, resend_after_us};
use crate::timing::Timing;

/// A notification of writes that was sent to a node, and that the node has not confirmed yet.
#[derive(Debug, Clone)]
struct Notification {
    number: u64,
    since: u64,
    sent_us: u64,
    keys: Vec<(Bytes, u64)>,
}

impl Notification {
    fn bytes(&self) -> usize {
        self.keys.iter().map(|(key, by)| key.len() + size_of_val(by)).sum()
    }
}

#[derive(Debug, Clone, Default)]
struct Watcher {
    boot: Boot,
    epoch: u64,
    /// `watches` is true if the node wants notifications of all writes. `requested_us` is the time
    /// of the node's newest request to start or stop them, by the node's clock.
    requested_us: u64,
    watches: bool,
    /// Written keys that are not sent to the node yet. If `all_written` is true, every key of the
    /// shard may have been written.
    unsent: Vec<(Bytes, u64)>,
    all_written: bool,
    since: u64,
    unconfirmed: VecDeque<Notification>,
    /// What the keys in `unsent` and `unconfirmed` count toward `UNCONFIRMED_KEYS_MAX`.
    key_units: usize,
    number: u64,
    /// True if too many written keys wait for a confirmation by the node. The leader then sends the
    /// node no more notifications, and does not renew its cache lease. When the lease ends, the
    /// clients of the node drop all values.
    has_overflowed: bool,
}

/// The nodes that get a notification of every write in a shard.
#[derive(Debug, Clone, Default)]
pub struct Watchers(BTreeMap<NodeId, Watcher>);

impl Watchers {
    /// Handles the request of a node that wants notifications of all writes (`watch`), or does not
    /// want them any more. `epoch` is the number of the node's cache lease. Returns true if the
    /// node gets notifications from now on.
    pub fn set_watching(&mut self, node: NodeId, boot: Boot, epoch: u64, sent: u64, watch: bool) -> bool {
        let known = self.0.get(&node).is_some_and(|watcher| watcher.epoch == epoch);
        if !known {
            if !watch {
                self.0.remove(&node);
                return false;
            }
            self.0.insert(node, Watcher { boot, epoch, ..Watcher::default() });
        }
        let Some(watcher) = self.0.get_mut(&node) else { return false };
        if sent >= watcher.requested_us {
            watcher.requested_us = sent;
            watcher.watches = watch;
            if !watch {
                watcher.forget();
            }
        }
        watcher.watches && !watcher.has_overflowed
    }

    /// Returns true if this node gets notifications of all writes under the lease with this epoch.
    pub fn is_notified(&self, node: NodeId, epoch: u64) -> bool {
        self.0.get(&node).is_some_and(|watcher| watcher.epoch == epoch && watcher.is_notified())
    }

    /// Returns true if no node has asked for notifications.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Stops the notifications to a node, because its lease has ended.
    pub fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Returns true if a node has not confirmed a notification in time. Then its cache lease is not
    /// renewed.
    #[must_use]
    pub fn is_overdue(&self, node: NodeId, now: u64, timing: Timing) -> bool {
        self.0.get(&node).is_some_and(|watcher| {
            let late = watcher
                .unconfirmed
                .front()
                .is_some_and(|notification| now > notification.since + overdue_after_us(timing));
            watcher.has_overflowed || late
        })
    }

    /// Called when a write of these keys is applied. Adds them to the notifications for the nodes
    /// that want to know of all writes. `by` is the connection that sent the write, or `None` if
    /// the keys have expired.
    pub fn note_write(&mut self, now: u64, by: Option<&ConnId>, keys: &[Bytes]) {
        for (node, watcher) in self.0.iter_mut().filter(|(_, watcher)| watcher.is_notified()) {
            let own = by.filter(|conn| conn.node == *node && conn.boot() == watcher.boot);
            let by = own.map_or(0, ConnId::number);
            if watcher.unsent.is_empty() && !watcher.all_written {
                watcher.since = now;
            }
            watcher.unsent.extend(keys.iter().map(|key| (key.clone(), by)));
            watcher.key_units += keys.iter().map(|key| long_keys::units(key)).sum::<usize>();
            if watcher.key_units > UNCONFIRMED_KEYS_MAX {
                watcher.forget();
                watcher.has_overflowed = true;
            }
        }
    }

    /// Called when a write of all keys is applied. Notifies the nodes that want to know of all
    /// writes: every key may have changed.
    pub fn note_write_of_all(&mut self, now: u64) {
        for watcher in self.0.values_mut().filter(|watcher| watcher.is_notified()) {
            watcher.key_units -= units_of(&watcher.unsent);
            watcher.unsent = Vec::new();
            watcher.all_written = true;
            watcher.since = now;
        }
    }

    /// Returns the notifications that are not sent yet. `name` returns the full name of the lease
    /// with a given epoch.
    pub fn take_messages(&mut self, name: impl Fn(u64) -> LeaseName) -> Vec<(NodeId, CacheMessage)> {
        let mut messages = Vec::new();
        for (node, watcher) in &mut self.0 {
            if watcher.unsent.is_empty() && !watcher.all_written {
                continue;
            }
            watcher.number += 1;
            watcher.all_written = false;
            let (number, since) = (watcher.number, watcher.since);
            let keys = core::mem::take(&mut watcher.unsent);
            messages.push((*node, changed_message(name(watcher.epoch), number, keys.clone())));
            watcher.unconfirmed.push_back(Notification { number, since, sent_us: since, keys });
        }
        messages
    }

    /// Removes a notification that a node has confirmed.
    pub fn confirm(&mut self, node: NodeId, noted: Noted) {
        let Some(watcher) = self.0.get_mut(&node).filter(|watcher| watcher.epoch == noted.lease.epoch) else {
            return;
        };
        if let Some(at) =
            watcher.unconfirmed.iter().position(|notification| notification.number == noted.number)
        {
            let notification = watcher.unconfirmed.remove(at).expect("the position is valid");
            watcher.key_units -= units_of(&notification.keys);
        }
    }

    /// Returns the notifications that must be sent again, because nodes have not confirmed them.
    pub fn tick(
        &mut self,
        now: u64,
        timing: Timing,
        name: impl Fn(u64) -> LeaseName,
    ) -> Vec<(NodeId, CacheMessage)> {
        let mut messages = Vec::new();
        for (node, watcher) in &mut self.0 {
            for notification in watcher.unconfirmed.iter_mut().filter(|notification| {
                now >= notification.sent_us + resend_after_us(timing, notification.bytes())
            }) {
                notification.sent_us = now;
                messages.push((
                    *node,
                    changed_message(name(watcher.epoch), notification.number, notification.keys.clone()),
                ));
            }
        }
        messages
    }
}

fn units_of(keys: &[(Bytes, u64)]) -> usize {
    keys.iter().map(|(key, _)| long_keys::units(key)).sum()
}

impl Watcher {
    fn is_notified(&self) -> bool {
        self.watches && !self.has_overflowed
    }

    fn forget(&mut self) {
        self.unsent = Vec::new();
        self.all_written = false;
        self.key_units = 0;
        self.unconfirmed.clear();
    }
}

/// Creates a notification that these keys were written. Without keys, it means that all keys of the
/// shard may have been written.
fn changed_message(lease: LeaseName, number: u64, keys: Vec<(Bytes, u64)>) -> CacheMessage {
    CacheMessage::Changed(Changed { lease, number, keys })
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use quorate_protocol::id::{SessionId, ShardId};

    use super::*;
    use crate::cache::answer_times::{OVERDUE_AFTER_US, RESEND_AFTER_US};

    const NODE: NodeId = NodeId(2);

    fn name(epoch: u64) -> LeaseName {
        LeaseName { shard: ShardId(1), term: 3, epoch }
    }

    fn watching() -> Watchers {
        let mut watchers = Watchers::default();
        assert!(watchers.set_watching(NODE, Boot(7), 1, 100, true));
        watchers
    }

    fn sent(watchers: &mut Watchers) -> Vec<(u64, Vec<(Bytes, u64)>)> {
        let messages = watchers.take_messages(name).into_iter();
        messages
            .map(|(node, message)| match message {
                CacheMessage::Changed(changed) if node == NODE => (changed.number, changed.keys),
                other => panic!("{other:?}"),
            })
            .collect()
    }

    #[test]
    fn an_unconfirmed_notification_is_sent_again_and_then_ends_the_lease() {
        let mut watchers = watching();
        watchers.note_write(1000, None, &["k".into()]);
        assert_eq!(sent(&mut watchers), [(1, vec![("k".into(), 0)])]);
        assert!(sent(&mut watchers).is_empty(), "a notification is taken once");
        assert!(watchers.tick(1000 + RESEND_AFTER_US - 1, Timing::default(), name).is_empty());
        assert_eq!(watchers.tick(1000 + RESEND_AFTER_US, Timing::default(), name).len(), 1);
        assert!(!watchers.is_overdue(NODE, 1000 + OVERDUE_AFTER_US, Timing::default()));
        assert!(watchers.is_overdue(NODE, 1001 + OVERDUE_AFTER_US, Timing::default()));
        watchers.confirm(NODE, Noted { lease: name(2), number: 1 });
        assert!(
            watchers.is_overdue(NODE, 1001 + OVERDUE_AFTER_US, Timing::default()),
            "the confirmation is for another lease"
        );
        watchers.confirm(NODE, Noted { lease: name(1), number: 1 });
        assert!(!watchers.is_overdue(NODE, 1001 + OVERDUE_AFTER_US, Timing::default()));
        assert!(watchers.tick(1_000_000, Timing::default(), name).is_empty());
    }

    #[test]
    fn a_notification_names_only_connections_of_the_watching_node_and_its_present_boot() {
        let mut watchers = watching();
        for (node, boot, by) in [(NODE, 7, 5), (NODE, 6, 0), (NodeId(3), 7, 0)] {
            let conn = ConnId::new(node, SessionId(1), Boot(boot), 5);
            watchers.note_write(1, Some(&conn), &["k".into()]);
            assert_eq!(sent(&mut watchers)[0].1, [("k".into(), by)]);
        }
    }

    #[test]
    fn an_older_request_that_arrives_later_is_ignored() {
        let mut watchers = watching();
        assert!(
            watchers.set_watching(NODE, Boot(7), 1, 99, false),
            "this request is older than the last one"
        );
        watchers.note_write(1, None, &["k".into()]);
        assert_eq!(sent(&mut watchers).len(), 1);
        assert!(!watchers.set_watching(NODE, Boot(7), 1, 101, false));
        watchers.note_write(1, None, &["k".into()]);
        watchers.note_write_of_all(1);
        assert!(sent(&mut watchers).is_empty());
        assert!(
            !watchers.is_overdue(NODE, u64::MAX, Timing::default()),
            "a node that does not watch confirms nothing"
        );
    }

    #[test]
    fn a_node_with_too_many_unconfirmed_keys_loses_its_lease() {
        let mut watchers = watching();
        let keys: Vec<Bytes> = (0..=UNCONFIRMED_KEYS_MAX).map(|_| "k".into()).collect();
        watchers.note_write(1, None, &keys[1..]);
        assert!(!watchers.is_overdue(NODE, 1, Timing::default()));
        watchers.note_write(1, None, &keys[..1]);
        assert!(watchers.is_overdue(NODE, 1, Timing::default()) && sent(&mut watchers).is_empty());
        assert!(
            !watchers.set_watching(NODE, Boot(7), 1, 200, true),
            "the node cannot watch again under the same lease"
        );
        watchers.remove(NODE);
        assert!(watchers.set_watching(NODE, Boot(7), 2, 300, true));
        assert!(!watchers.is_overdue(NODE, 1, Timing::default()));
    }

    #[test]
    fn a_notification_of_a_write_of_all_keys_has_no_keys() {
        let mut watchers = watching();
        watchers.note_write(1, None, &["k".into()]);
        watchers.note_write_of_all(1);
        assert_eq!(sent(&mut watchers), [(1, vec![])]);
    }
}
