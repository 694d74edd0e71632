//! Tests that the flags for eviction reach the cluster, and that `quorate status` compares them.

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

#[test]
fn status_names_the_settings_that_differ() {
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
    restart(&mut cluster, 3, CARELESS);
    wait_for_differences(&cluster, &[]);
}
