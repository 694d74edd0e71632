//! Tests reads of more keys than the cache holds, in pipelines.

use quorate_engine::effect::TICK;
use quorate_protocol::frame::RequestFrame;
use quorate_protocol::reply::Reply;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

/// The cache holds about 400 of these keys.
const KEYS: usize = 2000;

fn gets(numbers: impl IntoIterator<Item = usize>) -> String {
    Vec::from_iter(numbers.into_iter().map(|n| format!("GET key:{n}"))).join("; ")
}

/// Returns a cluster in which each key has its number as value, and a client of node 1 that has
/// filled the cache.
fn start(nodes: u64, shards: u16) -> (ThreadCluster, Client) {
    let mut cluster = ThreadCluster::start(Setup { cache_bytes: 70 << 10, ..Setup::new(nodes, shards) });
    cluster.wait_for_preferred_leaders();
    let client = cluster.connect(1);
    let pairs: String = (0..KEYS).map(|n| format!(" key:{n} {n}")).collect();
    assert_eq!(cluster.ask(client, &format!("MSET{pairs}")), ["OK"]);
    assert_eq!(cluster.ask(client, &gets(0..KEYS)), (0..KEYS).map(|n| n.to_string()).collect::<Vec<_>>());
    (cluster, client)
}

/// Returns the number of requests that have reached the engine of node 1.
fn requests(cluster: &mut ThreadCluster) -> u64 {
    cluster.run_for(2 * TICK);
    cluster.metric(1, "quorate_requests_total")
}

/// Returns a counter of the cache of node 1.
fn count(cluster: &ThreadCluster, name: &str) -> u64 {
    cluster.metric(1, &format!("quorate_cache_{name}_total"))
}

/// A new connection expects large replies, and so begins no batch.
fn expect_small_replies(cluster: &mut ThreadCluster, client: Client) {
    assert_eq!(cluster.ask(client, &gets([KEYS; 30])), ["nil"; 30]);
}

#[test]
fn pipelined_reads_keep_their_order_and_see_every_write() {
    let (mut cluster, client) = start(3, 4);
    let writer = cluster.connect(2);
    let reads = |cluster: &ThreadCluster| count(cluster, "hits") + count(cluster, "misses");
    let before = reads(&cluster);
    for round in 1..=3 {
        assert_eq!(cluster.ask(writer, &format!("SET key:7 other{round}; DEL key:8"))[0], "OK");
        // The cache wants few of these keys, because their last read was long ago.
        let first = 100 * (1 + round);
        let numbers = || [7, 8].into_iter().chain(first..first + 98);
        let earlier = requests(&mut cluster);
        let commands = format!("{}; SET key:7 own{round}; {}", gets(numbers()), gets(numbers().take(10)));
        let values = |by| {
            [format!("{by}{round}"), "nil".to_owned()]
                .into_iter()
                .chain(numbers().skip(2).map(|n| n.to_string()))
        };
        let expected: Vec<_> =
            values("other").chain(["OK".to_owned()]).chain(values("own").take(10)).collect();
        assert_eq!(cluster.ask(client, &commands), expected);
        let sent = requests(&mut cluster) - earlier;
        assert!(sent < 70, "round {round} has needed {sent} requests, so it had no batch");
    }
    assert_eq!(reads(&cluster) - before, 3 * 110, "each GET is a hit or a miss");
    let stats = cluster.ask_last(client, "INFO commandstats");
    let gets = format!("cmdstat_get:calls={},", KEYS + 3 * 110);
    assert!(stats.contains(&gets) && !stats.contains("mget"), "{stats}");
}

#[test]
fn a_full_cache_adopts_keys_that_are_read_again_and_ignores_most_others() {
    let (mut cluster, client) = start(1, 1);
    let (earlier, evictions) = (requests(&mut cluster), count(&cluster, "evictions"));
    for first in (KEYS..KEYS + 1000).step_by(100) {
        cluster.ask(client, &gets(first..first + 100));
    }
    let (sent, evicted) = (requests(&mut cluster) - earlier, count(&cluster, "evictions") - evictions);
    assert!(sent < 200 && evicted < 200, "a scan has needed {sent} requests and {evicted} evictions");
    cluster.poll("hits for all keys that are read again and again", |cluster| {
        let before = count(cluster, "hits");
        cluster.ask(client, &gets(100..116));
        (count(cluster, "hits") == before + 16).then_some(())
    });
}

