//! A follower keeps its cached keys although the leader is far away, and other keys change.

use quorate_harness::millis;
use quorate_harness::network_namespaces::Link;
use quorate_harness::rng::Rng;

use super::linked_cluster::Transport::Plain;
use super::linked_cluster::{FOLLOWER, LEADER, LinkedCluster, REGIONS, ZONES, becomes_true, errors_in};

fn set_all(linked: &LinkedCluster, keys: &[String], value: &str) {
    let replies = linked.client(LEADER).pipeline(keys.iter().map(|key| ["SET", key, value]));
    assert_eq!(errors_in(replies).first(), None);
}

/// Writes keys, and reads them until the follower has all of them in its cache.
fn cached_keys(linked: &LinkedCluster, prefix: &str, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|n| format!("{prefix}:{n}")).collect();
    set_all(linked, &keys, "old");
    let mut hits = 0;
    let are_cached = becomes_true(|| {
        hits = linked.hits_of(FOLLOWER, &keys);
        hits == count
    });
    assert!(are_cached, "only {hits} of {count} reads of unchanged keys hit");
    keys
}

#[test]
fn unchanged_keys_stay_while_others_are_written() {
    let Some(linked) = LinkedCluster::start(ZONES, Plain) else { return };
    let unchanged = cached_keys(&linked, "unchanged", 200);
    let start = millis();
    std::thread::scope(|scope| {
        for key in (0..16).map(|n| format!("changing:{n}")) {
            let (mut writer, mut reader) = (linked.client(LEADER), linked.client(FOLLOWER));
            scope.spawn(move || {
                for value in (0..150).map(|n| n.to_string()) {
                    assert_eq!(writer.ask(["SET", &key, &value]).text(), "OK");
                    assert_eq!(reader.ask(["GET", &key]).text(), value);
                }
            });
        }
    });
    let kept = linked.hits_of(FOLLOWER, &unchanged);
    println!("{kept} of 200 unchanged keys stayed during 2400 writes in {} ms", millis() - start);
    assert_eq!(kept, unchanged.len());
}

#[test]
fn most_reads_hit_with_a_tenth_of_writes() {
    const CLIENTS: u64 = 16;
    const ROUNDS: u64 = 150;
    let Some(linked) = LinkedCluster::start(ZONES, Plain) else { return };
    let keys = &cached_keys(&linked, "key", 1000);
    let before = linked.hits(FOLLOWER);
    std::thread::scope(|scope| {
        for seed in 1..=CLIENTS {
            let (mut writer, mut reader) = (linked.client(LEADER), linked.client(FOLLOWER));
            let mut rng = Rng::new(seed, 0);
            scope.spawn(move || {
                let mut key = || &keys[rng.index(keys.len())];
                for _ in 0..ROUNDS {
                    assert_eq!(writer.ask(["SET", key(), "old"]).text(), "OK");
                    (0..9).for_each(|_| assert_eq!(reader.ask(["GET", key()]).text(), "old"));
                }
            });
        }
    });
    let percent = 100 * (linked.hits(FOLLOWER) - before) as u64 / (9 * CLIENTS * ROUNDS);
    println!("{percent} % of the reads hit");
    assert!(percent >= 85);
}

/// Writes that wait for their invalidations one by one also get a log entry each.
#[test]
fn a_pipeline_invalidates_its_keys_together() {
    let Some(linked) = LinkedCluster::start(REGIONS, Plain) else { return };
    let (unchanged, written) = (cached_keys(&linked, "unchanged", 50), cached_keys(&linked, "written", 50));
    let (before, start) = (linked.status(LEADER, "applied"), millis());
    set_all(&linked, &written, "new");
    let round_trips = (millis() - start) as f64 / REGIONS.round_trip_ms as f64;
    let entries = linked.status(LEADER, "applied") - before;
    let kept = linked.hits_of(FOLLOWER, &unchanged);
    println!(
        "50 SET took {round_trips:.1} round trips and {entries} log entries; {kept} of 50 other keys stayed"
    );
    let values = linked.client(FOLLOWER).pipeline(written.iter().map(|key| ["GET", key]));
    assert!(values.iter().all(|value| value.text() == "new"));
    assert!(kept == unchanged.len() && entries <= 10);
}

#[test]
fn all_reads_of_unchanged_keys_hit_at_80_ms() {
    let Some(linked) = LinkedCluster::start(Link::new(80, 100), Plain) else { return };
    let keys = cached_keys(&linked, "unchanged", 50);
    let mut hits = 0;
    for _ in 0..25 {
        // Each write takes a round trip, so the reads span several leases.
        assert!(linked.can_write(LEADER));
        hits += linked.hits_of(FOLLOWER, &keys);
    }
    println!("{hits} of {} reads hit", 25 * keys.len());
    assert_eq!(hits, 25 * keys.len());
}
