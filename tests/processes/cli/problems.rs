//! `quorate show problems` and `quorate show workers`. The drills of tests/libraries/apps check the
//! first problem of each incident with the libraries.

use quorate_harness::added_users::AddedUser;
use quorate_harness::{Client, Cluster, poll, quorate_command};
use serde_json::json;

use super::show::{ODD_NAME, json, table};

/// Takes a job, and returns its ID and the owner that a library gives to its locks.
fn take_job(worker: &mut Client, topic: &str) -> (String, String) {
    let id = worker.ask(&format!("PUB {topic} x"));
    worker.ask_all(&format!("FETCH {topic} LEASE 600000"));
    let owner = format!("job-{id}-{}", "f".repeat(32));
    (id, owner)
}

#[test]
fn a_stuck_lock_is_one_problem_with_its_job_its_worker_and_its_victims() {
    let cluster = Cluster::start_secured(1);
    let [monitor, other] =
        ["monitor --monitor", "other --prefix z:"].map(|words| AddedUser::add(&cluster, words));
    let [mut root, mut holder, mut waiter] = [(); 3].map(|()| cluster.root(1));
    poll("level 8", || (holder.ask(&format!("QSERVE sick {ODD_NAME} 1")) == "+OK").then_some(()));
    for topic in ["sick", "victim1", "victim2"] {
        assert_eq!(waiter.ask(&format!("QSERVE {topic} second 1")), "+OK");
    }
    let (held_id, owner) = take_job(&mut holder, "sick");
    holder.ask(&format!("LOCK stock OWNER {owner} TTL 600000"));
    let (waiting_id, owner) = take_job(&mut waiter, "sick");
    // As in Go, this lock has a connection of its own.
    let mut for_locks = cluster.root(1);
    for_locks.send(&format!("LOCK stock OWNER {owner} WAIT 600000"));
    poll("a waiter", || root.ask_all("LOCKINFO stock").contains("waiting: 1").then_some(()));
    root.ask("PUB victim1 x");
    root.ask("PUB victim2 x");
    assert_eq!(table(&mut monitor.quorate("show problems")), "no problems found\n");

    let workers = table(&mut monitor.quorate("show workers"));
    assert!(workers.contains(&format!("\n{ODD_NAME} 1 ")), "{workers}");
    assert!(workers.contains(&format!(" sick {waiting_id} sick, victim1, victim2\n")), "{workers}");
    let locks = table(&mut monitor.quorate("show locks"));
    assert!(locks.contains(&format!(" sick {held_id} {ODD_NAME}\n")), "{locks}");
    assert!(locks.ends_with(&format!(" sick {waiting_id} second\n")), "{locks}");
    let admin = AddedUser::add(&cluster, "admin --admin");
    assert_eq!(json(&mut admin.quorate(&format!("job show sick {waiting_id}")))["awaited_lock"], "stock");

    let problems = poll("the victims", || {
        root.ask("GETV never AFTER 0 WAIT 1000");
        let problems = json(&mut monitor.quorate("show problems"))["problems"].take();
        (problems[0]["topics"].as_array()?.len() == 3).then_some(problems)
    });
    assert_eq!([&problems[0]["kind"], &problems[1]], [&json!("stuck_lock"), &json!(null)]);
    assert_eq!(problems[0]["job"]["id"].to_string(), held_id);
    let text = table(&mut monitor.quorate("show problems"));
    assert!(
        text.contains(&format!("on the worker {ODD_NAME} has held")) && text.contains("So jobs are late"),
        "{text}"
    );

    assert_eq!(json(&mut other.quorate("show problems"))["problems"], json!([]));
    assert_eq!(json(&mut other.quorate("show workers"))["workers"], json!([]));
}

