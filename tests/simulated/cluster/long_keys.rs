//! Tests keys of the maximum length.

use quorate_protocol::limits::KEY_MAX;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

/// The keys differ only at their ends.
fn key(n: usize) -> String {
    format!("{n:k>KEY_MAX$}")
}

/// Sends commands in which `A` and `B` stand for long keys. Returns the last reply.
fn ask(cluster: &mut ThreadCluster, client: Client, lines: &str) -> String {
    let word = |word: &str| ["A", "B"].iter().position(|name| *name == word).map_or(word.to_owned(), key);
    let replies: Vec<_> =
        lines.split("; ").map(|line| cluster.call(client, line.split(' ').map(word))).collect();
    replies.last().expect("there is a command").text().replace(&key(0), "A").replace(&key(1), "B")
}

#[test]
fn long_keys_work_in_commands_transactions_scripts_and_client_caches() {
    let cluster = &mut ThreadCluster::start(Setup::new(3, 1));
    let client = cluster.connect(1);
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
        assert_eq!(ask(cluster, client, lines), expected, "{lines}");
    }
    let inline = cluster.connect(2);
    assert_eq!(cluster.ask_inline(inline, &format!("GET {}", key(0))), "1");
    for (node, mode) in [(2, "ON"), (3, "ON BCAST")] {
        let reader = cluster.connect(node);
        assert_eq!(ask(cluster, reader, &format!("HELLO 3; CLIENT TRACKING {mode}")), "OK");
        // The node gets its cache lease, and then caches the key.
        for _ in 0..2 {
            cluster.send(reader, &format!("GET {}", key(0)));
            cluster.run_for(100_000);
        }
        cluster.buffers(reader).output.clear();
        ask(cluster, client, "INCR A");
        assert_eq!(cluster.read(reader).text(), format!("invalidate {}", key(0)));
    }
}

#[test]
fn the_length_of_a_key_and_of_all_watched_keys_is_limited() {
    let cluster = &mut ThreadCluster::start(Setup::new(1, 1));
    let client = cluster.connect(1);
    let refusal = ask(cluster, client, &format!("GET x{}", key(0)));
    assert_eq!(refusal, "-TOOBIG key of 16385 bytes exceeds the limit of 16384");
    let many = (2..258).map(key).collect::<Vec<_>>().join(" ");
    assert_eq!(ask(cluster, client, &format!("WATCH {many}; MULTI; SET B 1; EXEC")), "OK");
    assert_eq!(ask(cluster, client, &format!("EVAL return(redis.call('DEL',unpack(KEYS))) 256 {many}")), "0");
    for lines in ["EVAL return(1) 257 A @", "EVAL redis.call('GET',ARGV[1]) 256 @ A", "WATCH @; WATCH A"] {
        let refusal = ask(cluster, client, &lines.replace('@', &many));
        assert!(refusal.contains("4194304 bytes"), "{lines}: {refusal}");
    }
}
