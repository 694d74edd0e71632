//! `quorate job` with names, histories and children, and its search in many topics.

use quorate_harness::added_users::AddedUser;
use quorate_harness::{Cluster, RunOutput, run};
use serde_json::{Value, json};

use super::jobs::{follow, json};
use super::{fails, run_cli};

pub(super) fn quorate(cluster: &Cluster, line: &str) -> RunOutput {
    run_cli(cluster, &Vec::from_iter(line.split(' ')))
}

/// Returns the topic, the id and the state of each row of `job find`.
#[track_caller]
fn found(cluster: &Cluster, search: &str) -> Vec<String> {
    let output = quorate(cluster, &format!("job find {search}"));
    assert_eq!(output.code, Some(0), "{output:?}");
    let row = |line: &str| {
        let cells = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty());
        Vec::from_iter(cells.skip(1).take(3)).join(" ")
    };
    let mut rows = Vec::from_iter(output.out.lines().skip(1).map(row));
    rows.sort();
    rows
}

#[test]
fn one_search_finds_jobs_in_all_topics_and_states() {
    let cluster = Cluster::start_sharded(1);
    let mut client = cluster.client(1);
    client.ask("QSET orders HISTORY 100 3600000");
    let done = client.ask(r#"PUB orders '{"shop": "B\u00e4ckerei"}' NAME order:17 TENANT acme KEY k"#);
    client.ask_all("FETCH orders");
    client.ask(&format!("ACK orders {done}"));
    let dead = client.ask("PUB mail x NAME order:17 TENANT acme");
    client.ask_all("FETCH mail");
    client.ask(&format!("NACK mail {dead} DEAD REASON 'Bäckerei is closed'"));
    let delayed = client.ask("PUB bills x TENANT acme KEY k DELAY 3600000");
    client.ask("PUB bills x TENANT other");
    let [done, dead, delayed] =
        [format!("orders {done} done"), format!("mail {dead} dead"), format!("bills {delayed} delayed")];
    for (search, rows) in [
        ("--tenant acme", vec![&delayed, &dead, &done]),
        ("--name order:17", vec![&dead, &done]),
        ("--name order:17 --key k", vec![&done]),
        ("--name order:17 --contains closed", vec![&dead]),
        ("--name order:17 --tenant other", vec![]),
        ("--key k", vec![&delayed, &done]),
        ("--contains bäckerei", vec![&dead, &done]),
        ("--state DONE", vec![&done]),
        ("--state dead", vec![&dead]),
        ("mail", vec![&dead]),
        ("*s --tenant acme", vec![&delayed, &done]),
    ] {
        assert_eq!(Vec::from_iter(&found(&cluster, search)), rows, "{search}");
    }
    let all = json(&cluster, &["job", "find", "--name", "order:17", "--state", "done"]);
    assert_eq!(
        json!([all["jobs"][0]["event"]["key"], all["jobs"][0]["job"], all["more"]]),
        json!(["k", null, false])
    );
    let mistaken = quorate(&cluster, "job find order:17");
    assert!(mistaken.err.contains("a topic needs a history"), "{}", mistaken.err);
    assert_eq!(follow(&mistaken, "if that is the name of a job").out.lines().count(), 3);
    fails(&cluster, &["job", "find", "--name", ""], 1, "the job name is empty");
}

#[test]
fn a_search_says_where_it_has_stopped() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    for number in 0..1001 {
        client.ask(&format!("PUB t{number} x"));
        client.ask("PUB big x");
    }
    // Without a job to show, the exit code must not suggest that none exists.
    for (search, code, note) in [
        ("t10* --count 2", 0, "more jobs match"),
        ("--key none", 1, "covered only 1000 topics"),
        ("big", 0, "stopped early in big: over 1,000 jobs match"),
        ("t100 --timeout 0", 1, "stopped early in t100: the time of the search is over"),
    ] {
        let output = quorate(&cluster, &format!("job find {search}"));
        assert!(output.code == Some(code) && output.err.contains(note), "{output:?}");
        assert!(quorate(&cluster, &format!("-o json job find {search}")).out.contains(r#""more":true"#));
    }
}

#[test]
fn a_search_stays_within_the_rights_of_its_user() {
    let cluster = Cluster::start_secured(1);
    let [monitor, app] =
        ["monitor --monitor", "app --prefix app:"].map(|words| AddedUser::add(&cluster, words));
    for topic in ["app:jobs", "foreign"] {
        cluster.root(1).ask(&format!("PUB {topic} x TENANT acme"));
    }
    let own = run(&mut app.quorate("job find --tenant acme"), "");
    assert!(own.out.contains("app:jobs") && !format!("{own:?}").contains("foreign"), "{own:?}");
    for output in
        [monitor.quorate("job find"), app.quorate("job find foreign")].map(|mut it| run(&mut it, ""))
    {
        assert!(output.code == Some(1) && output.err.contains("NOPERM"), "{output:?}");
    }
    assert!(run(&mut monitor.quorate("queue tenants foreign"), "").out.contains("acme"));
}

#[test]
fn a_job_that_has_ended_shows_its_attempts_and_steps() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    for topic in ["orders", "-odd"] {
        let gone = run_cli(&cluster, &["job", "show", "--", topic, "7"]);
        follow(
            &gone,
            "the topic keeps no history; to keep failed and finished jobs for a week, with their bodies",
        );
        assert!(client.ask_all(&format!("QINFO {topic}")).contains("history"));
    }
    let id = client.ask("PUB orders parcel NAME order:17");
    client.ask_all(r#"FETCH orders WORKER "web-1\x1b""#);
    client.ask(&format!(r#"NACK orders {id} REASON "Timeout\nline 7""#));
    client.ask_all("FETCH orders WORKER web-2");
    client.ask(&format!("QSTEP orders {id}@2 charge json:17"));
    let running = quorate(&cluster, "job show orders --name order:17");
    assert!(
        running.code == Some(0) && running.out.contains("web-2") && running.out.contains("Timeout"),
        "{running:?}"
    );
    assert!(quorate(&cluster, "job list orders").out.contains("web-2   order:17"));
    client.ask(&format!("ACK orders {id}"));
    let ended = quorate(&cluster, "job show orders --name order:17");
    assert!(ended.code == Some(66) && ended.err.contains("its last event is `done`"), "{ended:?}");
    let parts =
        ["order:17", "UTC  done", "web-2", "UTC  failed", r#""web-1\x1b""#, "charge", "parcel", "line 7"];
    assert!(parts.map(|part| ended.out.find(part).expect(part)).is_sorted(), "{ended:?}");
    let events = &json(&cluster, &["job", "show", "orders", &id])["events"];
    assert_eq!(json!([events[0]["body"], events[1]["attempt"]]), json!(["parcel", 1]));
    fails(&cluster, &["job", "show", "orders", "--name", "other"], 66, "no job with the name other");
}

/// Makes a dead parent with a dead child for each name. Returns its id, and then theirs.
pub(super) fn dead_pipeline(cluster: &Cluster, names: &[&str]) -> Vec<String> {
    let mut client = cluster.client(1);
    let parent = client.ask("PUB orders x");
    client.ask_all("FETCH orders");
    let mut ids = vec![parent.clone()];
    for name in names {
        let child = client.ask(&format!("PUB labels x PARENT orders {parent}@1 {name}"));
        client.ask_all("FETCH labels");
        client.ask(&format!("NACK labels {child} DEAD"));
        ids.push(child);
    }
    client.ask(&format!("QSTEP orders {parent}@1 caught error:x"));
    assert_eq!(client.ask(&format!("NACK orders {parent} DEAD")), "1");
    ids
}

#[test]
fn one_retry_revives_a_pipeline_as_announced() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let ids = dead_pipeline(&cluster, &["dead", "gone", "caught"]);
    client.ask(&format!("QREMOVE labels {}", ids[2]));
    let child = quorate(&cluster, &format!("job show labels {}", ids[1]));
    let parent = follow(&child, "a retry of this job does not revive a dead parent; to see the parent");
    for (id, fate) in ids[1..].iter().zip(["runs again", "is gone, so it is published again", "stays failed"])
    {
        assert!(parent.out.lines().any(|row| row.contains(id) && row.contains(fate)), "{parent:?}");
    }
    assert_eq!(
        follow(&parent, "to run it now").out,
        format!("retried job {}; with its children, 3 jobs\n", ids[0])
    );
    let state = |id: &str| json(&cluster, &["job", "show", "labels", id])["state"].clone();
    assert_eq!([state(&ids[1]), state(&ids[3])], ["ready", "dead"]);
    let removed = quorate(&cluster, &format!("job remove orders {} --children", ids[0]));
    assert!(removed.out.ends_with("with its children, 2 jobs\n"), "{removed:?}");

    for _ in 0..30 {
        dead_pipeline(&cluster, &["label"]);
    }
    assert!(
        quorate(&cluster, "job retry orders --all --state dead").err.contains("--children retries them too")
    );
    let all = quorate(&cluster, "job retry orders --all --state dead --children --yes");
    assert_eq!(all.out, "retried 60 jobs, including children\n");
}

#[test]
fn dead_letters_are_grouped_without_their_ids_and_counted_by_tenant() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    for order in 0..60 {
        let id = client.ask(&format!("PUB shop x TENANT t{} NAME o{order}", order % 2));
        client.ask_all("FETCH shop");
        let status = if order < 40 { 500 } else { 404 };
        client.ask(&format!("NACK shop {id} DEAD REASON 'HTTP {status} for order {order}'"));
    }
    let reasons = quorate(&cluster, "job reasons shop");
    assert_eq!(reasons.out, "jobs  reason\n40    HTTP 500 for order <id>\n20    HTTP 404 for order <id>\n");
    assert_eq!(follow(&reasons, "to list the jobs with the first reason").out.lines().count(), 41);
    assert!(quorate(&cluster, "job retry shop --name o1").out.starts_with("retried job"));
    let counts = |pattern: &str| {
        let list = json(&cluster, &["queue", "tenants", "shop", pattern]);
        let rows = list["tenants"].as_array().expect("a list").iter();
        rows.map(|row| json!([row["tenant"], row["ready"], row["dead"]])).collect::<Value>()
    };
    assert_eq!(counts("*"), json!([["t1", 1, 29], ["t0", 0, 30]]));
    assert_eq!(counts("?1"), json!([["t1", 1, 29]]));
}
