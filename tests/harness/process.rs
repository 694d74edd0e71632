//! Runs other processes, and reads how much memory, processor time and disk they use.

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

/// Returns the processor time that a process has used, in milliseconds. A child that has ended
/// keeps this figure until its parent has waited for it.
#[must_use]
pub fn cpu_ms(pid: u32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The fields 14 and 15 of proc_pid_stat(5), in hundredths of a second. Field 2 ends with `)`.
    let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    times.map(|ticks| Some(10 * ticks.parse::<u64>().ok()?)).sum()
}

/// Returns the bytes that the main thread of a process has read from disks, also through page
/// faults. In a node, this thread runs the event loop.
#[must_use]
pub fn main_thread_read_bytes(pid: u32) -> Option<u64> {
    let io = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/io")).ok()?;
    io.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok())
}
