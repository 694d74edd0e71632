//! Tests the commands that show and steer jobs.

use quorate_harness::raw_connection::request;
use quorate_protocol::frame::Frame;
use quorate_protocol::reply::Reply;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

use crate::fields::values;

/// Publishes a job, lets it die in the default group, and returns its ID.
fn dead_job(cluster: &mut ThreadCluster, resp: Client, topic: &str) -> String {
    let publish = format!("PUB {topic} payload KEY k HEADER trace abc HEADER type json");
    let id = cluster.ask(resp, &format!("{publish}; FETCH {topic}")).remove(0);
    assert_eq!(cluster.call(resp, ["NACK", topic, &id, "DEAD", "REASON", "no such file"]).text(), "1");
    id
}

#[test]
fn the_first_id_names_a_job_in_all_groups_and_shards_after_a_restart() {
    let cluster = &mut ThreadCluster::start(Setup::new(1, 16));
    let client = cluster.connect(1);
    let jobs = ["mail", "images", "{a}b"].map(|topic| {
        cluster.ask(client, &format!("GROUPADD {topic} audit"));
        (topic, dead_job(cluster, client, topic))
    });
    assert_eq!(cluster.ask_last(client, "SNAPSHOT"), "OK");
    cluster.crash(1);
    let (client, resp, binary) = (cluster.connect(1), cluster.connect(1), cluster.connect_binary(1));
    for (topic, id) in jobs {
        let job = cluster.ask_inline(client, &format!("QGET {topic} {id} MAXBODY 3"));
        assert_eq!(values(&job, "state"), ["ready", "ready", "dead"], "{job}");
        assert_eq!(values(&job, "reason"), ["(nil)", "(nil)", "no such file"]);
        assert_eq!(["body", "size", "trace"].map(|name| values(&job, name).concat()), ["pay", "7", "abc"]);
        assert_eq!(
            values(&cluster.ask_inline(client, &format!("PEEK {topic} CURSOR 0 STATE dead")), "first_id"),
            [&*id]
        );
        assert_eq!(cluster.call(resp, ["QRETRY", topic, &id]).to_string(), ":1");
        let again = cluster.ask_inline(client, &format!("FETCH {topic} COUNT 9 FULL"));
        assert_eq!(["first_id", "key", "type"].map(|name| values(&again, name).concat()), [&id, "k", "json"]);
        assert_eq!(cluster.ask_frame(binary, request(1, &format!("QREMOVE {topic} {id}"))), Reply::Int(1));
        assert_eq!(cluster.ask_inline(client, &format!("QGET {topic} {id}")), "(nil)");
        assert_eq!(cluster.ask_inline(client, &format!("ACK {topic} {}", values(&again, "id")[0])), "0");
    }
}

#[test]
fn subscribers_of_a_follower_get_full_deliveries_on_all_protocols() {
    let cluster = &mut ThreadCluster::start(Setup::new(3, 1));
    cluster.wait_for_preferred_leaders();
    let follower = cluster.leader(0).expect("no node has failed") % 3 + 1;
    let client = cluster.connect(1);
    let ids =
        ["a", "b", "c"].map(|topic| cluster.ask_inline(client, &format!("PUB {topic} m HEADER trace abc")));
    let (inline, resp) = (cluster.connect(follower), cluster.connect(follower));
    cluster.buffers(inline).input.extend_from_slice(b"SUB a FULL\r\n");
    let lines = cluster.run_until("a delivery", |cluster| {
        let text = String::from_utf8_lossy(&cluster.buffers(inline).output).into_owned();
        text.contains("\r\nbody: m\r\n").then_some(text)
    });
    assert!(lines.contains(&format!("delivery a default\r\nid: {}", ids[0])), "{lines:?}");
    let replies = cluster.ask_last(resp, "HELLO 3; SUB b FULL") + &cluster.read(resp).text();
    assert!(["delivery", "first_id", &ids[1], "abc"].iter().all(|word| replies.contains(word)), "{replies}");
    let binary = cluster.connect_binary(follower);
    cluster.send_frame(binary, request(1, "SUB c FULL"));
    let push = cluster.run_until("a push", |cluster| {
        cluster.read_frames(binary).into_iter().find(|frame| matches!(frame, Frame::Push { .. }))
    });
    assert!(["delivery", &ids[2], "abc"].iter().all(|word| format!("{push:?}").contains(word)), "{push:?}");
}

