//! Runs other processes, and reads how much memory they use.

use std::io::Write;
use std::process::{Command, Stdio};

/// The result of a program that has ended.
#[derive(Debug)]
pub struct RunOutput {
    /// The exit code; none if a signal ended the program.
    pub code: Option<i32>,
    /// The text on standard output.
    pub out: String,
    /// The text on standard error.
    pub err: String,
}

/// Runs a program with `input` as its standard input, and waits until it ends.
///
/// # Panics
/// If the program cannot be started.
pub fn run(command: &mut Command, input: &str) -> RunOutput {
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = pipes.spawn().expect("the program starts");
    let mut stdin = child.stdin.take().expect("the input is piped");
    // Writing fails if the program ends before it has read all its input, which is harmless.
    let _ = stdin.write_all(input.as_bytes());
    drop(stdin);
    let output = child.wait_with_output().expect("a child process");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    RunOutput { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

/// Returns a size in `/proc/PID/status`, or `None` if the process has ended. `VmRSS` is the memory
/// in use, `VmHWM` its peak, and `RssAnon` the memory in use without mapped files.
#[must_use]
pub fn memory_bytes(pid: u32, field: &str) -> Option<usize> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    Some(1024 * size.trim().strip_suffix(" kB")?.parse::<usize>().ok()?)
}
