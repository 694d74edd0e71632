//! `quorate job` and `quorate queue`, and the hints that lead to them.

use std::process::Command;

use quorate_harness::added_users::AddedUser;
use quorate_harness::{Cluster, RunOutput, cli, quorate_command, run};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Running, fails, run_cli, signal, stdout};

/// Pastes a hint of `output` into a shell.
#[track_caller]
pub(super) fn follow(output: &RunOutput, purpose: &str) -> RunOutput {
    let start = format!("quorate: {purpose}: quorate --server ");
    let hint = output.err.lines().find_map(|line| line.strip_prefix(&start));
    let line = format!("\"$0\" --server {}", hint.unwrap_or_else(|| panic!("{purpose}: {output:?}")));
    let next = run(Command::new("bash").args(["-c", &line]).arg(cli()), "");
    assert_eq!(next.code, Some(0), "{line}: {next:?}");
    for text in [&output.out, &output.err, &next.out, &next.err] {
        assert!(!text.contains(|c: char| c != '\n' && c.is_control()), "{text:?}");
    }
    next
}

pub(super) fn json(cluster: &Cluster, words: &[&str]) -> Value {
    let output = run_cli(cluster, &[&["-o", "json"], words].concat());
    assert!(
        !output.out.trim_end().contains(char::is_control) && !output.err.contains("quorate: "),
        "{output:?}"
    );
    serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
fn hints_lead_from_the_queues_to_the_retry_of_a_failed_job() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    for topic in ["jobs", r#""-it's $(echo a) {b,c}""#, r#""a\x1b[2J'\\ \xfe1""#] {
        let id = client.ask(&format!(r#"PUB {topic} "{{\"a\":1}}\x1b[2J" KEY "\x07" HEADER h "\xc2\x9b\r""#));
        client.ask_all(&format!("FETCH {topic}"));
        assert_eq!(client.ask(&format!(r#"NACK {topic} {id} DEAD REASON "KeyError: \x1b[1m\nline 7""#)), "1");
        let list = follow(&run_cli(&cluster, &["show", "queues"]), "to see why jobs were dead-lettered");
        assert!(list.out.ends_with("  {\"a\":1}\\x1b[2J  KeyError: \\x1b[1m\n"), "{list:?}");
        let job = follow(&list, "to see one job");
        for part in [&format!("first id  {id}\n"), "h: \\xc2\\x9b\\x0d\n", "  KeyError: \\x1b[1m\n  line 7\n"]
        {
            assert!(job.out.contains(part), "{part}: {job:?}");
        }
        if topic == "jobs" {
            let dead =
                follow(&run_cli(&cluster, &["job", "list", "jobs"]), "the topic also has dead letters");
            assert_eq!(dead.out.lines().count(), 2);
            assert_eq!(json(&cluster, &["job", "show", "jobs", &id])["headers"]["h"], "\u{9b}\r");
        }
        assert!(follow(&job, "to run it now").out.starts_with("retried job "));
        assert!(client.ask_all(&format!("QGET {topic} {id}")).contains("state: ready"));
    }
}

#[test]
fn each_id_is_reported_and_sets_the_exit_code() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let [ready, first, second] = ["", "DELAY 3600000", "DELAY 3600000"]
        .map(|delay| client.ask(&format!("PUB jobs {} {delay}", "m".repeat(5000))));
    let number = |id: &str| id.parse::<u64>().expect("an id");
    let page = run_cli(&cluster, &["job", "list", "jobs", "--state", "delayed", "--count", "1"]);
    assert!(page.out.contains(&format!("\n{first} ")) && page.out.lines().count() == 2, "{page:?}");
    assert!(follow(&page, "the next jobs").out.contains(&format!("\n{second} ")));
    let all = json(&cluster, &["job", "list", "jobs"]);
    assert_eq!(
        json!([all["jobs"][2]["id"], all["more"], all["cursor"]]),
        json!([number(&second), false, null])
    );
    assert!(
        follow(&run_cli(&cluster, &["job", "show", "jobs", &ready]), "the whole body")
            .out
            .contains(&"m".repeat(5000))
    );
    for verb in ["show", "retry", "remove"] {
        fails(&cluster, &["job", verb, "other", &ready], 66, &format!("the topic other has no job {ready};"));
        fails(&cluster, &["job", verb, "jobs", "7@1"], 2, "give a number");
    }
    fails(&cluster, &["job", "retry", "jobs", &ready], 1, "it is already ready or leased");
    fails(&cluster, &["job", "list", "jobs", "--state", "failed"], 2, "dead");
    fails(&cluster, &["job", "list", "jobs", "--group", "none"], 1, "NOGROUP");
    assert_eq!(
        json(&cluster, &["job", "retry", "jobs", "999999", &ready, &first]),
        json!({ "changed": [number(&first)], "unchanged": [number(&ready)], "unknown": [999_999] })
    );
    assert_eq!(
        stdout(&cluster, &["job", "remove", "jobs", &second, &second]),
        format!("removed job {second}\n")
    );
    assert_eq!(client.ask(&format!("QGET jobs {second}")), "(nil)");
    client.ask_all("FETCH jobs");
    client.ask(&format!("NACK jobs {ready} DEAD"));
    client.ask_all("FETCH jobs.dlq");
    fails(&cluster, &["job", "retry", "jobs", &ready], 1, "the dead letter is leased");
}

#[test]
fn a_pause_is_shown_until_it_ends() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let id = client.ask("PUB jobs m HEADER a b");
    client.ask("GROUPADD jobs mail FROM START");
    let paused = run_cli(&cluster, &["queue", "pause", "jobs", "--group", "mail"]);
    assert_eq!(
        (&paused.out[..], &client.ask("FETCH jobs GROUP mail")[..]),
        ("paused group mail of jobs\n", "(nil)")
    );
    let table = stdout(&cluster, &["show", "queues"]);
    let marks: Vec<_> =
        table.lines().map(|row| row.rsplit("  ").next().filter(|cell| cell.ends_with("paused"))).collect();
    assert_eq!(marks, [None, Some("partly paused"), None, Some("paused")], "{table}");
    assert_eq!(follow(&paused, "to resume").out, "resumed group mail of jobs\n");
    assert!(client.ask_all("FETCH jobs GROUP mail").contains(&id));
    assert_eq!(
        json(&cluster, &["queue", "pause", "jobs"]),
        json!({ "topic": "jobs", "group": null, "paused": true })
    );
    assert_eq!(client.ask("FETCH jobs"), "(nil)");
    follow(&run_cli(&cluster, &["show", "queues"]), "to resume");
    let mut subscriber = Running::start(quorate_command(&cluster, 1, &["SUB", "jobs", "FULL"]));
    let line = subscriber.read_until("");
    signal(&subscriber.child, Signal::INT);
    assert_eq!(subscriber.end().0, Some(130));
    assert!(line.starts_with("delivery jobs default ") && line.contains(r#""headers":{"a":"b"}"#), "{line}");
    assert!(run_cli(&cluster, &["queue", "pause", "jbos"]).err.contains("check its name"));
}

#[test]
fn dead_letters_are_counted_found_and_changed_together() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let kill = |order: usize| {
        let id = client.ask(&format!("PUB shop Order-{order} KEY o{order} TENANT t{}", order % 3));
        let reason = if order.is_multiple_of(10) { r"Timeout \x1b[1m" } else { "Timeout" };
        client.ask_all("FETCH shop");
        client.ask(&format!(r#"NACK shop {id} DEAD REASON "{reason}\nline {order}""#));
        id
    };
    let ids = Vec::from_iter((0..1200).map(kill));
    let quorate = |line: &str| run_cli(&cluster, &Vec::from_iter(line.split(' ')));
    for search in ["--contains order-1177", "--key o1177", "--tenant t1 --key o1177"] {
        let list = quorate(&format!("job list shop --state dead {search}")).out;
        let row = Vec::from_iter(list.lines().skip(1).flat_map(str::split_whitespace));
        assert_eq!(
            [row[1], row[6], row[7], &row.len().to_string()],
            [&ids[1177], "t1", "o1177", "10"],
            "{list}"
        );
    }
    let reasons = follow(&quorate("job list shop --state dead"), "to count them by reason");
    assert_eq!(reasons.out, "jobs  reason\n1080  Timeout\n120   Timeout \\x1b[1m\n");
    assert!(!follow(&reasons, "to list the jobs with the first reason").out.contains("x1b"));
    fails(&cluster, &["job", "remove", "shop", "--all", "--reason", ""], 2, "--reason is empty");
    fails(&cluster, &["job", "retry", "shop", "--all"], 2, "add --state dead");
    fails(&cluster, &["job", "remove", "shop", "7", "--tenant", "t1"], 2, "cannot be used with");
    fails(&cluster, &["job", "remove", "shop", "--tenant", "t1"], 2, "required");
    fails(
        &cluster,
        &["job", "remove", "shop", "--all", "--state", "dead"],
        2,
        "found 1200 jobs in shop with --state dead; nothing",
    );
    assert_eq!(
        quorate("job retry shop --all --state dead --reason Timeout --yes").out,
        "retried 1080 jobs\n"
    );
    assert_eq!(
        json(&cluster, &["job", "remove", "shop", "--all", "--tenant", "t0", "--yes"]),
        json!({ "found": 360, "changed": 360 })
    );
    assert!(client.ask_all("QINFO shop").contains("messages: 720"));
    assert!(client.ask_all("QINFO shop.dlq").contains("messages: 120"));
    for verb in [
        "job list shpo",
        "job reasons shpo",
        "job show shpo 1",
        "job remove shpo --all",
        "queue tenants shpo",
    ] {
        assert!(quorate(verb).err.contains("the topic shpo is unknown"), "{verb}");
    }
}

#[test]
fn tenants_are_listed_and_paused() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    client.ask("QSET jobs TENANT * RATE 5 60000 MAXLEN 9");
    let id = client.ask(r#"PUB jobs m TENANT "a\x1b b""#);
    (0..1100).for_each(|number| drop(client.ask(&format!("PUB jobs m TENANT t{number} DELAY 3600000"))));
    assert_eq!(
        stdout(&cluster, &["queue", "pause", "jobs", "--tenant", "a\x1b b"]),
        "paused tenant \"a\\x1b b\" of jobs\n"
    );
    assert!(
        stdout(&cluster, &["job", "list", "jobs", "--count", "1"])
            .contains("  tenant_pause  \"a\\x1b b\"  m")
    );
    client.ask("PUB jobs m TENANT t999 DELAY 3600000");
    let queues = run_cli(&cluster, &["show", "queues"]);
    assert!(queues.out.contains("1 tenant paused"), "{queues:?}");
    follow(&run_cli(&cluster, &["queue", "resume", "jobs"]), "some tenants stay paused");
    let list = follow(&queues, "to see the paused tenants");
    assert!(list.out.lines().nth(1).is_some_and(|longest| longest.starts_with("t999 ")), "{list:?}");
    assert!(
        list.out.contains("  5/1m  -          9       pause\n") && list.err.contains("not complete"),
        "{list:?}"
    );
    assert_eq!(client.ask("FETCH jobs"), "(nil)");
    follow(&list, "to resume");
    assert!(client.ask_all("FETCH jobs").contains(&id));
    let all = json(&cluster, &["queue", "tenants", "jobs", "t*", "--count", "5000"]);
    assert_eq!(json!([all["tenants"].as_array().map(Vec::len), all["more"]]), json!([1100, false]));
    assert!(
        run_cli(&cluster, &["queue", "pause", "jobs", "--tenant", "typo"]).err.contains("check its name")
    );
    fails(&cluster, &["queue", "pause", "jobs", "--tenant", "*"], 1, "name one tenant");
}

#[test]
fn hints_lead_through_the_steps_of_a_job() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let id = client.ask("PUB orders m");
    client.ask_all("FETCH orders");
    client.ask(&format!(r#"QSTEP orders {id}@1 "pay\x1b" json:17"#));
    let child = client.ask(&format!("PUB labels m PARENT orders {id}@1 label"));
    assert_eq!(client.ask(&format!("QWAIT orders {id}@1 CHILDREN label")), "(nil)");
    let parent = run_cli(&cluster, &["job", "show", "orders", &id]);
    assert!(parent.out.contains("step   \"pay\\x1b\"  done") && parent.out.contains("  17\n"), "{parent:?}");
    assert!(follow(&parent, "to see the child").out.contains(&format!("orders {id}, as label")));
    client.ask(&format!("QREMOVE labels {child}"));
    client.ask_all("FETCH orders BLOCK 60000");
    assert_eq!(client.ask(&format!("QWAIT orders {id}@2 SIGNAL approval")), "(nil)");
    fails(&cluster, &["job", "signal", "orders", &id, "approval", "yes"], 2, "not JSON");
    follow(&run_cli(&cluster, &["job", "show", "orders", &id]), "to end the wait");
    fails(&cluster, &["job", "signal", "orders", &id, "approval", "true"], 1, "already");
    assert!(
        run_cli(&cluster, &["job", "signal", "orders", &id, "typo", "-1"]).err.contains("is not waiting")
    );
    let job = json(&cluster, &["job", "show", "orders", &id]);
    assert_eq!(json!([job["state"], job["entries"][2]["value"]]), json!(["ready", "json:null"]));
}

#[test]
fn jobs_need_rights_and_hints_show_no_password() {
    let cluster = Cluster::start_secured(1);
    let [monitor, app] =
        ["monitor --monitor", "app --prefix app:"].map(|words| AddedUser::add(&cluster, words));
    let id = cluster.root(1).ask("PUB app:jobs m");
    for words in ["job list app:jobs", &format!("job remove app:jobs {id}"), "queue pause app:jobs"] {
        let output = run(&mut monitor.quorate(words), "");
        assert!(output.code == Some(1) && output.err.contains("NOPERM"), "{output:?}");
    }
    let output = run(app.quorate("job list app:jobs --url").arg(&app.url), "");
    assert_eq!(output.err, format!("quorate: to see one job: quorate --url URL job show app:jobs {id}\n"));
}

#[test]
fn a_removal_frees_the_id_of_the_publisher_only_on_request() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    for (topic, flags, stored) in [("kept", &[][..], 0), ("freed", &["--forget-id"], 1)] {
        let publish = format!("PUB {topic} x ID reminder");
        let id = client.ask(&publish);
        assert_eq!(
            stdout(&cluster, &[&["job", "remove", topic, &id], flags].concat()),
            format!("removed job {id}\n")
        );
        client.ask(&publish);
        assert_eq!(json(&cluster, &["job", "list", topic])["jobs"].as_array().map(Vec::len), Some(stored));
    }
}

#[test]
fn a_full_delivery_shows_its_expiry() {
    let cluster = Cluster::start(1);
    stdout(&cluster, &["QSET", "jobs", "ONEXPIRY", "DEAD"]);
    stdout(&cluster, &["PUB", "jobs", "x", "TTL", "3600000"]);
    let mut subscriber = Running::start(quorate_command(&cluster, 1, &["SUB", "jobs", "FULL"]));
    let line = subscriber.read_until("");
    signal(&subscriber.child, Signal::INT);
    assert_eq!(subscriber.end().0, Some(130));
    assert!(line.contains(r#""expires_in":3"#) && line.contains(r#""on_expiry":"dead""#), "{line}");
}
