//! DBSIZE while more keys have expired than one turn counts.

use quorate_thread_cluster::{Setup, ThreadCluster};

#[test]
fn keys_that_expire_together_leave_the_count_together() {
    let mut cluster = ThreadCluster::start_with(Setup::new(3, 1), |_| {});
    let client = cluster.connect(1);
    let deadline = cluster.ask_last(client, "SET lasting v; SET first v PX 2000; PEXPIRETIME first");
    for batch in 0..10 {
        let sets = Vec::from_iter((0..1000).map(|key| format!("SET k{batch}:{key} v PXAT {deadline}")));
        cluster.ask(client, &sets.join("; "));
    }
    assert_eq!(cluster.ask_last(client, "DEL first; DBSIZE"), "10001");
    let count = loop {
        match cluster.ask_last(client, "DBSIZE") {
            count if count == "10001" => cluster.run_for(2000),
            count => break count,
        }
    };
    assert_eq!(count, "1");
}
