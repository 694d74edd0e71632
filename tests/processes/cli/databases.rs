//! Databases and hashes in `quorate`.

use quorate_harness::releases::{NEWEST, wait_for_level};
use quorate_harness::{Cluster, RunOutput, poll, quorate_command, run};

use super::dialog::Dialog;

fn start() -> Cluster {
    let cluster = Cluster::start(1);
    wait_for_level(&cluster, 1, NEWEST);
    cluster
}

fn quorate(cluster: &Cluster, database: u8, words: &str, input: &str) -> RunOutput {
    let url = format!("quorate://{}/{database}", cluster.address(1));
    run(quorate_command(cluster, 1, &["--url", &url]).args(words.split_whitespace()), input)
}

#[test]
fn the_url_names_the_database_of_keys_but_not_of_schedules() {
    let cluster = start();
    assert_eq!(quorate(&cluster, 3, "HSET h a 1 b 2", "").out, "2\n");
    assert_eq!(quorate(&cluster, 3, "HGETALL h", "").out.replace('\r', ""), "a: 1\nb: 2\n");
    assert_eq!(quorate(&cluster, 3, "-o json HGETALL h", "").out, "{\"a\":\"1\",\"b\":\"2\"}\n");
    assert_eq!(quorate(&cluster, 0, "EXISTS h", "").out, "0\n");
    for (database, words, code, why) in [(16, "PING", 2, "/0 to /15"), (0, "SELECT 1", 1, "quorate://host/1")]
    {
        let output = quorate(&cluster, database, words, "");
        assert!(output.code == Some(code) && output.err.contains(why), "{output:?}");
    }
    quorate(&cluster, 0, r#"SET j{j}:schedule:s {"next":1,"rule":{"every":60000}}"#, "");
    quorate(&cluster, 0, "PUB j{j}:ticks:s 1", "");
    assert!(quorate(&cluster, 3, "show queues", "").out.contains("every 1m00s"));
}

#[test]
fn select_applies_to_the_next_lines() {
    let cluster = start();
    let script = "EVAL \"return redis.call('get', KEYS[1])\" 1 k";
    for (input, code, end) in [
        ("SET k one;SELECT 2;SET k two;SELECT 0;SET k zero;SELECT 1;GET k", 0, "one"),
        (&format!("{script};SELECT 2;{script};SELECT 0;{script}"), 0, "one OK two OK zero"),
        ("LOCK l;SELECT 2;UNLOCK l", 0, "OK 1"),
        ("MULTI;SET t 1;SELECT 2;SET t 2;EXEC;GET t;SELECT 1;GET t", 0, "2 OK 1"),
        ("MULTI;SELECT 2;DISCARD;GET k", 0, "one"),
        ("SELECT 16;FLUSHDB;SELECT 1;GET k", 1, "one"),
        ("SELECT two;FLUSHDB;SELECT 1;GET k", 1, "one"),
        ("WATCH none;SELECT 2;MULTI;DEL k;EXEC;GET k", 1, "two"),
        ("HSET h f 1;WATCH h;MULTI;HINCRBY h f 1;EXEC;HGET h f", 0, "2"),
        ("WATCH h;HSET h f 5;MULTI;SELECT 2;DEL k;SELECT 1;EXEC;GET k", 73, "(nil) one"),
        ("WATCH h;HSET h f 6;MULTI;SELECT 2;EXEC;FLUSHDB;SELECT 1;GET k", 73, "(nil) OK one"),
        ("MULTI;SELECT 16;EXEC;FLUSHDB;SELECT 1;GET k", 1, "one"),
        ("MULTI;SELECT 2;FENCE l 99;EXEC;FLUSHDB;SELECT 1;GET k", 1, "one"),
        ("SELECT2;FLUSHDB;SELECT 1;GET k", 1, "one"),
        ("SELECT '2;FLUSHDB;SELECT 1;GET k", 2, "one"),
        ("RESET;FLUSHDB;SELECT 1;GET k", 1, "one"),
    ] {
        let output = quorate(&cluster, 1, "", &input.replace(';', "\n"));
        assert!(
            output.code == Some(code) && output.out.trim_end().replace('\n', " ").ends_with(end),
            "{input}: {output:?}"
        );
    }
}

#[test]
fn the_prompt_shows_the_database_and_keeps_it_after_a_reconnect() {
    let mut cluster = start();
    let Some(mut dialog) = Dialog::on_terminal(&quorate_command(&cluster, 1, &[])) else { return };
    dialog.enter("SET k 100");
    dialog.expect("OK");
    dialog.enter("SELECT 40");
    dialog.expect("quorate[?]> ");
    dialog.send("FLUSHDB\r");
    dialog.expect("send SELECT again");
    assert_eq!(quorate(&cluster, 0, "GET k", "").out, "100\n");
    dialog.expect("quorate[?]> ");
    dialog.send("SELECT 4\r");
    dialog.expect("quorate[4]> ");
    dialog.send("INCRBY k 7000\r");
    poll("the write", || (quorate(&cluster, 4, "GET k", "").out == "7000\n").then_some(()));
    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_ready(1);
    dialog.enter("INCR k");
    dialog.expect("7001");
}
