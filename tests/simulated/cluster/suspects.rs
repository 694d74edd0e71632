//! Tests that a job that kills its worker takes no other job along.

use quorate_harness::raw_connection::request;
use quorate_protocol::frame::Frame;
use quorate_protocol::reply::Reply;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

use crate::fields::field;

fn ask(cluster: &mut ThreadCluster, client: Client, line: &str) -> Reply {
    cluster.ask_frame(client, request(0, line))
}

fn list(cluster: &mut ThreadCluster, client: Client, line: &str) -> Vec<Reply> {
    match ask(cluster, client, line) {
        Reply::Array(elements) => elements,
        Reply::Nil => Vec::new(),
        other => panic!("{other:?}"),
    }
}

fn bodies(jobs: &[Reply]) -> Vec<String> {
    jobs.iter().map(|job| field(job, "body")).collect()
}

fn await_returned(cluster: &mut ThreadCluster, client: Client, topic: &str) {
    let line = format!("QLEASES {topic}");
    cluster.poll("the end of the leases", |cluster| list(cluster, client, &line).is_empty().then_some(()));
}

#[test]
fn only_the_guilty_jobs_become_dead_letters() {
    let cluster = &mut ThreadCluster::start(Setup::new(1, 1));
    let admin = cluster.connect_binary(1);
    for (topic, option) in [("attached", ""), ("detached", " DETACHED")] {
        ask(cluster, admin, &format!("QSET {topic} MAXDELIVER 3"));
        for job in 1..=20 {
            ask(
                cluster,
                admin,
                &format!("PUB {topic} {}", if job == 5 || job == 12 { "guilty" } else { "healthy" }),
            );
        }
        let mut crashes = 0;
        loop {
            let worker = cluster.connect_binary(1);
            let jobs = list(cluster, worker, &format!("FETCH {topic} COUNT 8 FULL{option}"));
            if jobs.is_empty() {
                break;
            }
            let dies = bodies(&jobs).iter().any(|body| body == "guilty");
            crashes += u32::from(dies);
            for id in jobs.iter().map(|job| field(job, "id")) {
                if !dies {
                    ask(cluster, worker, &format!("ACK {topic} {id}"));
                } else if topic == "detached" {
                    ask(cluster, worker, &format!("EXTEND {topic} {id} LEASE 1"));
                }
            }
            cluster.close(worker);
            await_returned(cluster, admin, topic);
        }
        assert_eq!(
            bodies(&list(cluster, admin, &format!("PEEK {topic}.dlq COUNT 20"))),
            ["guilty"; 2],
            "{topic}"
        );
        assert!(crashes <= 12, "{topic}: {crashes} crashes");
        assert_eq!(field(&list(cluster, admin, &format!("FETCH {topic}.dlq FULL"))[0], "max_deliver"), "nil");
    }
}

#[test]
fn a_connection_gets_one_suspect_at_a_time_and_other_keys_pass() {
    let cluster = &mut ThreadCluster::start(Setup::new(1, 1));
    let [worker, other] = [1, 1].map(|node| cluster.connect_binary(node));
    for line in ["PUB a first PRIORITY 9", "PUB a keyed KEY k", "PUB b second", "PUB b third"] {
        ask(cluster, other, line);
    }
    for topic in ["a", "b", "a", "b"] {
        let crashing = cluster.connect_binary(1);
        let jobs = list(cluster, crashing, &format!("FETCH {topic} COUNT 9"));
        cluster.close(crashing);
        assert_eq!(jobs.len(), 2, "one crash holds nothing back");
        await_returned(cluster, other, topic);
    }
    ask(cluster, other, "PUB a behind KEY k");
    ask(cluster, other, "PUB a new");
    let jobs = list(cluster, worker, "FETCH a COUNT 9 FULL");
    assert_eq!(bodies(&jobs), ["first", "new"]);
    assert_eq!(["attempt", "failures", "max_deliver"].map(|name| field(&jobs[0], name)), ["3", "2", "16"]);
    assert_eq!(ask(cluster, worker, "SUB b"), Reply::OK);
    assert_eq!(bodies(&list(cluster, other, "FETCH b COUNT 9 FULL")), ["second"]);
    ask(cluster, other, &format!("ACK a {}", field(&jobs[0], "id")));
    let frames = cluster.read_frames(worker);
    let [Frame::Push { reply: Reply::Array(pushed) }] = &frames[..] else { panic!("{frames:?}") };
    assert!(pushed.contains(&Reply::text("third")), "{pushed:?}");
}

#[test]
fn the_detached_lease_of_a_dead_node_ends_without_a_failure() {
    let cluster = &mut ThreadCluster::start(Setup::new(1, 1));
    let worker = cluster.connect_binary(1);
    ask(cluster, worker, "PUB jobs a");
    let id = field(&list(cluster, worker, "FETCH jobs DETACHED FULL LEASE 600000")[0], "id");
    cluster.crash(1);
    let worker = cluster.connect_binary(1);
    for (attempt, failures) in [(1, "0"), (2, "1")] {
        assert_eq!(ask(cluster, worker, &format!("EXTEND jobs {id}@{attempt} LEASE 1")), Reply::Int(1));
        let jobs = list(cluster, worker, "FETCH jobs DETACHED FULL BLOCK 10000");
        assert_eq!(field(&jobs[0], "failures"), failures);
    }
}
