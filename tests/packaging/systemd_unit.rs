//! Tests the systemd units with `systemd-analyze`, and runs their command lines.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use quorate_harness::external_programs::is_installed;
use quorate_harness::file_corruption::files;
use quorate_harness::{Client, Cluster, Scratch, binary, cli, next_ports, poll, run};

const UNIT: &str = include_str!("../../deploy/systemd/quorate.service");
const BACKUP_UNIT: &str = include_str!("../../deploy/systemd/quorate-backup.service");
const TIMER: &str = include_str!("../../deploy/systemd/quorate-backup.timer");

/// Returns a unit, with the programs of this checkout.
fn localized(unit: &str) -> String {
    let unit = unit.replace("/usr/local/bin/quorate-server", &binary().display().to_string());
    unit.replace("/usr/local/bin/quorate", &cli().display().to_string())
}

fn setting<'a>(unit: &'a str, name: &str) -> &'a str {
    unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).expect("the unit has it")
}

/// Returns the command of a unit, with its variables.
fn command_of(unit: &str) -> Command {
    let mut words = setting(unit, "ExecStart").split(' ');
    let mut command = Command::new(words.next().expect("a program"));
    let variables = unit.lines().filter_map(|line| line.strip_prefix("Environment=")?.split_once('='));
    command.args(words).env_clear().envs(variables);
    command
}

#[test]
fn systemd_accepts_the_units_and_finds_them_confined() {
    if !is_installed("systemd-analyze", Command::new("systemd-analyze").arg("--version")) {
        return;
    }
    let scratch = Scratch::new();
    for (name, unit) in
        [("quorate.service", UNIT), ("quorate-backup.service", BACKUP_UNIT), ("quorate-backup.timer", TIMER)]
    {
        let path = scratch.path().join(name);
        fs::write(&path, localized(unit)).unwrap();
        // An unknown setting is only a warning.
        let verified = run(Command::new("systemd-analyze").arg("verify").arg(&path), "");
        assert!(verified.code == Some(0) && !verified.err.contains(name), "{verified:?}");
        if name.ends_with("service") {
            let arguments = ["security", "--offline=true", "--threshold=20"];
            let rated = run(Command::new("systemd-analyze").args(arguments).arg(&path), "");
            assert_eq!(rated.code, Some(0), "the exposure is above 2.0: {rated:?}");
        }
    }
}

#[test]
fn a_night_without_the_hour_of_the_timer_has_a_backup_before_the_alert() {
    if !is_installed("systemd-analyze", Command::new("systemd-analyze").arg("--version")) {
        return;
    }
    let seconds = |name| {
        let shown = run(Command::new("systemd-analyze").args(["timespan", setting(TIMER, name)]), "").out;
        let microseconds = shown.lines().nth(1).and_then(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        microseconds.unwrap_or_else(|| panic!("{shown}")) / 1_000_000
    };
    let (day, fallback, spread) = (24 * 3600, seconds("OnUnitActiveSec"), seconds("RandomizedDelaySec"));
    assert!(fallback > day + spread, "an ordinary day has one backup");
    assert!(fallback + spread < 26 * 3600, "QuorateBackupStale stays silent");
    assert_eq!(setting(BACKUP_UNIT, "Restart"), "on-failure");
}

#[test]
fn the_backup_unit_saves_into_its_state_directory() {
    let (cluster, state) = (Cluster::start_secured(1), Scratch::new());
    assert_eq!(setting(BACKUP_UNIT, "Environment"), setting(UNIT, "Environment"));
    let unit = localized(BACKUP_UNIT)
        .replace("/etc/quorate/secret", &cluster.secret_file().path().display().to_string())
        .replace(
            &format!("/var/lib/{}", setting(BACKUP_UNIT, "StateDirectory")),
            &state.path().display().to_string(),
        );
    let output = run(command_of(&unit).env("QUORATE_SERVER", cluster.address(1).to_string()), "");
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(files(state.path(), ".quorate").len(), 1);
}

#[test]
fn the_units_of_several_founders_need_no_further_command() {
    let ports = poll("six free ports", || Some(next_ports(6)).filter(|ports| !ports.is_empty()));
    let (etc, state, mut nodes) = (Scratch::new(), Scratch::new(), Cluster::plan(2));
    let hosts = format!("--nodes=localhost:{},localhost:{}", ports[0], ports[3]);
    assert_eq!(run(Command::new(binary()).arg("init").arg(etc.path()).arg(hosts), "").code, Some(0));
    let unit = localized(UNIT).replace("/etc/quorate", &etc.path().display().to_string());
    let unit = unit.replace("/var/lib/quorate", &state.path().display().to_string());
    for node in 1..=2 {
        let mut command = command_of(&unit.replace("node.toml", &format!("node{node}.toml")));
        command.current_dir(setting(&unit, "WorkingDirectory"));
        nodes.spawn_with(node, command);
    }
    let client = || Client::try_new(([127, 0, 0, 1], ports[0]).into());
    poll("a ready node", || (client()?.ask("READY") == "+OK").then_some(()));
    assert!(state.path().join("node2-data/meta").exists());
}

#[test]
fn the_unit_runs_a_secure_node_with_the_files_of_init() {
    let ports = poll("three free ports", || Some(next_ports(3)).filter(|ports| !ports.is_empty()));
    let (etc, state, credentials) = (Scratch::new(), Scratch::new(), Scratch::new());
    let nodes = format!("--nodes=localhost:{}", ports[0]);
    assert_eq!(run(Command::new(binary()).arg("init").arg(etc.path()).arg(nodes), "").code, Some(0));
    fs::rename(etc.path().join("node1.toml"), etc.path().join("node.toml")).unwrap();
    let unit = localized(UNIT).replace("/etc/quorate", &etc.path().display().to_string());
    let unit = unit.replace("/var/lib/quorate", &state.path().display().to_string());
    let (variable, secret) = setting(&unit, "Environment").split_once('=').unwrap();
    let start = || {
        let mut command = command_of(&unit);
        let home = setting(&unit, "WorkingDirectory");
        command.current_dir(home).env("STATE_DIRECTORY", home);
        command
    };

    let refused = run(&mut start(), "");
    assert!(refused.code == Some(1) && refused.err.contains("once with --create-cluster"), "{refused:?}");
    assert_eq!(run(start().arg("--create-cluster"), "").code, Some(0));

    // LoadCredential gives the node a read-only copy. With an ACL, its mode is 0440.
    let credential = credentials.path().join("secret");
    fs::copy(secret, &credential).unwrap();
    let mut node = Cluster::plan(1);
    for (file, mode) in [(secret.as_ref(), 0o640), (credential.as_path(), 0o440), (&credential, 0o400)] {
        fs::set_permissions(file, fs::Permissions::from_mode(mode)).unwrap();
        let mut command = start();
        command.env(variable, file);
        node.spawn_with(1, command);
        let client = || Client::try_new(([127, 0, 0, 1], ports[0]).into());
        poll("a ready node", || (client()?.ask("READY") == "+OK").then_some(()));
        assert!(client().unwrap().ask("GET k").starts_with("-NOAUTH"));
        assert_eq!(node.stop(1), Some(0));
    }
    assert!(!node.log(1).contains("have access to"), "{}", node.log(1));
    assert!(state.path().join("node1-data/SECURED").exists());

    fs::write(etc.path().join("node.toml"), "node-id = 0").unwrap();
    assert_eq!(run(&mut start(), "").code, setting(&unit, "RestartPreventExitStatus").parse().ok());
}
