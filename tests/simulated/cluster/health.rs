//! Tests what MEMBERS, READY and the log say under load and in an election.

use quorate_thread_cluster::{Setup, ThreadCluster};

use crate::fields::ask_values;

#[test]
fn load_and_an_election_change_no_answer() {
    let cluster = &mut ThreadCluster::start(Setup { round_trip_us: 40_000, ..Setup::new(3, 1) });
    cluster.wait_for_preferred_leaders();
    let observer = cluster.connect(2);
    let all_may_stop =
        |cluster: &mut ThreadCluster| ask_values(cluster, observer, "MEMBERS", "stop") == ["ok"; 3];
    cluster.poll("the permissions", |cluster| all_may_stop(cluster).then_some(()));
    let writers = [1; 16].map(|node| cluster.connect(node));
    let (batch, end_us) = (["INCR n"; 20].join("; "), cluster.now_us() + 4_000_000);
    while cluster.now_us() < end_us {
        for writer in writers {
            cluster.send(writer, &batch);
        }
        cluster.run_for(30_000);
        assert!(all_may_stop(cluster));
        assert_eq!(cluster.ask_inline(observer, "READY"), "+OK");
        for writer in writers.repeat(20) {
            assert!(!cluster.read(writer).text().starts_with('-'));
        }
    }

    cluster.kill(1);
    cluster.poll("the log line", |cluster| {
        assert_eq!(cluster.ask_inline(observer, "READY"), "+OK");
        cluster.log(2).contains("node 1 is silent: it has no connection").then_some(())
    });
    assert!(!cluster.log(2).contains("no leader"));
}
