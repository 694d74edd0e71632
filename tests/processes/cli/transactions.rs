//! Transactions and scripts in `quorate`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use quorate_harness::added_users::{AddedUser, quorate_as_root};
use quorate_harness::{Cluster, RunOutput, cli, quorate, quorate_command, run};

use super::dialog::Dialog;

fn piped(cluster: &Cluster, input: &str) -> RunOutput {
    run(&mut quorate_command(cluster, 1, &[]), input)
}

#[test]
fn a_transaction_takes_effect_as_a_whole_or_not_at_all() {
    let cluster = Cluster::start(1);
    let mut other = cluster.client(1);
    let fenced = "MULTI\nFENCE stock 1\nINCR apples\nEXEC\n";
    let too_long = format!("MULTI\n{}EXEC\n", "INCR apples\n".repeat(4097));
    for (input, code, why) in [
        (fenced, 1, "EXECABORT"),
        ("MULTI\nINCR apples\nNOSUCH\nEXEC\n", 1, "EXECABORT"),
        ("MULTI\nINCR apples\nGET\nINCR apples\nEXEC\n", 1, "EXECABORT"),
        ("MULTI\nINCR apples\nSET k 'open\nEXEC\n", 2, "EXECABORT"),
        ("MULTI\nLOCK a WAIT 5ms\nINCR apples\nEXEC\n", 1, "not allowed between MULTI and EXEC"),
        ("MULTI\nRESET\nINCR apples\nEXEC\n", 1, "EXECABORT"),
        ("MULTI\nINCR apples\nMULTI\nEXEC\n", 1, "nested"),
        ("MULTI # begin\nINCR apples\nEXEC\n", 1, "failed to start"),
        ("multi;\nINCR apples\nEXEC\n", 1, "failed to start"),
        ("MULLTI\nINCR apples\nEXEC\n", 1, "failed to start"),
        ("WATCH\nMULTI\nINCR apples\nEXEC\n", 1, "EXECABORT"),
        ("MULTI\nINCR apples\n", 2, "ends before EXEC"),
        ("MULTI\nINCR apples\nDISCARD\nEXEC\n", 1, "EXEC without MULTI"),
        (&too_long, 1, "TOOBIG"),
    ] {
        let output = piped(&cluster, input);
        assert!(output.code == Some(code) && output.err.contains(why), "{why}: {:?}", output.err);
        assert_eq!(other.ask("GET apples"), "(nil)", "{why}");
    }
    assert_eq!(other.ask("LOCK stock OWNER me"), "1");
    assert_eq!(piped(&cluster, fenced).out, "OK\nQUEUED\nQUEUED\n1) 1\r\n2) 1\n");

    // The locks of the connection can be used, and PING keeps its place among the replies.
    let input = "LOCK mine\nMULTI\nUNLOCK mine\nPING\nINCR apples\nEXEC\nMULTI\nEXEC\n";
    let output = run(&mut quorate_command(&cluster, 1, &["-o", "json"]), input);
    assert!(output.code == Some(0) && output.out.ends_with("[1,\"PONG\",2]\n\"OK\"\n[]\n"), "{output:?}");
    let output = piped(&cluster, "MULTI\nSET text a\nINCR text\nEXEC\n");
    assert!(output.code == Some(1) && output.err.contains("the others took effect"), "{output:?}");
    assert_eq!(quorate(&cluster, 1, &["MULTI"]).code, Some(2));
}

#[test]
fn a_watch_and_a_transaction_survive_the_loss_of_their_node() {
    let mut cluster = Cluster::start(3);
    let mut command = Command::new(cli());
    command.args(["--server", &format!(" {}, {} ,", cluster.address(3), cluster.address(1))]);
    let (mut dialog, mut other) = (Dialog::piped(command), cluster.client(1));
    dialog.send("WATCH n\nMULTI\nSET n mine\n");
    dialog.expect("QUEUED\n");
    assert_eq!(other.ask("SET n 5"), "+OK");
    dialog.send("EXEC\nLOCK mine\nWATCH n\nMULTI\nINCR n\n");
    assert!(dialog.expect("QUEUED\n").starts_with("(nil)\n"));
    cluster.kill(3);
    dialog.send("INCR n\nEXEC\nEVAL \"return redis.call('incr', KEYS[1])\" 1 n\n");
    dialog.expect("1) 6\r\n2) 7\n");
    dialog.expect("8\n");
    assert_eq!(dialog.end_input(), Some(73), "the first transaction did nothing");
    assert!(dialog.output().contains("locks without OWNER and fetched messages were released"));
}