#[test]
fn a_transaction_replaces_a_job_in_a_full_topic_or_does_nothing() {
    let cluster = &mut ThreadCluster::start(Setup::new(1, 1));
    let (client, resp) = (cluster.connect(1), cluster.connect(1));
    cluster.ask_inline(client, "QSET jobs MAXLEN 1");
    let (dead, old) = (dead_job(cluster, resp, "other"), cluster.ask_inline(client, "PUB jobs old UNIQUE u"));
    let changes = format!("MULTI; QREMOVE jobs {old} {old}; QRETRY other {dead}; PUB jobs new UNIQUE u");
    assert!(cluster.ask_last(resp, &format!("{changes}; PUB jobs more; EXEC")).starts_with("-EXECABORT"));
    cluster.ask(resp, &format!("{changes}; QREMOVE jobs 1"));
    let replies = cluster.call(resp, ["EXEC"]);
    assert_eq!([0, 1, 3].map(|at| replies.elements()[at].to_string()), [":1", ":1", ":0"]);
    assert_eq!(values(&cluster.ask_inline(client, "PEEK jobs CURSOR 0"), "body"), ["new"]);
}

#[test]
fn a_dead_letter_needs_the_right_to_its_topic() {
    let cluster = &mut ThreadCluster::start(Setup { has_secret: true, ..Setup::new(1, 1) });
    let root = cluster.log_in(1, "root");
    cluster.ask_last(root, "QSET app:jobs DLQ ops:dead");
    let (dead, ready) = (dead_job(cluster, root, "app:jobs"), cluster.ask_last(root, "PUB app:jobs m"));
    for (user, rule, may_read, may_write) in [
        ("ann", "", false, false),
        ("bob", " %R~ops:*", true, false),
        ("cy", " %R~ops:* %W~ops:dead", true, true),
    ] {
        cluster.add_user(user, &format!("+@all ~app:*{rule}"));
        let client = cluster.log_in(1, user);
        assert!(cluster.ask_last(root, &format!("QGET app:jobs {ready}")).contains("state ready"));
        for (lines, is_permitted) in [
            (format!("QGET app:jobs {dead}"), may_read),
            ("PEEK app:jobs CURSOR 0 STATE dead".into(), may_read),
            (format!("QRETRY app:jobs {dead}"), may_write),
            (format!("QREMOVE app:jobs {ready} {dead}"), may_write),
            (format!("MULTI; QREMOVE app:jobs {ready}; QRETRY app:jobs {dead}; EXEC"), may_write),
        ] {
            let reply = cluster.ask_last(client, &lines);
            assert_eq!(reply.starts_with('-'), !is_permitted, "{user}: {lines}: {reply}");
            assert!(is_permitted || reply.ends_with("for the dead letters in 'ops:dead'"), "{reply}");
        }
    }
    assert_eq!(cluster.ask_last(root, &format!("QGET app:jobs {dead}")), "nil");
}

#[test]
fn wrong_arguments_say_what_to_do_and_change_nothing() {
    let cluster = &mut ThreadCluster::start(Setup::new(1, 1));
    let client = cluster.connect(1);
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
        let reply = cluster.ask_inline(client, line);
        assert!(reply.starts_with('-') && reply.contains(advice), "{line}: {reply}");
    }
    let replies = ["QGET t 5", "QREMOVE t 5", "QRETRY t 5", "QRESUME t", "QINFO t"]
        .map(|line| cluster.ask_inline(client, line));
    assert_eq!(replies, ["(nil)", "0", "0", "+OK", "(nil)"]);
}

#[test]
fn a_paused_topic_has_no_age_for_alerts() {
    let cluster = &mut ThreadCluster::start(Setup::new(1, 1));
    let client = cluster.connect(1);
    for (line, has_age) in [("PUB jobs m", true), ("QPAUSE jobs", false), ("QRESUME jobs", true)] {
        cluster.ask(client, line);
        cluster.poll(line, |cluster| {
            ((cluster.metric::<f64>(1, "quorate_queue_oldest_ready_seconds") > 0.0) == has_age).then_some(())
        });
    }
}
