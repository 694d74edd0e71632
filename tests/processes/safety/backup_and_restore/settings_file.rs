//! Tests `restore` and `check` with the settings file of a node.

use std::fs;
use std::process::Command;

use quorate_harness::{Cluster, Scratch, binary, run};

use super::save;

#[test]
fn a_node_starts_with_the_settings_of_its_restore() {
    let (old, scratch) = (Cluster::start(1), Scratch::new());
    assert_eq!(old.client(1).ask("SET k v"), "+OK");
    assert_eq!(save(&old, 1, &scratch.path().join("backup")).code, Some(0));
    let server = |line: &str| {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).current_dir(scratch.path());
        command
    };
    let mut new = Cluster::plan(1);
    let (client, peer, admin) = (new.port(1), new.peer_port(1), new.admin_port(1));
    let restore = |settings: &str, flags: &str| {
        let text = format!("listen = {client}\npeer-listen = {peer}\nadmin-listen = {admin}\n{settings}");
        fs::write(scratch.path().join("node.toml"), text).unwrap();
        run(&mut server(&format!("restore backup --config node.toml{flags}")), "")
    };
    for (settings, code, why) in
        [("shards = 2", 1, "the backup has 1 shards"), ("node-id = 2\njoin = 'a'", 2, "`join`")]
    {
        let output = restore(settings, "");
        assert!(output.code == Some(code) && output.err.contains(why), "{output:?}");
    }
    let named = format!("node-id = 7\ndata-dir = 'seven'\ninitial-cluster = '7=127.0.0.1:{peer}'");
    assert!(restore(&named, " --data-dir other").out.contains("other is node 7 "));
    for (settings, result) in [("", "quorate-data is node 1 "), (&named, "seven is node 7 ")] {
        let output = restore(settings, "");
        assert!(output.out.contains(result), "{output:?}");
        assert!(run(&mut server("check --config node.toml"), "").out.contains("no damage"));
        new.spawn_with(1, server("--config node.toml"));
        new.wait_ready(1);
        assert_eq!(new.client(1).ask("GET k"), "v");
        new.stop(1);
    }
    fs::create_dir(scratch.path().join("etc")).unwrap();
    fs::remove_dir_all(scratch.path().join("seven")).unwrap();
    fs::rename(scratch.path().join("node.toml"), scratch.path().join("etc/node.toml")).unwrap();
    assert_eq!(run(&mut server("restore backup --config etc/node.toml"), "").code, Some(0));
    let mut in_another_folder = server("--config node.toml");
    in_another_folder.current_dir(scratch.path().join("etc"));
    new.spawn_with(1, in_another_folder);
    new.wait_ready(1);
    assert_eq!(new.client(1).ask("GET k"), "v");
}
