//! `quorate show problems` names the present cause, also if its usual symptom is absent, or if an
//! earlier incident has left its traces.

use quorate_harness::added_users::AddedUser;
use quorate_harness::jobs_with_history::JobsWithHistory;
use quorate_harness::metrics::metric;
use quorate_harness::{Client, Cluster, poll, quorate, quorate_command};
use serde_json::{Value, json};

use super::show::json;

fn start() -> (Cluster, Client) {
    let cluster = Cluster::start(1);
    let client = cluster.client(1);
    (cluster, client)
}

/// Omits a slow disk, which other tests can cause.
fn list(cluster: &Cluster) -> Vec<Value> {
    let found = json(&mut quorate_command(cluster, 1, &["show", "problems"]));
    let problems = found["problems"].as_array().expect("a list").iter();
    problems.filter(|problem| !words(problem).contains("slow disk")).cloned().collect()
}

fn kinds(problems: &[Value]) -> Vec<&str> {
    problems.iter().filter_map(|problem| problem["kind"].as_str()).collect()
}

/// The text and the advice.
fn words(problem: &Value) -> String {
    ["text", "advice"].map(|field| problem[field].as_str().unwrap_or_default()).join(" ")
}

/// Waits until the list has this text, which may need half a minute.
fn list_with(cluster: &Cluster, text: &str) -> Vec<Value> {
    let mut client = cluster.client(1);
    poll(text, || {
        client.ask("GETV never AFTER 0 WAIT 1000");
        Some(list(cluster)).filter(|problems| problems.iter().any(|it| words(it).contains(text)))
    })
}

fn take(worker: &mut Client, topic: &str) -> String {
    let id = worker.ask(&format!("PUB {topic} x"));
    worker.ask_all(&format!("FETCH {topic} LEASE 600000 WORKER first"));
    id
}

/// Publishes jobs one by one, and answers each with this command and these options.
fn run_jobs(worker: &mut Client, topic: &str, count: usize, command: &str, options: &str) -> Vec<String> {
    let run = |_| {
        let id = take(worker, topic);
        assert_eq!(worker.ask(&format!("{command} {topic} {id} {options}")), "1");
        id
    };
    (0..count).map(run).collect()
}

fn return_from_lock(worker: &mut Client, topic: &str, lock: &str) {
    run_jobs(worker, topic, 1, "NACK", &format!("KEEP DELAY 600000 REASON \"the lock '{lock}' is busy\""));
}

fn owner_of(job: &str, digit: char) -> String {
    format!("job-{job}-{}", String::from(digit).repeat(32))
}

