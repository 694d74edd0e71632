//! Progress on a terminal, and the completion of arguments.

use std::process::Command;

use quorate_harness::external_programs::is_installed;
use quorate_harness::{Cluster, Scratch, binary, cli, quorate_command, run};

use super::dialog::Dialog;

/// Runs a command with a new path as its last argument, without and then with a terminal.
fn shows_progress(command: impl Fn() -> Command, path: &std::path::Path, steps: &[&str]) {
    let output = run(command().env("TERM", "xterm").arg(path), "");
    assert!(output.code == Some(0) && output.err.is_empty() && !output.out.contains('\x1b'), "{output:?}");
    let Some(mut terminal) = Dialog::on_terminal(command().arg(path.with_extension("2"))) else { return };
    assert_eq!(terminal.exit_code(), Some(0));
    steps.iter().for_each(|step| drop(terminal.expect(step)));
    let shown = terminal.output();
    let (_, last) = shown.rsplit_once("\x1b[2K").expect("the line is erased");
    assert_eq!(last.lines().count(), output.out.lines().count(), "only the result remains: {last:?}");
}

#[test]
fn backup_restore_and_salvage_show_progress_only_on_a_terminal() {
    let (mut cluster, scratch) = (Cluster::start(1), Scratch::new());
    let [backup, restored, salvaged] =
        ["backup", "restored", "salvaged"].map(|name| scratch.path().join(name));
    let save = || quorate_command(&cluster, 1, &["snapshot", "save"]);
    shows_progress(save, &backup, &["node 1 is writing its snapshots", "copying shard 1 of 1"]);
    let restore = || {
        let mut command = Command::new(cli());
        command.args(["snapshot", "restore"]).arg(&backup);
        command.args(["--node-id", "1", "--initial-cluster", "1=127.0.0.1:1", "--data-dir"]);
        command
    };
    shows_progress(restore, &restored, &["checking the backup", "restoring", " %, "]);
    cluster.kill(1);
    let salvage = || {
        let mut command = Command::new(binary());
        command.arg("salvage").arg(cluster.data_dir(1));
        command
    };
    shows_progress(salvage, &salvaged, &["reading the journals", "salvaging", "completing the backup"]);
}

#[test]
fn a_shell_completes_subcommands_flags_and_commands() {
    for (program, word) in [(cli(), "LOCKWAITS"), (binary(), "salvage")] {
        for shell in ["bash", "zsh", "fish"] {
            let output =
                run(Command::new(program).args(["completions", shell]).env("QUORATE_URL", "wrong"), "");
            assert!(output.code == Some(0) && output.out.contains(word), "{shell}: {}", output.err);
        }
    }
    if !is_installed("bash", Command::new("bash").arg("--version")) {
        return;
    }
    let script = r#"source <("$0" completions bash); COMP_WORDS=(quorate "$@"); COMP_CWORD=$#
                    _quorate quorate "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}""#;
    for (typed, offered) in
        [("LOCKW", "LOCKWAITS"), ("show q", "queues"), ("status --ser", "--server"), ("DEL --ser", "")]
    {
        let output = run(Command::new("bash").args(["-c", script]).arg(cli()).args(typed.split(' ')), "");
        assert_eq!(output.out.trim(), offered, "{output:?}");
    }
}

#[test]
fn a_terminal_shows_that_a_command_waits_for_the_cluster() {
    let mut cluster = Cluster::plan(1);
    let command = quorate_command(&cluster, 1, &["INCRBY", "k", "700000"]);
    let Some(mut terminal) = Dialog::on_terminal(&command) else { return };
    terminal.expect(&format!("waiting for the cluster at {}", cluster.address(1)));
    cluster.spawn(1);
    terminal.expect("700000");
    assert_eq!(terminal.exit_code(), Some(0));
}
