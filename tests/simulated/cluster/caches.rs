//! Databases and hashes at the sizes that caches have.

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::{HASH_FIELDS_MAX_AT_LEVEL_8, KEYS_PER_COMMAND_MAX, SCANNED_KEYS_MAX};
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

/// More than two steps of KEYS in one shard.
const KEYS: usize = 5 * KEYS_PER_COMMAND_MAX;

fn numbered(numbers: std::ops::Range<usize>, pattern: &str) -> String {
    numbers.map(|n| pattern.replace('#', &n.to_string())).collect()
}

/// Returns a client on a follower, in a database with `KEYS` keys.
fn filled(shards: u16) -> (ThreadCluster, Client) {
    let mut cluster = ThreadCluster::start(Setup { shards, round_trip_us: 10_000, ..Setup::default() });
    let client = cluster.connect(cluster.leader(0).expect("no node has failed") % 3 + 1);
    cluster.ask(client, "SET k1 other; SELECT 1");
    for first in (0..KEYS).step_by(KEYS_PER_COMMAND_MAX) {
        let pairs = numbered(first..first + KEYS_PER_COMMAND_MAX, " k# v");
        assert_eq!(cluster.ask(client, &format!("MSET{pairs}")), ["OK"]);
    }
    (cluster, client)
}

fn assert_all_keys(cluster: &mut ThreadCluster, client: Client) {
    let mut names: Vec<_> = cluster.read(client).elements().iter().map(|name| name.text()).collect();
    names.sort_by_key(|name| (name.len(), name.clone()));
    assert!(names.concat() == numbered(0..KEYS, "k#"), "{} names", names.len());
}

#[test]
fn keys_and_del_of_any_size_keep_their_place_in_a_pipeline() {
    for shards in [1, 2] {
        let (mut cluster, client) = filled(shards);
        let (all, last) = (numbered(0..KEYS + 7, " k#"), KEYS - 1);
        cluster.send(client, &format!("KEYS k*; SET k{KEYS} new; DEL{all}; SETNX k{last} v; DBSIZE"));
        assert_all_keys(&mut cluster, client);
        let replies = [(); 4].map(|()| cluster.read(client).text());
        assert_eq!(replies, ["OK", &(KEYS + 1).to_string(), "1", "1"]);
        assert_eq!(cluster.ask(client, "SELECT 0; DBSIZE"), ["OK", "1"]);
    }
}

#[test]
fn keys_continues_under_the_next_leader_and_before_a_waiting_command() {
    let (mut cluster, client) = filled(1);
    cluster.send(client, "KEYS k*");
    cluster.run_for(12_000);
    assert!(cluster.try_read(client).is_none());
    cluster.isolate(cluster.leader(0).unwrap(), true);
    assert_all_keys(&mut cluster, client);
    cluster.send(client, "KEYS k*; GETV missing AFTER 0 WAIT 3600000");
    assert_all_keys(&mut cluster, client);
}

#[test]
fn a_page_of_scan_with_a_pattern_examines_many_keys() {
    let (mut cluster, client) = filled(1);
    let (mut cursor, mut pages, mut found) = ("0".to_owned(), 0, 0);
    while pages == 0 || cursor != "0" {
        cluster.send(client, &format!("SCAN {cursor} MATCH k777[1-9]"));
        let page = cluster.read(client);
        (cursor, pages, found) =
            (page.elements()[0].text(), pages + 1, found + page.elements()[1].elements().len());
    }
    assert_eq!((pages, found), (KEYS.div_ceil(SCANNED_KEYS_MAX as usize), 9));
}

#[test]
fn the_cursors_of_a_prefix_do_not_depend_on_other_names() {
    let (mut cluster, client) = filled(1);
    assert_eq!(cluster.ask(client, &format!("MSET{}", numbered(0..20, " own:# v"))), ["OK"]);
    let pages = |cluster: &mut ThreadCluster, count: usize| {
        let (mut cursors, mut found) = (vec!["0".to_owned()], 0);
        while let Some(cursor) = cursors.last().filter(|cursor| cursors.len() == 1 || *cursor != "0") {
            cluster.send(client, &format!("SCAN {cursor} MATCH own:* COUNT {count}"));
            let page = cluster.read(client);
            found += page.elements()[1].elements().len();
            cursors.push(page.elements()[0].text());
        }
        assert_eq!(found, 20, "COUNT {count}");
        cursors
    };
    let before = [1, 1000].map(|count| pages(&mut cluster, count));
    for first in (0..KEYS).step_by(KEYS_PER_COMMAND_MAX) {
        let numbers = first..first + KEYS_PER_COMMAND_MAX;
        cluster.ask(client, &format!("DEL{}", numbered(numbers.clone(), " k#")));
        assert_eq!(cluster.ask(client, &format!("MSET{}", numbered(numbers, " secret:# v"))), ["OK"]);
    }
    assert_eq!([1, 1000].map(|count| pages(&mut cluster, count)), before);
}

