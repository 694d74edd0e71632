//! Tests the systemd unit with `systemd-analyze`, and runs its command line.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use quorate_tests::support::external_programs::is_installed;
use quorate_tests::support::{Client, Cluster, Scratch, binary, next_ports, poll, run};

const UNIT: &str = include_str!("../../deploy/systemd/quorate.service");

/// Returns the unit, with the server of this checkout.
fn unit() -> String {
    UNIT.replace("/usr/local/bin/quorate-server", &binary().display().to_string())
}

#[test]
fn systemd_accepts_the_unit_and_finds_it_confined() {
    if !is_installed("systemd-analyze", Command::new("systemd-analyze").arg("--version")) {
        return;
    }
    let scratch = Scratch::new();
    let path = scratch.path().join("quorate.service");
    fs::write(&path, unit()).unwrap();
    // An unknown setting is only a warning.
    let verified = run(Command::new("systemd-analyze").arg("verify").arg(&path), "");
    assert!(verified.code == Some(0) && !verified.err.contains("quorate.service"), "{verified:?}");
    let arguments = ["security", "--offline=true", "--threshold=20"];
    let rated = run(Command::new("systemd-analyze").args(arguments).arg(&path), "");
    assert_eq!(rated.code, Some(0), "the exposure is above 2.0: {rated:?}");
}

#[test]
fn the_unit_runs_a_secure_node_with_the_files_of_init() {
    let ports = poll("three free ports", || Some(next_ports(3)).filter(|ports| !ports.is_empty()));
    let (etc, state, credentials) = (Scratch::new(), Scratch::new(), Scratch::new());
    let nodes = format!("--nodes=localhost:{}", ports[0]);
    assert_eq!(run(Command::new(binary()).arg("init").arg(etc.path()).arg(nodes), "").code, Some(0));
    fs::rename(etc.path().join("node1.toml"), etc.path().join("node.toml")).unwrap();
    let unit = unit().replace("/etc/quorate", &etc.path().display().to_string());
    let unit = unit.replace("/var/lib/quorate", &state.path().display().to_string());
    let setting =
        |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap();
    let (variable, secret) = setting("Environment").split_once('=').unwrap();
    let start = || {
        let mut words = setting("ExecStart").split(' ');
        let mut command = Command::new(words.next().unwrap());
        command.args(words).env_clear().env(variable, secret).current_dir(setting("WorkingDirectory"));
        command
    };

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
    assert_eq!(run(&mut start(), "").code, setting("RestartPreventExitStatus").parse().ok());
}
