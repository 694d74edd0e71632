//! Lists the running processes of this machine.
//!
//! Linux has them in `/proc`, and a container often lacks `ps`. macOS has `ps`, and no `/proc`.

use std::fs;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

/// Identifies a process, also after the system has given its id to another one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Process {
    pub(super) id: u32,
    started: String,
}

impl Process {
    /// Returns the id, and on Linux the name.
    pub(super) fn describe(&self) -> String {
        match fs::read(format!("/proc/{}/comm", self.id)) {
            Ok(name) => format!("{} ({})", self.id, name.trim_ascii_end().escape_ascii()),
            Err(_) => self.id.to_string(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) process: Process,
    pub(super) parent: u32,
}

pub(super) fn read() -> io::Result<Vec<Row>> {
    if cfg!(target_os = "linux") { read_proc() } else { run_ps() }
}

/// Returns true if the ids in `/proc` are those that this process uses.
pub(super) fn has_own_proc() -> bool {
    fs::read_link("/proc/self").is_ok_and(|own| own.ends_with(std::process::id().to_string()))
}

fn read_proc() -> io::Result<Vec<Row>> {
    if !has_own_proc() {
        return Err(io::Error::other("/proc is missing, or belongs to another PID namespace"));
    }
    let row = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        parse_stat(id, &String::from_utf8_lossy(&fs::read(entry.path().join("stat")).ok()?))
    };
    Ok(fs::read_dir("/proc")?.flatten().filter_map(row).collect())
}

fn parse_stat(id: u32, stat: &str) -> Option<Row> {
    // The name of the program stands in parentheses, and may contain any character.
    let after_name: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    // The numbers are those of proc_pid_stat(5).
    let field = |number: usize| after_name.get(number - 3).copied();
    let threads: u32 = field(20)?.parse().ok()?;
    // A process also has the state Z if only its first thread has ended.
    if field(3)? == "Z" && threads <= 1 {
        return None;
    }
    Some(Row { process: Process { id, started: field(22)?.to_owned() }, parent: field(4)?.parse().ok()? })
}

fn run_ps() -> io::Result<Vec<Row>> {
    let mut command = Command::new("/bin/ps");
    command.args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "lstart="]);
    // In a group of its own, it does not get the Ctrl-C of the terminal.
    command.env_clear().env("TZ", "UTC").process_group(0);
    let ps = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let ps_id = ps.id();
    let output = ps.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("/bin/ps has failed ({})", output.status)));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().filter_map(parse_ps).filter(|row| row.process.id != ps_id).collect())
}

fn parse_ps(line: &str) -> Option<Row> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [id, parent, state, started @ ..] = &words[..] else { return None };
    let process = Process { id: id.parse().ok()?, started: started.join(" ") };
    (!state.starts_with('Z')).then_some(Row { process, parent: parent.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(started: &str) -> Option<Row> {
        Some(Row { process: Process { id: 70, started: started.to_owned() }, parent: 6 })
    }

    #[test]
    fn a_process_counts_until_its_last_thread_has_ended() {
        let stat = |state, threads| {
            format!("70 (a) Z 1 (b) {state} 6 6 6 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 555 0")
        };
        assert_eq!(parse_stat(70, &stat("S", 1)), row("555"));
        assert_eq!(parse_stat(70, &stat("Z", 2)), row("555"));
        assert_eq!(parse_stat(70, &stat("Z", 1)), None);
        assert_eq!(parse_ps("   70     6 Ss+  Thu Jan  7 09:00:01 2027  "), row("Thu Jan 7 09:00:01 2027"));
        assert_eq!(parse_ps("   70     6 Z+   Thu Jan  7 09:00:01 2027"), None);
    }
}
