//! Imports into clusters that lose their leader, are full or old, or refuse some keys.

use std::process::Command;

use quorate_harness::added_users::AddedUser;
use quorate_harness::{Cluster, cli};

use super::support::{Step, ask, ends, fill, import, redis, start, through_proxy};

#[test]
fn an_import_outlasts_the_death_of_the_leader() {
    let Some((server, mut source, _)) = redis("") else { return };
    let mut cluster = start(Cluster::plan(3));
    ask(&mut source, "SELECT 2");
    fill(&mut source, 7000, 1);
    let leader = cluster.leader(1);
    let other = leader % 3 + 1;
    let mut command = Command::new(cli());
    command.args(["--server", &format!("{},{}", cluster.address(leader), cluster.address(other)), "import"]);
    let mut pages = 0;
    let step = |command: &str| {
        pages += usize::from(command.starts_with("SCAN"));
        if pages == 3 && command.starts_with("SCAN") {
            cluster.kill(leader);
        }
        Step::Pass
    };
    through_proxy(server.address, step, |url| {
        _ = ends(command.arg(format!("{url}/2")), 0, " 0 gone, 0 skipped")
    });
    assert!(pages >= 3);
    assert_eq!(ask(&mut cluster.resp_client(other), "SELECT 2; DBSIZE"), "7000");
}

#[test]
fn a_full_or_evicting_cluster_fails_the_import() {
    let Some((_redis, mut source, url)) = redis("") else { return };
    fill(&mut source, 600, 10_000);
    let plan = |flags: &'static str| {
        let mut cluster = Cluster::plan(1);
        cluster.flags.extend(flags.split(' '));
        cluster
    };
    ends(&mut import(&start(plan("--store-max-memory 1MiB")), &url, ""), 1, "OOM");
    ends(
        &mut import(&start(plan("--store-max-memory 4MiB --store-eviction lru")), &url, ""),
        1,
        "has evicted keys",
    );
    ends(&mut import(&start(plan("--store-eviction lru")), &url, ""), 0, "\n600 copied");
}

#[test]
fn a_user_with_a_prefix_imports_its_own_keys() {
    let Some((_redis, mut source, url)) = redis("") else { return };
    let cluster = Cluster::start_secured(1);
    let user = AddedUser::add(&cluster, "app --prefix app:");
    ask(&mut source, "SELECT 1; MSET app:a 1 other 1; HSET app:b f 1; EXPIRE app:b 5000");
    ends(
        &mut user.quorate(&format!("import {url}")),
        1,
        "\n2 copied, 0 replaced, 0 equal, 0 gone, 1 skipped (refused: 1)",
    );
}