#[test]
fn a_reason_stays_text_and_needs_the_right_to_read_jobs() {
    let cluster = Cluster::start_secured(1);
    let [monitor, app] =
        ["monitor --monitor", "app --prefix z:"].map(|words| AddedUser::add(&cluster, words));
    let mut root = cluster.root(1);
    poll("level 8", || (root.ask("QSERVE z:mail first 1") == "+OK").then_some(()));
    for _ in 0..10 {
        let (id, _) = take_job(&mut root, "z:mail");
        assert_eq!(root.ask(&format!("NACK z:mail {id} DELAY 600000 REASON {ODD_NAME}")), "1");
    }
    let text = table(&mut app.quorate("show problems"));
    assert!(text.contains("100 % of the last 10") && text.contains(r#"reason is "a\x1b[2J "#), "{text}");
    let text = table(&mut monitor.quorate("show problems"));
    assert!(text.contains("100 % of the last 10") && !text.contains("reason is"), "{text}");
}

#[test]
fn a_worker_that_lets_its_lease_end_and_fetches_nothing_is_named_with_the_job() {
    let cluster = Cluster::start(1);
    let [mut client, mut worker] = [(); 2].map(|()| cluster.client(1));
    poll("level 8", || (worker.ask("QSERVE render frozen 4") == "+OK").then_some(()));
    assert_eq!(worker.ask("QSERVE mail frozen 4"), "+OK");
    client.ask("PUB mail x");
    let id = client.ask("PUB render x");
    worker.ask_all("FETCH render LEASE 100ms");
    let problems = poll("both late topics", || {
        client.ask("GETV never AFTER 0 WAIT 1000");
        let problems = json(&mut quorate_command(&cluster, 1, &["show", "problems"]))["problems"].take();
        let (_, late) = problems[0]["text"].as_str()?.split_once("Jobs are late in ")?;
        (late.contains("mail") && late.contains("render")).then_some(problems)
    });
    assert_eq!([&problems[0]["kind"], &problems[1]], [&json!("blocked_workers"), &json!(null)]);
    assert_eq!(
        [problems[0]["job"]["id"].to_string(), problems[0]["topics"][0].to_string()],
        [&id, "\"render\""]
    );
}

#[test]
fn a_worker_that_fetches_nothing_after_a_time_limit_is_named_with_the_job() {
    let cluster = Cluster::start(1);
    let [mut client, mut worker] = [(); 2].map(|()| cluster.client(1));
    poll("level 8", || (worker.ask("QSERVE render hung 4") == "+OK").then_some(()));
    let (id, _) = take_job(&mut worker, "render");
    worker
        .ask(&format!("NACK render {id} REASON \"TimeoutError: the job has reached its time limit of 2 s\""));
    let problem = poll("the late topic", || {
        client.ask("GETV never AFTER 0 WAIT 1000");
        let problem = json(&mut quorate_command(&cluster, 1, &["show", "problems"]))["problems"][0].clone();
        (!problem.is_null()).then_some(problem)
    });
    assert_eq!([problem["kind"].to_string(), problem["job"]["id"].to_string()], ["\"blocked_workers\"", &id]);
    assert!(problem["advice"].to_string().contains("hang past their time limit"), "{problem}");
}

#[test]
fn an_app_with_one_tag_keeps_its_verdict_beside_the_crashes_of_another() {
    let mut cluster = Cluster::plan(1);
    cluster.shards = 4;
    cluster.spawn_all();
    cluster.wait_for_all_shards(1);
    let [mut client, mut tagged] = [(); 2].map(|()| cluster.client(1));
    poll("level 8", || (tagged.ask("QSERVE {t}render first 1") == "+OK").then_some(()));
    for topics in [&["{t}render"][..], &["{a}mail", "{b}render", "{c}bills"]] {
        for topic in topics {
            poll("level 8", || (client.ask(&format!("QSET {topic} MAXCRASHES 3")) == "+OK").then_some(()));
            client.ask(&format!("PUB {topic} x"));
        }
        for _ in 0..3 {
            let mut worker = cluster.client(1);
            for topic in topics {
                assert!(worker.ask_all(&format!("FETCH {topic} BLOCK 60000")).contains(" x"));
            }
        }
    }
    let problems = poll("all deaths", || {
        let problems = json(&mut quorate_command(&cluster, 1, &["show", "problems"]))["problems"].take();
        problems[2]["text"].as_str()?.starts_with("4 dead letters").then_some(problems)
    });
    assert_eq!(
        [&problems[0]["job"]["topic"], &problems[0]["topics"]],
        [&json!("{t}render"), &json!(["{t}render"])]
    );
    let text = problems[1]["text"].to_string();
    assert!(text.contains("have crashed") && text.contains("that needs one {tag}"), "{text}");
}

#[test]
fn no_job_is_blamed_for_crashes_that_several_shards_have_seen() {
    let mut cluster = Cluster::plan(1);
    cluster.shards = 4;
    cluster.spawn_all();
    cluster.wait_for_all_shards(1);
    let mut client = cluster.client(1);
    let topics = ["{a}mail", "{b}render", "{c}bills"];
    topics.iter().for_each(|topic| drop(client.ask(&format!("PUB {topic} x"))));
    // The guilty task also kills the workers that have no other job.
    for crash in 0..5 {
        let mut worker = cluster.client(1);
        for topic in if crash < 3 { &topics[..] } else { &topics[1..2] } {
            assert!(worker.ask_all(&format!("FETCH {topic} BLOCK 60000")).contains(" x"));
        }
    }
    let problem = poll("the last crash", || {
        let problem = json(&mut quorate_command(&cluster, 1, &["show", "problems"]))["problems"][0].clone();
        (problem["topics"][0] == "{b}render").then_some(problem)
    });
    assert!(problem["job"].is_null() && problem["text"].to_string().contains("cannot tell"), "{problem}");
}

#[test]
fn a_job_that_was_declared_alone_is_blamed_whatever_the_shards() {
    let mut cluster = Cluster::plan(1);
    cluster.shards = 4;
    cluster.spawn_all();
    cluster.wait_for_all_shards(1);
    let mut client = cluster.client(1);
    poll("level 9", || (client.ask("FETCH none FULL ISOLATE") == "(nil)").then_some(()));
    let topics = ["{a}mail", "{b}render", "{c}bills"];
    let ids = topics.map(|topic| client.ask(&format!("PUB {topic} x")));
    for crash in 1..=3 {
        let mut worker = cluster.client(1);
        for topic in topics {
            assert!(worker.ask_all(&format!("FETCH {topic} BLOCK 60000 FULL ISOLATE")).contains("body: x"));
        }
        if crash == 3 {
            worker.ask(&format!("EXTEND {{b}}render {} LEASE 60000 ALONE", ids[1]));
        }
    }
    for topic in topics {
        poll("the last crash", || (client.ask(&format!("QLEASES {topic}")) == "(empty)").then_some(()));
    }
    let problem = json(&mut quorate_command(&cluster, 1, &["show", "problems"]))["problems"][0].clone();
    assert_eq!(problem["job"]["topic"], "{b}render", "{problem}");
}

#[test]
fn a_task_is_not_blamed_for_jobs_that_only_wait_behind_a_crashing_one() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    poll("level 8", || (client.ask("QSERVE other first 1") == "+OK").then_some(()));
    let ids = ["bad", "good", "good"].map(|body| client.ask(&format!("PUB render {body}")));
    for _ in 0..5 {
        assert!(cluster.client(1).ask_all("FETCH render COUNT 3 BLOCK 60000").contains(" bad"));
        poll("the crash", || client.ask_all("QINFO render").contains("ready: 3\n").then_some(()));
    }
    let problem = json(&mut quorate_command(&cluster, 1, &["show", "problems"]))["problems"][0].clone();
    let [text, advice] = ["text", "advice"].map(|field| problem[field].as_str().unwrap_or_default());
    assert!(
        text.starts_with(&format!("The job {} of", ids[0])) && text.contains("the topic is slowed"),
        "{text}"
    );
    assert!(advice.starts_with("Remove the job"), "{advice}");
}

#[test]
fn a_cluster_without_a_majority_still_has_a_list() {
    let mut cluster = Cluster::start(3);
    [2, 3].into_iter().for_each(|id| cluster.kill(id));
    let list = poll("the lost shard", || {
        let list = json(&mut quorate_command(&cluster, 1, &["show", "problems"]));
        (list["problems"][0]["kind"] == "no_leader").then_some(list)
    });
    assert_eq!(list["limits"], json!(["No topics, workers or locks could be checked."]));
}