#[test]
fn a_full_cache_costs_no_durable_key() {
    let mut cluster = ThreadCluster::start_with(Setup { shards: 1, ..Setup::default() }, |config| {
        (config.store_memory, config.store_evicts) = (100_000, true);
        config.store_evictable = "1-2".parse().unwrap();
    });
    let client = cluster.connect(1);
    let mut ask = |commands: &str| cluster.ask(client, commands).pop().unwrap();
    // Each key takes 1,000 bytes.
    let sets = |numbers| numbered(numbers, &format!("SET # {}; ", "v".repeat(893)));
    assert_eq!(ask(&format!("{}DBSIZE", sets(100..150))), "50");
    assert_eq!(ask(&format!("SELECT 2; {}DBSIZE", sets(100..150))), "50");
    assert_eq!(ask(&format!("SELECT 1; {}DBSIZE", sets(100..900))), "50");
    assert!(ask(&format!("SET large {}", "v".repeat(60_000))).starts_with("-OOM"));
    assert_eq!(ask("DBSIZE"), "50", "nothing is evicted in vain");
    assert_eq!(ask(&format!("SELECT 0; {}DBSIZE", sets(150..200))), "100");
    assert!(ask("SELECT 1; SET k v").starts_with("-OOM"));
    assert_eq!(ask("SELECT 0; DBSIZE"), "100");
}

#[test]
fn a_hash_is_refused_beyond_its_limits_and_stays_unchanged() {
    for level in [FeatureLevel::FLOOR, FeatureLevel::NEWEST] {
        exceed_the_limits_of_a_hash(level);
    }
}

fn exceed_the_limits_of_a_hash(level: FeatureLevel) {
    // Only a command on the long field takes much work.
    let heavy = "HSET h f1 x; HSETNX h f0 x; ";
    let mut cluster = ThreadCluster::start_with(Setup::default(), |config| config.max_level = level);
    let client = cluster.connect(1);
    let mut ask = |commands: &str| cluster.ask(client, commands).pop().expect("there is a reply");
    assert_eq!(
        ask(&format!("HSET h{}", numbered(0..HASH_FIELDS_MAX_AT_LEVEL_8, " f# #"))),
        HASH_FIELDS_MAX_AT_LEVEL_8.to_string()
    );
    assert_eq!(ask(&format!("HSET h f0 {}", "v".repeat(7 << 20))), "0");
    if level == FeatureLevel::FLOOR {
        let refusal =
            "-TOOBIG a hash can have at most 16384 fields and 8388608 bytes; spread them over several keys";
        assert_eq!([ask("HSET h f1 x new x"), ask("HINCRBY h new 1")], [refusal; 2]);
    } else {
        assert_eq!([ask("HSET h new x"), ask("HINCRBY h newer 1")], ["1"; 2]);
    }
    for command in [&format!("HSET h f1 {}", "v".repeat(1 << 20)), "HMGET h f0 f0 f0"] {
        assert!(ask(command).starts_with("-TOOBIG"), "{command:.20}");
    }
    assert!(ask(&format!("MULTI; {}EXEC", heavy.repeat(100))).starts_with("-EXECABORT"));
    assert_eq!(ask("HINCRBY h f1 0"), "1");
    let one_by_one = numbered(0..2000, "HSET small field# value; ");
    assert_eq!(ask(&format!("MULTI; {one_by_one}EXEC; HLEN small")), "2000");
}

#[test]
fn a_hash_is_read_from_the_cache_and_is_an_error_in_a_batch_of_gets() {
    let mut cluster = ThreadCluster::start(Setup::default());
    let client = cluster.connect(2);
    cluster.ask(client, &format!("SELECT 1; SET s v; HSET h{}", numbered(0..4096, " f# #")));
    cluster.ask(client, "GET s; HGET h f1");
    cluster.run_for(20_000);
    let hits = cluster.shared(2).read_cache.counts().hits;
    assert_eq!(cluster.ask(client, "HSTRLEN h f4095; HLEN h"), ["4", "4096"]);
    assert_eq!(cluster.shared(2).read_cache.counts().hits, hits + 2);
    let replies = cluster.ask(client, &format!("GET missing; {}GET h; GET s", "GET s; ".repeat(10)));
    assert!(
        replies[11].starts_with("-WRONGTYPE") && replies[12] == replies[1] && replies[0] != replies[1],
        "{replies:?}"
    );
}
