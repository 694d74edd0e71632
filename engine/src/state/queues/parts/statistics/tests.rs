//! Tests `Statistics` alone.

use alloc::vec::Vec;

use super::*;

#[test]
fn only_a_counting_replica_has_counters() {
    let (mut statistics, topic) = (Statistics::default(), Bytes::from("t"));
    statistics.count(0, &topic, 1, Counted::Published);
    statistics.set_counting(true);
    statistics.count(0, &topic, 1, Counted::Published);
    statistics.count(0, &topic, 1, Counted::Acknowledged { group: b"g", messages: 3, started: &[] });
    let counters = statistics.throughput().of(&topic).unwrap();
    assert_eq!((counters.published, counters.acknowledged_by(b"g")), (1, 3));
    assert_eq!([(); 2].map(|()| statistics.take_counts().acknowledged), [3, 0]);
    statistics.set_counting(false);
    assert!(statistics.throughput().of(&topic).is_none());
}

#[test]
fn a_busy_topic_does_not_keep_others_from_being_summarized() {
    let mut statistics = Statistics::default();
    statistics.mark_changed(2);
    let taken = [(); 3].map(|()| {
        statistics.mark_changed(1);
        statistics.take_changed()
    });
    assert_eq!(taken, [Some(1), Some(2), Some(1)]);
}

#[test]
fn the_total_and_the_order_follow_the_summaries() {
    let mut statistics = Statistics::default();
    for (topic, name, ready) in [(1, "a", 9), (2, "b", 5), (3, "c", 7), (1, "a", 2)] {
        let amounts = Amounts { ready, ..Amounts::default() };
        statistics.set_summary(
            topic,
            Summary {
                name: name.into(),
                messages: ready,
                space: crate::usage::Space::default(),
                owed: crate::usage::Space::default(),
                amounts,
                ready_since_ms: Some(topic),
            },
        );
    }
    statistics.remove_summary(3);
    let summaries = statistics.summaries();
    assert_eq!((summaries.total().ready, summaries.ready_since_ms()), (7, Some(1)));
    assert_eq!(Vec::from_iter(summaries.by_depth(Bytes::new()).cloned()), ["b", "a"]);
}