#[test]
fn a_leader_with_many_copies_adopts_only_keys_that_are_read_again_and_a_follower_all() {
    let mut cluster = ThreadCluster::start(Setup { cache_bytes: 256 << 20, ..Setup::new(3, 1) });
    cluster.wait_for_preferred_leaders();
    let mut hits_of_second_reads = Vec::new();
    for node in 1..=3 {
        let client = cluster.connect(node);
        let mut hits = |first: usize| {
            let before: u64 = cluster.metric(node, "quorate_cache_hits_total");
            cluster.ask(client, &gets(first..first + 500));
            cluster.run_for(2 * TICK);
            cluster.metric::<u64>(node, "quorate_cache_hits_total") - before
        };
        for first in (0..=22_000).step_by(500) {
            assert_eq!(hits(first), 0);
        }
        hits_of_second_reads.push(hits(22_000));
        // A leader remembers few misses, so about one key in five displaces another one.
        assert!(hits(22_000) > 350, "node {node} has not adopted keys that have missed twice");
    }
    hits_of_second_reads.sort_unstable();
    assert!(matches!(hits_of_second_reads[..], [..50, 500, 500]), "{hits_of_second_reads:?}");
}

#[test]
fn a_cache_with_room_reads_each_new_key_once() {
    let mut cluster = ThreadCluster::start(Setup::new(1, 1));
    let client = cluster.connect(1);
    // Only replies that are no cache hits make the connection expect small ones.
    cluster.ask(client, &gets(200..240));
    let earlier = requests(&mut cluster);
    for batch in 0..10 {
        cluster.ask(client, &gets(20 * batch..20 * (batch + 1)));
    }
    assert_eq!(requests(&mut cluster) - earlier, 10, "one request for each batch");
}

#[test]
fn mget_and_exists_of_cached_keys_need_no_request_and_see_every_write() {
    let mut cluster = ThreadCluster::start(Setup::new(3, 16));
    cluster.wait_for_preferred_leaders();
    let (client, writer) = (cluster.connect(1), cluster.connect(2));
    let reads = "MGET key:1 {key:1}b key:2; EXISTS key:1 {key:1}b key:2 key:1";
    let mut old = ["nil nil nil", "0"];
    for (is_own, write, new) in [
        (false, "MSET key:1 a {key:1}b b key:2 c", ["a b c", "4"]),
        (false, "MULTI; DEL key:1; SET {key:1}b d; EXEC", ["nil d c", "2"]),
        (true, "MSET key:1 e {key:1}b f", ["e f c", "4"]),
        (false, "FLUSHALL", ["nil nil nil", "0"]),
    ] {
        cluster.poll("reads without the engine", |cluster| {
            cluster.ask(client, "GET key:1; GET {key:1}b; GET key:2");
            let earlier = requests(cluster);
            (0..20).for_each(|_| assert_eq!(cluster.ask(client, reads), old));
            (requests(cluster) == earlier).then_some(())
        });
        if is_own {
            assert_eq!(cluster.ask(client, &format!("{write}; {reads}"))[1..], new);
        } else {
            cluster.ask(writer, write);
            assert_eq!(cluster.ask(client, reads), new);
        }
        old = new;
    }
}

#[test]
fn a_batch_ends_before_a_forbidden_key() {
    let mut cluster = ThreadCluster::start(Setup { has_secret: true, ..Setup::new(1, 1) });
    let root = cluster.log_in(1, "root");
    assert_eq!(cluster.ask_last(root, "MSET key:1 public secret private"), "OK");
    cluster.add_user("ann", "+@all ~key:*");
    let client = cluster.log_in(1, "ann");
    expect_small_replies(&mut cluster, client);
    let mut new_keys = 2..;
    cluster.poll("a batch", |cluster| {
        assert_eq!(cluster.ask_last(client, "GET key:1"), "public");
        let earlier = requests(cluster) + count(cluster, "hits");
        // A miss, and then keys that the cache has already.
        let permitted = gets(new_keys.next().into_iter().chain([1; 50]));
        let replies = cluster.ask(client, &format!("{permitted}; GET secret; GET key:1"));
        assert!(replies[0] == "nil" && replies[1..51] == ["public"; 50], "{replies:?}");
        assert!(replies[51].starts_with("-NOPERM") && replies[52] == "public", "{replies:?}");
        (requests(cluster) + count(cluster, "hits") - earlier < 20).then_some(())
    });
}

