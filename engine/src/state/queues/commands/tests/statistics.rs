//! Tests the summaries and counters of topics, when there are many of them.

use super::*;
use crate::state::activity::Activity;

impl Queues {
    /// Asserts that each change of a topic has marked it.
    pub(super) fn check_summaries(&mut self) {
        while self.statistics.summaries().has_marks() {
            self.update_summaries();
        }
        let summaries = self.messages.backlogs().map(|(topic, _)| (topic, self.view().summary(topic)));
        assert_eq!(*self.statistics.summaries().all(), summaries.collect(), "the summaries match the topics");
    }
}

fn measured(q: &Script<Queues>) -> Activity {
    let mut activity = Activity::default();
    q.state.view().measure(q.ctx.time, &mut activity);
    activity
}

fn listed(q: &mut Script<Queues>, command: &str) -> Vec<String> {
    let reply = q.send(9, command);
    reply.lines().filter_map(|line| Some(line.split_once("topic: ")?.1.to_string())).collect()
}

#[test]
fn the_deepest_and_the_oldest_topic_are_found_among_many() {
    let mut q = queues();
    q.send(1, "PUB t777 old");
    q.advance(60_000);
    for n in 0..1000 {
        q.send_unchecked(1, &format!("PUB t{n} m"));
    }
    for _ in 0..5 {
        q.send_unchecked(1, "PUB t999 m");
    }
    q.state = q.state.reloaded();
    // The ticks of 10 s.
    for _ in 0..500 {
        q.state.update_summaries();
    }
    let activity = measured(&q);
    assert_eq!((activity.messages_ready, activity.oldest_ready_ms), (1006, 60_000));
    assert_eq!(listed(&mut q, "QSTATS COUNT 2"), ["t999", "t777"]);
    assert_eq!(listed(&mut q, "QSTATS MATCH *7 COUNT 1"), ["t777"]);
    assert_eq!(listed(&mut q, "QSTATS MATCH *998"), ["t998"]);
    q.send(2, "FETCH t777");
    assert_eq!(measured(&q).oldest_ready_ms, 0);
}

#[test]
fn a_busy_topic_keeps_its_counters_among_short_lived_ones() {
    let mut q = queues();
    for n in 0..5000 {
        let topic = if n % 100 == 0 { "busy".to_string() } else { format!("reply{n}") };
        q.send_unchecked(1, &format!("PUB {topic} m"));
        q.send_unchecked(1, &format!("PURGE {topic}"));
    }
    assert_eq!(listed(&mut q, "QSTATS COUNT 1"), ["busy"]);
    assert!(q.send(9, "QSTATS MATCH busy").contains("published: 50\n"));
    assert!(listed(&mut q, "QSTATS COUNT 10000").len() <= 2050, "the counters are bounded");
    q.advance(3_600_000);
    assert_eq!(q.send(9, "QSTATS"), "(empty)");
}

#[test]
fn messages_of_level_1_wait_from_the_rise() {
    for line in ["PUB jobs plain", "PUB jobs keyed KEY k"] {
        let mut q = queues();
        q.ctx.level = FeatureLevel::FIRST;
        q.send(1, line);
        q.advance(9000);
        assert_eq!(field(&mut q, "jobs", "age"), "(nil)");
        q.ctx.level = FeatureLevel::NEWEST;
        q.advance(0);
        // `Script` begins each entry 1 ms ahead.
        q.advance(2001);
        assert_eq!((field(&mut q, "jobs", "age"), measured(&q).oldest_ready_ms), ("2000".into(), 2000));
    }
}

#[test]
fn messages_that_wait_on_purpose_cause_no_alert() {
    for (hold, option, name, end) in [
        ("QPAUSE t", "", "pause", "QRESUME t"),
        ("QSET t RATE 1 900000", "", "rate", "QSET t RATE OFF"),
        ("QSET t MAXLEASED 1", "", "maxleased", "QSET t MAXLEASED 2"),
        ("QSET t KEYLIMIT 1", " KEY k", "key", "QSET t KEYLIMIT 2"),
        ("QSET t KEYLIMIT 1", " KEY k TENANT a", "key", "QSET t KEYLIMIT 2"),
        ("QPAUSE t TENANT a", " TENANT a", "tenant", "QRESUME t TENANT a"),
        ("QSET t TENANT a RATE 1 900000", " TENANT a", "tenant", "QSET t TENANT a RESET"),
        ("QSET t TENANT * MAXLEASED 1", " TENANT a", "tenant", "QSET t TENANT * RESET"),
    ] {
        let (mut q, publish) = (queues(), format!("PUB t m{option}"));
        for line in [hold, &publish, &publish, "FETCH t LEASE 900000"] {
            q.send(1, line);
        }
        q.advance(60_000);
        assert_eq!((measured(&q).oldest_ready_ms, field(&mut q, "t", "held_by")), (0, name.into()), "{hold}");
        assert_eq!(q.state.view().describe_wait(q.ctx.time, 0..=q.ctx.time), None, "{hold}");
        q.send(1, end);
        assert_eq!(measured(&q).oldest_ready_ms, 60_000, "after {end}");
        assert!(!q.send(1, "QINFO t").contains("held_by"), "after {end}");
    }
}

#[test]
fn a_tenant_at_its_limit_hides_no_other_one_and_adds_no_age() {
    let mut q = queues();
    for line in
        ["QSET t TENANT a MAXLEASED 1", "PUB t m TENANT a", "PUB t m TENANT a", "FETCH t LEASE 900000"]
    {
        q.send(1, line);
    }
    q.advance(60_000);
    q.send(1, "PUB t m TENANT b");
    q.advance(2000);
    assert_eq!(measured(&q).oldest_ready_ms, 2000);
}
