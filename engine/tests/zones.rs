//! Tests zones, MEMBER LEAD and MEMBER SPREAD.

use quorate_engine::effect::NodeCommand;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::NodeId;

use crate::simulated_cluster::{SimulatedCluster, op};

const ALL: &[u64] = &[1, 2, 3, 4, 5, 6];

fn start(zones: &'static str, shards: u16) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new(zones.len() as u64);
    (cluster.zones, cluster.shards, cluster.gathers) = (zones, shards, true);
    (1..=zones.len() as u64).for_each(|node| cluster.start(node));
    cluster.run_until("the start", |cluster| cluster.nodes.values().all(|node| node.metrics().is_caught_up));
    cluster
}

fn restart(cluster: &mut SimulatedCluster, node: u64) {
    cluster.start(node);
    cluster.run_until("the restart", |cluster| cluster.engine(node).metrics().is_caught_up);
}

fn has_verdict(cluster: &SimulatedCluster, expected: &str) -> bool {
    cluster.nodes.values().all(|node| match node.health(0).survives_zone_loss {
        None => expected == "none",
        Some(Ok(())) => expected == "ok",
        Some(Err(risk)) => expected == risk.to_string(),
    })
}

fn await_verdict(cluster: &mut SimulatedCluster, expected: &str) {
    cluster.run_until(expected, |cluster| has_verdict(cluster, expected));
}

fn await_leaders(cluster: &mut SimulatedCluster, nodes: &[u64]) {
    cluster.run_until(&format!("leaders on {nodes:?}"), |cluster| cluster.is_led_by(nodes));
}

/// Returns `OK`, or the error.
fn ask(cluster: &mut SimulatedCluster, line: &str) -> String {
    let id = cluster.submit_next(1, vec![op(line)]);
    cluster.run_until(line, |cluster| cluster.answer(1, id).is_some());
    cluster.answer(1, id).and_then(|reply| reply.failure().map(ToString::to_string)).unwrap_or("OK".into())
}

fn new_replicas(cluster: &SimulatedCluster) -> usize {
    cluster.logs.iter().filter(|(_, line)| line.contains("now holds a replica")).count()
}

fn survives_without(cluster: &mut SimulatedCluster, nodes: [u64; 2]) -> bool {
    cluster.nodes.retain(|node, _| !nodes.contains(&node.0));
    cluster.run(50);
    let has_leaders = cluster.is_led_by(ALL);
    nodes.into_iter().for_each(|node| cluster.start(node));
    has_leaders
}

#[test]
fn a_cluster_that_gets_zones_moves_each_replica_once_and_then_survives_each_zone() {
    let (mut cluster, pairs) = (start("------", 16), [[1, 2], [3, 4], [5, 6]]);
    assert!(has_verdict(&cluster, "none"));
    let holds = |node, id| cluster.engine(node).report().iter().any(|report| report.shard.0 == id);
    let needed = (1..16).filter(|&id| pairs.iter().any(|&[a, b]| holds(a, id) && holds(b, id))).count();
    assert!(!survives_without(&mut cluster, [1, 2]));
    cluster.zones = "aabbcc";
    (1..=5).for_each(|node| restart(&mut cluster, node));
    await_verdict(&mut cluster, "node 6 has no zone");
    assert_eq!(new_replicas(&cluster), 0);
    cluster.start(6);
    for n in 0..100 {
        assert_eq!(ask(&mut cluster, &format!("SET k{n} v")), "OK");
    }
    for pair in pairs {
        await_verdict(&mut cluster, "ok");
        assert!(survives_without(&mut cluster, pair));
    }
    assert_eq!(new_replicas(&cluster), needed);
}

#[test]
fn the_verdict_follows_changed_zones_faults_and_members() {
    let mut cluster = start("aabb", 1);
    await_verdict(&mut cluster, "shard 0 would have no majority without zone a");
    cluster.zones = "aabcc";
    restart(&mut cluster, 4);
    await_verdict(&mut cluster, "ok");
    cluster.cut_links.insert((3, 4));
    await_verdict(&mut cluster, "shard 0 would have no majority without zone a");
    cluster.repair_links();
    cluster.nodes.remove(&NodeId(3));
    await_verdict(&mut cluster, "shard 0 would have no majority without zone a: node 3 does not answer");
    restart(&mut cluster, 3);
    assert_eq!(ask(&mut cluster, "MEMBER ADD 5 peer5:1"), "OK");
    await_verdict(&mut cluster, "node 5 has no zone");
    restart(&mut cluster, 5);
    await_verdict(&mut cluster, "ok");
    cluster.zones = "";
    (1..=5).for_each(|node| restart(&mut cluster, node));
    await_verdict(&mut cluster, "none");
}

#[test]
fn chosen_leaders_stay_and_return_after_a_restart_from_snapshots() {
    let mut cluster = start("aabbcc", 4);
    assert_eq!(ask(&mut cluster, "MEMBER LEAD 6"), "OK");
    await_leaders(&mut cluster, &[6]);
    assert_eq!(ask(&mut cluster, "MEMBER LEAD ZONE B"), "OK");
    await_leaders(&mut cluster, &[3, 4]);
    assert_eq!(ask(&mut cluster, "MEMBER LEAD 2 SHARD 3"), "OK");
    let nodes = |cluster: &SimulatedCluster| {
        Vec::from_iter(cluster.leaders().into_iter().flatten().map(|(node, _)| node))
    };
    let is_as_chosen = |cluster: &SimulatedCluster| matches!(nodes(cluster)[..], [3, 3 | 4, 3 | 4, 2]);
    cluster.run_until("the move", is_as_chosen);
    let before = cluster.leaders();
    ALL.iter().for_each(|node| _ = cluster.submit_to_node(*node, NodeCommand::Snapshot));
    cluster.run(300);
    assert_eq!(cluster.leaders(), before);
    assert!(cluster.engine(1).report()[0].snapshot > 0);
    ALL.iter().for_each(|node| cluster.start(*node));
    cluster.run(300);
    assert!(is_as_chosen(&cluster) && has_verdict(&cluster, "ok"));
    assert_eq!(ask(&mut cluster, "MEMBER LEAD AUTO SHARD 3"), "OK");
    await_leaders(&mut cluster, &[3, 4]);
    assert_eq!(ask(&mut cluster, "MEMBER LEAD AUTO"), "OK");
    cluster.run_until("the return", |cluster| cluster.engine(1).leads_first_shard());
}

