//! Tests Quorate with programs that its users already have: redis-cli, redis-benchmark and nc.
//!
//! If a program is not installed, its test is skipped, or fails if `CI` is set.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use quorate_harness::external_programs::is_installed;
use quorate_harness::{Cluster, RunOutput, run};
use quorate_protocol::command::find;

fn has_redis_cli() -> bool {
    is_installed("redis-cli (package redis-tools)", Command::new("redis-cli").arg("--version"))
}

fn has_nc() -> bool {
    // The tests need the option -N, which OpenBSD's version of nc has. Only this version succeeds
    // with `-h`, so this command shows whether it is installed.
    is_installed("nc (package netcat-openbsd)", Command::new("nc").arg("-h"))
}

fn redis_cli(cluster: &Cluster, node: usize) -> Command {
    let mut command = Command::new("redis-cli");
    command.args(["-p", &cluster.port(node).to_string()]);
    command
}

/// Returns the standard output of a program, which must succeed and print no error message.
fn stdout(output: RunOutput) -> String {
    assert_eq!((output.code, output.err.as_str()), (Some(0), ""), "{}", output.out);
    output.out
}

#[test]
fn redis_cli_works_with_every_node() {
    if !has_redis_cli() {
        return;
    }
    let cluster = Cluster::start(3);
    let one = |node, args: &[&str]| stdout(run(redis_cli(&cluster, node).args(args), ""));
    assert_eq!(one(1, &["PING"]), "PONG\n");
    assert_eq!(one(1, &["SET", "greeting", "hello world"]), "OK\n");
    assert_eq!(one(2, &["GET", "greeting"]), "hello world\n");
    assert_eq!(one(3, &["-3", "GET", "greeting"]), "hello world\n");
    assert_eq!(one(3, &["GET", "nothing"]), "\n");
    assert!(one(2, &["-3", "HELLO", "3"]).contains("proto 3"));
    let piped = stdout(run(
        &mut redis_cli(&cluster, 2),
        "SET counter 10\nINCR counter\nDEL counter nothing\nEXISTS counter\nLOCK mine OWNER me\nUNLOCK mine OWNER me\n",
    ));
    let lines: Vec<&str> = piped.lines().collect();
    assert_eq!((&lines[..4], lines[5]), (&["OK", "11", "1", "0"][..], "1"), "{piped}");
    assert!(lines[4].parse::<u64>().is_ok(), "not a token: {piped}");
    let typed = run(
        redis_cli(&cluster, 1).args(["--no-raw", "-3"]),
        "SET a 1 EX 100\nTTL a\nGET b\nLOCKINFO a\nNONSENSE\n",
    );
    let typed = stdout(typed);
    for words in ["OK\n", "(integer) 100\n", "(nil)\n", "\"name\" => \"a\"", "(error) ERR unknown command"] {
        assert!(typed.contains(words), "{words}: {typed}");
    }
    let id = one(1, &["PUB", "jobs", "hello"]).trim().to_owned();
    // redis-cli disconnects after each command, so the fetched message returns to the queue.
    assert_eq!(one(2, &["FETCH", "jobs"]).lines().collect::<Vec<_>>(), [&id, "1", "hello"]);
    let fetched =
        stdout(run(&mut redis_cli(&cluster, 3), &format!("FETCH jobs BLOCK 5000\nACK jobs {id}\n")));
    assert_eq!(fetched.lines().collect::<Vec<_>>(), [&id, "2", "hello", "1"]);
    assert!(one(1, &["COMMAND", "COUNT"]).trim().parse::<usize>().is_ok());
    assert!(one(1, &["COMMAND", "DOCS", "lock"]).contains("fencing token"));
    assert!(one(1, &["INFO"]).contains("redis_version:"));
    assert_eq!(one(1, &["CONFIG", "GET", "save"]), "save\n\n");
}

