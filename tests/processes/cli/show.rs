//! `quorate show`, and what `quorate status` says about nodes in trouble.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_harness::added_users::AddedUser;
use quorate_harness::{Client, Cluster, cli, poll, quorate, run};
use serde_json::{Value, json};

/// As it is typed in an inline request, and as a table shows it.
pub(super) const ODD_NAME: &str = r#""a\x1b[2J \xfe""#;
const ODD_HEX: &str = "611b5b324a20fe";

pub(super) fn json(command: &mut Command) -> Value {
    let output = run(command.args(["-o", "json"]), "");
    serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Returns the output, with one space between the cells.
pub(super) fn table(command: &mut Command) -> String {
    let output = run(command, "");
    assert!(output.code == Some(0) && !output.out.contains('\x1b'), "{output:?}");
    output.out.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n").collect()
}

/// Leaves `jobs` with two ready messages, a leased one and a dead letter.
fn fill_queues(client: &mut Client) {
    let ids = ["a", "b", "c", "d"].map(|body| client.ask(&format!("PUB jobs {body}")));
    client.ask_all("FETCH jobs COUNT 2");
    assert_eq!(client.ask(&format!("NACK jobs {} DEAD", ids[0])), "1");
    client.ask(&format!("PUB {ODD_NAME} m"));
}

#[test]
fn a_monitor_sees_the_depth_age_and_rates_of_queues() {
    let cluster = Cluster::start_secured(1);
    let (monitor, mut root) = (AddedUser::add(&cluster, "monitor --monitor"), cluster.root(1));
    fill_queues(&mut root);
    root.ask("GROUPADD busy mail");
    root.ask("PUB busy m");
    let is_done = AtomicBool::new(false);
    let (topics, text) = std::thread::scope(|scope| {
        scope.spawn(|| poll("the end", || is_done.load(Ordering::Relaxed).then_some(root.ask("PUB busy m"))));
        let text = scope.spawn(|| table(&mut monitor.quorate("show queues")));
        let topics = json(&mut monitor.quorate("show queues"));
        is_done.store(true, Ordering::Relaxed);
        (topics, text.join().expect("the table"))
    });
    let topic = |name: Value| {
        let found = topics["topics"].as_array().into_iter().flatten().find(|topic| topic["topic"] == name);
        found.unwrap_or_else(|| panic!("{name}: {topics}"))
    };
    let jobs = topic(json!("jobs"));
    assert_eq!([&jobs["messages"], &jobs["dead"], &jobs["published"]], [3, 1, 4], "{jobs}");
    assert!(jobs["age"].as_u64() > Some(0) && jobs["published_per_second"] == 0.0, "{jobs}");
    assert!(topic(json!("busy"))["published_per_second"].as_f64() > Some(0.0), "{topics}");
    assert_eq!(topic(json!({ "hex": ODD_HEX }))["messages"], 1);
    for row in ["\njobs 3 2 0 1 1 ", "s 0 0 0 1\n", "\ngroup mail ", &format!("\n{ODD_NAME} 1 1 ")] {
        assert!(text.contains(row), "{row}: {text}");
    }
}

#[test]
fn queues_are_shown_without_rates_to_a_user_without_qstats() {
    let cluster = Cluster::start_secured(1);
    let viewer = AddedUser::add(&cluster, "viewer --monitor");
    let mut root = cluster.root(1);
    fill_queues(&mut root);
    assert_eq!(root.ask("ACL SETUSER viewer -qstats"), "+OK");
    let show = |words: &str| viewer.quorate(&format!("show queues {words}"));
    let text = table(&mut show("jobs*"));
    assert!(text.contains("\njobs 3 2 0 1 1 ") && text.contains(" - - - 1\njobs.dlq 1 1 0 0 0 "), "{text}");
    let first = json(&mut show("--count 1"));
    let topic = &first["topics"][0];
    assert_eq!([&topic["topic"], &topic["published_per_second"]], [&json!("jobs"), &Value::Null]);
    assert_eq!([&first["more"], &first["topics"][1]], [&json!(true), &Value::Null]);
}

#[test]
fn a_user_with_prefixes_sees_its_topics_and_schedules() {
    let cluster = Cluster::start_secured(1);
    let [monitor, app] = ["monitor --monitor", "app --prefix a:j --prefix a: --prefix b:"]
        .map(|words| AddedUser::add(&cluster, words));
    let mut root = cluster.root(1);
    for line in [
        "PUB other m",
        "PUB a:jobs m",
        "PUB b:{eur}:ticks:raw m",
        "PUB a:jobs{a:jobs}:ticks:sweep 1 DELAY 3600000",
        r#"SET a:jobs{a:jobs}:schedule:sweep '{"rule": {"every": 60000}, "next": 1}'"#,
        "PUB b:{t}x:ticks:night 1 DELAY 3600000",
        r#"SET b:{t}x:schedule:night '{"rule": {"cron": "0 3 * * *", "timezone": "UTC"}, "next": 1}'"#,
    ] {
        root.ask(line);
    }
    let text = table(&mut app.quorate("show queues"));
    let (queues, schedules) =
        text.split_once("\n\nschedule topic rule due in workers\n").expect("two tables");
    let names: Vec<_> = queues.lines().filter_map(|row| row.split(' ').next()).collect();
    assert_eq!(names, ["topic", "a:jobs", "b:{eur}:ticks:raw"]);
    assert_eq!(schedules, "sweep a:jobs every 1m00s 0.0s 0\nnight b:{t}x 0 3 * * * UTC 0.0s 0\n");
    assert_eq!(
        json(&mut monitor.quorate("show queues *sweep"))["topics"][0]["schedule"],
        json!({ "topic": "a:jobs", "name": "sweep", "rule": null, "due_in": null })
    );
    assert_eq!(run(&mut app.quorate("show queues o*"), "").code, Some(1));
}

#[test]
fn locks_with_waiters_come_first_and_say_who_waits_for_whom() {
    let cluster = Cluster::start_secured(1);
    let [monitor, app] =
        ["monitor --monitor", "app --prefix z:"].map(|words| AddedUser::add(&cluster, words));
    let [mut holder, mut waiter] = [(); 2].map(|()| cluster.root(1));
    let [holder_id, waiter_id] = [&mut holder, &mut waiter].map(|client| client.ask("CLIENT ID"));
    holder.ask(&format!("LOCK {ODD_NAME} OWNER {ODD_NAME}"));
    (0..12).for_each(|n| drop(holder.ask(&format!("LOCK many SHARED OWNER r{n}"))));
    let token = holder.ask("LOCK z:db OWNER ann TTL 3600000");
    waiter.send("LOCK z:db OWNER bob WAIT 3600000");
    poll("a waiter", || holder.ask_all("LOCKINFO z:db").contains("waiting: 1").then_some(()));

    let text = table(&mut monitor.quorate("show locks"));
    let (first, last) = (text.lines().nth(1).expect("a row"), text.lines().last().expect("a row"));
    assert!(first.starts_with(&format!("z:db ann exclusive {token} ")), "{text}");
    assert!(
        first.ends_with(&format!("m 1 {holder_id} 1")) || first.ends_with(&format!("s 1 {holder_id} 1")),
        "{text}"
    );
    assert!(
        last.starts_with("z:db bob exclusive ") && last.ends_with(&format!("s 1 {waiter_id} ann")),
        "{text}"
    );
    assert!(
        text.contains(&format!("\n{ODD_NAME} {ODD_NAME} ")) && text.contains("\nmany (2 more)\n"),
        "{text}"
    );

    let locks = json(&mut monitor.quorate("show locks --count 2"));
    assert_eq!([&locks["locks"][1]["name"]["hex"], &locks["more"]], [&json!(ODD_HEX), &json!(true)]);
    assert!(locks["locks"][0]["holders"][0]["held"].is_u64(), "{locks}");
    assert_eq!(json(&mut monitor.quorate("show locks m*"))["locks"].as_array().map(Vec::len), Some(1));
    assert_eq!(json(&mut app.quorate("show locks z:*"))["locks"][0]["waiters"][0]["owner"], "bob");
    assert_eq!(json(&mut app.quorate("show locks"))["locks"][0]["name"], "z:db");
}

#[test]
fn a_node_at_its_limit_of_clients_is_named_and_passed_over() {
    let mut cluster = Cluster::plan(2);
    let (node, mut limited) = (cluster.command(2), Command::new("sh"));
    limited.args(["-c", "ulimit -n 128 && exec \"$0\" \"$@\""]).arg(node.get_program()).args(node.get_args());
    cluster.spawn(1);
    cluster.spawn_with(2, limited);
    (1..=2).for_each(|id| cluster.wait_ready(id));
    let mut clients = Vec::new();
    let output = poll("the limit", || {
        clients.extend(std::iter::repeat_with(|| cluster.client(2)).map_while(|mut client| {
            client.try_ask_line("PING").is_some_and(|reply| reply == "+PONG").then_some(client)
        }));
        Some(quorate(&cluster, 2, &["status"])).filter(|output| output.code != Some(0))
    });
    assert!(
        output.code == Some(69) && output.err.contains("clients are connected, the maximum"),
        "{output:?}"
    );
    let both = format!("{},{}", cluster.address(2), cluster.address(1));
    let output = run(Command::new(cli()).args(["--server", &both, "status"]), "");
    assert!(output.out.contains(" too many clients\n") && output.err.contains("the maximum"), "{output:?}");
    assert_eq!(run(Command::new(cli()).args(["--server", &both, "SET", "k", "v"]), "").out, "OK\n");
}
