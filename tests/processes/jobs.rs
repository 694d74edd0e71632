//! Tests the commands that show and steer jobs, with real nodes.

use quorate_harness::metrics::metrics;
use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::users::{add_user, log_in};
use quorate_harness::{Client, Cluster, poll};
use quorate_protocol::frame::Frame;
use quorate_protocol::reply::Reply;

/// The values of a field in an inline reply, at any depth.
fn values(reply: &str, name: &str) -> Vec<String> {
    let label = format!("{name}: ");
    reply.lines().filter_map(|line| line.trim().strip_prefix(&label)).map(str::to_owned).collect()
}

/// Publishes a job, lets it die in the default group, and returns its ID.
fn dead_job(client: &mut Client, topic: &str) -> String {
    let id = client.ask(&format!("PUB {topic} payload KEY k HEADER trace abc HEADER type json"));
    client.ask_all(&format!("FETCH {topic}"));
    assert_eq!(client.ask(&format!("NACK {topic} {id} DEAD REASON \"no such file\"")), "1");
    id
}

#[test]
fn the_first_id_names_a_job_in_all_groups_and_shards_after_a_restart() {
    let mut cluster = Cluster::start_sharded(1);
    let mut client = cluster.client(1);
    let jobs = ["mail", "images", "{a}b"].map(|topic| {
        client.ask(&format!("GROUPADD {topic} audit"));
        (topic, dead_job(&mut client, topic))
    });
    assert_eq!(client.ask("SNAPSHOT"), "+OK");
    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_ready(1);
    let mut client = cluster.client(1);
    for (topic, id) in jobs {
        let job = client.ask_all(&format!("QGET {topic} {id} MAXBODY 3"));
        assert_eq!(values(&job, "state"), ["ready", "ready", "dead"], "{job}");
        assert_eq!(values(&job, "reason"), ["(nil)", "(nil)", "no such file"]);
        assert_eq!(["body", "size", "trace"].map(|name| values(&job, name).concat()), ["pay", "7", "abc"]);
        assert_eq!(values(&client.ask_all(&format!("PEEK {topic} CURSOR 0 STATE dead")), "first_id"), [&*id]);
        assert_eq!(cluster.resp_client(1).ask(["QRETRY", topic, &id]).to_string(), ":1");
        let again = client.ask_all(&format!("FETCH {topic} COUNT 9 FULL"));
        assert_eq!(["first_id", "key", "type"].map(|name| values(&again, name).concat()), [&id, "k", "json"]);
        assert_eq!(
            Socket::new(cluster.address(1)).ask(request(1, &format!("QREMOVE {topic} {id}"))),
            Reply::Int(1)
        );
        assert_eq!(client.ask(&format!("QGET {topic} {id}")), "(nil)");
        assert_eq!(client.ask(&format!("ACK {topic} {}", values(&again, "id")[0])), "0");
    }
}

#[test]
fn subscribers_of_a_follower_get_full_deliveries_on_all_protocols() {
    let cluster = Cluster::start(3);
    let follower = cluster.leader(1) % 3 + 1;
    let ids = ["a", "b", "c"].map(|topic| cluster.client(1).ask(&format!("PUB {topic} m HEADER trace abc")));
    let mut inline = Socket::new(cluster.address(follower));
    inline.send(b"SUB a FULL\r\n");
    let lines: Vec<String> =
        std::iter::repeat_with(|| inline.line()).take_while(|line| line != "body: m").collect();
    assert!(lines.join("\n").contains(&format!("delivery a default\nid: {}", ids[0])), "{lines:?}");
    let mut resp = cluster.resp_client(follower);
    resp.ask(["HELLO", "3"]);
    let replies = format!("{} {}", resp.ask(["SUB", "b", "FULL"]), resp.read());
    assert!(["delivery", "first_id", &ids[1], "abc"].iter().all(|word| replies.contains(word)), "{replies}");
    let mut binary = Socket::new(cluster.address(follower));
    binary.send_frame(request(1, "SUB c FULL"));
    let push =
        [binary.frame(), binary.frame()].into_iter().find(|frame| matches!(frame, Some(Frame::Push { .. })));
    assert!(["delivery", &ids[2], "abc"].iter().all(|word| format!("{push:?}").contains(word)), "{push:?}");
}

