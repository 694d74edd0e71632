//! Tests the notifications for clients with CLIENT TRACKING.

use quorate_protocol::id::{ConnId, SessionId};

use super::*;
use crate::cache::{TrackEffect, Tracked};

/// Returns the notifications for the clients of node 2.
fn track_effects(cluster: &mut Cluster) -> Vec<TrackEffect> {
    let mut effects = Effects::new();
    cluster.two.client.take_effects(&mut effects);
    let track_effect = |effect| if let Effect::Track(effect) = effect { Some(effect) } else { None };
    effects.into_iter().filter_map(track_effect).collect()
}

/// Returns a cluster in which node 2 is notified of every write.
fn watching() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.now += TICK;
    cluster.two.client.track(cluster.now, Tracked::Everything);
    cluster.deliver();
    assert_eq!(
        track_effects(&mut cluster),
        [TrackEffect::Gap],
        "notifications of earlier writes may be missing"
    );
    cluster
}

fn written(cluster: &mut Cluster, node: u64, conn: u64) {
    let conn = ConnId::new(NodeId(node), SessionId(1), Boot(node), conn);
    cluster.leader.written(cluster.now, Some(&conn), &[key("k")]);
    cluster.deliver();
}

fn changed(by: u64) -> TrackEffect {
    TrackEffect::Changed { keys: vec![(key("k"), by)] }
}

#[test]
fn a_watching_node_is_notified_of_all_writes_and_of_its_own_connections() {
    let mut cluster = watching();
    written(&mut cluster, 3, 9);
    written(&mut cluster, 2, 9);
    assert_eq!(track_effects(&mut cluster), [changed(0), changed(9)]);
    cluster.two.client.track(cluster.now, Tracked::CachedKeys);
    cluster.now += 4 * TICK;
    cluster.leader_until += 4 * TICK;
    cluster.two.client.tick(cluster.now);
    cluster.deliver();
    written(&mut cluster, 3, 9);
    assert_eq!(track_effects(&mut cluster), [], "node 2 does not watch any more");
}

#[test]
fn lost_notifications_are_sent_again() {
    let mut cluster = watching();
    cluster.leader.written(cluster.now, None, &[key("k")]);
    cluster.leader.take_messages();
    cluster.now += 2 * TICK;
    cluster.leader.tick(cluster.now);
    cluster.deliver();
    assert_eq!(track_effects(&mut cluster), [changed(0)]);
    cluster.now += 2 * TICK;
    cluster.leader.tick(cluster.now);
    assert!(cluster.leader.take_messages().is_empty(), "the notification is confirmed");
}

#[test]
fn a_node_that_misses_notifications_loses_its_lease_and_reports_a_gap() {
    let mut cluster = watching();
    cluster.leader.written(cluster.now, None, &[key("k")]);
    cluster.leader.take_messages();
    cluster.now += OVERDUE_AFTER_US + TICK;
    cluster.leader_until += OVERDUE_AFTER_US + TICK;
    cluster.two.client.tick(cluster.now);
    for (_, message) in cluster.two.client.take_messages() {
        cluster.leader.receive(cluster.now, cluster.leader_until, NodeId(2), message);
    }
    assert!(cluster.leader.take_messages().is_empty(), "the lease is not renewed");
    cluster.now += 10 * TICK;
    cluster.leader_until = cluster.now + LEASE_US;
    cluster.two.client.tick(cluster.now);
    assert_eq!(track_effects(&mut cluster), [TrackEffect::Gap], "the lease has ended");
    cluster.leader.tick(cluster.now);
    cluster.deliver();
    assert_eq!(
        track_effects(&mut cluster),
        [TrackEffect::Gap],
        "node 2 watches again, and notifications may be missing"
    );
    written(&mut cluster, 3, 1);
    assert_eq!(track_effects(&mut cluster), [changed(0)]);
}

#[test]
fn notifications_under_an_ended_lease_are_not_confirmed() {
    let mut cluster = watching();
    cluster.leader.written(cluster.now, None, &[key("k")]);
    let late = cluster.leader.take_messages();
    cluster.two.client.set_route(SHARD, Some(HOME), TERM + 1);
    assert_eq!(track_effects(&mut cluster), [TrackEffect::Gap]);
    for (_, message) in late {
        cluster.two.client.receive(cluster.now, HOME, message);
    }
    assert!(
        cluster
            .two
            .client
            .take_messages()
            .iter()
            .all(|(_, message)| !matches!(message, CacheMessage::Noted(_)))
    );
    assert_eq!(track_effects(&mut cluster), []);
}

#[test]
fn an_unanswered_request_to_watch_is_repeated() {
    let mut cluster = Cluster::new();
    cluster.now += TICK;
    cluster.two.client.track(cluster.now, Tracked::Everything);
    cluster.two.client.take_messages();
    cluster.two.client.tick(cluster.now + TICK);
    assert!(cluster.two.client.take_messages().is_empty(), "the request is not repeated at once");
    cluster.now += 2 * TICK;
    cluster.two.client.tick(cluster.now);
    cluster.deliver();
    assert_eq!(track_effects(&mut cluster), [TrackEffect::Gap]);
}

#[test]
fn client_tracking_requests_a_lease_without_reads() {
    let mut cluster = Cluster::new();
    cluster.two = Node { id: NodeId(2), ..Node::new(2) };
    cluster.now = FIRST_LEASES_END_US;
    cluster.leader_until += LEASE_US;
    cluster.two.client.track(cluster.now, Tracked::CachedKeys);
    cluster.deliver();
    assert!(cluster.leader.grant(cluster.now, NodeId(2), 3, &key("k"), false).is_some());
    assert_eq!(track_effects(&mut cluster), []);
}

#[test]
fn a_write_of_all_keys_is_reported_before_the_keys_are_dropped_and_when_it_is_applied() {
    let mut cluster = watching();
    assert!(cluster.leader.close_all(cluster.now).is_some());
    cluster.deliver();
    let flushed = TrackEffect::Flushed { shard: SHARD };
    assert_eq!(track_effects(&mut cluster), [flushed, TrackEffect::Gap]);
    cluster.now += 3 * TICK;
    cluster.leader_until += 3 * TICK;
    cluster.two.client.tick(cluster.now);
    cluster.deliver();
    assert_eq!(track_effects(&mut cluster), [TrackEffect::Gap], "node 2 watches again");
    cluster.leader.open_all(cluster.now);
    cluster.deliver();
    assert_eq!(track_effects(&mut cluster), [TrackEffect::Gap], "values that were read meanwhile are old");
}

#[test]
fn own_writes_are_reported_before_their_keys_are_dropped() {
    let mut cluster = Cluster::new();
    cluster.read(2, "k");
    cluster.two.apply_effects();
    cluster.two.client.writing(5, &[key("k")]);
    assert_eq!(track_effects(&mut cluster), [], "no client tracks keys");
    cluster.two.client.track(cluster.now, Tracked::CachedKeys);
    cluster.two.client.writing(5, &[key("k")]);
    cluster.two.client.give_up(SHARD, &[key("k")]);
    let mut effects = Effects::new();
    cluster.two.client.take_effects(&mut effects);
    let writes = Effect::Track(TrackEffect::Writes { conn: 5, keys: vec![key("k")] });
    let purge = Effect::Cache(CacheEffect::Purge { shard: SHARD, keys: vec![key("k")] });
    assert_eq!(effects, [writes, purge]);
}
