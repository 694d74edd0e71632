//! Tests reads of more keys than the cache holds, in pipelines.
//!
//! They need a full cache, which a node on a busy machine loses with its cache leases. So
//! `.ci/run alone` runs them.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use quorate_harness::metrics::metric;
use quorate_harness::releases::wait_for_level;
use quorate_harness::resp::{RespClient, Value, encode};
use quorate_harness::users::{add_user, log_in};
use quorate_harness::{Cluster, poll};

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

/// Returns the number of requests that have reached the engine of node 1. Each call adds one, which
/// it may count or not.
fn requests(cluster: &Cluster, client: &mut RespClient) -> u64 {
    // The metric is renewed with each tick.
    let old = metric(cluster, 1, "quorate_requests_total");
    client.ask(["STRLEN", "key:0"]);
    poll("a tick", || Some(metric(cluster, 1, "quorate_requests_total")).filter(|new| *new > old))
}

/// A new connection expects large replies, and so begins no batch.
fn expect_small_replies(client: &mut RespClient) {
    assert_eq!(get(client, [KEYS; 30]), ["nil"; 30]);
}

#[test]
fn pipelined_reads_keep_their_order_and_see_every_write() {
    let (cluster, mut client) = start(3, 4);
    let mut writer = cluster.resp_client(2);
    let count = |name: &str| metric(&cluster, 1, &format!("quorate_cache_{name}_total"));
    let (before, mut rounds, mut batches) = (count("hits") + count("misses"), 0, 0);
    poll("three rounds with a batch", || {
        rounds += 1;
        assert_eq!(run(&mut writer, [format!("SET key:7 other{rounds}"), "DEL key:8".to_owned()])[0], "OK");
        // The cache wants few of these keys, because their last read was long ago.
        let first = 100 * (1 + rounds % 19);
        let numbers = || [7, 8].into_iter().chain(first..first + 98);
        let gets = || numbers().map(|n| format!("GET {}", key(n)));
        let earlier = requests(&cluster, &mut client);
        let replies =
            run(&mut client, gets().chain([format!("SET key:7 own{rounds}")]).chain(gets().take(10)));
        let values = |by| {
            [format!("{by}{rounds}"), "nil".to_owned()]
                .into_iter()
                .chain(numbers().skip(2).map(|n| n.to_string()))
        };
        let expected: Vec<_> =
            values("other").chain(["OK".to_owned()]).chain(values("own").take(10)).collect();
        assert_eq!(replies, expected);
        batches += usize::from(requests(&cluster, &mut client) - earlier < 70);
        (batches == 3).then_some(())
    });
    assert_eq!(count("hits") + count("misses") - before, 110 * rounds as u64, "each GET is a hit or a miss");
    let stats = client.ask(["INFO", "commandstats"]).text();
    let gets = format!("cmdstat_get:calls={},", KEYS + 110 * rounds);
    assert!(stats.contains(&gets) && !stats.contains("mget"), "{stats}");
}

#[test]
fn a_full_cache_adopts_keys_that_are_read_again_and_ignores_most_others() {
    let (cluster, mut client) = start(1, 1);
    let count = |name: &str| metric(&cluster, 1, &format!("quorate_cache_{name}_total"));
    let mut new_keys = KEYS..;
    poll("a scan that needs few requests", || {
        let (earlier, evictions) = (requests(&cluster, &mut client), count("evictions"));
        (0..10).for_each(|_| drop(get(&mut client, new_keys.by_ref().take(100))));
        (requests(&cluster, &mut client) - earlier < 200 && count("evictions") - evictions < 200)
            .then_some(())
    });
    poll("hits for all keys that are read again and again", || {
        let before = count("hits");
        get(&mut client, 100..116);
        (count("hits") == before + 16).then_some(())
    });
}

#[test]
fn a_cache_with_room_reads_each_new_key_once() {
    let mut cluster = Cluster::plan(1);
    cluster.spawn_all();
    wait_for_level(&cluster, 1, 4);
    let mut client = cluster.resp_client(1);
    // Only replies that are no cache hits make the connection expect small ones.
    get(&mut client, 200..240);
    let earlier = requests(&cluster, &mut client);
    (0..10).for_each(|run| drop(get(&mut client, 20 * run..20 * (run + 1))));
    let sent = requests(&cluster, &mut client) - earlier;
    assert!((10..=12).contains(&sent), "{sent} requests for ten batches");
}

