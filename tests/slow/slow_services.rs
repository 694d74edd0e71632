//! Tests clusters whose disks or name service are slow. `slow_services.c` plays both.

use std::process::Command;

use quorate_tests::support::external_programs::compile_library;
use quorate_tests::support::{Cluster, Scratch, poll};

fn write_through(cluster: &Cluster, id: usize, command: &str) {
    poll("an acknowledged write", || (cluster.client(id).ask(command) == "+OK").then_some(()));
}

#[test]
fn leaders_are_elected_if_each_sync_takes_half_a_second() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("slow/slow_services.c", &scratch) else { return };
    let mut cluster = Cluster::plan(3);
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
    assert_eq!(cluster.client(survivor).ask("GET k"), "v");
    assert!(cluster.log(survivor).contains("slow disk: a write took"), "{}", cluster.log(survivor));
}

#[test]
fn a_leader_with_a_slow_disk_can_be_drained() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("slow/slow_services.c", &scratch) else { return };
    let mut cluster = Cluster::plan(3);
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
    let Some(library) = compile_library("slow/slow_services.c", &scratch) else { return };
    let broken = scratch.path().join("broken");
    let mut cluster = Cluster::plan(3);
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
