//! Tests `Deliveries` alone.

use alloc::vec::Vec;

use super::*;
use crate::state::queues::types::MessageKey;
use crate::state::test_commands::{conn, ctx_at};

const GROUP: GroupNumber = 1;

/// A group with a ready message for each tenant and key. Their IDs begin with 1.
fn group_with(messages: &[(Option<&str>, Option<&str>)]) -> Deliveries {
    let mut deliveries = Deliveries::default();
    deliveries.add_group(GROUP, 1);
    for (id, (tenant, key)) in (1..).zip(messages) {
        let tenant = Added(tenant.map(|name| Tenant::new(name.as_bytes())));
        let order = Order { tenant, key: key.map(|key| MessageKey::new(key.as_bytes())), ..Order::MAIN };
        deliveries.insert(DeliveryKey { group: GROUP, id }, Delivery::new(1, order, MessageState::Ready));
    }
    deliveries
}

/// Leases all messages that the group offers to connection 1, until the shard time 100.
fn lease_all(deliveries: &mut Deliveries) -> Vec<u64> {
    let mut ids = Vec::new();
    while let Some(id) = deliveries.of(GROUP).next(None, deliveries.accepts(conn(1), GROUP)) {
        ids.push(id);
        let seq = DeliverySeq { entry: 100 + ids.len() as u64, number: 1 };
        let lease = MessageLease {
            until: 100,
            length: 100,
            conn: conn(1),
            seq,
            start: Added(None),
            request: Added(None),
            receiver: Receiver::Fetch,
            isolation: Isolation::Unknown,
            is_stopping: false,
        };
        let row = deliveries.get(DeliveryKey { group: GROUP, id }).unwrap().clone();
        let leased = Delivery { attempt: 1, state: MessageState::Leased(lease.into()), ..row };
        deliveries.lease(DeliveryKey { group: GROUP, id }, leased, ServedAt { at: seq.entry, number: 1 });
    }
    ids
}

#[test]
fn a_key_has_one_leased_message_at_a_time() {
    let mut deliveries = group_with(&[(None, Some("k")), (None, Some("k")), (None, Some("other"))]);
    assert_eq!(lease_all(&mut deliveries), [1, 3]);
    deliveries.remove(DeliveryKey { group: GROUP, id: 1 });
    assert_eq!(lease_all(&mut deliveries), [2]);
}

#[test]
fn tenants_take_turns_unless_they_are_throttled() {
    let mut deliveries =
        group_with(&[(Some("a"), None), (Some("a"), None), (Some("b"), None), (Some("c"), None)]);
    let paused = TenantThrottle { is_paused: true, ..TenantThrottle::default() };
    assert!(deliveries.set_tenant_throttle(GROUP, &Tenant::new(b"c"), paused));
    assert!(!deliveries.set_tenant_throttle(GROUP, &Tenant::new(b"unknown"), paused));
    assert_eq!(lease_all(&mut deliveries), [1, 3, 2]);
}

#[test]
fn a_removed_message_leaves_no_row_and_no_index() {
    let mut deliveries = group_with(&[(Some("a"), Some("k"))]);
    lease_all(&mut deliveries);
    let reason = Reason { text: "x".repeat(1000).into(), time: 0 };
    assert_eq!(
        [usize::MAX, 0].map(|max| deliveries.set_reason(DeliveryKey { group: GROUP, id: 1 }, &reason, max)),
        [false, true]
    );
    deliveries.remove(DeliveryKey { group: GROUP, id: 1 });
    assert!(deliveries == group_with(&[]));
}

#[test]
fn an_answer_restarts_only_the_later_leases() {
    let mut deliveries = group_with(&[(None, None); 3]);
    lease_all(&mut deliveries);
    let (_, answered) = deliveries.remove(DeliveryKey { group: GROUP, id: 2 }).unwrap().answered_by(conn(1));
    deliveries.restart_leases(&ctx_at(200, 60), conn(1), &[answered], None);
    let ends = [1, 3].map(|id| {
        deliveries.lease_end(deliveries.get(DeliveryKey { group: GROUP, id }).unwrap().lease().unwrap())
    });
    assert_eq!(ends, [100, 160]);
}

#[test]
fn a_connection_gets_one_suspect_at_a_time() {
    let mut deliveries = group_with(&[(None, None); 3]);
    for key in [DeliveryKey { group: GROUP, id: 1 }, DeliveryKey { group: GROUP, id: 2 }] {
        let row = deliveries.get(key).unwrap().clone();
        deliveries.replace(key, Delivery { suspicion: Suspicion::Suspect, ..row });
    }
    assert_eq!(lease_all(&mut deliveries), [1, 3]);
    assert_eq!(deliveries.of(GROUP).next(None, deliveries.accepts(conn(2), GROUP)), Some(2));
}

#[test]
fn the_last_failure_of_a_suspect_counts_only_if_it_ran_alone() {
    let after_crash = |failures, suspicion| {
        let row = Delivery { failures, suspicion, ..Delivery::new(1, Order::MAIN, MessageState::Ready) };
        let evidence = Evidence::ConsumerVanished;
        let blame = row.blame(Case {
            is_failure: true,
            evidence,
            had_company: false,
            max_deliver: 5,
            is_last_crash: false,
        });
        (blame.failures, blame.suspicion)
    };
    assert_eq!(after_crash(0, Suspicion::None), (1, Suspicion::Once));
    assert_eq!(after_crash(1, Suspicion::Once), (2, Suspicion::Suspect));
    assert_eq!(after_crash(4, Suspicion::Accompanied), (4, Suspicion::Isolated));
    assert_eq!(after_crash(4, Suspicion::Isolated), (5, Suspicion::Isolated));
}
