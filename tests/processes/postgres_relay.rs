//! Tests docs/coding/postgres-relay.md: exactly its SQL and its Python program, with a
//! real PostgreSQL.
//!
//! The worst moments for a failure are just before Quorate stores messages, and just before the
//! relay knows it. So a proxy between the two holds back messages and replies, and the test injects
//! the faults then.

use std::fs::Permissions;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use quorate_harness::documented_examples::code_block;
use quorate_harness::external_programs::is_installed;
use quorate_harness::{Cluster, Scratch, poll, run};
use rustix::process::{Pid, Signal, geteuid, kill_process};

/// The moment of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The relay has sent messages, but they have not reached Quorate.
    Requests,
    /// Quorate has stored messages, but the relay has not received the replies.
    Replies,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    LostConnection,
    KilledRelay,
    LostDatabaseConnections,
    CrashedDatabase,
}

const FAULTS: [Fault; 4] =
    [Fault::LostConnection, Fault::KilledRelay, Fault::LostDatabaseConnections, Fault::CrashedDatabase];

/// Checks that each paid order has exactly one message, and that no other order has one.
fn check_messages(cluster: &Cluster, database: &Database) {
    let paid =
        database.query("SELECT 'order ' || id || ' is paid' FROM orders WHERE state = 'paid' ORDER BY 1");
    let messages = cluster.client(1).ask_all("FETCH emails COUNT 1000");
    let mut messages: Vec<&str> =
        messages.lines().filter_map(|line| line.find("order").map(|start| &line[start..])).collect();
    messages.sort_unstable();
    assert_eq!(messages, paid.lines().collect::<Vec<_>>());
    assert!(messages.len() > 2 * FAULTS.len(), "{messages:?}");
}

fn start_relay(program: &str, database: &Database) -> Process {
    let mut python = ends_with_test("KILL");
    python.args(["python3", "-c", program]).env("DATABASE", database.address()).stdout(Stdio::null());
    Process { child: python.spawn().expect("Python starts"), stop_signal: Signal::KILL }
}

/// Bytes that the proxy has not forwarded yet. If the value is dropped, they are lost, and the
/// connection is closed.
struct Held {
    stage: Stage,
    decision: Sender<()>,
}

impl Held {
    fn forward(self) {
        self.decision.send(()).expect("the proxy waits");
    }
}

fn wait_for(stage: Stage, held: &Receiver<Held>) -> Held {
    loop {
        let held = held.recv_timeout(Duration::from_secs(60)).expect("the relay publishes");
        if held.stage == stage {
            return held;
        }
        held.forward();
    }
}

/// Starts a proxy between the relay and a node. Returns its port, and what it holds back: messages,
/// and the replies to them.
fn start_proxy(node: SocketAddr) -> (u16, Receiver<Held>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("the port is known").port();
    let (report, held) = mpsc::channel();
    std::thread::spawn(move || {
        for relay in listener.incoming() {
            let relay = relay.expect("a connection");
            let node = TcpStream::connect(node).expect("the node listens");
            let copy = |stream: &TcpStream| stream.try_clone().expect("a socket can be cloned");
            let (from_relay, to_node, report_requests) = (copy(&relay), copy(&node), report.clone());
            let report_replies = report.clone();
            std::thread::spawn(move || forward(Stage::Requests, from_relay, to_node, &report_requests));
            std::thread::spawn(move || forward(Stage::Replies, node, relay, &report_replies));
        }
    });
    (port, held)
}

fn forward(stage: Stage, mut from: TcpStream, mut to: TcpStream, report: &Sender<Held>) {
    let mut buffer = [0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let bytes = &buffer[..length];
        let is_held = match stage {
            Stage::Requests => bytes.windows(3).any(|word| word == b"PUB"),
            // Of the relay's commands, only PUB returns an integer.
            Stage::Replies => bytes[0] == b':',
        };
        if is_held {
            let (decision, forward) = mpsc::channel();
            if report.send(Held { stage, decision }).is_ok() && forward.recv().is_err() {
                break;
            }
        }
        if to.write_all(bytes).is_err() {
            break;
        }
    }
    for stream in [from, to] {
        let _ = stream.shutdown(Shutdown::Both);
    }
}

/// A process that is stopped when the value is dropped.
struct Process {
    child: Child,
    stop_signal: Signal,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.child), self.stop_signal);
        let _ = self.child.wait();
    }
}

/// Returns a command that runs the program in its arguments. If the test is killed, the program
/// receives the signal.
fn ends_with_test(signal: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", signal]);
    command
}

/// A PostgreSQL server with its own data directory. It listens on a Unix socket only.
struct Database {
    directory: Scratch,
    server: Option<Process>,
}

