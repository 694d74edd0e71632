//! Checks that a history which fills the disk costs no write.

use quorate_harness::Cluster;
use quorate_harness::external_programs::or_skip;
use quorate_harness::metrics::metric;
use quorate_harness::resp::Value;
use quorate_harness::small_disk::SmallDisk;

const TOPICS: usize = 16;
const JOBS_PER_BATCH: usize = 200;

/// The jobs write the disk twice over, at full speed.
#[test]
fn a_history_in_several_shards_fills_the_disk_without_a_refusal() {
    for shards in [4, 8] {
        let mut cluster = Cluster::plan(1);
        cluster.shards = shards;
        cluster.spawn_all();
        let Some(_disk) = or_skip(SmallDisk::move_node(&mut cluster, 1, 400)) else { return };
        cluster.wait_for_all_shards(1);
        let mut client = cluster.resp_client(1);
        let topics: Vec<String> = (0..TOPICS).map(|n| format!("jobs{n}")).collect();
        for topic in &topics {
            assert_eq!(client.ask(["QSET", topic, "HISTORY", "10000000", "3600000"]).text(), "OK");
        }
        let body = "m".repeat(10_000);
        for topic in topics.iter().cycle().take(400) {
            let ids = client.pipeline(vec![["PUB", topic, &body]; JOBS_PER_BATCH]);
            assert_eq!(ids.iter().find(|id| !matches!(id, Value::Int(_))), None, "{shards} shards");
            let jobs = client.ask(["FETCH", topic, "COUNT", &JOBS_PER_BATCH.to_string()]);
            assert_eq!(jobs.elements().len(), JOBS_PER_BATCH);
            let ids: Vec<String> = ids.iter().map(Value::text).collect();
            let acks = client.pipeline(ids.iter().map(|id| ["ACK", topic, id]));
            assert_eq!(acks, vec![Value::Int(1); JOBS_PER_BATCH]);
        }
        assert!(metric(&cluster, 1, "quorate_dropped_total{cause=\"history_room\"}") > 0);
        assert!(metric(&cluster, 1, "quorate_disk_usage_bytes{kind=\"events\"}") > 40 << 20);
    }
}
