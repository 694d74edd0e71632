//! Tests that no client loses a message or an attempt because of a node.

use quorate_harness::{Client, Cluster, poll};

fn messages(client: &mut Client, topic: &str) -> u64 {
    let info = client.ask_all(&format!("QINFO {topic}"));
    info.lines().find_map(|line| line.strip_prefix("messages: ")?.parse().ok()).unwrap_or(0)
}

#[test]
fn the_end_of_a_node_is_no_failure_of_a_job_but_the_end_of_a_worker_is() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client(1);
    assert_eq!(client.ask("QSET t MAXDELIVER 1 BACKOFF 600000"), "+OK");
    let id = client.ask("PUB t job");
    let fetch = |cluster: &Cluster, node, attempt| {
        let mut worker = cluster.client(node);
        let job =
            poll("the job", || Some(worker.ask("FETCH t BLOCK 100")).filter(|job| job.starts_with("1)")));
        assert_eq!(job, format!("1) {id} {attempt} job"));
        worker
    };
    let _stopped = fetch(&cluster, 2, 1);
    assert_eq!(cluster.stop(2), Some(0));
    cluster.spawn(2);
    cluster.wait_ready(2);
    let _killed = fetch(&cluster, 3, 2);
    cluster.kill(3);
    cluster.spawn(3);
    drop(fetch(&cluster, 1, 3));
    poll("the dead letter", || (messages(&mut client, "t.dlq") == 1).then_some(()));
}
