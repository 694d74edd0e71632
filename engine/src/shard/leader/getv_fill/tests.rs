//! Tests the bookkeeping of fillers and waiters.

use quorate_protocol::id::ConnId;

use super::*;

fn caller(conn: u64, request: u64) -> Caller {
    let conn = ConnId { node: NodeId(1 + conn % 2), conn_number: conn, ..ConnId::default() };
    Caller {
        requester: Requester { conn, request, client: None },
        attempt: 1,
        time_us: 100,
        wants_ticket: false,
    }
}

#[test]
fn a_key_has_one_filler_at_a_time() {
    let (mut fills, key) = (Fills::default(), Bytes::from_static(b"k"));
    assert_eq!(fills.assign_role(10, &key, caller(1, 1)), FillRole::Filler);
    assert_eq!(fills.assign_role(11, &key, caller(2, 1)), FillRole::FillWaiter);
    assert_eq!(
        fills.assign_role(11, &key, caller(1, 1)),
        FillRole::Filler,
        "a retried request stays the filler"
    );
    assert_eq!(
        fills.assign_role(12, &key, caller(2, 1)),
        FillRole::FillWaiter,
        "a retried request waits once"
    );
    assert_eq!(
        fills.assign_role(12, &key, caller(1, 2)),
        FillRole::FillWaiter,
        "another request of the same connection"
    );
    assert_eq!(fills.assign_role(13, &key, caller(3, 1)), FillRole::FillWaiter);
    assert_eq!((fills.waiting, fills.overdue(109)), (3, None));
    assert_eq!(fills.overdue(110), Some(key.clone()));
    assert!(fills.replace_filler(110, &key).is_some_and(|next| next.is_same_request(&caller(2, 1))));
    assert_eq!(fills.overdue(209), None);
    assert_eq!(fills.close(caller(2, 1).conn()), core::slice::from_ref(&key), "the filler has gone");
    assert!(fills.replace_filler(120, &key).is_some_and(|next| next.is_same_request(&caller(1, 2))));
    assert!(fills.close(caller(3, 1).conn()).is_empty(), "this connection was only a waiter");
    assert!(fills.replace_filler(300, &key).is_none());
    assert_eq!((fills.waiting, fills.keys.len(), fills.deadlines.len()), (0, 0, 0));
    assert!(fills.conns.is_empty(), "{fills:?}");
}

#[test]
fn a_failed_link_removes_fillers_and_waiters_of_the_node() {
    let (mut fills, key, other) = (Fills::default(), Bytes::from_static(b"k"), Bytes::from_static(b"l"));
    fills.assign_role(10, &key, caller(1, 1));
    fills.assign_role(10, &key, caller(3, 1));
    fills.assign_role(10, &key, caller(2, 1));
    fills.assign_role(10, &other, caller(2, 2));
    fills.assign_role(10, &other, caller(1, 2));
    assert_eq!(fills.close_node(NodeId(2)), core::slice::from_ref(&key));
    assert_eq!(fills.waiting, 1, "the waiter of node 1 remains");
    assert!(
        fills.replace_filler(20, &key).is_some_and(|next| next.is_same_request(&caller(2, 1))),
        "the waiter becomes the filler"
    );
    assert_eq!(
        fills.assign_role(21, &key, caller(1, 1)),
        FillRole::FillWaiter,
        "another client became the filler"
    );
    assert_eq!(fills.end(&key).len(), 1);
    assert!(fills.end(&other).is_empty());
    assert!(fills.conns.is_empty() && fills.deadlines.is_empty() && fills.waiting == 0, "{fills:?}");
}

#[test]
fn a_failed_link_examines_each_waiter_once() {
    let (mut fills, key) = (Fills::default(), Bytes::from_static(b"k"));
    assert_eq!(fills.assign_role(10, &key, caller(0, 1)), FillRole::Filler);
    for n in 1..=FILL_WAITERS_MAX as u64 {
        fills.assign_role(10, &key, caller(2 * n + 1, 1));
    }
    assert!(fills.close_node(NodeId(2)).is_empty());
    assert_eq!((fills.waiting, fills.examined), (0, FILL_WAITERS_MAX), "each waiter is examined once");
}

#[test]
fn requests_above_the_limits_are_rejected() {
    let (mut fills, key) = (Fills::default(), Bytes::from_static(b"k"));
    let assign_role = |fills: &mut Fills, n: usize| fills.assign_role(10, &key, caller(n as u64, 1));
    assert_eq!(assign_role(&mut fills, 0), FillRole::Filler);
    for n in 1..=FILL_WAITERS_MAX {
        assert_eq!(assign_role(&mut fills, n), FillRole::FillWaiter);
    }
    assert_eq!(assign_role(&mut fills, FILL_WAITERS_MAX + 1), FillRole::Busy);
    for n in 1..FILLS_MAX as u64 {
        assert_eq!(
            fills.assign_role(10, &Bytes::from(n.to_le_bytes().to_vec()), caller(9, n)),
            FillRole::Filler
        );
    }
    assert_eq!(fills.assign_role(10, &Bytes::from_static(b"more"), caller(9, 0)), FillRole::Busy);
    assert_eq!(fills.end(&key).len(), FILL_WAITERS_MAX);
    assert_eq!(fills.assign_role(10, &Bytes::from_static(b"more"), caller(9, 0)), FillRole::Filler);
}
