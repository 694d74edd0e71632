//! Lines, flags and variables as people type them, and Ctrl-C.

use std::process::Command;

use quorate_harness::{Client, Cluster, Scratch, cli, poll, quorate, quorate_command, run};
use rustix::process::Signal;

use super::dialog::Dialog;

fn wait_for(client: &mut Client, command: &str, text: &str) {
    poll(text, || client.ask_all(command).contains(text).then_some(()));
}

#[test]
fn a_typed_time_needs_its_unit_and_output_keeps_its_bytes() {
    let cluster = Cluster::start(1);
    let why = "write 10s for seconds, or 10ms for milliseconds";
    super::fails(&cluster, &["LOCK", "x", "OWNER", "me", "TTL", "10"], 2, why);
    super::fails(&cluster, &["lock", "x", "--wait", "10", "--", "true"], 2, why);
    let lines =
        "MULTI\nSET k v\nPUB t m DELAY 10\nEXEC\nGET k\nSET k \"a\\n\\n\"\nGET k\nFETCH t BLOCK 10ms\n";
    let output = run(&mut quorate_command(&cluster, 1, &[]), lines);
    assert!(output.err.contains(why) && output.err.contains("EXECABORT"), "{output:?}");
    assert_eq!(output.out, "OK\nQUEUED\n(nil)\nOK\na\n\n(nil)\n");
    assert!(super::stdout(&cluster, &["help"]).starts_with("Quorate has locks"));

    let mut subscriber = Dialog::piped(quorate_command(&cluster, 1, &["SUB", "t"]));
    cluster.client(1).ask(r#"PUB t "a\nb\xe9""#);
    assert!(subscriber.expect("\n").ends_with(" 1 \"a\\nb\\xe9\"\n"));
}

#[test]
fn a_file_may_have_a_byte_order_mark_comments_and_crlf() {
    let cluster = Cluster::start(1);
    let input =
        "\u{feff}SET k #1\r\n# it's a comment\r\n\r\n  #DEL k\r\nGET k\r\nLOCK a NOTIFY\r\nLOCKFORCE a";
    let output = run(&mut quorate_command(&cluster, 1, &[]), input);
    assert_eq!((output.code, output.err.as_str()), (Some(0), ""));
    assert!(output.out.starts_with("OK\n#1\n1\n") && output.out.contains("lost a 1\n"), "{output:?}");

    let mut dialog = Dialog::piped(quorate_command(&cluster, 1, &["-o", "json"]));
    dialog.send("LOCK b TTL 1ms NOTIFY\n");
    dialog.expect("[\"lost\",\"b\",2]\n");
}

#[test]
fn a_file_may_be_utf_16_and_other_bytes_stay_as_they_are() {
    let (cluster, scratch) = (Cluster::start(1), Scratch::new());
    let windows = "\u{feff}SET k 'é 😀'\r\nGET k\r\n";
    let utf16 = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(windows.encode_utf16().flat_map(bytes));
    for (input, out) in [
        (utf16(u16::to_le_bytes), "OK\né 😀\n"),
        (utf16(u16::to_be_bytes), "OK\né 😀\n"),
        (b"SET k \xe9\xfe\nSTRLEN k\n".to_vec(), "OK\n2\n"),
        (b"\xef\xbb\xbfSET k \xe9\nSTRLEN k\n".to_vec(), "OK\n1\n"),
    ] {
        let path = scratch.path().join("commands");
        std::fs::write(&path, input).expect("a file");
        let file = std::fs::File::open(path).expect("a file");
        let output = quorate_command(&cluster, 1, &[]).stdin(file).output().expect("it runs");
        assert_eq!((output.status.code(), str::from_utf8(&output.stdout)), (Some(0), Ok(out)), "{output:?}");
    }
}

#[test]
fn lines_may_end_with_cr_alone() {
    let cluster = Cluster::start(1);
    for (input, code, out) in [
        ("# it's first\rSET k 1\r\rGET k\r", 0, "OK\n1\n"),
        ("DEL none\rGET k", 0, "0\n1\n"),
        ("INCR k\n# joined\rINCR k\r\r\nINCR k\n\rINCR k", 0, "2\n3\n4\n5\n"),
        ("SET k 'a\rb'\r\nAPPEND k \"\r\"\nSTRLEN k\n", 0, "OK\n4\n4\n"),
        (r##"EVAL "#!lua\r-- seven\rreturn 7" 0"##, 0, "7\n"),
        ("PING\rSET k 'a\rSTRLEN k\r", 2, "PONG\n4\n"),
    ] {
        let output = run(&mut quorate_command(&cluster, 1, &[]), input);
        assert_eq!((output.code, output.out.as_str()), (Some(code), out), "{input:?}: {output:?}");
    }
    let mut dialog = Dialog::piped(quorate_command(&cluster, 1, &[]));
    dialog.send("PING\r");
    dialog.expect("PONG\n");
}

#[test]
fn an_error_names_its_line() {
    let cluster = Cluster::start(1);
    for end in ["\n", "\r\n", "\r"] {
        let input = ["# a comment", "SET k v", "", "INCR k", "GET 'k", "GET k", "NOTHING"].join(end);
        let text = run(&mut quorate_command(&cluster, 1, &[]), &input).err;
        let ends = Vec::from_iter(text.lines().map(|line| line.rsplit_once(" (").unwrap_or_default().1));
        assert_eq!(ends, ["line 4)", "line 5)", "line 7)"], "{text}");
        let json = run(&mut quorate_command(&cluster, 1, &["-ojson"]), &input).err;
        let errors = json.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
        assert_eq!(Vec::from_iter(errors.map(|it| it["error"]["line"].clone())), [4, 5, 7], "{json}");
    }
}

#[test]
fn addresses_durations_and_variables_have_their_usual_forms() {
    let cluster = Cluster::start(1);
    let port = cluster.port(1);
    for server in [format!("redis://127.0.0.1:{port}"), format!(":{port}"), format!(" localhost:{port},\r")] {
        let output = run(Command::new(cli()).env("QUORATE_SERVER", &server).arg("DBSIZE"), "");
        assert_eq!(output.out, "0\n", "{server}: {output:?}");
    }
    let mut command = Command::new(cli());
    command.env("QUORATE_SERVER", "").env("QUORATE_URL", format!("quorate://127.0.0.1:{port}"));
    let output = run(command.env("QUORATE_SERVERS", "x").arg("PING"), "");
    assert!(output.out == "PONG\n" && output.err.contains("did you mean QUORATE_SERVER?"), "{output:?}");

    let mut lock = quorate_command(&cluster, 1, &["lock", "a", "--ttl", "1h", "--wait", "1.5s", "--"]);
    let output = run(lock.arg(cli()).args(["-s", &format!(":{port}"), "-o", "json", "LOCKINFO", "a"]), "");
    let info: serde_json::Value = serde_json::from_str(&output.out).expect("JSON");
    assert!(
        info["holders"][0]["ttl"].as_u64().is_some_and(|ms| (3_500_000..=3_600_000).contains(&ms)),
        "{info}"
    );
    for (ttl, why) in [("30", "write 30s"), ("0.5", "0.5s"), ("31d", "30 days"), ("soon", "not a duration")] {
        let output = quorate(&cluster, 1, &["lock", "a", "--ttl", ttl, "--", "true"]);
        assert!(output.code == Some(2) && output.err.contains(why), "{output:?}");
    }
}

#[test]
fn a_word_that_is_no_command_gets_advice_with_and_without_a_cluster() {
    for (cluster, code) in [(Cluster::start(1), 1), (Cluster::plan(1), 69)] {
        for (word, meant) in [
            ("dev", Some("quorate-server dev")),
            ("backup", Some("quorate snapshot save")),
            ("problems", Some("quorate show problems")),
            ("statux", Some("quorate status")),
            ("UNLOCKK", Some("quorate unlock")),
            ("nothing", None),
            // A command of the cluster, which only lacks its argument.
            ("lockinfo", None),
        ] {
            let output = quorate(&cluster, 1, &[word]);
            let advice = output.err.split_once("; did you mean `").map(|it| it.1.trim_end_matches("`?\n"));
            assert_eq!((output.code, advice), (Some(code), meant), "{output:?}");
        }
    }
}

#[test]
fn a_misspelt_subcommand_or_flag_gets_a_suggestion() {
    let cluster = Cluster::plan(1);
    for (words, meant) in [(["show", "queue"], "'queues'"), (["status", "--sever"], "'--server'")] {
        let output = quorate(&cluster, 1, &words);
        assert!(output.code == Some(2) && output.err.contains(meant), "{output:?}");
    }
}

#[test]
fn an_interrupted_wait_leaves_no_request_behind() {
    let cluster = Cluster::start(1);
    let mut holder = cluster.client(1);
    assert_eq!(holder.ask("LOCK db"), "1");
    let program = ["lock", "db", "--wait", "1h", "--", "true"];
    for (words, signal, code) in [
        (&["LOCK", "db", "OWNER", "wait", "WAIT", "3600000"][..], Signal::INT, 130),
        (&[], Signal::INT, 130),
        (&program, Signal::INT, 130),
        (&program, Signal::TERM, 143),
    ] {
        let mut dialog = Dialog::piped(quorate_command(&cluster, 1, words));
        dialog.send("LOCK db OWNER me WAIT 3600000\nSET next 1\n");
        wait_for(&mut holder, "LOCKINFO db", "waiting: 1");
        dialog.signal(signal);
        assert_eq!(dialog.exit_code(), Some(code), "{words:?}");
        assert!(holder.ask_all("LOCKINFO db").contains("waiting: 0"), "{words:?}");
    }
    assert_eq!(holder.ask("GET next"), "(nil)", "Ctrl-C ends a script");
}

#[test]
fn at_the_prompt_ctrl_c_ends_only_the_wait() {
    let cluster = Cluster::start(1);
    let mut other = cluster.client(1);
    let Some(mut prompt) = Dialog::on_terminal(&quorate_command(&cluster, 1, &[])) else { return };
    assert_eq!(other.ask("LOCK db"), "1");
    prompt.enter("LOCK mine NOTIFY");
    prompt.enter("LOCK db WAIT 3600000");
    wait_for(&mut other, "LOCKINFO db", "waiting: 1");
    prompt.send("\x03");
    prompt.expect("the lock was not granted");
    prompt.enter("FETCH jobs BLOCK 3600000");
    wait_for(&mut other, "QINFO jobs", "waiting: 1");
    prompt.send("\x03");
    prompt.expect("no message was fetched");
    assert_eq!(other.ask("UNLOCK db"), "1");
    assert!(other.ask_all("LOCKINFO db").contains("holding: 0"));
    other.ask("PUB jobs work");
    prompt.enter("FETCH jobs BLOCK 3600000");
    prompt.expect(" 1 work");
    prompt.enter("FETCH jobs BLOCK 600ms");
    prompt.expect("(nil)");

    prompt.enter("MULTI");
    prompt.expect("quorate(TX)> ");
    assert_eq!(other.ask("LOCKFORCE mine"), "1", "the connection is still the first one");
    prompt.expect("lost mine 2");
    prompt.send("\x1b[200~INCR n\r\nINCR n\rEXEC\x1b[201~\r");
    prompt.expect("2) 2");
    prompt.enter("quit");
    assert_eq!(prompt.exit_code(), Some(0));
}

#[test]
fn redrive_of_a_topic_names_the_topic_of_its_dead_letters() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    assert_eq!(client.ask("QSET mails DLQ failed"), "+OK");
    for (topic, dlq) in [("jobs", "jobs.dlq"), ("mails", "failed")] {
        let id = client.ask(&format!("PUB {topic} work"));
        client.ask_all(&format!("FETCH {topic}\nNACK {topic} {id} DEAD"));
        let piped = run(&mut quorate_command(&cluster, 1, &[]), &format!("redrive {topic}"));
        for output in [piped, quorate(&cluster, 1, &["REDRIVE", topic])] {
            assert_eq!((output.code, output.out.as_str()), (Some(73), "0\n"));
            assert!(output.err.contains(&format!("holds 1; use REDRIVE {dlq}")), "{output:?}");
        }
        for (name, moved) in [(dlq, "1\n"), (dlq, "0\n"), (topic, "0\n")] {
            let output = quorate(&cluster, 1, &["REDRIVE", name]);
            assert_eq!((output.out.as_str(), output.err.as_str()), (moved, ""));
        }
    }
}