impl Database {
    fn start() -> Self {
        let mut this = Self { directory: Scratch::new(), server: None };
        let everyone = Permissions::from_mode(0o777);
        std::fs::set_permissions(this.directory.path(), everyone).expect("the directory is ours");
        let mut initdb = this.server_program("initdb");
        initdb.args(["--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]);
        let created = run(&mut initdb, "");
        assert_eq!(created.code, Some(0), "{created:?}");
        this.start_server();
        this
    }

    /// Returns a command that runs a program of PostgreSQL on the data directory. The programs
    /// refuse to run as root.
    fn server_program(&self, name: &str) -> Command {
        let mut command = ends_with_test("QUIT");
        if geteuid().is_root() {
            command.args(["--reuid=nobody", "--regid=nogroup", "--clear-groups"]);
        }
        command.arg(program(name)).arg("-D").arg(self.directory.path().join("data"));
        command.current_dir(self.directory.path());
        command
    }

    fn start_server(&mut self) {
        let mut server = self.server_program("postgres");
        server.args(["-c", "listen_addresses=", "-c", "fsync=off", "-k"]).arg(self.directory.path());
        let child = server.stderr(Stdio::null()).spawn().expect("PostgreSQL starts");
        // After SIGQUIT, PostgreSQL ends at once, as after a crash.
        self.server = Some(Process { child, stop_signal: Signal::QUIT });
        poll("PostgreSQL is ready", || (run(&mut self.psql(), "SELECT 1").code == Some(0)).then_some(()));
    }

    fn crash(&mut self) {
        self.server = None;
        self.start_server();
    }

    fn close_other_connections(&self) {
        self.query(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
             WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
        );
    }

    fn address(&self) -> String {
        format!("host={} user=postgres", self.directory.path().display())
    }

    fn psql(&self) -> Command {
        let mut psql = Command::new("psql");
        psql.args(["-XqAt", "-v", "ON_ERROR_STOP=1", &self.address()]);
        psql
    }

    /// Runs SQL and returns the resulting rows as lines.
    fn query(&self, sql: &str) -> String {
        let output = run(&mut self.psql(), sql);
        assert_eq!(output.code, Some(0), "{sql}: {output:?}");
        output.out
    }
}

/// Returns the path of a program of PostgreSQL. Debian installs its server programs outside of
/// `PATH`.
fn program(name: &str) -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let programs = versions.map(|version| version.path().join("bin").join(name));
    programs.filter(|program| program.exists()).max().unwrap_or_else(|| Path::new(name).to_owned())
}

mod safety {
    use super::*;

    #[test]
    fn each_committed_row_becomes_one_message() {
        let mut import = Command::new("python3");
        import.args(["-c", "import psycopg, redis"]);
        if !is_installed("PostgreSQL (package postgresql)", Command::new(program("initdb")).arg("--version"))
            || !is_installed("psycopg or redis-py (pip install redis psycopg[binary])", &mut import)
        {
            return;
        }
        let page = include_str!("../../docs/coding/postgres-relay.md");
        let [sql, relay] =
            ["sql", "python"].map(|language| code_block(page, "## From a Postgres table", language));
        let (_, transaction) = sql.split_once("BEGIN;").expect("the example has a transaction");
        // The transaction of the example, for another order and with another end.
        let payment = |order: usize, end: &str| {
            let transaction = transaction.replace("id = 7", &format!("id = {order}"));
            format!("BEGIN;{transaction}")
                .replace("order 7", &format!("order {order}"))
                .replace("COMMIT;", end)
        };
        let cluster = Cluster::start(3);
        let (port, held) = start_proxy(cluster.address(2));
        let relay = relay.replace("port=7411", &format!("port={port}"));
        let mut database = Database::start();
        database.query("CREATE TABLE orders (id int PRIMARY KEY, state text)");
        database.query("INSERT INTO orders SELECT id, 'new' FROM generate_series(1, 100) id");
        database.query(&sql);

        let mut relay_process = start_relay(&relay, &database);
        let stages = [Stage::Requests, Stage::Replies];
        let faults = stages.into_iter().flat_map(|stage| FAULTS.map(|fault| (stage, fault)));
        for ((stage, fault), order) in faults.zip((10..).step_by(10)) {
            // This transaction may end after later ones, or be interrupted by the fault.
            let mut late = database.psql();
            late.args(["-c", &payment(order, "SELECT pg_sleep(0.5); COMMIT;")]);
            let mut late = late.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("psql starts");
            database.query(&payment(order + 1, "ROLLBACK;"));
            database.query(&payment(order + 2, "COMMIT;"));
            let held = wait_for(stage, &held);
            match fault {
                Fault::LostConnection => drop(held),
                Fault::KilledRelay => {
                    drop(relay_process);
                    drop(held);
                    relay_process = start_relay(&relay, &database);
                }
                Fault::LostDatabaseConnections => {
                    database.close_other_connections();
                    held.forward();
                }
                Fault::CrashedDatabase => {
                    database.crash();
                    held.forward();
                }
            }
            late.wait().expect("a child process");
        }
        // From now on, the proxy forwards everything at once.
        drop(held);
        let table = sql.split(' ').nth(2).expect("the example creates a table");
        let count = format!("SELECT count(*) FROM {table}");
        poll("an empty table", || (database.query(&count) == "0\n").then_some(()));
        check_messages(&cluster, &database);

        // The relay raises the deduplication window, but must not lower that of a task.
        let mut client = cluster.client(1);
        assert!(client.ask_all("QINFO emails").contains("dedup: 86400000"));
        assert_eq!(client.ask("QSET emails DEDUP 604800000"), "+OK");
        database.query(&payment(100, "COMMIT;"));
        poll("the last row is moved", || (database.query(&count) == "0\n").then_some(()));
        assert!(client.ask_all("QINFO emails").contains("dedup: 604800000"));
    }
}
