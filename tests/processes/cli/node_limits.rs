//! `quorate show problems` names a limit that a node has reached, and who uses it.

use quorate_harness::added_users::AddedUser;
use quorate_harness::{Client, Cluster, poll, quorate_command};
use serde_json::{Value, json};

use super::show::json;

fn first_problem(cluster: &Cluster, node: usize, kind: &str) -> Value {
    poll(kind, || {
        let problem = json(&mut quorate_command(cluster, node, &["show", "problems"]))["problems"][0].clone();
        (problem["kind"] == kind).then_some(problem)
    })
}

fn start_with(size: usize, flags: &[&'static str]) -> Cluster {
    let mut cluster = Cluster::plan(size);
    cluster.flags = flags.to_vec();
    cluster.spawn_all();
    cluster
}

/// Sends the commands that `words` makes of a counter, until one gets `-OOM`.
fn fill<const N: usize>(cluster: &Cluster, words: impl Fn(usize) -> [String; N]) {
    let mut client = cluster.resp_client(1);
    for round in 0.. {
        let replies = client.pipeline((0..100).map(|at| words(100 * round + at)));
        if replies.iter().any(|reply| reply.text().starts_with("-OOM")) {
            return;
        }
    }
}

#[test]
fn each_node_names_the_host_that_has_filled_the_connections_of_another() {
    let cluster = start_with(3, &["--max-clients", "20"]);
    let accepted = || {
        let mut client = cluster.client(2);
        (client.try_ask_line("CLIENT SETNAME leaky")? == "+OK").then_some(client)
    };
    let _clients: Vec<Client> = (0..20).map(|_| poll("an accepted client", accepted)).collect();
    assert!(cluster.client(2).ask("PING").starts_with("-BUSY"));
    for node in [1, 3] {
        let problem = first_problem(&cluster, node, "refused_clients");
        let text = problem["text"].as_str().expect("a text");
        assert!(
            text.starts_with("Node 2 has refused connections") && text.contains("--max-clients"),
            "{text}"
        );
        assert!(text.ends_with(r#""leaky" at 127.0.0.1 with 20 connections."#), "{text}");
    }
    assert!(cluster.log(2).contains("of them, 127.0.0.1 has 20"), "{}", cluster.log(2));
}

#[test]
fn a_user_with_a_prefix_learns_of_refusals_but_of_no_host() {
    let mut cluster = Cluster::plan_secured(1);
    cluster.flags = vec!["--max-clients", "20"];
    cluster.spawn_all();
    let user = AddedUser::add(&cluster, "app --prefix z:");
    // Connections without a login give way to new ones.
    let mut sockets = Vec::from_iter((0..20).map(|_| cluster.root(1)));
    sockets.push(cluster.client(1));
    poll("a refusal", || cluster.log(1).contains("has refused a connection").then_some(()));
    drop(sockets);
    let text = poll("the problem", || {
        let problem = json(&mut user.quorate("show problems"))["problems"][0].clone();
        (problem["kind"] == "refused_clients").then(|| problem["text"].to_string())
    });
    assert!(!text.contains("127.0.0.1"), "{text}");
}

#[test]
fn a_node_that_a_producer_has_filled_names_the_topic() {
    let cluster = start_with(1, &["--max-memory", "64m"]);
    cluster.client(1).ask("PUB small x");
    // A key of its own lets each job take more memory.
    fill(&cluster, |n| ["PUB".into(), "runaway".into(), "x".into(), "KEY".into(), format!("{n:0200}")]);
    let problem = poll("the shortage", || {
        let problems = json(&mut quorate_command(&cluster, 1, &["show", "problems"]))["problems"].take();
        problems.as_array()?.iter().find(|it| it["text"].to_string().contains(" of 64 MiB")).cloned()
    });
    assert!(
        problem["text"].as_str().is_some_and(|text| text.contains(r#"topic "runaway" takes"#)),
        "{problem}"
    );
    assert_eq!(problem["topics"], json!(["runaway"]));
    poll("the recent refusal, and sizes that fit", || {
        let list = json(&mut quorate_command(&cluster, 1, &["show", "problems"]))["problems"].to_string();
        let mib_after = |words| list.split_once(words)?.1.split(' ').next()?.parse::<u64>().ok();
        (list.contains("has refused writes") && mib_after(" takes ")? <= mib_after(" uses ")?).then_some(())
    });
    assert!(problem["advice"].to_string().contains("slow the producers"), "{problem}");
}

#[test]
fn a_node_is_nearly_full_after_its_first_refusal_also_for_the_others() {
    let mut cluster = Cluster::plan(3);
    for (node, limit) in [(1, "1g"), (2, "64m"), (3, "1g")] {
        let mut command = cluster.command(node);
        command.args(["--max-memory", limit]);
        cluster.spawn_with(node, command);
    }
    (1..=3).for_each(|node| cluster.wait_ready(node));
    fill(&cluster, |n| ["SET".into(), format!("k{n}"), "x".repeat(2000 + n % 4000)]);
    for node in [1, 2] {
        let text = poll("the shortage", || {
            let problem =
                json(&mut quorate_command(&cluster, node, &["show", "problems"]))["problems"][0].clone();
            problem["text"].as_str().filter(|text| text.contains(" of 64 MiB of memory")).map(str::to_owned)
        });
        assert!(text.contains("memory of node 2 is") && text.contains("Node 2 uses "), "{text}");
    }
}

#[test]
fn a_cache_that_evicts_is_not_nearly_full() {
    let cluster = start_with(1, &["--max-memory", "64m", "--store-eviction", "lru"]);
    let mut client = cluster.resp_client(1);
    for round in 0..200 {
        client.pipeline((0..100).map(|at| ["SET".into(), format!("k{round}:{at}"), "x".repeat(4000)]));
    }
    assert!(client.ask(["DBSIZE"]).text().parse::<u64>().is_ok_and(|keys| keys < 15_000));
    assert!(cluster.client(1).ask_all("STATUS").contains("memory_advice: (nil)"));
}
