//! What the command line prints of users' text, and that a shell can pass it to a search.

use std::process::Command;

use quorate_harness::{Cluster, cli, run};

use super::{fails, run_cli, stdout};

/// Returns the cells of the last row of a table.
fn last_row(table: &str) -> Vec<&str> {
    table.lines().last().unwrap().split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect()
}

#[test]
fn each_shown_text_finds_its_job() {
    let cluster = Cluster::start(1);
    let mut client = cluster.resp_client(1);
    let ordinary =
        ["山田\u{3000}太郎", "9\u{a0}€", "👩\u{200d}💻❤\u{fe0f}", "Donau\u{ad}schiff", r"CORP\nancy"];
    let escaped =
        ["a\tb\r\nc", "ad\u{200b}min\u{202e}", "\u{1b}[2J\\n", "a text that is too long for\u{7}its column"];
    for (number, text) in ordinary.into_iter().chain(escaped).enumerate() {
        let topic = format!("t{number}");
        let id = client.ask(["PUB", &topic, text, "NAME", text, "KEY", text]).text();
        let table = stdout(&cluster, &["job", "find", &topic]);
        let [.., name, _, body] = last_row(&table)[..] else { panic!("{table}") };
        assert_eq!(name.contains(text) && body == text, ordinary.contains(&text), "{table}");
        for search in [
            format!("find --name {name}"),
            format!("find --key {name} --contains '{body}'"),
            format!("list {topic} --key {name} --contains '{body}'"),
            format!("show {topic} --name {name}"),
        ] {
            let line = format!("\"$0\" --server {} job {search}", cluster.address(1));
            let output = run(Command::new("bash").args(["-c", &line]).arg(cli()), "");
            assert!(output.out.split_whitespace().any(|word| word == id), "{search}: {output:?}");
        }
    }
}

#[test]
fn an_action_does_not_take_a_text_for_the_start_of_another() {
    let cluster = Cluster::start(1);
    let id = cluster.client(1).ask("PUB t 'Loading the file'");
    run_cli(&cluster, &["job", "remove", "t", "--all", "--yes", "--contains", "Loading…"]);
    assert_eq!(cluster.client(1).ask(&format!("QREMOVE t {id}")), "1");
}

#[test]
fn a_search_names_a_topic_with_any_signs_and_says_what_it_cannot_search() {
    let cluster = Cluster::start(1);
    let mut client = cluster.resp_client(1);
    for topic in [r"App\Mail", "mail[eu]"] {
        client.ask(["QSET", topic, "HISTORY", "10", "3600000"]);
        client.ask(["PUB", topic, "ИВАНОВ"]);
        let output = run_cli(&cluster, &["job", "find", topic, "--contains", "иванов"]);
        assert!(output.out.contains(topic) && output.err.contains("no body over 16 KiB"), "{output:?}");
    }
}

#[test]
fn an_error_shows_a_name_in_its_own_letters() {
    let cluster = Cluster::start(1);
    cluster.client(1).ask("PUB t x");
    fails(&cluster, &["job", "list", "t", "--group", "größe"], 1, "größe");
}
