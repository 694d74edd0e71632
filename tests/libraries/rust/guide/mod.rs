//! Runs each program of docs/coding/rust.md as a process, on a node with four shards, and compares
//! its output with the page. The programs are modules of this test binary, which starts itself
//! again, so that they need no builds of their own.
#![allow(clippy::print_stdout, reason = "the programs of the guide print")]

mod children;
mod first;
mod results;
mod saga;
mod shutdown;
mod tenants;
mod testing;

use std::io::{BufRead, BufReader};
use std::process::{self, Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{env, fs, thread};

use quorate_client::testing::TestNode;

const PAGE: &str = include_str!("../../../../docs/coding/rust.md");
const IS_PROGRAM: &str = "GUIDE_PROGRAM";

/// Returns the text of the page from the end of a module's program to the next heading.
fn text_after(module: &str) -> &'static str {
    let path = format!("{}/guide/{module}.rs", env!("CARGO_MANIFEST_DIR"));
    let source = fs::read_to_string(&path).expect("the module exists");
    let block = format!("```rust{}```", &source[source.find("\nuse ").expect("it has imports")..]);
    let (_, rest) = PAGE.split_once(&block).unwrap_or_else(|| panic!("the guide differs from {path}"));
    rest.split("\n## ").next().unwrap_or_default()
}

/// In the pattern, `…` stands for any text.
fn matches(pattern: &str, line: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('…') else { return pattern == line };
    line.strip_prefix(start)
        .is_some_and(|rest| rest.char_indices().any(|(at, _)| matches(pattern, &rest[at..])))
}

struct Program {
    process: Child,
    lines: Receiver<String>,
    /// The output that the page shows.
    shown: Vec<&'static str>,
    node: TestNode,
}

impl Program {
    /// Starts the test with the module's name in a new process. There, this call runs `main`.
    fn start(module: &str, main: fn() -> anyhow::Result<()>) -> Self {
        if env::var_os(IS_PROGRAM).is_some() {
            main().expect("the program succeeds");
            process::exit(0);
        }
        let (_, output) = text_after(module).split_once("```text\n").expect("the page shows an output");
        let shown = output.lines().take_while(|&line| line != "```").collect();
        let node = TestNode::start_with(["--shards=4"]);
        let mut process = Command::new(env::current_exe().expect("the test has a path"))
            .args(["--quiet", "--nocapture", "--exact", &format!("guide::{module}")])
            .env_clear()
            .envs([(IS_PROGRAM, "1"), ("NO_COLOR", "1"), ("QUORATE_URL", node.url())])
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

    fn line(&self) -> Option<String> {
        let line = self.lines.recv_timeout(Duration::from_secs(30));
        assert_ne!(line, Err(RecvTimeoutError::Timeout), "the program hangs");
        line.ok()
    }

    /// Returns all lines. With a signal, it stops the program after the first line.
    fn output(&mut self, signal: Option<&str>) -> Vec<String> {
        let mut lines = Vec::from_iter(self.line());
        if let Some(signal) = signal {
            let kill = format!("kill -s {signal} {}", self.process.id());
            assert!(Command::new("sh").args(["-c", &kill]).status().expect("sh runs").success());
        }
        lines.extend(std::iter::from_fn(|| self.line()));
        assert!(self.process.wait().expect("it has started").success(), "{lines:#?}");
        lines
    }

    fn prints_what_is_shown(mut self) {
        assert_eq!(self.output(None), self.shown);
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

#[test]
fn each_program_of_the_page_is_a_module() {
    let modules = ["children", "first", "results", "saga", "shutdown", "tenants", "testing"];
    assert_eq!(PAGE.matches("```rust").count(), modules.map(text_after).len());
}

#[test]
fn first() {
    let mut program = Program::start("first", first::MAIN);
    assert_eq!(program.output(Some("INT")), program.shown);
    let revenue = async { program.node.client().await.get("{shop}revenue").await };
    assert_eq!(tokio::runtime::Runtime::new().unwrap().block_on(revenue), Ok(Some("12".into())));
}

#[test]
fn results() {
    Program::start("results", results::MAIN).prints_what_is_shown();
}

#[test]
fn saga() {
    Program::start("saga", saga::MAIN).prints_what_is_shown();
}

#[test]
fn children() {
    Program::start("children", children::MAIN).prints_what_is_shown();
}

#[test]
fn tenants() {
    Program::start("tenants", tenants::MAIN).prints_what_is_shown();
}

#[test]
fn shutdown() {
    let mut program = Program::start("shutdown", shutdown::MAIN);
    let lines = program.output(Some("TERM"));
    // Further jobs may run before the signal arrives.
    assert!(lines.iter().any(|line| matches(program.shown[0], line)), "{lines:#?}");
    assert_eq!(lines.last().unwrap(), program.shown[1]);
}
