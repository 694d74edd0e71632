//! Tests that no client loses a message or an attempt because of another command or a node.

use quorate_tests::support::{Client, Cluster, poll};

fn messages(client: &mut Client, topic: &str) -> u64 {
    let info = client.ask_all(&format!("QINFO {topic}"));
    info.lines().find_map(|line| line.strip_prefix("messages: ")?.parse().ok()).unwrap_or(0)
}

fn publish_many(client: &mut Client) {
    client.ask_all(&["PUB t m"; 1000].join("\n"));
}

#[test]
fn a_pipelined_command_sees_all_work_of_qset_groupdel_and_qdel() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    publish_many(&mut client);
    client.ask_all("FETCH t COUNT 1000 LEASE 1 DETACHED");
    poll("the end of the leases", || client.ask_all("QINFO t").contains("ready: 1000").then_some(()));
    assert_eq!(
        client.ask_all("QSET t MAXDELIVER 1\nPURGE t\nQDEL t.dlq\nQINFO t.dlq"),
        "+OK\n0\n1000\n(nil)\n"
    );

    publish_many(&mut client);
    client.ask_all("GROUPADD t new\nPUB t m\nQSET t MAXLEN 2");
    let replies = client.ask_all("GROUPDEL t default\nPUB t m\nPURGE t");
    assert!(replies.starts_with("1\n") && replies.ends_with("\n2\n"), "{replies}");
}

#[test]
fn a_unique_message_outlives_the_ttl_of_its_first_publication() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    client.ask_all("MULTI\nPUB t a UNIQUE u TTL 50\nPUB t b UNIQUE u\nPUB t later TTL 100\nEXEC");
    poll("the end of both TTLs", || (!client.ask_all("QINFO t").contains("expired: 0")).then_some(()));
    let fetched = client.ask_all("FETCH t");
    assert!(fetched.ends_with(" 1 a\n"), "{fetched}");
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
