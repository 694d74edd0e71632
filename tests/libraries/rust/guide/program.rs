//! Runs a program of the guides as a process, on a node with four shards.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{self, Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{env, thread};

use quorate_client::Client;
use quorate_client::testing::TestNode;

use super::pages::shown_output;
use crate::support::soon;

const IS_PROGRAM: &str = "GUIDE_PROGRAM";
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Program {
    process: Child,
    lines: Receiver<String>,
    /// The output that the page shows.
    pub(super) shown: Vec<String>,
    node: TestNode,
}

impl Program {
    /// Starts the test with the module's name in a new process. There, this call runs `main`.
    pub(super) fn start(module: &str, main: fn() -> anyhow::Result<()>) -> Self {
        if env::var_os(IS_PROGRAM).is_some() {
            main().expect("the program succeeds");
            process::exit(0);
        }
        let shown = shown_output(module);
        let node = TestNode::start_with(["--shards=4"]);
        let mut process = Command::new(env::current_exe().expect("the test has a path"))
            .args(["--quiet", "--nocapture", "--exact", &format!("guide::{module}")])
            .env_clear()
            .envs([
                (IS_PROGRAM, "1"),
                ("NO_COLOR", "1"),
                ("QUORATE_URL", node.url()),
                ("ADDRESS", "127.0.0.1:0"),
            ])
            .stdout(Stdio::piped())
            .spawn()
            .expect("the test can start itself");
        let output = BufReader::new(process.stdout.take().expect("it is piped")).lines();
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            let mut own = output.map_while(Result::ok).skip_while(|line| line != "running 1 test").skip(1);
            own.try_for_each(|line| sender.send(line))
        });
        Self { process, lines, shown, node }
    }

    pub(super) fn line(&self) -> Option<String> {
        let line = self.lines.recv_timeout(TIMEOUT);
        assert_ne!(line, Err(RecvTimeoutError::Timeout), "the program hangs");
        line.ok()
    }

    /// Returns all lines. With a signal, it stops the program after the first line.
    pub(super) fn output(&mut self, signal: Option<&str>) -> Vec<String> {
        let mut lines = Vec::from_iter(self.line());
        if let Some(signal) = signal {
            let kill = format!("kill -s {signal} {}", self.process.id());
            assert!(Command::new("sh").args(["-c", &kill]).status().expect("sh runs").success());
        }
        lines.extend(std::iter::from_fn(|| self.line()));
        assert!(self.process.wait().expect("it has started").success(), "{lines:#?}");
        lines
    }

    pub(super) fn prints_what_is_shown(mut self) {
        assert_eq!(self.output(None), self.shown);
    }

    /// Checks the next lines of the program.
    pub(super) fn prints(&self, lines: &[&str]) {
        for line in lines {
            assert_eq!(self.line().as_deref(), Some(*line));
        }
    }

    /// Checks the whole output of a program that ends by itself, and the page's copy of it.
    pub(super) fn prints_only(mut self, lines: &[&str]) {
        assert_eq!(self.output(None), lines);
        assert!(self.shown.is_empty() || self.shown == lines, "the page shows {:?}", self.shown);
    }

    /// Runs `work` with another client of the program's node.
    pub(super) fn beside<T>(&self, work: impl AsyncFnOnce(Client) -> T) -> T {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async { soon(work(self.node.client().await)).await })
    }

    /// Returns the address of a program that serves HTTP.
    pub(super) fn address(&self) -> String {
        self.line().expect("the program runs").replace("listening on ", "")
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

/// Sends an HTTP request, such as `GET /`.
pub(super) fn send(address: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("the program listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    write!(stream, "{request} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n")
        .expect("the program reads");
    stream
}

pub(super) fn response(mut stream: TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("the program responds");
    text
}
