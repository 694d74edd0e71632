//! A follower that has missed 10 MB gets them once, while small writes go on.

use quorate_harness::millis;
use quorate_harness::network_namespaces::Link;

use super::bystanders::{Bystanders, SHORT_LEASE_MS};
use super::linked_cluster::Transport::{self, Plain, Tls};
use super::linked_cluster::{FOLLOWER, LEADER, LinkedCluster, REGIONS, becomes_true, errors_in};

const KEYS: usize = 100;
const VALUE_BYTES: usize = 100_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Log,
    Snapshot,
}

fn check(source: Source, transport: Transport) {
    let Some(mut linked) = LinkedCluster::found(Link::FAST, transport) else { return };
    assert!(linked.catches_up());
    linked.cluster.kill(FOLLOWER);
    let (mut writer, value) = (linked.client(LEADER), "v".repeat(VALUE_BYTES));
    // After eight rounds the start of the log is gone, and only a snapshot has so few bytes.
    let rounds = if source == Source::Snapshot { 8 } else { 1 };
    for n in 0..rounds * KEYS {
        assert_eq!(writer.ask(["SET", &format!("key:{}", n % KEYS), &value]).text(), "OK");
    }
    if source == Source::Snapshot {
        assert_eq!(errors_in(vec![writer.ask(["SNAPSHOT"])]).first(), None);
    }
    linked.network.set_node_links(REGIONS);

    let bystanders = Bystanders::start(&linked, SHORT_LEASE_MS);
    let (before, start) = (linked.received_bytes(FOLLOWER), millis());
    linked.cluster.spawn(FOLLOWER);
    let has_caught_up = linked.catches_up();
    let elapsed_ms = millis() - start;
    // Further copies may be on their way. They would arrive before the newest writes.
    let has_caught_up = has_caught_up && linked.catches_up();
    let harm = bystanders.finish(&linked);
    let copies = (linked.received_bytes(FOLLOWER) - before) as f64 / (KEYS * VALUE_BYTES) as f64;
    let state = if has_caught_up { "caught up" } else { "still behind" };
    println!("{state} after {elapsed_ms} ms and {copies:.2} times the missed bytes; {harm}");
    assert!(has_caught_up && (1.0..=1.2).contains(&copies));
    harm.assert_none();
}

#[test]
fn from_the_log() {
    check(Source::Log, Plain);
}

#[test]
fn from_the_log_with_tls() {
    check(Source::Log, Tls);
}

#[test]
fn from_a_snapshot() {
    check(Source::Snapshot, Plain);
}

#[test]
fn from_a_snapshot_with_tls() {
    check(Source::Snapshot, Tls);
}

#[test]
fn a_chosen_leader_takes_over_only_when_it_has_caught_up() {
    let Some(linked) = LinkedCluster::found(Link::FAST, Plain) else { return };
    assert!(linked.catches_up());
    let (term, mut writer, value) = (linked.term(), linked.client(LEADER), "v".repeat(VALUE_BYTES));
    linked.network.set_link(LEADER, FOLLOWER, Link::new(30, 20));
    for n in 0..KEYS {
        assert_eq!(writer.ask(["SET", &format!("key:{n}"), &value]).text(), "OK");
    }
    assert_eq!(writer.ask(["MEMBER", "LEAD", &FOLLOWER.to_string()]).text(), "OK");
    assert!(becomes_true(|| linked.cluster.leader(LEADER) == FOLLOWER));
    assert_eq!(linked.term(), term + 1);
}

#[test]
fn a_new_snapshot_leaves_a_slow_follower_its_entries() {
    let Some(linked) = LinkedCluster::found(Link::FAST, Plain) else { return };
    linked.network.set_link(LEADER, FOLLOWER, Link::new(100, 20));
    assert!(linked.becomes_steady());
    let (before, mut writer) = (linked.received_bytes(FOLLOWER), linked.client(LEADER));
    for n in 0..KEYS {
        assert_eq!(writer.ask(["SET", &format!("key:{n}"), &"v".repeat(VALUE_BYTES)]).text(), "OK");
    }
    assert_eq!(writer.ask(["SNAPSHOT"]).text(), "OK");
    assert!(linked.catches_up());
    let copies = (linked.received_bytes(FOLLOWER) - before) as f64 / (KEYS * VALUE_BYTES) as f64;
    assert!((1.0..=1.2).contains(&copies), "{copies}");
}
