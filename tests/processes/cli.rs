//! Runs the command line client `quorate` as users and scripts do, against real clusters.

mod databases;
mod dialog;
mod exit_codes;
mod finished_jobs;
mod follow_and_elect;
mod history;
mod import;
mod input;
mod job_scopes;
mod jobs;
mod link;
mod lock_descendants;
mod lost_shard;
mod node_limits;
mod problem_causes;
mod problems;
mod readiness;
mod show;
mod shown_text;
mod spread;
mod terminal;
mod transactions;

use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use quorate_harness::{Cluster, RunOutput, cli, free_ports, poll, quorate_command, run};
use rustix::process::{Pid, Signal, kill_process};

fn run_cli(cluster: &Cluster, words: &[&str]) -> RunOutput {
    run(&mut quorate_command(cluster, 1, words), "")
}

/// Runs a command, which must succeed, and returns its standard output.
#[track_caller]
fn stdout(cluster: &Cluster, words: &[&str]) -> String {
    let output = run_cli(cluster, words);
    assert_eq!(output.code, Some(0), "{words:?}: {output:?}");
    output.out
}

#[track_caller]
fn fails(cluster: &Cluster, words: &[&str], code: i32, why: &str) {
    let output = run_cli(cluster, words);
    assert_eq!(output.code, Some(code), "{words:?}: {output:?}");
    assert!(output.err.contains(why), "{words:?}: {output:?}");
    assert_eq!(output.out, "", "{words:?}");
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("a child process");
}

/// A program that runs in the background, and the lines that it prints.
struct Running {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Running {
    fn start(mut command: Command) -> Self {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program starts");
        let lines = BufReader::new(child.stdout.take().expect("the output is piped")).lines();
        Self { child, lines }
    }

    /// Reads the output of the program up to the next line that begins with `start`.
    fn read_until(&mut self, start: &str) -> String {
        loop {
            let line =
                self.lines.next().expect("the program writes another line").expect("the text is UTF-8");
            if line.starts_with(start) {
                return line;
            }
        }
    }

