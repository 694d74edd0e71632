//! Tests `quorate follow`, `quorate elect`, and the output of GETPREFIX and RATELIMIT.

use quorate_harness::{Cluster, poll, quorate_command};
use rustix::process::Signal;

use super::dialog::Dialog;
use super::{Running, fails, run_cli, signal, stdout};

#[test]
fn a_prefix_is_listed_and_followed_with_one_line_for_each_key() {
    let cluster = Cluster::start(1);
    let mut writer = cluster.client(1);
    assert_eq!(
        writer.ask(r#"MSET c/a '{"é": "x\n"}' "c/b c" "1\nset c/x 2\x1b" "c/\xff" "" other 1"#),
        "+OK"
    );
    let lines = [r#"c/a {"é": "x\n"}"#, r#""c/b c" "1\x0aset c/x 2\x1b""#, r#""c/\xff" """#];
    assert_eq!(stdout(&cluster, &["GETPREFIX", "c/"]), lines.join("\n") + "\n");
    assert_eq!(stdout(&cluster, &["GETPREFIX", "none"]), "");

    let follow = |words: &[&str]| Dialog::piped(quorate_command(&cluster, 1, words));
    let (mut text, mut json) =
        (follow(&["follow", "--prefix", "c/"]), follow(&["-o", "json", "follow", "--prefix", "c/"]));
    for line in lines {
        assert_eq!(text.expect("\n"), format!("set {line}\n"));
    }
    json.expect("{\"key\":{\"hex\":\"632fff\"},\"value\":\"\"}\n");
    for (command, as_text, as_json) in [
        ("MSET other 2 c/new 7", "set c/new 7\n", "{\"key\":\"c/new\",\"value\":\"7\"}\n"),
        ("DEL c/a", "del c/a\n", "{\"key\":\"c/a\",\"value\":null}\n"),
    ] {
        writer.ask(command);
        assert_eq!([text.expect("\n"), json.expect("\n")], [as_text, as_json]);
    }
    text.signal(Signal::INT);
    assert_eq!(text.exit_code(), Some(130));
    fails(&cluster, &["follow", "c/*"], 2, "quorate follow --prefix c/");
    fails(&cluster, &["watch", "c/a"], 2, "quorate follow KEY");
}

#[test]
fn a_key_is_followed_in_its_database_and_across_a_restart() {
    let mut cluster = Cluster::start(1);
    let url = format!("quorate://{}/3", cluster.address(1));
    let mut follower = Dialog::piped(quorate_command(&cluster, 1, &["--url", &url, "follow", "k"]));
    assert!(follower.expect("\n").ends_with("add --prefix\n"));
    assert_eq!(follower.expect("\n"), "del k\n");
    stdout(&cluster, &["SET", "k", "in database 0"]);
    stdout(&cluster, &["--url", &url, "SET", "k", "one"]);
    assert_eq!(follower.expect("\n"), "set k one\n");
    stdout(&cluster, &["--url", &url, "SET", "k", "one"]);
    cluster.kill(1);
    cluster.spawn_all();
    stdout(&cluster, &["--url", &url, "SET", "k", "two"]);
    assert_eq!(follower.expect("\n"), "set k two\n");
}

#[test]
fn one_candidate_runs_its_program_and_the_next_takes_over() {
    let cluster = Cluster::start(1);
    let candidate = |address: &str, waiters: usize| {
        let script = "echo leads $QUORATE_TOKEN; exec sleep 300";
        let words = ["elect", "mailer", "--address", address, "--", "sh", "-c", script];
        let running = Running::start(quorate_command(&cluster, 1, &words));
        let is_listed =
            |info: String| info.contains(address) && info.matches("owner:").count() == 1 + waiters;
        poll(address, || is_listed(cluster.client(1).ask_all("LOCKINFO mailer")).then_some(()));
        running
    };
    let token = |leader: &mut Running| leader.read_until("leads ")[6..].parse::<u64>().expect("a token");
    let (mut first, second, mut third) =
        (candidate("host-a", 0), candidate("host-b", 1), candidate("host-c", 2));
    let first_token = token(&mut first);
    signal(&second.child, Signal::TERM);
    assert_eq!(second.end(), (Some(143), String::new()));
    assert!(!cluster.client(1).ask_all("LOCKINFO mailer").contains("host-b"));
    signal(&first.child, Signal::TERM);
    assert_eq!(first.end().0, Some(143));
    assert!(token(&mut third) > first_token);
    assert_eq!(stdout(&cluster, &["LOCKFORCE", "mailer"]), "1\n");
    assert_eq!(third.end().0, Some(75));
}

#[test]
fn a_refused_rate_limit_exits_with_73() {
    let cluster = Cluster::start(1);
    let codes = [(); 2].map(|()| run_cli(&cluster, &["RATELIMIT", "mail", "1", "1h"]).code);
    assert_eq!(codes, [Some(0), Some(73)]);
}