#[test]
fn jobs_that_return_from_a_lock_name_it_with_any_holder() {
    let cluster = Cluster::start_secured(1);
    let (monitor, admin) =
        (AddedUser::add(&cluster, "monitor --monitor"), AddedUser::add(&cluster, "a --admin"));
    let mut client = cluster.root(1);
    let removed = take(&mut client, "gone");
    client.ask(&format!("LOCK of-removed OWNER {} TTL 600000", owner_of(&removed, 'f')));
    assert_eq!(client.ask(&format!("QREMOVE gone {removed}")), "1");
    client.ask("LOCK of-script OWNER cron TTL 600000");
    client.ask("LOCK unwanted OWNER leader TTL 600000");
    // These hide the waiting jobs from a search among the longest topics and their first jobs.
    for number in 0..12 * 60 {
        client.ask(&format!("PUB topic{} x DELAY 600000", number % 12));
    }
    return_from_lock(&mut client, "topic0", "of-script");
    return_from_lock(&mut client, "small", "of-removed");

    run_jobs(&mut client, "brief", 1, "NACK", "KEEP DELAY 1000 REASON \"the lock 'free' is busy\"");
    client.ask("QDEL brief");
    poll("the metric of the alert", || {
        (metric(&cluster, 1, "quorate_lock_stuck_jobs_total") == 2).then_some(())
    });

    let problems = poll("both locks", || {
        client.ask("GETV never AFTER 0 WAIT 1000");
        Some(json(&mut admin.quorate("show problems"))["problems"].take())
            .filter(|it| it[1]["kind"] == "stuck_lock")
    });
    assert!(
        words(&problems[0]).starts_with(r#"Jobs of "small" wait for the lock "of-removed""#),
        "{problems}"
    );
    assert!(words(&problems[1]).contains(r#""of-script", which "cron" has held"#), "{problems}");
    let matching = json(&mut admin.quorate("show problems small"))["problems"].take();
    assert_eq!(matching[0]["topics"], json!(["small"]));
    assert!(!matching.to_string().contains("of-script"), "{matching}");
    let seen = json(&mut monitor.quorate("show problems"));
    assert_eq!([&seen["problems"][0]["kind"], &seen["limits"]], [&json!("stuck_lock"), &json!([])]);
    assert!(!seen.to_string().contains("of-script"), "{seen}");
}

#[test]
fn a_lock_whose_node_has_failed_comes_first_under_the_next_leader() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client(3);
    client.ask(&format!("LOCK stock OWNER {} TTL 600000", owner_of("7", 'f')));
    return_from_lock(&mut client, "orders", "stock");
    cluster.kill(3);
    let problems = list_with(&cluster, "for the lock \"stock\"");
    assert_eq!(kinds(&problems), ["stuck_lock", "impaired_node"]);
}

#[test]
fn late_jobs_name_the_job_or_the_lock_in_their_way() {
    let (cluster, mut worker) = start();
    // Each handler runs one job at a time, so the worker is not full.
    for topic in ["hangs", "locks"] {
        assert_eq!(worker.ask(&format!("QSERVE {topic} first 10")), "+OK");
    }
    let [hanging, waiting] = ["hangs", "locks"].map(|topic| take(&mut worker, topic));
    for topic in ["hangs", "locks"] {
        worker.ask(&format!("PUB {topic} x"));
    }
    let problems = list_with(&cluster, &format!("\"locks\" behind job {waiting}"));
    assert_eq!(problems[0]["job"]["id"].to_string(), hanging);
    assert!(!words(&problems[0]).contains("add workers"), "{problems:?}");

    // A killed worker has left the lock of an earlier delivery.
    cluster.client(1).ask(&format!("LOCK stock OWNER {} TTL 600000", owner_of(&waiting, 'e')));
    worker.send(&format!("LOCK stock OWNER {} WAIT 600000", owner_of(&waiting, 'f')));
    let problems = list_with(&cluster, "for the lock \"stock\"");
    assert_eq!(kinds(&problems), ["stuck_lock", "late_jobs"]);
    let text = words(&problems[0]);
    assert!(text.contains("an earlier delivery. So jobs are late in \"locks\""), "{text}");
    assert!(text.contains("LOCKFORCE") && !text.contains("\"first\""), "{text}");
}

#[test]
fn a_new_incident_has_its_own_reason_and_list() {
    let (cluster, mut worker) = start();
    assert_eq!(worker.ask("QSET bills HISTORY 1000 3600000"), "+OK");
    run_jobs(&mut worker, "bills", 30, "NACK", "DELAY 600000 REASON timeout");
    run_jobs(&mut worker, "bills", 30, "NACK", "DEAD REASON declined");
    run_jobs(&mut worker, "bills", 8, "NACK", "DEAD REASON unknown-currency");
    let output = quorate(&cluster, 1, &["show", "problems"]);
    assert!(
        output.out.contains("keep failing") && output.out.contains("is \"unknown-currency\""),
        "{output:?}"
    );
    assert!(format!("{output:?}").contains("job list bills --state dead"), "{output:?}");
}

#[test]
fn failures_that_have_ended_leave_the_list_or_its_top() {
    let (cluster, mut worker) = start();
    for topic in ["busy", "quiet"] {
        run_jobs(&mut worker, topic, 10, "NACK", "DELAY 600000 REASON timeout");
    }
    assert_eq!(kinds(&list(&cluster)), ["failures", "failures"]);
    run_jobs(&mut worker, "busy", 10, "ACK", "");
    run_jobs(&mut worker, "quiet", 1, "ACK", "");
    worker.ask("PUB unserved x");
    // Both need half a minute, and the age of a job is an estimate.
    list_with(&cluster, "no worker");
    let problems = list_with(&cluster, "Its last failure was");
    assert_eq!(kinds(&problems), ["no_worker", "failures"]);
    let text = words(&problems[1]);
    assert!(text.starts_with("Jobs of \"quiet\" have failed") && !text.contains("pause"), "{text}");
}

#[test]
fn healthy_groups_do_not_hide_one_that_fails() {
    let (cluster, mut worker) = start();
    let groups = ["billing", "audit", "search", "mail"];
    for group in groups {
        worker.ask(&format!("GROUPADD orders {group}"));
    }
    let ids = Vec::from_iter((0..10).map(|_| worker.ask("PUB orders x")));
    for group in groups {
        worker.ask_all(&format!("FETCH orders GROUP {group} COUNT 10"));
        let (command, options) = if group == "billing" { ("NACK", "DELAY 600000") } else { ("ACK", "") };
        for id in &ids {
            assert_eq!(worker.ask(&format!("{command} orders {id} GROUP {group} {options}")), "1");
        }
    }
    assert_eq!(kinds(&list(&cluster)), ["failures"]);
}

/// Lets a worker vanish with as many jobs as it gets, and waits until the cluster has noticed.
fn crash(cluster: &Cluster, topic: &str, count: usize) {
    let jobs = cluster.client(1).ask_all(&format!("FETCH {topic} COUNT {count} BLOCK 60000 FULL ISOLATE"));
    assert!(jobs.contains("body: x"), "{jobs}");
    let mut client = cluster.client(1);
    poll("the crash", || (client.ask_all(&format!("QLEASES {topic}")).trim() == "(empty)").then_some(()));
}

#[test]
fn a_topic_that_is_slowed_for_its_crashes_stays_first_until_a_job_succeeds() {
    let (mut cluster, mut client) = start();
    for _ in 0..100 {
        client.ask("PUB render x");
    }
    for crashes in 1..=7 {
        crash(&cluster, "render", 10);
        if crashes >= 5 {
            let problems = list(&cluster);
            assert_eq!(kinds(&problems), ["crashes"]);
            assert!(words(&problems[0]).contains("in a row, the topic is slowed"), "{problems:?}");
        }
    }
    // The next leader has counted no crash.
    cluster.stop(1);
    cluster.spawn(1);
    cluster.wait_for_all_shards(1);
    poll("only the crashes, after the catch-up", || (kinds(&list(&cluster)) == ["crashes"]).then_some(()));
    let mut worker = cluster.client(1);
    let job = worker.ask_all("FETCH render BLOCK 60000 FULL ISOLATE");
    let id = job.split("id: ").nth(1).and_then(|rest| rest.lines().next()).expect("a job");
    assert_eq!(worker.ask(&format!("ACK render {id}")), "1");
    assert!(!kinds(&list(&cluster)).contains(&"crashes"));
}

#[test]
fn a_removed_poison_job_is_not_blamed_beside_other_dead_letters() {
    let (cluster, mut client) = start();
    assert_eq!(client.ask("QSET render MAXCRASHES 3"), "+OK");
    run_jobs(&mut client, "render", 1, "NACK", "DEAD");
    let id = client.ask("PUB render x");
    for _ in 0..3 {
        assert!(cluster.client(1).ask_all("FETCH render BLOCK 60000").contains(" x"));
    }
    list_with(&cluster, "is now a dead letter");
    assert_eq!(client.ask(&format!("QREMOVE render {id}")), "1");
    assert_eq!(kinds(&list(&cluster)), ["dead_letters"]);
}

#[test]
fn a_history_that_refuses_jobs_comes_first_with_its_remedy() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--max-memory", "64m"];
    cluster.spawn_all();
    cluster.wait_for_all_shards(1);
    run_jobs(&mut cluster.client(1), "other", 1, "NACK", "DEAD");
    let mut client = cluster.resp_client(1);
    // Keys take most of the memory, so that a short history suffices.
    for number in 0..26 {
        client.ask(["SETRANGE", &format!("filler{number}"), "999999", "v"]);
    }
    let jobs = JobsWithHistory::new(&mut client, "mail", 10);
    let problems = poll("the refusal", || {
        while jobs.publish(&mut client, 1000).is_none() {}
        Some(list(&cluster)).filter(|problems| kinds(problems).first() == Some(&"full_history"))
    });
    assert_eq!(problems[0]["topics"], json!(["mail"]));
    assert_eq!(
        problems.iter().filter(|it| words(it).contains("takes no new jobs")).count(),
        1,
        "{problems:?}"
    );
    let text = words(&problems[0]);
    let remedy = text.find("QSET").and_then(|start| text[start..].split('.').next()).expect("a command");
    assert_eq!(client.ask(remedy.split(' ')).text(), "OK");
    poll("the end", || (!kinds(&list(&cluster)).contains(&"full_history")).then_some(()));
}
