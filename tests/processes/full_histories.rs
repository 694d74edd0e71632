//! A burst, a retention that is too long, and a tree without end fill the memory of real nodes.

use quorate_harness::jobs_with_history::JobsWithHistory;
use quorate_harness::resp::{RespClient, Value};
use quorate_harness::{Cluster, poll, quorate};

const BATCH: usize = 1000;

fn start(shards: u16, flags: &[&'static str]) -> (Cluster, RespClient) {
    let mut cluster = Cluster::plan(1);
    cluster.shards = shards;
    cluster.flags = [&["--max-memory", "64m"], flags].concat();
    cluster.spawn_all();
    cluster.wait_for_all_shards(1);
    let client = cluster.resp_client(1);
    (cluster, client)
}

fn ask(client: &mut RespClient, line: &str) -> String {
    client.ask(line.split(' ')).text()
}

fn assert_lock_is_granted(client: &mut RespClient) {
    let token = ask(client, "LOCK db OWNER me TTL 60000");
    assert!(token.parse::<u64>().is_ok(), "{token}");
    assert_eq!(ask(client, "UNLOCK db OWNER me"), "1");
}

#[test]
fn a_burst_in_one_topic_deletes_no_result_of_another() {
    for shards in [1, 4] {
        let (_cluster, mut client) = start(shards, &[]);
        fill_with_keys(&mut client);
        let mut reports = JobsWithHistory::new(&mut client, "reports", 10);
        for _ in 0..50 {
            assert_eq!(reports.publish(&mut client, BATCH), None);
            reports.finish(&mut client, BATCH, "done");
        }
        assert_eq!(reports.publish(&mut client, BATCH), None);
        let burst = JobsWithHistory::new(&mut client, "mail", 10);
        let refusal = (0..).find_map(|_| burst.publish(&mut client, BATCH)).unwrap();
        assert!(refusal.starts_with("-OOM the topic 'mail' takes no new jobs"), "{refusal}");
        assert!(refusal.contains("delete other data"), "the keys have most of the memory: {refusal}");

        assert_eq!(ask(&mut client, "SET key v"), "OK");
        assert_lock_is_granted(&mut client);
        reports.finish(&mut client, BATCH, "done");
        assert_eq!(reports.finished, 51 * BATCH);
        reports.assert_all_events(&mut client);
    }
}

/// Keys take most of the memory, so that a short history suffices.
fn fill_with_keys(client: &mut RespClient) {
    for number in 0..26 {
        assert_eq!(ask(client, &format!("SETRANGE filler{number} 999999 v")), "1000000");
    }
}

#[test]
fn a_history_that_gives_way_at_level_8_keeps_its_events_after_the_upgrade() {
    let (mut cluster, mut client) = start(1, &["--max-feature-level", "8"]);
    fill_with_keys(&mut client);
    let mut jobs = JobsWithHistory::new(&mut client, "jobs", 10);
    poll("events that give way", || {
        for _ in 0..10 {
            jobs.publish(&mut client, BATCH);
            jobs.finish(&mut client, BATCH, "done");
        }
        cluster.log(1).contains("history events were not kept").then_some(())
    });
    let advice = poll("the advice", || {
        let status = quorate(&cluster, 1, &["status"]).out;
        let line = status.lines().find(|line| line.contains("at feature level 9"))?;
        Some(line[line.find("QSET jobs HISTORY")?..].to_owned())
    });

    cluster.stop(1);
    cluster.flags.truncate(2);
    cluster.spawn(1);
    poll("level 9", || cluster.log(1).contains("the cluster has feature level 9").then_some(()));
    let mut client = cluster.resp_client(1);
    let info = ask(&mut client, "QINFO jobs");
    jobs.finished = info.split(" events ").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap();
    let refusal = (0..).find_map(|_| {
        let refusal = jobs.publish(&mut client, BATCH);
        jobs.finish(&mut client, BATCH, "done");
        refusal
    });
    assert!(refusal.unwrap().contains("its history lacks memory"));
    assert_eq!(ask(&mut client, "SET key v"), "OK");
    jobs.assert_all_events(&mut client);

    assert_eq!(ask(&mut client, &advice), "OK");
    assert_eq!(jobs.publish(&mut client, BATCH), None);
}

/// Runs one job of the tree. Returns false if none is delivered, or a child is refused.
fn grow_tree(client: &mut RespClient) -> bool {
    let Value::Array(jobs) = client.ask(["FETCH", "tree"]) else { return false };
    let job = format!("{}@{}", jobs[0].elements()[0].text(), jobs[0].elements()[1].text());
    let names = Vec::from_iter((0..200).map(|number| format!("child{number}")));
    let children =
        client.pipeline(names.iter().map(|name| ["PUB", "tree", "job", "PARENT", "tree", &job, name]));
    let wait = ["QWAIT", "tree", &job, "CHILDREN"].into_iter().chain(names.iter().map(String::as_str));
    let has_grown =
        children.iter().all(|id| !id.text().starts_with('-')) && !client.ask(wait).text().starts_with('-');
    if !has_grown {
        client.ask(["NACK", "tree", &job, "KEEP"]);
    }
    has_grown
}

/// Returns the number of removed jobs. If the node had room for too many, it follows the advice of
/// the error.
fn remove_family(client: &mut RespClient, job: &str) -> usize {
    let removed = ask(client, &format!("QREMOVE tree {job} CHILDREN"));
    if !removed.starts_with("-TOOBIG") {
        return removed.parse().expect(&removed);
    }
    let entries = client.ask(["QSTEPS", "tree", job]);
    let fields = entries.elements().iter().flat_map(|entry| entry.elements().chunks(2));
    let children = fields.filter(|field| field[0].text() == "id").map(|field| field[1].text());
    children.map(|child| remove_family(client, &child)).sum::<usize>() + remove_family(client, job)
}

#[test]
fn a_tree_without_end_stops_neither_locks_nor_queued_jobs_and_can_be_removed() {
    let (cluster, mut client) = start(1, &[]);
    fill_with_keys(&mut client);
    let mut mail = JobsWithHistory::new(&mut client, "mail", 10);
    assert_eq!(mail.publish(&mut client, 100), None);
    let root = ask(&mut client, "PUB tree job");
    poll("a stuck tree", || {
        while grow_tree(&mut client) {
            assert_lock_is_granted(&mut client);
        }
        cluster.log(1).contains("no job of the topic 'tree' can end").then_some(())
    });
    for _ in 0..100 {
        grow_tree(&mut client);
        assert_lock_is_granted(&mut client);
        // A snapshot briefly takes the rest of the memory, and workers then repeat their requests.
        let id = poll("a mail", || match client.ask(["FETCH", "mail"]) {
            Value::Array(jobs) => Some(jobs[0].elements()[0].text()),
            _ => None,
        });
        let ack = format!("ACK mail {id} RESULT sent HISTORY");
        poll("the commit", || (ask(&mut client, &ack) == "1").then_some(()));
    }
    mail.finished = 100;
    mail.assert_all_events(&mut client);

    assert!(remove_family(&mut client, &root) > 200);
    poll("room for keys", || (ask(&mut client, "SET key v") == "OK").then_some(()));
}
