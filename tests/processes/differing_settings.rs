//! Tests members that disagree on the settings for eviction.

use quorate_harness::{Cluster, poll, quorate};

fn restart(cluster: &mut Cluster, id: usize, flags: &str) {
    if cluster.runs(id) {
        cluster.stop(id);
    }
    let mut command = cluster.command(id);
    command.args(flags.split(' '));
    cluster.spawn_with(id, command);
}

fn wait_for_differences(cluster: &Cluster, expected: &[&str]) {
    poll("the differences in the status", || {
        let status = quorate(cluster, 1, &["status"]);
        let lines = status.out.lines().filter_map(|line| line.strip_prefix("settings differ: "));
        (status.code == Some(0) && lines.eq(expected.iter().copied())).then_some(())
    });
}

/// Writes keys of 2 KiB into a database, and returns its size then.
fn fill(cluster: &Cluster, database: u8, keys: usize) -> usize {
    let mut client = cluster.client(1);
    assert_eq!(client.ask(&format!("SELECT {database}")), "+OK");
    for n in 0..keys {
        poll("a write", || (client.ask(&format!("SET {n:04} {}", "v".repeat(1940))) == "+OK").then_some(()));
    }
    poll("the size", || client.ask("DBSIZE").parse().ok())
}

#[test]
fn a_database_that_one_member_protects_is_kept_while_that_member_is_down() {
    const CARELESS: &str = "--store-eviction lru --store-max-memory 1m";
    const CAREFUL: &str = "--store-eviction lru --store-max-memory 2m --store-evict-databases 1";
    let mut cluster = Cluster::plan(3);
    cluster.shards = 1;
    for (id, flags) in (1..).zip([CARELESS, CARELESS, CAREFUL]) {
        restart(&mut cluster, id, flags);
    }
    let differences = [
        "--store-evict-databases is 1 on node 3 and all on nodes 1,2",
        "--store-max-memory is 1m on nodes 1,2 and 2m on node 3",
    ];
    wait_for_differences(&cluster, &differences);
    assert_eq!(fill(&cluster, 0, 600), 600);
    assert!(cluster.log(1).contains(differences[0]));

    cluster.kill(3);
    (1..=2).for_each(|id| restart(&mut cluster, id, CARELESS));
    (1..=2).for_each(|id| cluster.wait_ready(id));
    assert_eq!(fill(&cluster, 1, 800), 1024 - 600);
    assert_eq!(fill(&cluster, 0, 0), 600);

    // The durable keys alone exceed this limit, so it would be useless to evict the others.
    (1..=3).for_each(|id| restart(&mut cluster, id, &format!("{CARELESS} --store-evict-databases 1")));
    wait_for_differences(&cluster, &[]);
    poll("the lower limit", || {
        // An earlier attempt may have stored the key, and to overwrite it would need no memory.
        let mut client = cluster.client(1);
        (client.ask("DEL new") == "0" && client.ask("SET new v").starts_with("-OOM")).then_some(())
    });
    assert!(fill(&cluster, 1, 0) >= 1024 - 601);
}
