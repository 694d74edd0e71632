//! After a refusal, the commands to the same shard that the node has received fail too.

use quorate_thread_cluster::{Client, Setup, ThreadCluster};

/// The first word of each of the next replies.
fn read(cluster: &mut ThreadCluster, client: Client, count: usize) -> Vec<String> {
    let first_word = |reply: String| reply.split(' ').take(1).collect();
    (0..count).map(|_| first_word(cluster.read(client).text())).collect()
}

/// Sends `SET {a} 1` and `commands` in one write, during an outage that ends with the first reply.
/// `{a}` and `{b}` are in different shards.
fn behind_refusal(commands: &str) -> Vec<String> {
    let mut cluster = ThreadCluster::start(Setup::default());
    let (client, a, b) = (cluster.connect(1), cluster.tag(1), cluster.tag(2));
    cluster.isolate(1, true);
    cluster.run_for(2_000_000);
    let count =
        cluster.send(client, &format!("SET {a} 1; {}", commands.replace("{a}", &a).replace("{b}", &b)));
    assert_eq!(read(&mut cluster, client, 1), ["-CLUSTERDOWN"]);
    cluster.repair();
    cluster.send(client, &format!("INCR {a}"));
    let replies = read(&mut cluster, client, count - 1);
    assert_eq!(read(&mut cluster, client, 1), ["1"], "a command after the error is executed");
    replies
}

#[test]
fn a_write_fails_behind_refused_reads() {
    assert_eq!(behind_refusal("GET {a}x; GET {a}y; SET {a} 2"), ["-TRYAGAIN"; 3]);
}

#[test]
fn input_that_is_still_in_the_socket_fails_too() {
    assert!(behind_refusal(&["SET {a} 2"; 10_000].join("; ")).iter().all(|reply| reply == "-TRYAGAIN"));
}

#[test]
fn a_refusal_outlasts_commands_that_pause_the_connection() {
    assert_eq!(behind_refusal("WATCH {b}; SET {a} 2; SET {b} 2"), ["OK", "-TRYAGAIN", "OK"]);
    assert_eq!(behind_refusal("UNSUBSCRIBE c; SET {a} 2"), ["unsubscribe", "-TRYAGAIN"]);
    assert_eq!(behind_refusal("RESET; SET {a} 2"), ["RESET", "-TRYAGAIN"]);
    assert_eq!(behind_refusal("EVAL return 1 {a}; SET {a} 2"), ["-TRYAGAIN"; 2]);
}

#[test]
fn a_command_passes_its_refusal_on_to_its_other_shards() {
    assert_eq!(behind_refusal("MSET {a} 2 {b} 2; GET {b}; GET {b}; SET {b} 3"), ["-TRYAGAIN"; 4]);
}

#[test]
fn a_client_that_always_has_unanswered_commands_recovers() {
    let mut cluster = ThreadCluster::start(Setup::default());
    let (client, command) = (cluster.connect(1), "MSET a 1 b 1 c 1 d 1");
    cluster.isolate(1, true);
    cluster.run_for(2_000_000);
    let window = cluster.send(client, &[command; 1500].join("; "));
    for _ in 0..window {
        assert!(cluster.read(client).text().starts_with('-'));
        cluster.repair();
        cluster.send(client, command);
    }
    assert!(read(&mut cluster, client, window).iter().all(|reply| reply == "OK"));
}

#[test]
fn commands_are_executed_after_oom() {
    let setup = Setup { shards: 1, ..Setup::default() };
    let mut cluster = ThreadCluster::start_with(setup, |config| {
        (config.store_memory, config.store_evicts) = (100_000, false)
    });
    let (client, value) = (cluster.connect(1), "v".repeat(60_000));
    cluster.ask(client, &format!("SET a {value}; SET b {value}"));
    cluster.run_for(1_000_000);
    cluster.send(client, &format!("SET c {value}; GET x; GET y; DEL a"));
    assert_eq!(read(&mut cluster, client, 4), ["-OOM", "nil", "nil", "1"]);
}
