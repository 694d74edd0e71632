//! Tests `quorate-server init`: its files, and the commands that it prints.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use quorate_harness::external_programs::is_installed;
use quorate_harness::releases::file_hashes;
use quorate_harness::{Client, Cluster, RunOutput, Scratch, binary, cli, next_ports, poll, run};
use quorate_security::Secret;

fn init(dir: &Path, nodes: &str) -> RunOutput {
    run(Command::new(binary()).arg("init").arg(dir).args(["--nodes", nodes]), "")
}

/// Returns the printed lines that contain `text`, and so are commands for a shell.
fn commands<'a>(output: &'a RunOutput, text: &str) -> Vec<&'a str> {
    output.out.lines().filter(|line| line.contains(text)).map(str::trim).collect()
}

fn shell(dir: &Path, line: &str) -> Command {
    let programs = [binary(), cli()].map(|program| program.parent().expect("a directory").display());
    let path = format!("{}:{}:{}", programs[0], programs[1], std::env::var("PATH").unwrap_or_default());
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(dir).env("PATH", path).env_remove("QUORATE_SERVER");
    shell
}

#[test]
fn the_printed_commands_lead_to_a_secure_cluster() {
    let ports = poll("nine free ports", || Some(next_ports(9)).filter(|ports| !ports.is_empty()));
    let scratch = Scratch::new();
    let dir = scratch.path().join("new/my cluster");
    let output =
        init(&dir, &format!("localhost:{}, 127.0.0.1:{},LOCALHOST:{}", ports[0], ports[3], ports[6]));
    assert_eq!((output.code, output.err.as_str()), (Some(0), ""));
    let secret = Secret::read(&dir.join("secret")).unwrap();
    assert_eq!(fs::metadata(dir.join("secret")).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_to_string(dir.join("ca.pem")).unwrap(), secret.client_ca_pem());
    assert!(
        !output.out.contains(secret.to_file_text().trim()) && !output.out.contains(&secret.root_password())
    );

    // The cluster only owns the processes. Each node has a directory, as on a machine of its own.
    let (mut nodes, machines) = (Cluster::plan(3), [(); 3].map(|()| Scratch::new()));
    for ((node, machine), line) in (1..).zip(&machines).zip(commands(&output, "quorate-server --config")) {
        for file in ["secret".to_owned(), format!("node{node}.toml")] {
            fs::copy(dir.join(&file), machine.path().join(file)).unwrap();
        }
        let (command, _comment) = line.split_once('#').unwrap();
        let mut start = shell(machine.path(), &format!("exec {command} \"$@\""));
        start.arg("sh");
        nodes.spawn_with(node, start);
    }
    let client = |port: u16| Client::try_new(([127, 0, 0, 1], port).into());
    for port in [ports[0], ports[3], ports[6]] {
        poll("a ready node", || (client(port)?.ask("READY") == "+OK").then_some(()));
        assert!(client(port).unwrap().ask("GET k").starts_with("-NOAUTH"));
    }
    assert!(machines[1].path().join("node2-data/SECURED").exists());

    let [status, add_user] = commands(&output, "quorate --server")[..] else { panic!("{}", output.out) };
    let status = run(&mut shell(&dir, status), "");
    assert!(status.code == Some(0) && status.out.contains(&format!("localhost:{}", ports[6])), "{status:?}");
    let user = run(&mut shell(&dir, add_user), "");
    assert!(user.code == Some(0) && user.out.contains("quorates://app:"), "{user:?}");
    if is_installed("redis-cli", Command::new("redis-cli").arg("--version")) {
        let redis = run(&mut shell(&dir, commands(&output, "redis-cli")[0]), "ACL WHOAMI\n");
        assert_eq!(redis.out, "root\n", "{redis:?}");
    }
    (1..=3).for_each(|node| nodes.kill(node));
}

