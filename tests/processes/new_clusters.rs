//! Tests that a lost disk or a wrong folder does not pass for a new cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::releases::file_hashes;
use quorate_harness::{Client, Cluster, Scratch, binary, cli, next_ports, poll, run};
use quorate_security::Secret;

/// The files of `init` in the folder `etc`, beside the empty folders `first` and `second`.
struct Machine {
    scratch: Scratch,
    ports: Vec<u16>,
    /// Only owns the processes.
    processes: Cluster,
}

impl Machine {
    fn init(founders: usize) -> Self {
        let ports = poll("nine free ports", || Some(next_ports(9)).filter(|ports| !ports.is_empty()));
        let this = Self { scratch: Scratch::new(), ports, processes: Cluster::plan(3) };
        let nodes = Vec::from_iter((0..founders).map(|at| format!("localhost:{}", this.ports[3 * at])));
        let mut init = Command::new(binary());
        init.arg("init").arg(this.folder("etc")).args(["--nodes", &nodes.join(",")]);
        assert_eq!(run(&mut init, "").code, Some(0));
        for name in ["first", "second"] {
            fs::create_dir(this.folder(name)).expect("the directory is writable");
        }
        this
    }

    fn folder(&self, name: &str) -> PathBuf {
        self.scratch.path().canonicalize().expect("the directory exists").join(name)
    }

    fn command(&self, node: usize, folder: &str) -> Command {
        let mut command = Command::new(binary());
        command.arg("--config").arg(self.folder("etc").join(format!("node{node}.toml")));
        command.current_dir(self.folder(folder)).env_remove("STATE_DIRECTORY");
        command
    }

    fn start(&mut self, node: usize, folder: &str) {
        self.processes.spawn_with(node, self.command(node, folder));
    }

    fn create(&self, node: usize, folder: &str) {
        let output = run(
            self.command(node, folder).arg("--create-cluster").arg(format!("--data-dir=node{node}-data")),
            "",
        );
        assert!(output.code == Some(0) && output.out.contains("of a new cluster"), "{output:?}");
    }

    /// Sends a command as root, when the node is ready.
    fn ask(&self, node: usize, line: &str) -> String {
        let mut client = poll("a ready node", || {
            let mut client = Client::try_new(([127, 0, 0, 1], self.ports[3 * node - 3]).into())?;
            (client.ask("READY") == "+OK").then_some(client)
        });
        let secret = Secret::read(&self.folder("etc/secret")).expect("init has written it");
        assert_eq!(client.ask(&format!("AUTH root {}", secret.root_password())), "+OK");
        client.ask(line)
    }

    /// Checks that a start fails with these words, and writes nothing.
    #[track_caller]
    fn assert_refused(&self, command: &mut Command, words: &[&str]) {
        let before = file_hashes(self.scratch.path());
        let output = run(command.arg("--end-with-stdin"), "");
        assert!(output.code == Some(1) && words.iter().all(|it| output.err.contains(it)), "{output:?}");
        assert_eq!(file_hashes(self.scratch.path()), before);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the path is text")
}

#[test]
fn a_single_founder_that_has_lost_its_disk_founds_nothing_and_can_join_again() {
    let mut machine = Machine::init(1);
    machine.assert_refused(&mut machine.command(1, "etc"), &["once with --create-cluster"]);
    machine.assert_refused(
        machine.command(1, "first").arg("--create-cluster"),
        &["folder of the settings file"],
    );
    machine.create(1, "etc");
    machine.assert_refused(machine.command(1, "etc").arg("--create-cluster"), &["holds data"]);
    machine.start(1, "etc");
    assert_eq!(machine.ask(1, "SET k v"), "+OK");

    let ports = machine.ports.clone();
    let write_joining = |machine: &Machine, node: usize, member: usize| {
        let (own, member) = (&ports[3 * node - 3..], ports[3 * member - 2]);
        let settings = format!(
            "node-id = {node}\nsecret-file = 'secret'\ndata-dir = 'node{node}-data'\nlisten = {}\npeer-listen = {}\n\
             admin-listen = {}\njoin = '127.0.0.1:{member}'",
            own[0], own[1], own[2]
        );
        fs::write(machine.folder(&format!("etc/node{node}.toml")), settings).unwrap();
    };
    for node in 2..=3 {
        write_joining(&machine, node, 1);
        let refused = run(machine.command(node, "first").arg("--create-cluster"), "");
        assert!(refused.code == Some(1) && refused.err.contains("--join"), "{refused:?}");
        machine.start(node, "first");
        assert_eq!(machine.ask(node, "GET k"), "v");
    }
    let mut can_stop = Command::new(cli());
    can_stop
        .arg(format!("--server=127.0.0.1:{}", ports[0]))
        .arg("--secret-file")
        .arg(machine.folder("etc/secret"));
    can_stop.arg("can-stop");
    poll("three voters", || (run(&mut can_stop, "").code == Some(0)).then_some(()));

    machine.processes.kill(1);
    fs::remove_dir_all(machine.folder("etc/node1-data")).unwrap();
    let refused = run(machine.command(1, "etc").arg("--end-with-stdin"), "");
    assert!(refused.code == Some(1) && refused.err.contains("--join"), "{refused:?}");
    assert!(!machine.folder("etc/node1-data").exists());
    poll("the removal", || (!machine.ask(2, "MEMBER REMOVE 1").starts_with('-')).then_some(()));
    poll("the end of the removal", || machine.processes.logs().contains("node 1 was removed").then_some(()));
    write_joining(&machine, 1, 2);
    machine.start(1, "etc");
    assert_eq!(machine.ask(1, "GET k"), "v");
}

#[test]
fn from_another_folder_nodes_find_their_data_beside_their_settings() {
    let mut machine = Machine::init(3);
    (1..=3).for_each(|node| machine.start(node, "etc"));
    assert_eq!(machine.ask(1, "SET k v"), "+OK");
    (1..=3).for_each(|node| machine.processes.kill(node));
    (1..=3).for_each(|node| machine.start(node, "first"));
    assert_eq!(machine.ask(2, "GET k"), "v");
    assert_eq!(fs::read_dir(machine.folder("first")).unwrap().count(), 0);
}

#[test]
fn data_apart_from_the_settings_is_found_only_from_its_folder() {
    let mut machine = Machine::init(2);
    for node in 1..=2 {
        machine.create(node, "first");
        machine.start(node, "first");
    }
    assert_eq!(machine.ask(1, "SET k v"), "+OK");
    (1..=2).for_each(|node| machine.processes.kill(node));
    let places = ["second/node1-data", "etc/node1-data"].map(|name| machine.folder(name));
    machine.assert_refused(
        &mut machine.command(1, "second"),
        &[text(&places[0]), text(&places[1]), "--data-dir"],
    );

    // The working directory wins over other data beside the settings.
    (1..=2).for_each(|node| machine.create(node, "etc"));
    (1..=2).for_each(|node| machine.start(node, "first"));
    assert_eq!(machine.ask(2, "GET k"), "v");
}

#[test]
fn a_single_node_for_development_or_tests_starts_in_one_step() {
    let machine = Machine::init(1);
    let secret = format!("--secret-file={}", text(&machine.folder("etc/secret")));
    let peers = format!("--peer-listen={}", machine.ports[1]);
    for flags in [[peers.as_str(), "--data-dir=open"], ["--peer-listen=127.0.0.1:0", &secret]] {
        let mut command = Command::new(binary());
        command.args(["--listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0", "--end-with-stdin"]).args(flags);
        let output = run(command.current_dir(machine.folder("first")), "");
        assert_eq!(output.code, Some(0), "{output:?}");
    }
}
