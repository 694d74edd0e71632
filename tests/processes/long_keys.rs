//! Tests keys of the maximum length on real nodes.

use quorate_harness::resp::{RespClient, Value};
use quorate_harness::{Cluster, poll};
use quorate_protocol::limits::KEY_MAX;

/// The keys differ only at their ends.
fn key(n: usize) -> String {
    format!("{n:k>KEY_MAX$}")
}

/// Sends commands in which `A` and `B` stand for long keys. Returns the last reply.
fn ask(client: &mut RespClient, lines: &str) -> String {
    let word = |word: &str| ["A", "B"].iter().position(|name| *name == word).map_or(word.to_owned(), key);
    let replies: Vec<_> = lines.split("; ").map(|line| client.ask(line.split(' ').map(word))).collect();
    replies.last().expect("there is a command").text().replace(&key(0), "A").replace(&key(1), "B")
}

fn start(nodes: usize, flags: &[&'static str]) -> Cluster {
    let mut cluster = Cluster::plan(nodes);
    cluster.shards = 1;
    cluster.flags = flags.to_vec();
    cluster.spawn_all();
    cluster
}

#[test]
fn long_keys_work_in_commands_transactions_scripts_and_client_caches() {
    let cluster = start(3, &[]);
    let client = &mut cluster.resp_client(1);
    for (lines, expected) in [
        ("SET A 1; RENAME A B; COPY B A; MGET A B", "1 1"),
        ("MOVE B 3; SELECT 3; KEYS *", "B"),
        ("HSET A f v; HGET A f", "v"),
        ("WATCH B; INCR B; MULTI; INCR B; EXEC", "nil"),
        ("WATCH B; MULTI; INCR B; EXEC", "3"),
        ("EVAL return(redis.call('INCR',KEYS[1])) 1 B", "4"),
        ("EVAL return(redis.call('INCR',ARGV[1])) 0 B", "5"),
        ("DEL A B", "2"),
        ("SELECT 0; SCAN 0", "0 A"),
    ] {
        assert_eq!(ask(client, lines), expected, "{lines}");
    }
    assert_eq!(cluster.client(2).ask(&format!("GET {}", key(0))), "1");
    for (node, mode) in [(2, "ON"), (3, "ON BCAST")] {
        let reader = &mut cluster.resp_client(node);
        assert_eq!(ask(reader, &format!("HELLO 3; CLIENT TRACKING {mode}")), "OK");
        poll("an invalidation names the key", || {
            reader.send(["GET", &key(0)]);
            while matches!(reader.read(), Value::Push(_)) {}
            ask(client, "INCR A");
            (reader.read().text() == format!("invalidate {}", key(0))).then_some(())
        });
    }
}

#[test]
fn the_length_of_a_key_and_of_all_watched_keys_is_limited() {
    let cluster = start(1, &[]);
    let client = &mut cluster.resp_client(1);
    let refusal = ask(client, &format!("GET x{}", key(0)));
    assert_eq!(refusal, "-TOOBIG key of 16385 bytes exceeds the limit of 16384");
    let many = (2..258).map(key).collect::<Vec<_>>().join(" ");
    assert_eq!(ask(client, &format!("WATCH {many}; MULTI; SET B 1; EXEC")), "OK");
    assert_eq!(ask(client, &format!("EVAL return(redis.call('DEL',unpack(KEYS))) 256 {many}")), "0");
    for lines in ["EVAL return(1) 257 A @", "EVAL redis.call('GET',ARGV[1]) 256 @ A", "WATCH @; WATCH A"] {
        let refusal = ask(client, &lines.replace('@', &many));
        assert!(refusal.contains("4194304 bytes"), "{lines}: {refusal}");
    }
}

fn scan_all(client: &mut RespClient) -> Vec<String> {
    let (mut cursor, mut names) = ("0".to_owned(), Vec::new());
    loop {
        let reply = client.ask(["SCAN", &cursor, "COUNT", "1000"]);
        let [next, page] = reply.elements() else { panic!("{reply}") };
        assert!(page.elements().len() <= 64, "a page has at most 1 MiB");
        names.extend(page.elements().iter().map(Value::text));
        cursor = next.text();
        if cursor == "0" {
            return names;
        }
    }
}

#[test]
fn long_keys_are_evicted_and_survive_a_restart_of_a_small_node() {
    let mut cluster =
        start(1, &["--max-memory", "128m", "--store-max-memory", "16m", "--store-eviction", "lru"]);
    let client = &mut cluster.resp_client(1);
    for n in 0..1300 {
        assert_eq!(client.ask(["SET", &key(n), "v", "EX", "9999"]).text(), "OK");
        if n == 1200 {
            assert_eq!(ask(client, "SNAPSHOT"), "OK");
        }
    }
    let names = scan_all(client);
    assert_eq!(names.len(), (16 << 20) / (KEY_MAX + 1 + 104));
    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_ready(1);
    assert!(scan_all(&mut cluster.resp_client(1)) == names);
}

#[test]
fn below_level_4_a_long_key_is_refused_with_the_level() {
    let cluster = start(1, &["--max-feature-level", "3"]);
    let client = &mut cluster.resp_client(1);
    for lines in [
        "GET A",
        "SET a 1; RENAME a B",
        "MULTI; SET a 2; SET A 1; EXEC",
        "EVAL return(redis.call('INCR',KEYS[1])) 1 A",
        "EVAL return(redis.call('INCR',ARGV[1])) 0 A",
        "GETV A FILL 100",
        "CACHEINFO A",
        "WATCH A",
    ] {
        let refusal = ask(client, lines);
        let expected =
            "-TOOBIG key of 16384 bytes exceeds the limit of 1024: this command needs feature level 4";
        assert!(refusal.starts_with(expected), "{lines}: {refusal}");
    }
    assert_eq!(ask(client, "GET a"), "1");
    assert_eq!(ask(client, &format!("SELECT 1; SET {} v", "k".repeat(1024))), "OK");
}
