//! Tests reads of more keys than the cache holds, in pipelines.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use quorate_tests::support::metrics::metric;
use quorate_tests::support::resp::{RespClient, Value, encode};
use quorate_tests::support::{Cluster, poll};

/// The cache holds about 400 of these keys.
const KEYS: usize = 2000;

fn key(n: usize) -> String {
    format!("key:{n}")
}

fn run(client: &mut RespClient, lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let lines: Vec<String> = lines.into_iter().collect();
    client.pipeline(lines.iter().map(|line| line.split(' '))).iter().map(Value::text).collect()
}

fn get(client: &mut RespClient, numbers: impl IntoIterator<Item = usize>) -> Vec<String> {
    run(client, numbers.into_iter().map(|n| format!("GET {}", key(n))))
}

/// Returns a cluster in which each key has its number as value, and a client of node 1 that has
/// filled the cache.
fn start(nodes: usize, shards: u16) -> (Cluster, RespClient) {
    let mut cluster = Cluster::plan(nodes);
    cluster.shards = shards;
    cluster.flags = vec!["--cache-max-memory", "70k"];
    cluster.spawn_all();
    let mut client = cluster.resp_client(1);
    let pairs: String = (0..KEYS).map(|n| format!(" {} {n}", key(n))).collect();
    poll("the keys", || (run(&mut client, [format!("MSET{pairs}")]) == ["OK"]).then_some(()));
    assert_eq!(get(&mut client, 0..KEYS), (0..KEYS).map(|n| n.to_string()).collect::<Vec<_>>());
    (cluster, client)
}

#[test]
fn pipelined_reads_keep_their_order_and_see_every_write() {
    let (cluster, mut client) = start(3, 4);
    let mut writer = cluster.resp_client(2);
    let before =
        metric(&cluster, 1, "quorate_cache_hits_total") + metric(&cluster, 1, "quorate_cache_misses_total");
    for round in 0..5 {
        assert_eq!(run(&mut writer, [format!("SET key:7 other{round}"), "DEL key:8".to_owned()])[0], "OK");
        let gets = || (0..20).map(|n| format!("GET {}", key(n)));
        let replies = run(&mut client, gets().chain([format!("SET key:7 own{round}")]).chain(gets()));
        let expected = |by: &'static str| {
            (0..20).map(move |n| match n {
                7 => format!("{by}{round}"),
                8 => "nil".to_owned(),
                n => n.to_string(),
            })
        };
        assert_eq!(
            replies,
            expected("other").chain(["OK".to_owned()]).chain(expected("own")).collect::<Vec<_>>()
        );
    }
    let after =
        metric(&cluster, 1, "quorate_cache_hits_total") + metric(&cluster, 1, "quorate_cache_misses_total");
    assert_eq!(after - before, 200, "each GET is a hit or a miss");
    let stats = client.ask(["INFO", "commandstats"]).text();
    assert!(
        stats.contains(&format!("cmdstat_get:calls={},", KEYS + 200)) && !stats.contains("mget"),
        "{stats}"
    );
}

#[test]
fn a_full_cache_adopts_keys_that_are_read_again_and_ignores_most_others() {
    let (cluster, mut client) = start(1, 1);
    let count = |name: &str| metric(&cluster, 1, &format!("quorate_cache_{name}_total"));
    let mut new_keys = KEYS..;
    poll("a scan that needs few requests", || {
        // The metric of requests is renewed with each tick.
        let (requests, evictions) = (metric(&cluster, 1, "quorate_requests_total"), count("evictions"));
        (0..10).for_each(|_| drop(get(&mut client, new_keys.by_ref().take(100))));
        let after = poll("the requests", || {
            Some(metric(&cluster, 1, "quorate_requests_total")).filter(|n| *n > requests)
        });
        (after - requests < 200 && count("evictions") - evictions < 200).then_some(())
    });
    poll("hits for all keys that are read again and again", || {
        let before = count("hits");
        get(&mut client, 100..116);
        (count("hits") == before + 16).then_some(())
    });
}

#[test]
fn pipelined_reads_may_exceed_the_limit_of_one_reply() {
    let (_cluster, mut client) = start(1, 1);
    let large = "v".repeat(1 << 20);
    assert_eq!(client.ask(["SET", &key(5), &large]).text(), "OK");
    let replies = get(&mut client, [1].into_iter().chain([5; 17]).chain([KEYS]));
    assert!(replies[0] == "1" && replies[1..18].iter().all(|reply| *reply == large) && replies[18] == "nil");
}

#[test]
fn a_client_that_has_stopped_sending_gets_all_values() {
    let (cluster, _) = start(1, 1);
    let mut stream = TcpStream::connect(cluster.address(1)).unwrap();
    let gets =
        |numbers: std::ops::Range<usize>| numbers.flat_map(|n| encode(["GET", &key(n)])).collect::<Vec<u8>>();
    // Small replies let the node read the next keys together.
    stream.write_all(&gets(KEYS..KEYS + 50)).unwrap();
    stream.read_exact(&mut [0; 50 * b"$-1\r\n".len()]).unwrap();
    stream.write_all(&gets(1000..KEYS)).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, (1000..KEYS).map(|n| format!("$4\r\n{n}\r\n")).collect::<String>());
}
