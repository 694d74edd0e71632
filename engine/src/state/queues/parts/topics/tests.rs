//! Tests `Topics` alone.

use quorate_protocol::op::{DEFAULT_GROUP, Rate, TenantLimits};

use super::*;
use crate::collections::deque_map::DequeSet;
use crate::state::queues::types::DeliveryKey;

/// The topic `t` with the number 1, and its default group with the number 2.
fn one_topic(main: &DequeSet<u64>) -> Topics {
    let mut topics = Topics::default();
    topics.insert("t".into(), Topic { number: 1, ..Topic::default() });
    topics.insert_group(2, Group { topic: 1, name: DEFAULT_GROUP.into(), ..Group::default() }, main);
    topics
}

#[test]
fn only_the_default_group_of_a_missing_topic_is_no_error() {
    let mut topics = one_topic(&DequeSet::default());
    assert_eq!(topics.find_group(&"t".into(), None), Ok(Some(2)));
    assert_eq!(topics.find_group(&"missing".into(), None), Ok(None));
    assert!(topics.find_group(&"missing".into(), Some(&"g".into())).is_err());
    topics.mark_deleted(2);
    assert!(topics.find_group(&"t".into(), None).is_err());
    assert!(topics.has_deferred_work());
    topics.remove_group(2);
    topics.remove(1);
    assert!(topics == Topics::default());
}

#[test]
fn a_group_receives_the_main_subqueue_in_order() {
    let mut main = DequeSet::default();
    main.insert(10);
    let mut topics = one_topic(&main);
    main.insert(11);
    topics.count_new(1, 11, |new| new + 1);
    assert_eq!((topics.new_messages(2), topics.next_new(2, |_| &main)), (2, Some(10)));
    topics.advance(DeliveryKey { group: 2, id: 10 });
    topics.save_cursor(2);
    assert_eq!([10, 11].map(|id| topics.is_new(DeliveryKey { group: 2, id }, |_| &main)), [false, true]);
    assert_eq!((topics.new_messages(2), topics.group(2).cursor), (1, 10));
}

#[test]
fn a_new_group_repeats_no_attempt_of_a_deleted_one() {
    let mut topics = one_topic(&DequeSet::default());
    assert_eq!(topics.next_attempt(DeliveryKey { group: 2, id: 10 }, 4), 5);
    topics.keep_used_attempts(2, 10);
    topics.remove_group(2);
    let group = Group { topic: 1, used_attempts: topics.get(1).used_attempts, ..Group::default() };
    topics.insert_group(3, group, &DequeSet::default());
    assert_eq!([10, 11].map(|id| topics.next_attempt(DeliveryKey { group: 3, id }, 0)), [6, 1]);
}

#[test]
fn a_default_that_is_off_leaves_no_setting() {
    let mut topics = one_topic(&DequeSet::default());
    let with_rate = |rate| TenantLimits { rate: Some(rate), ..TenantLimits::default() };
    assert!(topics.set_tenant_defaults(1, with_rate(Some(Rate { count: 1, window_ms: 1 }))));
    assert!(topics.set_tenant_defaults(1, with_rate(None)));
    assert_eq!(topics.get(1).settings, Settings::default());
}

#[test]
fn the_backoff_doubles_with_a_jitter_up_to_five_minutes() {
    let topics = one_topic(&DequeSet::default());
    for (earlier, range) in [(0, 1000..1250), (3, 8000..10_000), (40, 300_000..300_001)] {
        assert!(
            (0..50).all(|id| range.contains(&topics.backoff_ms(DeliveryKey { group: 2, id }, earlier))),
            "{earlier}"
        );
    }
}
