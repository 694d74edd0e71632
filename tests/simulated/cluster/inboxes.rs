//! The metric of unread messages, the rights of QREOPEN, and a job at its limit of bytes.

use quorate_protocol::limits::{ENTRIES_BYTES_MAX, ENTRY_VALUE_MAX};
use quorate_thread_cluster::{Setup, ThreadCluster};

#[test]
fn unread_messages_are_counted_once_when_their_job_ends_for_good() {
    let mut cluster = ThreadCluster::start(Setup::new(3, 1));
    let client = cluster.connect(1);
    let mut expected = 0;
    for (topic, (options, end, unread)) in [
        ("", "FETCH #; ACK # JOB", 2),
        ("", "FETCH #; QWAIT # JOB@1 INBOX r; ACK # JOB", 1),
        ("", "QREMOVE # JOB", 2),
        ("", "PURGE #", 2),
        ("", "FETCH #; PURGE #", 2),
        ("", "QDEL #", 2),
        ("", "GROUPDEL # default", 2),
        ("", "GROUPADD # g FROM START; GROUPDEL # default; PURGE #", 2),
        (" TTL 500", "PING", 2),
        ("", "FETCH #; NACK # JOB DEAD; REDRIVE #", 0),
        ("", "FETCH #; NACK # JOB DEAD; QREMOVE # JOB", 2),
        ("", "FETCH #; NACK # JOB DEAD; PURGE #.dlq", 2),
    ]
    .into_iter()
    .enumerate()
    {
        let id = cluster.ask_last(client, &format!("PUB t{topic} job{options}"));
        let lines = format!("QSIGNAL # JOB a v INBOX; QSIGNAL # JOB b v INBOX; {end}");
        cluster.ask(client, &lines.replace('#', &format!("t{topic}")).replace("JOB", &id));
        cluster.run_for(2_000_000);
        expected += unread;
        assert_eq!(cluster.metric_sum("quorate_queue_ended_unread_total"), expected, "{end}");
    }
}

#[test]
fn a_job_without_a_free_byte_receives_and_closes() {
    let mut cluster = ThreadCluster::start(Setup::new(1, 1));
    let client = cluster.connect(1);
    let id = cluster.ask(client, "PUB t job; FETCH t").remove(0);
    let value = "v".repeat(ENTRY_VALUE_MAX - 1);
    assert_eq!(cluster.ask_last(client, &format!("QSIGNAL t {id} m {value} INBOX")), "1");
    for name in 1..ENTRIES_BYTES_MAX / ENTRY_VALUE_MAX {
        assert_eq!(cluster.ask_last(client, &format!("QSTEP t {id}@1 {name} {value}")), "1");
    }
    assert!(cluster.ask_last(client, &format!("QSIGNAL t {id} n v INBOX")).contains("TOOBIG"));
    assert!(cluster.ask_last(client, &format!("QWAIT t {id}@1 INBOX one")).contains(&value));
    assert!(cluster.ask_last(client, &format!("QWAIT t {id}@1 INBOX two CLOSE")).contains("closed 1"));
}

#[test]
fn reopening_a_dead_letter_needs_the_rights_to_both_topics() {
    let mut cluster = ThreadCluster::start(Setup { has_secret: true, ..Setup::new(1, 1) });
    let root = cluster.log_in(1, "root");
    let id = cluster.ask(root, "PUB t job; FETCH t").remove(0);
    cluster.ask(root, &format!("QSIGNAL t {id} m v INBOX; QWAIT t {id}@1 INBOX r; NACK t {id}@1 DEAD"));
    for (user, patterns, topic, is_allowed) in [
        ("worker", "~t %R~t.dlq", "t", false),
        ("keeper", "~t.dlq", "t.dlq", false),
        ("operator", "~t ~t.dlq", "t", true),
    ] {
        cluster.add_user(user, &format!("+@all {patterns}"));
        let client = cluster.log_in(1, user);
        let reply = cluster.ask_last(client, &format!("QREOPEN {topic} {id} r"));
        assert!(if is_allowed { reply == "1" } else { reply.contains("NOPERM") }, "{user}: {reply}");
    }
}