#[test]
fn without_a_leader_each_get_of_a_batch_has_its_own_error() {
    let mut cluster = ThreadCluster::start(Setup { cache_bytes: 0, ..Setup::new(3, 1) });
    let client = cluster.connect(1);
    // A leader answers GETs directly, from which the connection learns nothing about sizes.
    cluster.ask(client, &["MGET missing"; 30].join("; "));
    cluster.kill(2);
    cluster.kill(3);
    let (before, replies) = cluster.poll("the end of the leader's lease", |cluster| {
        let before = count(cluster, "misses");
        Some((before, cluster.ask(client, &gets(0..100)))).filter(|(_, replies)| replies[0] != "nil")
    });
    let is_refusal = |reply: &String| reply.starts_with("-CLUSTERDOWN") || reply.starts_with("-TRYAGAIN");
    assert!(replies.iter().all(is_refusal), "{replies:?}");
    assert_eq!(count(&cluster, "misses") - before, 200, "the GETs were tried once together, and once alone");
}

#[test]
fn pipelined_reads_may_exceed_the_limit_of_one_reply() {
    let (mut cluster, client) = start(1, 1);
    let large = "v".repeat(1 << 20);
    assert_eq!(cluster.ask_last(client, &format!("SET key:5 {large}")), "OK");
    let replies = cluster.ask(client, &gets([1].into_iter().chain([5; 17]).chain([KEYS])));
    assert!(replies[0] == "1" && replies[1..18].iter().all(|reply| *reply == large) && replies[18] == "nil");
}

#[test]
fn a_client_that_has_stopped_sending_gets_all_values() {
    let (mut cluster, _) = start(1, 1);
    let client = cluster.connect(1);
    // Small replies let the node read the next keys together.
    cluster.ask(client, &gets(KEYS..KEYS + 50));
    cluster.send(client, &gets(1000..KEYS));
    cluster.close(client);
    cluster.run_until("the end of the connection", |cluster| (!cluster.is_open(client)).then_some(()));
    let expected: String = (1000..KEYS).map(|n| format!("$4\r\n{n}\r\n")).collect();
    assert_eq!(String::from_utf8_lossy(&cluster.buffers(client).output), expected);
}

#[test]
fn a_leader_with_a_full_cache_reads_its_state_only_while_it_has_its_lease() {
    let (mut cluster, client) = start(3, 1);
    assert_eq!(cluster.leader(0), Some(1));
    let (frames, writer) = (cluster.connect_binary(1), cluster.connect(2));
    let get = |key: &'static str| RequestFrame { args: vec!["GET".into(), key.into()], ..Default::default() };
    let written = cluster.ask(writer, "SET new 1; HSET hash f v; SET brief 1 PX 50");
    assert_eq!(written, ["OK", "1", "OK"]);
    assert_eq!(cluster.ask_frame(frames, get("new")), Reply::text("1"));
    assert_eq!(cluster.ask_frame(frames, get("missing")), Reply::Nil);
    assert!(cluster.ask_frame(frames, get("hash")).failure().is_some());
    cluster.run_for(60_000);
    assert_eq!(cluster.ask_frame(frames, get("brief")), Reply::Nil);

    assert_eq!(cluster.ask(writer, "SET other old"), ["OK"]);
    cluster.isolate(1, false);
    cluster.run_for(3_000_000);
    assert_eq!(cluster.ask(writer, "SET other new"), ["OK"]);
    let reply = cluster.ask_last(client, "GET other");
    assert!(reply.contains("CLUSTERDOWN"), "{reply}");
}
