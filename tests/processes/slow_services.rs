//! Tests clusters whose disks or name service are slow. `slow_services.c` plays both.

use std::process::Command;

use quorate_harness::external_programs::compile_library;
use quorate_harness::{Cluster, Scratch, binary, free_ports, poll, run};

fn write_through(cluster: &Cluster, id: usize, command: &str) {
    poll("an acknowledged write", || (cluster.client(id).ask(command) == "+OK").then_some(()));
}

#[test]
fn leaders_are_elected_if_each_sync_takes_half_a_second() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("slow_services.c", &scratch) else { return };
    let mut cluster = Cluster::plan(3).with_default_timing();
    for id in 1..=3 {
        let mut command = cluster.command(id);
        command.env("LD_PRELOAD", &library).env("SYNC_MS", "500");
        cluster.spawn_with(id, command);
    }
    write_through(&cluster, 1, "SET k v");
    let leader = cluster.leader(1);
    let survivor = 1 + leader % 3;
    cluster.kill(leader);
    write_through(&cluster, survivor, "SET other w");
    // The disk of the other node has been idle and seems fast, so the new leader may hand over.
    assert_eq!(cluster.read_when_served(survivor, "GET k"), "v");
    assert!(cluster.log(survivor).contains("slow disk: a write took"), "{}", cluster.log(survivor));
}

#[test]
fn a_leader_with_a_slow_disk_can_be_drained() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("slow_services.c", &scratch) else { return };
    let mut cluster = Cluster::plan(3).with_default_timing();
    for id in 1..=3 {
        let mut command = cluster.command(id);
        command.env("LD_PRELOAD", &library).env("SYNC_MS", "130");
        cluster.spawn_with(id, command);
    }
    write_through(&cluster, 1, "SET k v");
    let leader = cluster.leader(1);
    write_through(&cluster, 1, &format!("MEMBER DRAIN {leader}"));
    poll("the end of the replica", || {
        cluster.log(leader).contains("no longer holds a replica").then_some(())
    });
}

#[test]
fn a_cluster_forms_with_slow_lookups_and_keeps_its_addresses_when_they_fail() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("slow_services.c", &scratch) else { return };
    let broken = scratch.path().join("broken");
    let mut cluster = Cluster::plan(3).with_default_timing();
    let founders = cluster.founders();
    let start = |cluster: &mut Cluster, id: usize, may_break: bool| {
        let usual = cluster.command(id);
        let by_name = |word: &str| {
            if word == founders { word.replace("127.0.0.1", "node.test") } else { word.to_owned() }
        };
        let mut command = Command::new(usual.get_program());
        command.args(usual.get_args().map(|word| by_name(&word.to_string_lossy())));
        command.env("LD_PRELOAD", &library).env("LOOKUP_MS", "1200");
        command.envs(may_break.then_some(("LOOKUP_BROKEN", &broken)));
        cluster.spawn_with(id, command);
    };
    (1..=3).for_each(|id| start(&mut cluster, id, true));
    (1..=3).for_each(|id| cluster.wait_ready(id));

    std::fs::write(&broken, "").expect("the file can be written");
    cluster.kill(2);
    cluster.kill(3);
    start(&mut cluster, 2, false);
    write_through(&cluster, 1, "SET k v");
}

/// After exit code 2, the systemd unit starts no node again.
#[test]
fn a_failure_that_can_pass_has_exit_code_1() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("slow_services.c", &scratch) else { return };
    let broken = scratch.path().join("broken");
    let ports = free_ports::<3>().map(|port| port.to_string());
    let start = |flags: &str| {
        let mut command = Command::new(binary());
        command.current_dir(scratch.path()).env("LD_PRELOAD", &library).env("LOOKUP_BROKEN", &broken);
        command
            .envs(["QUORATE_LISTEN", "QUORATE_PEER_LISTEN", "QUORATE_ADMIN_LISTEN"].into_iter().zip(&ports));
        run(command.args(flags.split(' ')).arg("--end-with-stdin"), "").code
    };
    for (flag, port) in ["--listen", "--peer-listen", "--admin-listen"].into_iter().zip(&ports) {
        std::fs::write(&broken, "").unwrap();
        assert_eq!(start(&format!("{flag} node.test:{port}")), Some(1), "{flag}");
        assert_eq!(start(&format!("{flag} node.test:port")), Some(2), "{flag} is malformed");
        assert_eq!(start(&format!("{flag} 192.0.2.1:{port}")), Some(1), "{flag} is not assigned yet");
        std::fs::remove_file(&broken).unwrap();
        assert_eq!(start(&format!("{flag} node.test:{port}")), Some(0), "{flag}");
    }
    assert_eq!(["--config late.toml", "--secret-file late"].map(start), [Some(1); 2]);
    assert_eq!(start("--config late.toml --print-config"), Some(2));
    std::fs::write(&broken, "").unwrap();
    let names = "--advertise node.test --peer-advertise node.test";
    assert_eq!(
        start(&format!("{names} --data-dir named --initial-cluster 1=node.test:{}", ports[1])),
        Some(0)
    );
}

#[test]
fn a_node_joins_when_the_name_service_is_back() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("slow_services.c", &scratch) else { return };
    let broken = scratch.path().join("broken");
    std::fs::write(&broken, "").unwrap();
    let mut cluster = Cluster::start(1);
    let id = cluster.plan_node();
    let (usual, member) = (cluster.command(id), cluster.peer_address(1).to_string());
    let name = format!("node.test:{}", cluster.peer_port(1));
    let mut command = Command::new(usual.get_program());
    command.args(usual.get_args().map(|word| word.to_string_lossy().replace(&member, &name)));
    command.env("LD_PRELOAD", &library).env("LOOKUP_BROKEN", &broken);
    cluster.spawn_with(id, command);
    poll("the failed look-up", || cluster.log(id).contains("name resolution").then_some(()));
    std::fs::remove_file(&broken).unwrap();
    cluster.wait_ready(id);
}
