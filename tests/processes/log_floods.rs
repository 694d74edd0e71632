//! Tests that a flood of log lines that clients cause becomes a count.

use quorate_harness::metrics::metric;
use quorate_harness::{Cluster, poll};

/// Returns the number of lines about a subject that a log shows, and of those that it only counts.
fn shown_and_counted(log: &str, subject: &str) -> (usize, usize) {
    let words = format!(" more lines about \"{subject}\"");
    let count = |line: &str| line.split_once(&words)?.0.rsplit(' ').next()?.parse::<usize>().ok();
    let shown = log.lines().filter(|line| line.contains(subject) && !line.contains(&words));
    (shown.count(), log.lines().filter_map(count).sum())
}

#[test]
fn each_deadlock_is_logged_or_counted_and_hides_no_other_line() {
    let mut cluster = Cluster::start(1);
    let [mut first, mut second] = [(); 2].map(|()| cluster.client(1));
    first.ask("LOCK a OWNER xavier TTL 600000");
    second.ask("LOCK b OWNER y TTL 600000");
    first.send("LOCK b OWNER xavier WAIT 600000");
    poll("the waiter", || second.ask_all("LOCKINFO b").contains("xavier").then_some(()));
    (0..500).for_each(|_| second.send("LOCK a OWNER y WAIT 600000"));
    (0..500).for_each(|_| assert!(second.line().starts_with("-DEADLOCK")));
    assert_eq!(second.ask("LOCKFORCE a"), "1");
    cluster.stop(1);
    let (shown, counted) = shown_and_counted(&cluster.log(1), "DEADLOCK DETECTED");
    assert!((100..200).contains(&shown) && shown + counted == 500, "{shown} + {counted}");
    assert_eq!(shown_and_counted(&cluster.log(1), "LOCKFORCE"), (1, 0));
}

#[test]
fn a_flood_of_invalidations_is_counted() {
    let mut cluster = Cluster::start_logging_keys(2);
    let (mut writer, mut reader) = (cluster.client(1), cluster.client(2));
    poll("many invalidations", || {
        for (client, command) in [(&mut reader, "GET k#"), (&mut writer, "SET k# v")] {
            (0..200).for_each(|n| client.send(&command.replace('#', &n.to_string())));
            (0..200).for_each(|_| drop(client.line()));
        }
        (metric(&cluster, 2, "quorate_cache_invalidations_received_total") >= 400).then_some(())
    });
    cluster.stop(2);
    let (shown, counted) = shown_and_counted(&cluster.log(2), "Received INVAL");
    assert!(shown >= 100 && counted > shown, "{shown} + {counted}");
}
