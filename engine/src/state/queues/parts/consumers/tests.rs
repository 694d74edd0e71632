//! Tests `Consumers` alone.

use quorate_protocol::wire::Added;

use super::*;
use crate::state::outcome::Requester;
use crate::state::queues::types::Receiver;
use crate::state::test_commands::conn;

const GROUP: GroupNumber = 1;

fn subscribe(consumers: &mut Consumers, client: u64, prefetch: u32) {
    consumers.subscribe(
        (GROUP, conn(client)),
        Subscription {
            prefetch,
            full: Added(None),
            lease: None,
            worker: None,
            isolates: false,
            last_served: 0,
        },
    );
}

fn add_waiter(consumers: &mut Consumers, client: u64, position: u64) {
    let requester = Requester { conn: conn(client), request: 1, client: None };
    let waiter = FetchWaiter {
        group: GROUP,
        requester,
        count: 1,
        worker: None,
        lease: None,
        receiver: Receiver::Fetch,
        deadline: 9,
        is_full: false,
        isolates: false,
    };
    consumers.add_waiter(position, waiter);
}

fn next(consumers: &Consumers) -> Option<Consumer> {
    consumers.next(GROUP, false, |_| true)
}

#[test]
fn the_consumer_with_the_fewest_messages_is_next() {
    let mut consumers = Consumers::default();
    subscribe(&mut consumers, 1, 2);
    add_waiter(&mut consumers, 2, 50);
    assert_eq!(next(&consumers), Some(Consumer::Subscription(conn(1))), "it has waited longer");
    assert_eq!(consumers.next(GROUP, true, |other| other != conn(1)), Some(Consumer::FetchWaiter(50)));
    consumers.begin_push((GROUP, conn(1)), 1);
    assert_eq!(next(&consumers), Some(Consumer::FetchWaiter(50)));
}

#[test]
fn a_new_subscription_does_not_renew_the_credit() {
    let mut consumers = Consumers::default();
    subscribe(&mut consumers, 1, 1);
    consumers.begin_push((GROUP, conn(1)), 1);
    assert!(consumers.unsubscribe((GROUP, conn(1))));
    subscribe(&mut consumers, 1, 1);
    assert_eq!(next(&consumers), None);
    consumers.end_push((GROUP, conn(1)), 1);
    assert_eq!(next(&consumers), Some(Consumer::Subscription(conn(1))));
}

#[test]
fn a_subscription_stays_suspended_in_its_new_group_until_it_answers() {
    let mut consumers = Consumers::default();
    subscribe(&mut consumers, 1, 5);
    consumers.add_unanswered(((GROUP, conn(1)), (10, 1)));
    consumers.move_all(GROUP, 2);
    assert_eq!(
        (consumers.count(GROUP), consumers.count(2), consumers.next(2, false, |_| true)),
        (0, 1, None)
    );
    assert_eq!(consumers.note_answer((2, conn(1)), &Receipt { id: 10, attempt: Some(1) }), 1);
    assert_eq!(consumers.next(2, false, |_| true), Some(Consumer::Subscription(conn(1))));
}
