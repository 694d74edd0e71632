//! Tests what `quorate lock` does with the processes that its program has started.

use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_harness::{Cluster, cli, poll, quorate_command, run};
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process};

use super::dialog::Dialog;
use super::link::Link;
use super::{Running, signal, stdout};

/// Prints its process id, and works for long.
const WORK: &str = "sh -c 'echo pid $$; exec sleep 300 >&- 2>&-'";

/// Ends the process if the test has left it.
struct Process(Pid);

impl Process {
    fn next_of(holder: &mut Running) -> Self {
        Self(Pid::from_raw(holder.read_until("pid ")[4..].parse().expect("a number")).expect("a process id"))
    }

    fn next_on(terminal: &mut Dialog) -> Self {
        terminal.expect("pid ");
        Self(Pid::from_raw(terminal.expect("\n").trim().parse().expect("a number")).expect("a process id"))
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

/// Ignores SIGTERM, and has an orphan in another session and a child. Prints three ids.
const STUBBORN: &str = "trap '' TERM; work='echo pid $$; exec sleep 300 >&- 2>&-'; \
                        (setsid sh -c \"$work\" &); sh -c \"$work\" & sh -c \"$work\"; true";

fn run_under(verb: &str, node: SocketAddr, ttl: &str, script: &str) -> Command {
    let mut command = Command::new(cli());
    command.args(["--server", &node.to_string(), verb, "db", "--ttl", ttl, "--", "sh", "-c", script]);
    command.process_group(0);
    command
}

/// Fails if one of the processes still runs when the next owner gets the lock.
#[track_caller]
fn check_next_owner(cluster: &Cluster, processes: &[Process]) {
    assert!(cluster.client(1).ask("LOCK db WAIT 60s").parse::<u64>().is_ok());
    assert!(!processes.iter().any(Process::exists));
}

#[test]
fn after_sigkill_the_program_and_its_descendants_end_before_the_lease() {
    let cluster = Cluster::start(1);
    for (verb, hits_group) in [("lock", false), ("lock", true), ("elect", false)] {
        let mut holder = Running::start(run_under(verb, cluster.address(1), "3s", STUBBORN));
        let processes = [(); 3].map(|()| Process::next_of(&mut holder));
        let kill = if hits_group { kill_process_group } else { kill_process };
        kill(Pid::from_child(&holder.child), Signal::KILL).expect("it runs");
        check_next_owner(&cluster, &processes);
        assert_eq!(holder.end().0, None);
    }
}

#[test]
fn a_program_that_kills_its_parent_is_stopped() {
    let cluster = Cluster::start(1);
    let mut holder = hold(&cluster, "echo pid $$; sleep 300 >&- 2>&- & echo pid $!; kill -KILL $PPID; wait");
    let processes = [(); 2].map(|()| Process::next_of(&mut holder));
    check_next_owner(&cluster, &processes);
    assert_eq!(holder.end().0, Some(137));
}

#[test]
fn a_program_that_is_cut_off_and_stops_slowly_ends_before_the_lease() {
    let cluster = Cluster::start(1);
    let link = Link::to(cluster.address(1));
    // After a forwarded signal, the descendants would otherwise have 10 s.
    for script in [STUBBORN.to_owned(), format!("trap 'exit 0' TERM; ({STUBBORN}) & wait")] {
        link.is_cut.store(false, Ordering::SeqCst);
        let mut holder = Running::start(run_under("lock", link.address, "10s", &script));
        let processes = [(); 3].map(|()| Process::next_of(&mut holder));
        link.is_cut.store(true, Ordering::SeqCst);
        signal(&holder.child, Signal::TERM);
        check_next_owner(&cluster, &processes);
        holder.child.kill().and_then(|()| holder.child.wait()).expect("a child process");
    }
}

#[test]
fn with_the_default_lease_a_program_outlasts_an_outage_of_12_s_and_has_8_s_to_stop() {
    let cluster = Cluster::start(1);
    let script = "trap 'echo stops; sleep 8; echo cleaned; exit' TERM; echo pid $$; sleep 300 & wait";
    let start = |name: &str| {
        let (link, mut command) = (Link::to(cluster.address(1)), Command::new(cli()));
        command.args(["--server", &link.address.to_string(), "lock", name, "--", "sh", "-c", script]);
        let mut holder = Running::start(command);
        let process = Process::next_of(&mut holder);
        link.is_cut.store(true, Ordering::SeqCst);
        (link, holder, process)
    };
    let ((healed_link, mut healed, _survivor), (_link, mut cut_off, process)) =
        (start("healed"), start("db"));
    // The length of the outage is the subject of this test.
    std::thread::sleep(Duration::from_secs(12));
    healed_link.is_cut.store(false, Ordering::SeqCst);
    cut_off.read_until("cleaned");
    check_next_owner(&cluster, &[process]);
    assert!(healed.child.try_wait().expect("a child process").is_none());
    for mut holder in [healed, cut_off] {
        holder.child.kill().and_then(|()| holder.child.wait()).expect("a child process");
    }
}

#[test]
fn the_program_reads_the_standard_input() {
    let cluster = Cluster::start(1);
    assert_eq!(run(&mut quorate_command(&cluster, 1, &["lock", "db", "--", "cat"]), "a\nb").out, "a\nb");
}

#[test]
fn a_daemon_stays_unless_the_program_has_handled_a_signal() {
    let cluster = Cluster::start(1);
    for (traps, sent, stays) in [
        ("trap '' HUP", "HUP", true),
        ("trap '' USR2", "USR2", true),
        ("trap '' INT QUIT", "QUIT", true),
        ("trap '' INT", "INT", false),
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

/// Like system(3), the program ignores SIGINT and SIGQUIT while its child runs. Then it runs `end`.
fn wrapped(cluster: &Cluster, end: &str) -> Command {
    let child = format!("ulimit -c 0; (trap '' HUP; {WORK}) & {WORK}; true");
    let script = format!("trap '' INT QUIT; env --default-signal sh -c \"$0\"; {end}");
    with_default_signals(&quorate_command(cluster, 1, &["lock", "db", "--", "sh", "-c", &script, &child]))
}

fn with_default_signals(command: &Command) -> Command {
    let mut env = Command::new("env");
    env.arg("--default-signal").arg(command.get_program()).args(command.get_args());
    env
}

#[test]
fn ctrl_c_and_ctrl_backslash_stop_the_descendants_of_a_wrapper_that_ignores_them() {
    let cluster = Cluster::start(1);
    for key in ["\x03", "\x1c"] {
        let Some(mut terminal) = Dialog::on_terminal(&wrapped(&cluster, "exit 0")) else { return };
        let processes = [(); 2].map(|()| Process::next_on(&mut terminal));
        terminal.send(key);
        assert_eq!(terminal.exit_code(), Some(0));
        assert!(!processes.iter().any(Process::exists), "{key:?}");
    }
}

#[test]
fn ctrl_c_reaches_a_program_that_has_left_the_process_group() {
    let cluster = Cluster::start(1);
    let command = quorate_command(&cluster, 1, &["lock", "db", "--", "timeout", "300", "sh", "-c", WORK]);
    let Some(mut terminal) = Dialog::on_terminal(&with_default_signals(&command)) else { return };
    let process = Process::next_on(&mut terminal);
    terminal.send("\x03");
    assert_eq!(terminal.exit_code(), Some(130));
    assert!(!process.exists());
}

#[test]
#[cfg(target_os = "linux")]
fn ctrl_z_does_not_stop_the_renewals_for_a_program_that_has_left_the_process_group() {
    let cluster = Cluster::start(1);
    let command = quorate_command(&cluster, 1, &["lock", "db", "--", "timeout", "300", "sh", "-c", WORK]);
    let mut command = with_default_signals(&command);
    command.process_group(0);
    let mut holder = Running::start(command);
    let process = Process::next_of(&mut holder);
    let id = Pid::from_child(&holder.child);
    poll("the handler", || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", holder.child.id())).ok()?;
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
        (u64::from_str_radix(caught.trim(), 16).ok()? >> (Signal::TSTP.as_raw() - 1) & 1 == 1).then_some(())
    });
    kill_process_group(id, Signal::TSTP).expect("a process group");
    kill_process(id, Signal::TERM).expect("a process");
    poll("the end", || holder.child.try_wait().expect("a child process"));
    assert!(!process.exists());
}

#[test]
fn a_signal_for_the_group_stops_the_descendants_of_a_wrapper_that_ignores_it() {
    let cluster = Cluster::start(1);
    for (sent, end, code) in [(Signal::INT, "exit 0", 0), (Signal::QUIT, "exit $?", 131)] {
        let mut command = wrapped(&cluster, end);
        command.process_group(0);
        let mut holder = Running::start(command);
        let processes = [(); 2].map(|()| Process::next_of(&mut holder));
        kill_process_group(Pid::from_child(&holder.child), sent).expect("a process group");
        assert_eq!(holder.child.wait().expect("a child process").code(), Some(code));
        assert!(!processes.iter().any(Process::exists), "{sent:?}");
    }
}

#[test]
fn a_signal_counts_if_it_is_noticed_together_with_the_end_that_it_has_caused() {
    let cluster = Cluster::start(1);
    for _ in 0..10 {
        let script = format!("trap 'exit 0' TERM; echo pid $$; setsid {WORK} & wait");
        let mut holder = Running::start(run_under("lock", cluster.address(1), "1h", &script));
        let [program, descendant] = [(); 2].map(|()| Process::next_of(&mut holder));
        signal(&holder.child, Signal::STOP);
        kill_process_group(Pid::from_child(&holder.child), Signal::TERM).expect("a process group");
        poll("the end of the program", || (!program.exists()).then_some(()));
        signal(&holder.child, Signal::CONT);
        assert_eq!(holder.end().0, Some(0));
        assert!(!descendant.exists());
    }
}

#[test]
fn on_a_terminal_a_daemon_stays_after_a_sigquit_that_cannot_harm_the_program() {
    let cluster = Cluster::start(1);
    let ping = format!("'{}' --server {} PING", cli().display(), cluster.address(1));
    // A script starts its background commands with SIGQUIT ignored.
    for (start, quit, typed) in
        [("--default-signal=QUIT", "kill -QUIT $PPID", ""), ("--ignore-signal=QUIT", "read line", "\x1c\n")]
    {
        let script = format!("trap '' QUIT HUP; sleep 300 >&- 2>&- & echo pid $!; {quit}; {ping}");
        let mut command = Command::new("env");
        command.arg(start).arg(cli()).args(["--server", &cluster.address(1).to_string()]);
        command.args(["lock", "db", "--", "sh", "-c", &script]);
        let Some(mut terminal) = Dialog::on_terminal(&command) else { return };
        let daemon = Process::next_on(&mut terminal);
        if !typed.is_empty() {
            terminal.send(typed);
        }
        assert_eq!(terminal.exit_code(), Some(0));
        assert!(daemon.exists() && !terminal.output().contains("stopped"), "{start}");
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