#[test]
fn nodes_on_other_machines_listen_everywhere_except_on_the_admin_port() {
    let scratch = Scratch::new();
    let output = init(scratch.path(), "A.example.com.,192.0.2.2:8000,2001:DB8::3,[2001:db8::4]:9000,");
    assert_eq!(
        commands(&output, "quorate-server --config")[2],
        "quorate-server --config node3.toml    # on 2001:db8::3"
    );
    for (node, any, host, port) in [
        (1, "0.0.0.0", "a.example.com.", 7411),
        (2, "0.0.0.0", "192.0.2.2", 8000),
        (3, "[::]", "[2001:db8::3]", 7411),
        (4, "[::]", "[2001:db8::4]", 9000),
    ] {
        let line = format!("quorate-server --config node{node}.toml --print-config");
        let (printed, peer, admin) = (run(&mut shell(scratch.path(), &line), "").out, port + 1, port + 2);
        let expected = format!(
            r#"node-id = {node}
listen = "{any}:{port}"
peer-listen = "{any}:{peer}"
admin-listen = "127.0.0.1:{admin}"
advertise = "{host}:{port}"
peer-advertise = "{host}:{peer}"
data-dir = "node{node}-data"
initial-cluster = "1=a.example.com.:7412,2=192.0.2.2:8001,3=[2001:db8::3]:7412,4=[2001:db8::4]:9001"
initial-quorum = "all"
"#
        );
        assert!(printed.starts_with(&expected), "{printed}");
    }
}

#[test]
fn init_replaces_nothing() {
    let scratch = Scratch::new();
    fs::write(scratch.path().join("node2.toml"), "mine").unwrap();
    let before = file_hashes(scratch.path());
    let output = init(scratch.path(), "a,b,c");
    assert!(output.code == Some(1) && output.err.contains("node2.toml exists"), "{output:?}");
    let output = init(&scratch.path().join("node2.toml"), "a,b,c");
    assert!(output.code == Some(1) && output.err.contains("cannot write to"), "{output:?}");

    // The secret is written, and the CA file is too large.
    let output = run(&mut shell(scratch.path(), "ulimit -f 1; quorate-server init . --nodes a"), "");
    assert!(output.code == Some(1) && output.err.contains("File too large"), "{output:?}");
    assert_eq!(file_hashes(scratch.path()), before);
}

#[test]
fn wrong_nodes_are_refused_before_anything_is_written() {
    let scratch = Scratch::new();
    let (dir, many) = (scratch.path().join("new"), (0..65).map(|n| format!("n{n},")).collect::<String>());
    for (nodes, text) in [
        ("", "names 0 nodes"),
        (&many, "names 65 nodes; give 1 to 64"),
        ("a,b,A", "a:7411 and a:7411 would share a port"),
        ("localhost:7411,127.0.0.1:7413", "would share a port"),
        ("a,localhost", "a loopback address, which other machines cannot reach"),
        ("1=a:7412", "'1=a:7412' is not HOST, HOST:PORT or [IPV6]:PORT"),
        ("a 7411", "is not HOST"),
        ("*.example.com", "is not HOST"),
        ("a\",b", "is not HOST"),
        ("a:65534", "needs a port from 1 to 65533"),
        ("a:0", "needs a port"),
        ("0.0.0.0", "not an address that other nodes can connect to"),
    ] {
        let output = init(&dir, nodes);
        assert!(output.code == Some(2) && output.err.contains(text) && !dir.exists(), "{output:?}");
    }
}

#[test]
fn each_node_gets_its_zone_and_wrong_zones_are_refused() {
    let scratch = Scratch::new();
    let server = |words: &str| run(&mut shell(scratch.path(), &format!("quorate-server {words}")), "");
    let init = |zones: &str| server(&format!("init c --nodes localhost,localhost:7421 --zones '{zones}'"));
    for (zones, cause) in
        [("a", "the zone of each node"), ("", "the zone of each node"), ("a,b/c", "1 to 63 letters")]
    {
        assert!(init(zones).err.contains(cause) && !scratch.path().join("c").exists(), "{zones}");
    }
    assert!(init("a, EU-1b").out.contains("fewer than three zones"));
    let settings = |flag: &str| server(&format!("--config c/node2.toml --print-config {flag}"));
    assert!(settings("").out.contains("zone = \"eu-1b\""), "{:?}", settings(""));
    assert!(settings("--zone ' c '").out.contains("zone = \"c\""));
    for name in ["a b", "a,b", "$(ZONE)", "-", "zürich", &"z".repeat(64)] {
        let output = settings(&format!("--zone='{name}'"));
        assert!(output.code == Some(2) && output.err.contains("1 to 63 letters"), "{output:?}");
    }
}

#[test]
fn each_node_gets_the_number_of_shards() {
    let scratch = Scratch::new();
    let server = |words: &str| run(&mut shell(scratch.path(), &format!("quorate-server {words}")), "");
    let init =
        |shards: u16| server(&format!("init c --nodes localhost,localhost:7421 --shards {shards}")).code;
    assert_eq!([0, 65, 4].map(init), [Some(2), Some(2), Some(0)]);
    let settings = server("--config c/node2.toml --print-config");
    assert!(settings.out.contains("\nshards = 4"), "{settings:?}");
}