#[test]
fn a_transaction_replaces_a_job_in_a_full_topic_or_does_nothing() {
    let cluster = Cluster::start(1);
    let (mut client, mut resp) = (cluster.client(1), cluster.resp_client(1));
    client.ask("QSET jobs MAXLEN 1");
    let (dead, old) = (dead_job(&mut client, "other"), client.ask("PUB jobs old UNIQUE u"));
    let mut exec = |last: &str| {
        let lines =
            format!("MULTI;QREMOVE jobs {old} {old};QRETRY other {dead};PUB jobs new UNIQUE u;{last};EXEC");
        resp.pipeline(lines.split(';').map(|line| line.split(' '))).pop().unwrap()
    };
    assert!(exec("PUB jobs more").text().starts_with("-EXECABORT"));
    let replies = exec("QREMOVE jobs 1");
    assert_eq!([0, 1, 3].map(|at| replies.elements()[at].to_string()), [":1", ":1", ":0"]);
    assert_eq!(values(&client.ask_all("PEEK jobs CURSOR 0"), "body"), ["new"]);
}

#[test]
fn a_dead_letter_needs_the_right_to_its_topic() {
    let cluster = Cluster::start_secured(1);
    let mut root = cluster.root(1);
    root.ask("QSET app:jobs DLQ ops:dead");
    let (dead, ready) = (dead_job(&mut root, "app:jobs"), root.ask("PUB app:jobs m"));
    for (user, rule, may_read, may_write) in [
        ("ann", "", false, false),
        ("bob", " %R~ops:*", true, false),
        ("cy", " %R~ops:* %W~ops:dead", true, true),
    ] {
        add_user(&cluster, user, &format!("+@all ~app:*{rule}"));
        let mut client = log_in(&cluster, 1, user);
        assert_eq!(values(&root.ask_all(&format!("QGET app:jobs {ready}")), "state")[0], "ready");
        for (lines, is_permitted) in [
            (format!("QGET app:jobs {dead}"), may_read),
            ("PEEK app:jobs CURSOR 0 STATE dead".into(), may_read),
            (format!("QRETRY app:jobs {dead}"), may_write),
            (format!("QREMOVE app:jobs {ready} {dead}"), may_write),
            (format!("MULTI;QREMOVE app:jobs {ready};QRETRY app:jobs {dead};EXEC"), may_write),
        ] {
            let reply =
                client.pipeline(lines.split(';').map(|line| line.split(' '))).pop().unwrap().to_string();
            assert_eq!(reply.starts_with('-'), !is_permitted, "{user}: {lines}: {reply}");
            assert!(is_permitted || reply.ends_with("for the dead letters in 'ops:dead'"), "{reply}");
        }
    }
    assert_eq!(root.ask(&format!("QGET app:jobs {dead}")), "(nil)");
}

#[test]
fn wrong_arguments_say_what_to_do_and_change_nothing() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let many: Vec<String> = (0..33).map(|n| format!("HEADER h{n} v")).collect();
    for (line, advice) in [
        (&*format!("PUB t m HEADER h {}", "v".repeat(8192)), "put the rest into its body"),
        (&format!("PUB t m {}", many.join(" ")), "at most 32 headers"),
        ("PUB t m HEADER h 1 HEADER h 2", "each name once"),
        ("PUB t m HEADER \"a b\" 1", "without spaces"),
        ("QSET t MAXLEN 5 RATE 0 1000", "QPAUSE stops"),
        ("QSET t RATE 10", "RATE 10 1000 means"),
        ("QSET t RATE 10 0", "RATE 10 1000 means"),
        ("QSET t MAXLEASED -1", "OFF removes"),
        ("QREMOVE t 5@1", "the number that PUB returned"),
        ("PEEK t STATE dead", "need CURSOR 0"),
        ("PEEK t CURSOR 0 STATE failed", "leased or dead"),
        ("QPAUSE t GROUP g", "create it with GROUPADD"),
    ] {
        let reply = client.ask(line);
        assert!(reply.starts_with('-') && reply.contains(advice), "{line}: {reply}");
    }
    let replies =
        ["QGET t 5", "QREMOVE t 5", "QRETRY t 5", "QRESUME t", "QINFO t"].map(|line| client.ask(line));
    assert_eq!(replies, ["(nil)", "0", "0", "+OK", "(nil)"]);
}

#[test]
fn a_paused_topic_has_no_age_for_alerts() {
    let cluster = Cluster::start(1);
    for (line, has_age) in [("PUB jobs m", true), ("QPAUSE jobs", false), ("QRESUME jobs", true)] {
        cluster.client(1).ask(line);
        poll(line, || {
            let text = metrics(&cluster, 1);
            let age = text.lines().find_map(|line| line.strip_prefix("quorate_queue_oldest_ready_seconds "));
            ((age?.parse::<f64>().ok()? > 0.0) == has_age).then_some(())
        });
    }
}