#[test]
fn nc_works_with_every_node() {
    if !has_nc() {
        return;
    }
    let cluster = Cluster::start(3);
    let nc = |node: usize, input: &str| {
        stdout(run(Command::new("nc").args(["-N", "127.0.0.1", &cluster.port(node).to_string()]), input))
            .replace("\r\n", "\n")
    };
    let text =
        nc(1, "PING\nSET greeting \"hello world\"\nGET greeting\nGET nothing\nINCR n\nLOCK db\nLOCK db\n");
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[..5], ["+PONG", "+OK", "hello world", "(nil)", "1"]);
    assert!(
        lines[6]
            .starts_with(&format!("-ERR this connection already holds the lock with token {};", lines[5]))
    );
    let next = nc(2, "LOCK db\r\nquit\r\n");
    assert!(
        next.lines().next().and_then(|token| token.parse::<u64>().ok()) > lines[5].parse().ok(),
        "{next}"
    );
    let id = nc(2, "PUB jobs hello\n").trim().to_owned();
    let fetched = nc(3, &format!("FETCH jobs\nACK jobs {id}\nFETCH jobs\n"));
    assert!(
        fetched.contains(&id) && fetched.contains("hello") && fetched.ends_with("1\n(nil)\n"),
        "{fetched}"
    );
    let wrong = nc(1, "SET\nNONSENSE 1\nSET a\tb\nGET a\n");
    let lines: Vec<&str> = wrong.lines().collect();
    assert!(lines[0].starts_with("-ERR wrong number of arguments for 'set' command; usage: SET key value"));
    assert!(lines[1].starts_with("-ERR unknown command 'NONSENSE', with args beginning with: '1'"));
    assert_eq!(lines[2..], ["+OK", "b"]);
    assert!(nc(1, "HELP\n").contains("LOCK db"));
    let browser = nc(1, "POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET stolen 1\r\n");
    assert!(!browser.contains("+OK"), "a web page must not be able to send commands: {browser}");
    assert_eq!(nc(1, "GET stolen\n"), "(nil)\n");
}

#[test]
fn redis_benchmark_runs_without_errors() {
    if !has_redis_cli() {
        return;
    }
    let cluster = Cluster::start(3);
    for pipeline in ["1", "16"] {
        let mut command = Command::new("redis-benchmark");
        command.args(["-p", &cluster.port(2).to_string(), "-t", "set,get,incr", "-n", "2000", "-q"]);
        let out = stdout(run(command.args(["-P", pipeline]), ""));
        for test in ["SET: ", "GET: ", "INCR: "] {
            let done = |line: &str| line.contains(test) && line.contains("requests per second");
            assert!(out.split(['\r', '\n']).any(done), "{test}: {out}");
        }
        assert!(!out.to_lowercase().contains("warning") && !out.to_lowercase().contains("error"), "{out}");
    }
    assert_eq!(cluster.client(1).ask("GET counter:__rand_int__"), "4000");
}

/// Runs the commands in the README. The replies must equal those in the README, except for numbers
/// that differ in each run.
#[test]
fn the_session_in_the_readme_is_correct() {
    if !has_redis_cli() {
        return;
    }
    let readme = include_str!("../../README.md");
    let block = |start: &str| -> Vec<&str> {
        let lines = readme.lines().skip_while(|line| !line.contains(start)).skip(1);
        lines.take_while(|line| *line != "```").collect()
    };
    let cluster = Cluster::start(3);
    let socket = TcpStream::connect(("127.0.0.1", cluster.port(1))).expect("the node listens");
    socket.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout can be set");
    let mut replies = BufReader::new(socket.try_clone().expect("the socket can be cloned")).lines();
    let lines = block("$ nc 127.0.0.1 7411");
    assert!(lines.len() >= 8, "{lines:?}");
    let is_command = |line: &str| line.split(' ').next().and_then(|verb| find(verb.as_bytes())).is_some();
    // The README contains the ID of a message. The ID is different in each run, so the test
    // replaces it in later commands.
    let published = lines.iter().position(|line| line.starts_with("PUB ")).expect("the session publishes");
    let (readme_id, mut id) = (lines[published + 1], String::new());
    for line in lines {
        if is_command(line) {
            (&socket).write_all(format!("{line}\n").as_bytes()).expect("the server reads its input");
        } else {
            let reply = replies.next().expect("a line").expect("a reply");
            assert_eq!(mask(line), mask(&reply));
            if line == readme_id {
                reply.trim_end().clone_into(&mut id);
            }
        }
    }
    let mut typed = String::new();
    let mut shown = String::new();
    for line in block("$ redis-cli -p 7421") {
        match line.split_once("7421> ") {
            Some((_, command)) => typed.extend([command, "\n"]),
            None => shown.extend([line, "\n"]),
        }
    }
    let output = stdout(run(redis_cli(&cluster, 2).arg("--no-raw"), &typed.replace(readme_id, &id)));
    assert_eq!(shown.replace(readme_id, &id), output);
    (&socket).write_all(b"QUIT\n").expect("the server reads its input");
    let rest: Vec<String> = replies.map(|line| line.expect("a reply")).collect();
    assert_eq!(rest.iter().map(|line| line.trim_end()).collect::<Vec<_>>(), ["+OK"]);
}

/// Removes numbers that differ in each run from a line: IDs, times, and names of connections.
fn mask(line: &str) -> String {
    let line = line.trim_end_matches('\r');
    let digits = line.trim_start_matches(|letter: char| !letter.is_ascii_digit());
    match line.split_once("conn:") {
        Some((before, _)) => format!("{before}conn:"),
        None if digits.len() > 4 || line.contains("held: ") || line.contains("client: ") => {
            line[..line.len() - digits.len()].to_owned()
        }
        None => line.to_owned(),
    }
}
