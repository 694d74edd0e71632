//! Checks that a history which would fill the disk stops only its own new jobs.

use quorate_harness::external_programs::or_skip;
use quorate_harness::jobs_with_history::JobsWithHistory;
use quorate_harness::metrics::metric;
use quorate_harness::small_disk::SmallDisk;
use quorate_harness::{Cluster, poll};

const TOPICS: usize = 16;
const JOBS_PER_BATCH: usize = 200;

/// The jobs would fill the whole disk, at full speed.
#[test]
fn histories_in_one_and_several_shards_stop_before_the_disk_is_full() {
    for shards in [1, 8] {
        let mut cluster = Cluster::plan(1);
        cluster.shards = shards;
        cluster.spawn_all();
        let Some(_disk) = or_skip(SmallDisk::move_node(&mut cluster, 1, 400)) else { return };
        cluster.wait_for_all_shards(1);
        let mut client = cluster.resp_client(1);
        let mut topics = Vec::from_iter(
            (0..TOPICS).map(|n| JobsWithHistory::new(&mut client, &format!("jobs{n}"), 10_000)),
        );
        let mut refusal = None;
        for round in 0..200 {
            let topic = &mut topics[round % TOPICS];
            refusal = topic.publish(&mut client, JOBS_PER_BATCH).or(refusal);
            topic.finish(&mut client, JOBS_PER_BATCH, "done");
            assert_eq!(client.ask(["SET", &format!("key{round}"), "v"]).text(), "OK", "{shards} shards");
        }
        assert!(refusal.is_some_and(|text| text.contains("its history lacks disk space")));
        topics.iter().for_each(|topic| topic.assert_all_events(&mut client));
        assert!(metric(&cluster, 1, "quorate_disk_usage_bytes{kind=\"events\"}") > 100 << 20);
    }
}

/// Nothing tells the node how large the results of this backlog will be.
#[test]
fn large_results_wait_before_they_stop_other_writes() {
    let mut cluster = Cluster::start(1);
    let Some(_disk) = or_skip(SmallDisk::move_node(&mut cluster, 1, 400)) else { return };
    cluster.wait_for_all_shards(1);
    let mut client = cluster.resp_client(1);
    let mut jobs = JobsWithHistory::new(&mut client, "reports", 10);
    assert_eq!(jobs.publish(&mut client, 10_000), None);
    let result = "r".repeat(60_000);
    let refusal =
        (0..1000).find_map(|_| jobs.try_finish(&mut client, 10, &result)).expect("the results do not fit");
    assert!(refusal.contains("takes no results and further jobs"), "{refusal}");
    assert_eq!(client.ask(["SET", "key", "v"]).text(), "OK");
    jobs.assert_all_events(&mut client);

    assert_eq!(client.ask(["QSET", "reports", "HISTORY", "500", "3600000"]).text(), "OK");
    jobs.finish(&mut client, 10, &result);
}

#[test]
fn a_follower_whose_disk_others_fill_costs_no_job_and_no_event() {
    let mut cluster = Cluster::start(3);
    let follower = cluster.leader(1) % 3 + 1;
    let Some(disk) = or_skip(SmallDisk::move_node(&mut cluster, follower, 200)) else { return };
    let mut client = cluster.resp_client(follower % 3 + 1);
    let mut jobs = JobsWithHistory::new(&mut client, "jobs", 10_000);
    let mut run = |client: &mut _| {
        assert_eq!(jobs.publish(client, JOBS_PER_BATCH), None);
        jobs.finish(client, JOBS_PER_BATCH, "done");
    };
    (0..10).for_each(|_| run(&mut client));
    disk.fill();
    poll("the full disk", || (metric(&cluster, follower, "quorate_disk_full") == 1).then_some(()));
    (0..10).for_each(|_| run(&mut client));
    jobs.assert_all_events(&mut client);
}
