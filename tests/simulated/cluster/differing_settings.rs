//! Tests members that disagree on the settings for eviction.

use quorate_thread_cluster::{Setup, ThreadCluster};

/// Starts a node that evicts keys of these databases beyond this many MiB.
fn start(cluster: &mut ThreadCluster, node: u64, mib: u64, databases: &str) {
    let config = cluster.config(node);
    config.store_evicts = true;
    config.store_memory = mib << 20;
    config.store_evictable = databases.parse().expect("a set of databases");
    cluster.start_node(node);
}

fn wait_for_differences(cluster: &mut ThreadCluster, expected: &[&str]) {
    let client = cluster.connect(1);
    cluster.wait_ready();
    cluster.poll("the differences in the status", |cluster| {
        let status = cluster.call(client, ["STATUS"]);
        let field = status.elements().chunks(2).find(|pair| pair[0].text() == "differing_settings")?;
        field[1].elements().iter().map(|text| text.text()).eq(expected.iter().copied()).then_some(())
    });
}

/// Writes keys of 2 KiB into a database, and returns its size then.
fn fill(cluster: &mut ThreadCluster, database: u8, keys: usize) -> usize {
    let client = cluster.connect(1);
    assert_eq!(cluster.ask_last(client, &format!("SELECT {database}")), "OK");
    for n in 0..keys {
        assert_eq!(cluster.ask_last(client, &format!("SET {n:04} {}", "v".repeat(1940))), "OK");
    }
    cluster.ask_last(client, "DBSIZE").parse().expect("a number")
}

#[test]
fn a_database_that_one_member_protects_is_kept_while_that_member_is_down() {
    let cluster = &mut ThreadCluster::plan(Setup::new(3, 1));
    (1..=2).for_each(|node| start(cluster, node, 1, "0-15"));
    start(cluster, 3, 2, "1");
    let differences = [
        "--store-evict-databases is 1 on node 3 and all on nodes 1,2",
        "--store-max-memory is 1m on nodes 1,2 and 2m on node 3",
    ];
    wait_for_differences(cluster, &differences);
    assert_eq!(fill(cluster, 0, 600), 600);
    assert!(cluster.log(1).contains(differences[0]));

    cluster.kill(3);
    for node in 1..=2 {
        cluster.stop(node);
        cluster.start_node(node);
    }
    cluster.wait_ready();
    assert_eq!(fill(cluster, 1, 800), 1024 - 600);
    assert_eq!(fill(cluster, 0, 0), 600);

    // The durable keys alone exceed this limit, so it would be useless to evict the others.
    for node in 1..=2 {
        cluster.stop(node);
        start(cluster, node, 1, "1");
    }
    start(cluster, 3, 1, "1");
    wait_for_differences(cluster, &[]);
    cluster.run_for(1_000_000);
    let client = cluster.connect(1);
    assert!(cluster.ask_last(client, "SET new v").starts_with("-OOM"));
    assert_eq!(fill(cluster, 1, 0), 1024 - 600);
}
