//! Tests that a job that kills its worker takes no other job along.

use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::{Cluster, poll};
use quorate_protocol::frame::Frame;
use quorate_protocol::reply::Reply;

fn ask(socket: &mut Socket, line: &str) -> Reply {
    socket.ask(request(0, line))
}

fn list(socket: &mut Socket, line: &str) -> Vec<Reply> {
    match ask(socket, line) {
        Reply::Array(elements) => elements,
        Reply::Nil => Vec::new(),
        other => panic!("{other:?}"),
    }
}

fn field(reply: &Reply, name: &'static str) -> String {
    let Reply::Map(fields) = reply else { panic!("{reply:?}") };
    match &fields.iter().find(|field| field.0 == Reply::text(name)).expect("the field exists").1 {
        Reply::Nil => "nil".into(),
        Reply::Int(number) => number.to_string(),
        Reply::Bulk(text) => text.escape_ascii().to_string(),
        other => panic!("{other:?}"),
    }
}

fn bodies(jobs: &[Reply]) -> Vec<String> {
    jobs.iter().map(|job| field(job, "body")).collect()
}

fn await_returned(socket: &mut Socket, topic: &str) {
    poll("the end of the leases", || list(socket, &format!("QLEASES {topic}")).is_empty().then_some(()));
}

#[test]
fn only_the_guilty_jobs_become_dead_letters() {
    let cluster = Cluster::start(1);
    let mut admin = Socket::new(cluster.address(1));
    for (topic, option) in [("attached", ""), ("detached", " DETACHED")] {
        ask(&mut admin, &format!("QSET {topic} MAXDELIVER 3"));
        for job in 1..=20 {
            ask(
                &mut admin,
                &format!("PUB {topic} {}", if job == 5 || job == 12 { "guilty" } else { "healthy" }),
            );
        }
        let mut crashes = 0;
        loop {
            let mut worker = Socket::new(cluster.address(1));
            let jobs = list(&mut worker, &format!("FETCH {topic} COUNT 8 FULL{option}"));
            if jobs.is_empty() {
                break;
            }
            let dies = bodies(&jobs).iter().any(|body| body == "guilty");
            crashes += u32::from(dies);
            for id in jobs.iter().map(|job| field(job, "id")) {
                if !dies {
                    ask(&mut worker, &format!("ACK {topic} {id}"));
                } else if topic == "detached" {
                    ask(&mut worker, &format!("EXTEND {topic} {id} LEASE 1"));
                }
            }
            drop(worker);
            await_returned(&mut admin, topic);
        }
        assert_eq!(
            bodies(&list(&mut admin, &format!("PEEK {topic}.dlq COUNT 20"))),
            ["guilty"; 2],
            "{topic}"
        );
        assert!(crashes <= 12, "{topic}: {crashes} crashes");
        assert_eq!(field(&list(&mut admin, &format!("FETCH {topic}.dlq FULL"))[0], "max_deliver"), "nil");
    }
}

#[test]
fn a_connection_gets_one_suspect_at_a_time_and_other_keys_pass() {
    let cluster = Cluster::start(1);
    let [mut worker, mut other] = [1, 1].map(|node| Socket::new(cluster.address(node)));
    for line in ["PUB a first PRIORITY 9", "PUB a keyed KEY k", "PUB b second", "PUB b third"] {
        ask(&mut other, line);
    }
    for topic in ["a", "b", "a", "b"] {
        let jobs = list(&mut Socket::new(cluster.address(1)), &format!("FETCH {topic} COUNT 9"));
        assert_eq!(jobs.len(), 2, "one crash holds nothing back");
        await_returned(&mut other, topic);
    }
    ask(&mut other, "PUB a behind KEY k");
    ask(&mut other, "PUB a new");
    let jobs = list(&mut worker, "FETCH a COUNT 9 FULL");
    assert_eq!(bodies(&jobs), ["first", "new"]);
    assert_eq!(["attempt", "failures", "max_deliver"].map(|name| field(&jobs[0], name)), ["3", "2", "16"]);
    assert_eq!(ask(&mut worker, "SUB b"), Reply::OK);
    assert_eq!(bodies(&list(&mut other, "FETCH b COUNT 9 FULL")), ["second"]);
    ask(&mut other, &format!("ACK a {}", field(&jobs[0], "id")));
    let Some(Frame::Push { reply: Reply::Array(pushed) }) = worker.frame() else { panic!("no message") };
    assert!(pushed.contains(&Reply::text("third")), "{pushed:?}");
}

#[test]
fn the_detached_lease_of_a_dead_node_ends_without_a_failure() {
    let mut cluster = Cluster::start(1);
    let mut worker = Socket::new(cluster.address(1));
    ask(&mut worker, "PUB jobs a");
    let id = field(&list(&mut worker, "FETCH jobs DETACHED FULL LEASE 600000")[0], "id");
    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_ready(1);
    let mut worker = Socket::new(cluster.address(1));
    for (attempt, failures) in [(1, "0"), (2, "1")] {
        assert_eq!(ask(&mut worker, &format!("EXTEND jobs {id}@{attempt} LEASE 1")), Reply::Int(1));
        let jobs = list(&mut worker, "FETCH jobs DETACHED FULL BLOCK 10000");
        assert_eq!(field(&jobs[0], "failures"), failures);
    }
}
