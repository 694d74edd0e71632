//! Elections and leases follow the round trip of the links, without any setting.

use quorate_harness::millis;
use quorate_harness::network_namespaces::Link;

use super::bystanders::Bystanders;
use super::linked_cluster::Transport::{Plain, Tls};
use super::linked_cluster::{FOLLOWER, LEADER, LinkedCluster, ZONES, becomes_true};

/// Kills the leader of a new cluster, and returns the number of terms until the next write.
fn terms_of_a_failover(link: Link) -> Option<u64> {
    let mut linked = LinkedCluster::found(Link::FAST, Plain)?;
    linked.network.set_node_links(link);
    let was_steady = linked.becomes_steady();
    let (before, start) = (linked.term(), millis());
    linked.cluster.kill(LEADER);
    let has_written = becomes_true(|| linked.can_write(FOLLOWER));
    let terms = linked.term() - before;
    println!(
        "{} write after {} ms and {terms} terms",
        if has_written { "a" } else { "no" },
        millis() - start
    );
    assert!(has_written && was_steady);
    Some(terms)
}

/// Votes can split by chance, so five clusters fail at the same time.
fn check_failovers(link: Link) {
    let threads = [(); 5].map(|()| std::thread::spawn(move || terms_of_a_failover(link)));
    let results = threads.map(std::thread::JoinHandle::join);
    let terms: Vec<u64> = results.into_iter().filter_map(|terms| terms.expect("a failover")).collect();
    assert!(terms.iter().filter(|terms| **terms != 1).count() <= 2, "terms: {terms:?}");
}

#[test]
fn at_400_ms_a_chosen_node_leads_and_each_node_can_stop() {
    let Some(linked) = LinkedCluster::found(Link::new(400, 100), Plain) else { return };
    assert!(becomes_true(|| linked.client(LEADER).ask(["MEMBER", "LEAD", "3"]).text() == "OK"));
    let is_well = |node| {
        let probe = linked.cluster.http(node, "GET /readyz?caught-up&verbose");
        linked.cluster.leader(node) == 3 && probe.is_some_and(|text| text.contains("can stop"))
    };
    assert!(becomes_true(|| linked.running_nodes().all(is_well)));
}

#[test]
fn a_failover_at_100_ms_takes_one_term_as_a_rule() {
    check_failovers(Link::new(100, 100));
}

#[test]
fn a_failover_at_300_ms_takes_one_term_as_a_rule() {
    check_failovers(Link::new(300, 100));
}

/// The handshake of TLS needs further round trips.
#[test]
fn a_cluster_is_founded_at_400_ms_with_tls() {
    let start = millis();
    let Some(linked) = LinkedCluster::found(Link::new(400, 100), Tls) else { return };
    println!("founded after {} ms in term {}", millis() - start, linked.term());
    assert!(linked.becomes_steady(), "reads do not hit");
    let harm = Bystanders::start(&linked, 10_000).finish(&linked);
    println!("then {harm}");
    harm.assert_none();
}

#[test]
fn locks_outlast_a_change_from_2_to_300_ms_and_back() {
    let Some(linked) = LinkedCluster::start(ZONES, Plain) else { return };
    let change_to = |link: Link| {
        let bystanders = Bystanders::start(&linked, 15_000);
        let start = millis();
        linked.network.set_node_links(link);
        let (is_steady, elapsed_ms) = (linked.becomes_steady(), millis() - start);
        let harm = bystanders.finish(&linked);
        println!("at {} ms, steady: {is_steady} after {elapsed_ms} ms; {harm}", link.round_trip_ms);
        assert!(is_steady);
        harm
    };
    // A sudden delay looks like a failure at first, so it may cause errors and an election.
    assert_eq!(change_to(Link::new(300, 100)).lost_locks, 0);
    change_to(ZONES).assert_none();
}
