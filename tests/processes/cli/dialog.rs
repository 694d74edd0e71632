//! A program that gets its input piece by piece, from a pipe or on a terminal.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Child, Command, Stdio};

use quorate_harness::external_programs::is_installed;
use quorate_harness::{Scratch, poll};
use rustix::process::{Pid, Signal, kill_process};

pub(super) struct Dialog {
    child: Child,
    scratch: Scratch,
    /// How many bytes of the output `expect` has returned.
    seen: usize,
}

impl Dialog {
    pub(super) fn piped(mut command: Command) -> Self {
        let scratch = Scratch::new();
        let output = File::create(scratch.path().join("output")).expect("the directory is writable");
        command.env("HOME", scratch.path()).stdin(Stdio::piped());
        command.stdout(output.try_clone().expect("a descriptor")).stderr(output);
        Self { child: command.spawn().expect("the program starts"), scratch, seen: 0 }
    }

    /// Returns `None` if the program `script` of util-linux, which makes the terminal, is missing.
    pub(super) fn on_terminal(command: &Command) -> Option<Self> {
        if !is_installed("script", Command::new("script").arg("--version")) {
            return None;
        }
        let quoted =
            |word: &OsStr| format!("'{}'", String::from_utf8_lossy(word.as_bytes()).replace('\'', r"'\''"));
        let words: Vec<_> =
            [command.get_program()].into_iter().chain(command.get_args()).map(quoted).collect();
        let mut script = Command::new("script");
        script.args(["--quiet", "--return", "--command", &format!("exec {}", words.join(" ")), "/dev/null"]);
        script.env("TERM", "xterm").env("SHELL", "/bin/sh").env_remove("QUORATE_SERVER");
        Some(Self::piped(script))
    }

    pub(super) fn send(&mut self, text: &str) {
        let input = self.child.stdin.as_mut().expect("the input is open");
        input.write_all(text.as_bytes()).expect("the program runs");
    }

    /// Types at the next prompt.
    pub(super) fn enter(&mut self, line: &str) {
        // The editor turns on bracketed paste when it begins to read.
        self.expect("\x1b[?2004h");
        self.send(&format!("{line}\r"));
    }

    /// Waits for a text in the standard output or error. Returns what is new up to its end.
    pub(super) fn expect(&mut self, text: &str) -> String {
        let new = poll(text, || {
            let output = self.output();
            let rest = output.get(self.seen..)?;
            Some(rest[..rest.find(text)? + text.len()].to_owned())
        });
        self.seen += new.len();
        new
    }

    pub(super) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.scratch.path().join("output")).expect("a file")).into_owned()
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("a child process");
    }

    /// Waits for the end of the program, with its input still open. Returns its exit code.
    pub(super) fn exit_code(&mut self) -> Option<i32> {
        poll("the end of the program", || self.child.try_wait().expect("a child process")).code()
    }

    pub(super) fn end_input(&mut self) -> Option<i32> {
        self.child.stdin = None;
        self.exit_code()
    }
}

impl Drop for Dialog {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = writeln!(std::io::stderr(), "the output of the program: {:?}", self.output());
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