#[test]
fn scripts_run_with_the_login_of_the_program() {
    let cluster = Cluster::start_secured(1);
    let input = "SCRIPT LOAD 'return 1'\nEVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0\n\
                 EVAL 'return {ARGV[1], {false, {ok = \"FINE\"}}}' 0 \"\\xff\"\n";
    let output = run(&mut quorate_as_root(&cluster, "-o json"), input);
    assert!(output.out.ends_with("db\"\n1\n[{\"hex\":\"ff\"},[null,\"FINE\"]]\n"), "{output:?}");

    let app = AddedUser::add(&cluster, "app --prefix app:");
    let eval = |script: &str, key| run(app.quorate("EVAL").args([script, "1", key]), "");
    let incr = "return redis.call('incr', KEYS[1])";
    assert_eq!(eval(incr, "app:n").out, "1\n");
    for (output, why) in [
        (eval(incr, "n"), "quorate: NOPERM"),
        (eval("return {err = 'MINE text'}", "app:n"), "quorate: MINE text"),
    ] {
        assert!(output.code == Some(1) && output.err.starts_with(why), "{output:?}");
    }
    let output = run(&mut app.quorate(""), "WATCH foreign\nMULTI\nINCR app:n\nEXEC\nGET app:n\n");
    assert!(output.err.contains("EXECABORT") && output.out.ends_with("QUEUED\n1\n"), "{output:?}");
}

#[test]
fn a_script_after_a_restart_gets_a_new_connection() {
    let mut cluster = Cluster::start(1);
    let mut dialog = Dialog::piped(quorate_command(&cluster, 1, &[]));
    dialog.send("EVAL 'return 41' 0\n");
    dialog.expect("41\n");
    cluster.kill(1);
    cluster.spawn(1);
    dialog.send("EVAL 'return 42' 0\n");
    assert_eq!(dialog.expect("42\n"), "42\n", "a connection that was idle is no reason for doubt");
}

#[test]
fn a_script_without_a_reply_is_in_doubt_and_not_sent_again() {
    let cluster = Cluster::start(1);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let mut command = Command::new(cli());
    command.args(["--server", &listener.local_addr().expect("an address").to_string()]);
    command.args(["EVAL", "return redis.call('incr', 'n')", "0"]);
    let mut dialog = Dialog::piped(command);
    // The first connection reaches the node. The second one ends behind the script.
    let (first, node) =
        (listener.accept().expect("a client").0, TcpStream::connect(cluster.address(1)).expect("a node"));
    for ends in [[&first, &node], [&node, &first]] {
        let [mut from, mut to] = ends.map(|end| end.try_clone().expect("a descriptor"));
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
    }
    let mut second = listener.accept().expect("a client").0;
    second.write_all(b"+PONG\r\n").expect("the client reads");
    assert!(BufReader::new(&second).lines().any(|line| line.is_ok_and(|line| line == "EVAL")));
    drop(second);
    assert_eq!(dialog.exit_code(), Some(3));
    dialog.expect("INDOUBT");
}

#[test]
fn a_strict_transaction_does_nothing_if_a_command_fails() {
    let mut cluster = Cluster::plan(1);
    cluster.shards = 4;
    cluster.spawn_all();
    assert_eq!(cluster.client(1).ask("SET {a}text x"), "+OK");
    for (start, why) in [
        ("MULTI\nSTRICT\nPING", "nothing was done: command 4 (INCR"),
        ("MULTI STRICT", "send STRICT as a command after MULTI"),
        ("STRICT\nMULTI", "nothing was sent"),
    ] {
        let output = piped(&cluster, &[start, "INCR {a}n\nINCR {a}text\nEXEC\nGET {a}n\n"].join("\n"));
        assert!(
            output.code == Some(1) && output.err.contains(why) && output.out.ends_with("(nil)\n"),
            "{output:?}"
        );
    }
    assert_eq!(
        piped(&cluster, "MULTI\nSTRICT\nINCR {a}n\nEXEC\n").out,
        "OK\nQUEUED\nQUEUED\n1) OK\r\n2) 1\n"
    );
    assert_eq!(quorate(&cluster, 1, &["STRICT"]).code, Some(2));
}

#[test]
fn at_the_previous_level_a_failed_command_keeps_its_job_too() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--max-feature-level", "8"];
    cluster.spawn_all();
    let mut client = cluster.client(1);
    client.ask("SET text a");
    let id = client.ask("PUB jobs m");
    client.ask_all("FETCH jobs LEASE 3600000");
    let output = piped(&cluster, &format!("MULTI\nINCR text\nACK jobs {id}\nEXEC\n"));
    assert!(output.code == Some(1) && output.err.contains("nothing was done"), "{output:?}");
    assert_eq!(client.ask(&format!("ACK jobs {id}")), "1");
}