#[test]
fn another_node_of_the_chosen_zone_leads_while_the_first_is_down() {
    let mut cluster = start("aabbc", 1);
    await_verdict(&mut cluster, "ok");
    cluster.nodes.remove(&NodeId(3));
    assert_eq!(ask(&mut cluster, "MEMBER LEAD ZONE b"), "OK");
    await_leaders(&mut cluster, &[4]);
}

#[test]
fn a_wrong_choice_is_refused_and_a_choice_ends_with_its_member() {
    let mut cluster = start("abc-", 1);
    await_verdict(&mut cluster, "node 4 has no zone");
    assert!(ask(&mut cluster, "MEMBER LEAD ZONE a").contains("node 4 has no zone"));
    assert!(ask(&mut cluster, "MEMBER LEAD 1 SHARD 1").contains("has no shard 1"));
    assert_eq!(ask(&mut cluster, "MEMBER LEAD 4"), "OK");
    await_leaders(&mut cluster, &[4]);
    assert_eq!(ask(&mut cluster, "MEMBER REMOVE 4"), "OK");
    await_leaders(&mut cluster, &[1]);
    assert!(ask(&mut cluster, "MEMBER LEAD 4").contains("node 4 is not an active member"));
    assert!(ask(&mut cluster, "MEMBER LEAD ZONE d").contains("no active member is in zone d"));
    let is_forgotten = |cluster: &SimulatedCluster| {
        cluster.disks[&NodeId(1)]
            .members
            .as_ref()
            .is_some_and(|list| list.placement.chosen_leaders.is_empty())
    };
    cluster.run_until("the removal", is_forgotten);
}

fn holdings(cluster: &SimulatedCluster) -> Vec<usize> {
    cluster.nodes.values().map(|node| node.report().len()).collect()
}

fn await_stored_plan(cluster: &mut SimulatedCluster) {
    cluster.run_until("the planned places", |cluster| {
        let spread = cluster.disks[&NodeId(1)].members.as_ref().and_then(|list| list.spread.as_ref());
        let Some(spread) = spread.filter(|spread| spread.is_current) else { return false };
        cluster.nodes.iter().all(|(id, node)| {
            let planned = (0..spread.voters.len()).filter(|shard| spread.voters[*shard].contains(id));
            planned.eq(node.report().iter().map(|report| report.shard.slot()))
        })
    });
}

#[test]
fn an_upgrade_moves_nothing_until_the_spread() {
    let mut cluster = SimulatedCluster::new(6);
    cluster.shards = 6;
    cluster.max_level = FeatureLevel::FLOOR;
    ALL.iter().for_each(|node| cluster.start(*node));
    await_leaders(&mut cluster, ALL);
    cluster.max_level = FeatureLevel::NEWEST;
    ALL.iter().for_each(|node| restart(&mut cluster, *node));
    cluster.run(100);
    assert_eq!(new_replicas(&cluster), 0);
    assert_eq!(ask(&mut cluster, "MEMBER SPREAD"), "OK");
    await_stored_plan(&mut cluster);
    assert_eq!(new_replicas(&cluster), 2);
}

#[test]
fn a_node_that_joins_a_spread_cluster_takes_half_of_its_zone_and_nothing_else_moves() {
    let mut cluster = start("abc", 12);
    await_verdict(&mut cluster, "ok");
    assert_eq!(ask(&mut cluster, "MEMBER SPREAD"), "OK");
    await_stored_plan(&mut cluster);
    cluster.zones = "abcb";
    assert_eq!(ask(&mut cluster, "MEMBER ADD 4 peer4:1"), "OK");
    cluster.run(50);
    restart(&mut cluster, 4);
    await_stored_plan(&mut cluster);
    await_verdict(&mut cluster, "ok");
    assert_eq!(holdings(&cluster), [12, 6, 12, 6]);
    assert_eq!(new_replicas(&cluster), 6);
}

#[test]
fn in_a_spread_cluster_a_node_loses_a_replica_before_it_gains_one() {
    let mut cluster = start("-----", 6);
    assert_eq!(ask(&mut cluster, "MEMBER SPREAD"), "OK");
    await_stored_plan(&mut cluster);
    let held = cluster.engine(5).report();
    let other = (1..6).find(|id| held.iter().all(|report| report.shard.0 != *id)).unwrap();
    cluster.logs.clear();
    // Two nodes exchange replicas, so only one of them can lose first.
    assert_eq!(ask(&mut cluster, &format!("MEMBER LEAD 5 SHARD {other}")), "OK");
    cluster.run_until("the first copy", |cluster| new_replicas(cluster) > 0);
    cluster.run(6);
    assert_eq!(new_replicas(&cluster), 1);
    await_stored_plan(&mut cluster);
    assert_eq!(new_replicas(&cluster), 2);
    assert_eq!(holdings(&cluster), [4; 5]);
}