    /// Waits for the end of the program. Returns its exit code and its standard error.
    fn end(self) -> (Option<i32>, String) {
        let output = self.child.wait_with_output().expect("a child process");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

#[test]
fn any_command_can_be_sent_and_its_result_sets_the_exit_code() {
    let cluster = Cluster::start(1);
    assert_eq!(stdout(&cluster, &["SET", "k", "a b"]), "OK\n");
    assert_eq!(stdout(&cluster, &["get", "k"]), "a b\n");
    assert_eq!(stdout(&cluster, &["get", "nothing"]), "(nil)\n");
    assert_eq!(stdout(&cluster, &["--", "get", "k"]), "a b\n");
    assert_eq!(stdout(&cluster, &["-o", "json", "get", "nothing"]), "null\n");
    assert_eq!(stdout(&cluster, &["-o", "json", "get", "k"]), "\"a b\"\n");
    assert!(
        stdout(&cluster, &["--", "status"]).contains("session: open"),
        "STATUS of the node, not the table of the cluster"
    );
    assert!(stdout(&cluster, &["help", "lock"]).contains("LOCK name"));
    let token: u64 =
        stdout(&cluster, &["lock", "db", "OWNER", "me"]).trim().parse().expect("a fencing token");
    assert_eq!(stdout(&cluster, &["unlock", "db", "OWNER", "me", "TOKEN", &token.to_string()]), "1\n");

    fails(&cluster, &["INCR", "k"], 1, "quorate: ERR value is not an integer");
    fails(&cluster, &["GET"], 1, "usage: GET key");
    fails(&cluster, &["NOSUCH", "x"], 1, "unknown command 'NOSUCH'");
    fails(&cluster, &["--output", "json", "GET"], 1, r#"{"error":{"code":"ERR""#);
    fails(&cluster, &["LOCK", "db"], 2, "quorate lock NAME -- PROGRAM");
    fails(&cluster, &["lock", "db", "--ttl", "500ms"], 2, "give the program to run");
    fails(&cluster, &["--nosuch"], 2, "--nosuch");
    let [port] = free_ports();
    let unused = format!("127.0.0.1:{port}");
    for words in [["PING", "hello"], ["GET", "k"]] {
        let output = run(Command::new(cli()).args(["--server", &unused]).args(words), "");
        assert_eq!(output.code, Some(69), "{output:?}");
        assert!(output.err.contains(&unused) && output.err.contains("--server"), "{output:?}");
    }
    let both = format!("{unused},{}", cluster.address(1));
    let output = run(Command::new(cli()).env("QUORATE_SERVER", both).args(["GET", "k"]), "");
    assert_eq!(
        (output.code, output.out.as_str()),
        (Some(0), "a b\n"),
        "the first node that replies is used: {}",
        output.err
    );
}

#[test]
fn a_cluster_that_is_named_behind_the_command_stops_it() {
    let cluster = Cluster::start(1);
    let own = cluster.address(1).to_string();
    stdout(&cluster, &["SET", "victim", "1"]);
    for flag in [
        "--server $",
        "--server=$",
        "--server name",
        "-s $",
        "-s$",
        "-s localhost",
        "-s name",
        "-s redis://$",
        "--url $",
        "--servers $",
        "-u redis://$",
        "-h localhost",
        "--server",
        "--url quorate://$",
    ] {
        let line = format!("DEL victim {}", flag.replace('$', &own));
        fails(&cluster, &line.split(' ').collect::<Vec<_>>(), 2, "put -- before the command");
    }
    assert_eq!(stdout(&cluster, &["GET", "victim"]), "1\n");
    stdout(&cluster, &["MSET", "-s", "word", "--url", "https://example.com", "last", "--server"]);
    stdout(&cluster, &["SET", "note", "-see you at 10:30"]);
    assert_eq!(stdout(&cluster, &["EXISTS", "last", "--url", "-s"]), "3\n");
    assert_eq!(stdout(&cluster, &["--", "DEL", "victim", "-s", &own]), "2\n");
}

#[test]
fn ready_succeeds_while_all_named_nodes_serve_clients() {
    let mut cluster = Cluster::start(3);
    let all = (1..=3).map(|id| cluster.address(id).to_string()).collect::<Vec<_>>().join(",");
    let ready = |servers: &str| run(Command::new(cli()).args(["--server", servers, "ready"]), "");
    let output = ready(&all);
    assert_eq!((output.code, output.out.as_str()), (Some(0), ""), "{output:?}");
    cluster.kill(2);
    cluster.kill(3);
    assert_eq!(ready(&all).code, Some(69), "two nodes do not reply");
    let alone = cluster.address(1).to_string();
    let output = poll("the session ends without a majority", || {
        let output = ready(&alone);
        (output.code != Some(0)).then_some(output)
    });
    assert_eq!(output.code, Some(69), "{output:?}");
    assert!(output.err.contains("not connected to a majority"), "{output:?}");
}

#[test]
fn lines_from_a_pipe_share_one_connection() {
    let cluster = Cluster::start(1);
    let script = "SET k 'x y'\nINCR k\nLOCK mine\n\nUNLOCK mine\nPUB t m\nFETCH t\nGET k\n";
    let output = run(&mut quorate_command(&cluster, 1, &[]), script);
    assert_eq!(output.code, Some(1), "one command fails: {output:?}");
    assert!(output.err.contains("not an integer"), "{output:?}");
    let lines: Vec<&str> = output.out.lines().collect();
    assert_eq!((lines[0], lines[lines.len() - 1]), ("OK", "x y"), "{output:?}");
    assert_eq!(lines[2], "1", "the connection that holds the lock releases it: {output:?}");
    assert!(lines[4].ends_with(" 1 m"), "{output:?}");
    let mut subscriber = Running::start(quorate_command(&cluster, 1, &["sub", "t"]));
    stdout(&cluster, &["pub", "t", "later"]);
    assert!(subscriber.read_until("message t").ends_with(" 2 m"));
    assert!(subscriber.read_until("message t").ends_with(" 1 later"));
    signal(&subscriber.child, Signal::INT);
    assert_eq!(subscriber.end().0, Some(130));
}

#[test]
fn live_messages_are_printed_until_ctrl_c() {
    let cluster = Cluster::start(1);
    let subscribers =
        [(["SUBSCRIBE", "news"], "message news a b"), (["PSUBSCRIBE", "new*"], "pmessage new* news a b")];
    for (words, line) in subscribers {
        let mut subscriber = Running::start(quorate_command(&cluster, 1, &words));
        poll("a subscriber", || (stdout(&cluster, &["PUBLISH", "news", "a b"]) == "1\n").then_some(()));
        assert_eq!(subscriber.read_until(""), line);
        signal(&subscriber.child, Signal::INT);
        assert_eq!(subscriber.end().0, Some(130));
    }
    fails(&cluster, &["SSUBSCRIBE", "news"], 2, "use SUBSCRIBE");
}

#[test]
fn status_shows_the_cluster_even_without_a_majority() {
    let mut cluster = Cluster::start_sharded(3);
    let table = poll("a healthy table", || {
        let table = stdout(&cluster, &["status"]);
        (table.lines().filter(|line| line.ends_with(" ok")).count() == 3 + 16).then_some(table)
    });
    for id in 1..=3 {
        let address = cluster.address(id).to_string();
        assert!(
            table.lines().any(|line| line.starts_with(&id.to_string()) && line.contains(&address)),
            "{table}"
        );
    }
    let members = stdout(&cluster, &["members"]);
    assert!(members.lines().skip(1).all(|line| line.contains(" active ")), "{members}");
    let json: serde_json::Value =
        serde_json::from_str(&stdout(&cluster, &["-o", "json", "status"])).expect("JSON");
    assert_eq!(json["nodes"].as_array().map(Vec::len), Some(3), "{json}");
    assert_eq!(json["shards"][5]["replicas"].as_array().map(Vec::len), Some(3), "{json}");
    cluster.kill(2);
    let table = stdout(&cluster, &["status"]);
    assert!(table.lines().any(|line| line.starts_with('2') && line.ends_with("no answer")), "{table}");
    assert!(table.contains("no answer from 2"), "{table}");
    cluster.kill(3);
    poll("a cluster without a leader", || {
        let table = stdout(&cluster, &["status"]);
        table.lines().any(|line| line.starts_with("0 ") && line.ends_with("no leader")).then_some(())
    });
}

#[test]
fn a_program_runs_while_its_lock_is_held() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let output = run_cli(&cluster, &["lock", "db", "--", "sh", "-c", "echo $QUORATE_TOKEN; cat >&2; exit 7"]);
    assert_eq!(output.code, Some(7), "the exit code of the program: {output:?}");
    let token: u64 = output.out.trim().parse().expect("a fencing token");
    assert!(token > 0);
    assert!(client.ask_all("LOCKINFO db").contains("holding: 0"), "the lock is released");
    let code = |script: &str| run_cli(&cluster, &["lock", "db", "--", "sh", "-c", script]).code;
    assert_eq!(code("kill -9 $$"), Some(128 + 9));
    fails(&cluster, &["lock", "db", "--", "no-such-program"], 127, "the lock is released");

    // `quorate` renews the lock while the program runs. So the program can run longer than the
    // lease, and no other owner gets the lock meanwhile.
    let script = "echo up; read line < \"$0\"";
    let fifo = cluster.data_dir(1).with_extension("fifo");
    let output = run(Command::new("mkfifo").arg(&fifo), "");
    assert_eq!(output.code, Some(0), "{output:?}");
    let fifo = fifo.to_str().expect("the path is UTF-8").to_owned();
    let words = ["lock", "db", "--owner", "job", "--ttl", "2s", "--", "sh", "-c", script, &fifo];
    let mut holder = Running::start(quorate_command(&cluster, 1, &words));
    holder.read_until("up");
    for _ in 0..4 {
        let output = run_cli(&cluster, &["lock", "db", "--wait", "1s", "--", "true"]);
        assert_eq!(output.code, Some(73), "{output:?}");
        assert!(output.err.contains("held by another owner"), "{output:?}");
    }
    std::fs::write(&fifo, "go\n").expect("the program reads it");
    assert_eq!(holder.end(), (Some(0), String::new()));
    assert_eq!(code("true"), Some(0), "the next owner gets the lock");
}

#[test]
fn a_program_ends_when_its_lock_is_lost() {
    let mut cluster = Cluster::start(1);
    let script = "trap 'echo ended; exit 3' TERM; echo up; while :; do sleep 0.05; done";
    let words = ["lock", "db", "--owner", "job", "--ttl", "6s", "--", "sh", "-c", script];
    let mut holder = Running::start(quorate_command(&cluster, 1, &words));
    holder.read_until("up");
    assert_eq!(stdout(&cluster, &["UNLOCK", "db", "OWNER", "job"]), "1\n");
    holder.read_until("ended");
    let (code, error) = holder.end();
    assert_eq!(code, Some(75), "{error}");
    assert!(error.contains("lock db was lost"), "{error}");

    // If an operator takes the lock away with LOCKFORCE, the program ends at once, long before the
    // next renewal.
    let long = ["lock", "db", "--ttl", "3600000", "--", "sh", "-c", script];
    let mut holder = Running::start(quorate_command(&cluster, 1, &long));
    holder.read_until("up");
    assert_eq!(stdout(&cluster, &["LOCKFORCE", "db"]), "1\n");
    holder.read_until("ended");
    assert_eq!(holder.end().0, Some(75));

    // The loss also counts if the program ends before the next renewal.
    let brief = ["lock", "db", "--owner", "job", "--ttl", "3600000", "--", "sh", "-c", script];
    let mut holder = Running::start(quorate_command(&cluster, 1, &brief));
    holder.read_until("up");
    assert_eq!(stdout(&cluster, &["UNLOCK", "db", "OWNER", "job"]), "1\n");
    signal(&holder.child, Signal::TERM);
    holder.read_until("ended");
    let (code, error) = holder.end();
    assert!(code == Some(75) && error.contains("before the program exited (exit status: 3)"), "{error}");

    // `quorate` passes a signal on to the program, and returns the exit code of the program.
    let mut holder = Running::start(quorate_command(&cluster, 1, &words));
    holder.read_until("up");
    signal(&holder.child, Signal::TERM);
    holder.read_until("ended");
    assert_eq!(holder.end(), (Some(3), String::new()));

    // When no node is reachable, `quorate` cannot know whether it still holds the lock, so it must
    // end the program.
    let mut holder = Running::start(quorate_command(&cluster, 1, &words));
    holder.read_until("up");
    cluster.kill(1);
    holder.read_until("ended");
    let (code, error) = holder.end();
    assert_eq!(code, Some(75), "{error}");
    assert!(error.contains("no node replied in time to renew its lease"), "{error}");
}

#[test]
fn nodes_can_be_added_drained_and_removed() {
    let mut cluster = Cluster::start(3);
    let id = cluster.plan_node();
    let (name, peer) = (id.to_string(), format!("127.0.0.1:{}", cluster.peer_port(id)));
    let row = |cluster: &Cluster| {
        let table = stdout(cluster, &["members"]);
        table.lines().find(|line| line.starts_with(&format!("{id} "))).map(str::to_owned)
    };
    for verb in ["drain", "remove", "cancel"] {
        fails(&cluster, &["member", verb, &name], 1, "ERR node 4 is not a member of this cluster");
    }
    fails(&cluster, &["member", "add", "0", &peer], 1, "from 1 to 4294967295");
    fails(&cluster, &["member", "add", &name, "http://nowhere:1"], 2, "write HOST:PORT");

    // `member add --wait` waits until the new node runs. If the user interrupts it before that, the
    // node is still added.
    let mut adding = Running::start(quorate_command(&cluster, 1, &["member", "add", &name, &peer, "--wait"]));
    assert!(adding.read_until("node 4").contains("start it with --join"));
    signal(&adding.child, Signal::INT);
    let (code, error) = adding.end();
    assert_eq!(code, Some(130), "{error}");
    assert!(error.contains("the change continues"), "{error}");
    assert!(row(&cluster).is_some_and(|row| row.contains(" active ")));
    fails(&cluster, &["member", "add", &name, "127.0.0.1:1"], 1, "is a member already, at");

    cluster.spawn(id);
    let shown = stdout(&cluster, &["member", "add", &name, &peer, "--wait"]);
    assert!(shown.contains("shards moved") && shown.ends_with("node 4 has all its replicas\n"), "{shown}");
    let share: u64 = row(&cluster)
        .expect("node 4 is a member")
        .split_whitespace()
        .nth(4)
        .expect("the number of shards")
        .parse()
        .expect("a number");
    assert!(share > 0 && shown.contains(&format!("{share} of {share} shards moved")), "{share}: {shown}");
    cluster.wait_ready(id);

    let shown = stdout(&cluster, &["member", "drain", &name, "--wait"]);
    assert!(shown.ends_with("node 4 is drained: it holds no shard\n"), "{shown}");
    let drained = row(&cluster).expect("node 4 is still a member");
    assert!(drained.contains(" draining ") && drained.split_whitespace().nth(4) == Some("0"), "{drained}");
    assert_eq!(stdout(&cluster, &["member", "cancel", &name]), "OK\n");
    let shown = stdout(&cluster, &["-o", "json", "member", "cancel", &name, "--wait"]);
    let last: serde_json::Value = serde_json::from_str(shown.lines().last().expect("a line")).expect("JSON");
    assert_eq!((last["moved"].as_u64(), last["done"].as_bool()), (Some(share), Some(true)), "{shown}");

    // This command is sent to the node that it removes.
    let output = run(&mut quorate_command(&cluster, id, &["member", "remove", &name, "--wait"]), "");
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.out.ends_with("node 4 is removed; its process can be stopped\n"), "{output:?}");
    assert_eq!(row(&cluster), None);
    fails(&cluster, &["member", "drain", &name], 1, "MEMBER ADD 4 host:peerport");

    // A node that has failed for ever can also be removed.
    cluster.kill(3);
    let shown = stdout(&cluster, &["member", "remove", "3", "--wait"]);
    assert!(shown.ends_with("node 3 is removed; its process can be stopped\n"), "{shown}");
    assert_eq!(stdout(&cluster, &["members"]).lines().count(), 1 + 2);
    // Node 3 has not received the new list of members. So `quorate` believes another node.
    cluster.spawn(3);
    poll("node 3 listens", || TcpStream::connect(cluster.address(3)).ok());
    let servers = format!("{},{}", cluster.address(3), cluster.address(1));
    let output = run(Command::new(cli()).args(["--server", &servers, "status"]), "");
    assert!(output.code == Some(0) && !output.out.lines().any(|row| row.starts_with("3 ")), "{output:?}");
    fails(&cluster, &["member", "--wait", "remove", "2"], 2, "--wait");
    stdout(&cluster, &["member", "remove", "2", "--wait"]);
    fails(&cluster, &["member", "remove", "1"], 1, "node 1 is the last active node");
    assert_eq!(stdout(&cluster, &["SET", "k", "v"]), "OK\n");
}