#[test]
fn mget_and_exists_of_cached_keys_need_no_request_and_see_every_write() {
    let cluster = Cluster::start_sharded(3);
    let (mut client, mut writer) = (cluster.resp_client(1), cluster.resp_client(2));
    let ask = |client: &mut RespClient, lines: &str| run(client, lines.split("; ").map(str::to_owned));
    let reads = "MGET key:1 {key:1}b key:2; EXISTS key:1 {key:1}b key:2 key:1";
    let mut old = ["nil nil nil", "0"];
    for (is_own, write, new) in [
        (false, "MSET key:1 a {key:1}b b key:2 c", ["a b c", "4"]),
        (false, "MULTI; DEL key:1; SET {key:1}b d; EXEC", ["nil d c", "2"]),
        (true, "MSET key:1 e {key:1}b f", ["e f c", "4"]),
        (false, "FLUSHALL", ["nil nil nil", "0"]),
    ] {
        poll("reads without the engine", || {
            ask(&mut client, "GET key:1; GET {key:1}b; GET key:2");
            let earlier = requests(&cluster, &mut client);
            (0..20).for_each(|_| assert_eq!(ask(&mut client, reads), old));
            (requests(&cluster, &mut client) - earlier < 10).then_some(())
        });
        if is_own {
            assert_eq!(ask(&mut client, &format!("{write}; {reads}"))[1..], new);
        } else {
            ask(&mut writer, write);
            assert_eq!(ask(&mut client, reads), new);
        }
        old = new;
    }
}

#[test]
fn a_batch_ends_before_a_forbidden_key() {
    let cluster = Cluster::start_secured(1);
    assert_eq!(cluster.root(1).ask("MSET key:1 public secret private"), "+OK");
    add_user(&cluster, "ann", "+@all ~key:*");
    let mut client = log_in(&cluster, 1, "ann");
    expect_small_replies(&mut client);
    let mut new_keys = 2..;
    poll("a batch", || {
        assert_eq!(get(&mut client, [1]), ["public"]);
        // A miss, and then keys that the cache has already.
        let gets = new_keys.next().into_iter().chain([1; 50]).map(|n| format!("GET {}", key(n)));
        let count = |name: &str| metric(&cluster, 1, &format!("quorate_cache_{name}_total"));
        let (earlier, hits) = (requests(&cluster, &mut client), count("hits"));
        let replies = run(&mut client, gets.chain(["GET secret", "GET key:1"].map(str::to_owned)));
        assert!(replies[0] == "nil" && replies[1..51] == ["public"; 50], "{replies:?}");
        assert!(replies[51].starts_with("-NOPERM") && replies[52] == "public", "{replies:?}");
        (requests(&cluster, &mut client) - earlier + count("hits") - hits < 20).then_some(())
    });
}

#[test]
fn without_a_leader_each_get_of_a_batch_has_its_own_error() {
    let mut cluster = Cluster::plan(3);
    cluster.flags = vec!["--cache-max-memory", "0"];
    cluster.spawn_all();
    let mut client = cluster.resp_client(1);
    poll("a leader", || (get(&mut client, [0]) == ["nil"]).then_some(()));
    expect_small_replies(&mut client);
    cluster.kill(2);
    cluster.kill(3);
    let (before, replies) = poll("the end of the leader's lease", || {
        let before = metric(&cluster, 1, "quorate_cache_misses_total");
        Some((before, get(&mut client, 0..100))).filter(|(_, replies)| replies[0] != "nil")
    });
    let is_refusal = |reply: &String| reply.starts_with("-CLUSTERDOWN") || reply.starts_with("-TRYAGAIN");
    assert!(replies.iter().all(is_refusal), "{replies:?}");
    let misses = metric(&cluster, 1, "quorate_cache_misses_total") - before;
    assert_eq!(misses, 200, "the GETs were tried once together, and once alone");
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
