//! Tests what `quorate lock` does with the processes that its program has started.

use std::io::Read;
use std::process::{Command, Stdio};

use quorate_harness::{Cluster, cli, poll, quorate_command};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use super::{Running, signal, stdout};

/// Prints its process id, and works for long.
const WORK: &str = "sh -c 'echo pid $$; exec sleep 300 >&- 2>&-'";

/// Ends the process if the test has left it.
struct Process(Pid);

impl Process {
    fn next_of(holder: &mut Running) -> Self {
        Self(Pid::from_raw(holder.read_until("pid ")[4..].parse().expect("a number")).expect("a process id"))
    }

    fn exists(&self) -> bool {
        test_kill_process(self.0).is_ok()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::KILL);
    }
}

fn hold(cluster: &Cluster, script: &str) -> Running {
    // The tests themselves may run under `nohup`.
    let words = ["lock", "db", "--ttl", "1h", "--", "env", "--default-signal", "sh", "-c", script];
    Running::start(quorate_command(cluster, 1, &words))
}

#[test]
fn a_lost_lock_or_an_end_by_a_signal_stops_all_descendants() {
    let cluster = Cluster::start(1);
    for (sent, code) in [
        (None, 75),
        (Some(Signal::TERM), 143),
        (Some(Signal::HUP), 129),
        (Some(Signal::USR1), 138),
        (Some(Signal::ALARM), 142),
    ] {
        let mut holder = hold(&cluster, &format!("(setsid {WORK} &); {WORK} & {WORK}; true"));
        let processes = [(); 3].map(|()| Process::next_of(&mut holder));
        match sent {
            Some(sent) => signal(&holder.child, sent),
            None => assert_eq!(stdout(&cluster, &["LOCKFORCE", "db"]), "1\n"),
        }
        assert_eq!(holder.end().0, Some(code));
        assert!(!processes.iter().any(Process::exists), "{sent:?}");
    }
}

#[test]
fn the_lock_is_held_until_a_descendant_that_ignores_sigterm_is_killed() {
    let cluster = Cluster::start(1);
    let mut holder = hold(&cluster, &format!("trap 'exit 0' TERM; (trap '' TERM; {WORK}) & wait"));
    let process = Process::next_of(&mut holder);
    signal(&holder.child, Signal::TERM);
    stdout(&cluster, &["lock", "db", "--wait", "60s", "--", "true"]);
    assert!(!process.exists());
    let (code, note) = holder.end();
    assert_eq!(code, Some(0));
    assert!(note.contains("stopped") && note.contains(&format!("{} (", process.0.as_raw_pid())), "{note}");
}

#[test]
fn a_daemon_stays_unless_the_program_has_handled_a_signal() {
    let cluster = Cluster::start(1);
    for (traps, sent, stays) in [
        ("trap '' HUP", "HUP", true),
        ("trap '' USR2", "USR2", true),
        ("trap true HUP", "HUP", false),
        ("trap '' HUP; trap true USR1", "USR1", false),
    ] {
        // The reply of the cluster gives `quorate` the time to take the signal.
        let ping = format!("'{}' --server {} PING", cli().display(), cluster.address(1));
        let script = format!("{traps}; sleep 300 >&- 2>&- & echo pid $!; kill -{sent} $PPID; {ping}");
        let mut holder = hold(&cluster, &format!("{script}; exit 0"));
        let daemon = Process::next_of(&mut holder);
        holder.read_until("PONG");
        let (code, note) = holder.end();
        assert_eq!((code, daemon.exists(), note.is_empty()), (Some(0), stays, stays), "{traps}: {note}");
    }
}

#[test]
fn a_signal_goes_to_the_program_alone_and_its_clean_up_may_finish() {
    let cluster = Cluster::start(1);
    let traps = "trap 'echo reloaded' HUP; trap 'sleep 0.3; echo cleaned $?; exit' TERM";
    let mut holder = hold(&cluster, &format!("{traps}; {WORK} & wait; wait"));
    let process = Process::next_of(&mut holder);
    signal(&holder.child, Signal::HUP);
    holder.read_until("reloaded");
    assert!(process.exists());
    assert_eq!(stdout(&cluster, &["LOCKFORCE", "db"]), "1\n");
    assert_eq!(holder.read_until("cleaned"), "cleaned 0");
    assert_eq!(holder.end().0, Some(75));
}

#[test]
fn a_daemon_stays_after_a_normal_end() {
    let cluster = Cluster::start(1);
    let mut holder = hold(&cluster, &format!("{WORK} & exit 3"));
    let daemon = Process::next_of(&mut holder);
    assert_eq!(holder.end().0, Some(3));
    assert!(daemon.exists());
}

#[test]
fn an_inherited_child_stays_and_an_orphan_leaves_no_zombie() {
    let cluster = Cluster::start(1);
    let mut shell = Command::new("sh");
    shell.args(["-c", "sleep 300 >&- 2>&- & echo pid $!; exec \"$0\" \"$@\""]).arg(cli());
    shell.args(["--server", &cluster.address(1).to_string(), "lock", "db", "--", "sh", "-c"]);
    shell.arg("(true & echo pid $!); exec sleep 300");
    let mut holder = Running::start(shell);
    let [inherited, orphan] = [(); 2].map(|()| Process::next_of(&mut holder));
    poll("the end of the orphan", || (!orphan.exists()).then_some(()));
    signal(&holder.child, Signal::TERM);
    assert_eq!(holder.end().0, Some(143));
    assert!(inherited.exists());
}

#[test]
fn under_nohup_the_program_survives_a_hangup() {
    let cluster = Cluster::start(1);
    let mut nohup = Command::new("nohup");
    nohup.arg(cli()).args(["--server", &cluster.address(1).to_string(), "lock", "db", "--", "sh", "-c"]);
    nohup.arg("kill -HUP $PPID $$; exit 3");
    assert_eq!(Running::start(nohup).end().0, Some(3));
}

#[test]
fn a_lost_lock_prints_only_its_error_as_json() {
    let mut cluster = Cluster::plan(1);
    cluster.spawn_all();
    let words = ["--output", "json", "lock", "x", "--ttl", "3s", "--", "sh", "-c", &format!("{WORK}; true")];
    let mut command = quorate_command(&cluster, 1, &words);
    let mut holder = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    cluster.client(1).ask("LOCKFORCE x");
    let error: serde_json::Value =
        serde_json::from_slice(&holder.wait_with_output().unwrap().stderr).unwrap();
    assert_eq!(error["error"]["exit"], 75);
}
