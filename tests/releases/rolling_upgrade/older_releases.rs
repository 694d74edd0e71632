//! Tests upgrades from the releases before the newest one. Only `.ci/run all` builds their
//! programs.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use quorate_checked_load::Load;
use quorate_harness::releases::{
    LEVEL_1, LEVEL_2_COMMIT, LEVEL_3_COMMIT, LEVEL_4_COMMIT, LEVEL_5_COMMIT, LEVEL_6_COMMIT, LEVEL_7_COMMIT,
    NEWEST, wait_for_level,
};
use quorate_harness::secret::SecretFile;
use quorate_harness::{Cluster, poll};

use super::{PASSWORD, Release, restart_all, start_old, upgrade, write};

static RELEASE_1: Release = Release { commit: LEVEL_1, level: 1, server: OnceLock::new() };
static RELEASE_2: Release = Release { commit: LEVEL_2_COMMIT, level: 2, server: OnceLock::new() };
static RELEASE_3: Release = Release { commit: LEVEL_3_COMMIT, level: 3, server: OnceLock::new() };
static RELEASE_4: Release = Release { commit: LEVEL_4_COMMIT, level: 4, server: OnceLock::new() };
static RELEASE_5: Release = Release { commit: LEVEL_5_COMMIT, level: 5, server: OnceLock::new() };
static RELEASE_6: Release = Release { commit: LEVEL_6_COMMIT, level: 6, server: OnceLock::new() };
static RELEASE_7: Release = Release { commit: LEVEL_7_COMMIT, level: 7, server: OnceLock::new() };

test_release!(from_level_1, super::RELEASE_1);
test_release!(from_level_2, super::RELEASE_2, a_secured_cluster_is_upgraded_under_load);
test_release!(
    from_level_3,
    super::RELEASE_3,
    a_secured_cluster_is_upgraded_under_load,
    a_whole_cluster_tries_this_release_and_returns_under_load,
);
test_release!(
    from_level_4,
    super::RELEASE_4,
    a_secured_cluster_is_upgraded_under_load,
    a_whole_cluster_tries_this_release_and_returns_under_load,
);
test_release!(
    from_level_5,
    super::RELEASE_5,
    a_secured_cluster_is_upgraded_under_load,
    a_whole_cluster_tries_this_release_and_returns_under_load,
);
test_release!(
    from_level_6,
    super::RELEASE_6,
    a_secured_cluster_is_upgraded_under_load,
    a_whole_cluster_tries_this_release_and_returns_under_load,
);
test_release!(
    from_level_7,
    super::RELEASE_7,
    a_secured_cluster_is_upgraded_under_load,
    a_whole_cluster_tries_this_release_and_returns_under_load,
);

#[test]
fn an_upgraded_cluster_is_secured_under_load() {
    let mut cluster = start_old(&RELEASE_1, 4);
    let mut anonymous = Load::start(&cluster, "old:", |plain| plain);
    restart_all(&mut cluster, &mut anonymous, &["can-stop"]);
    (1..=3).for_each(|node| wait_for_level(&cluster, node, NEWEST));

    cluster.secret = Some(SecretFile::generate());
    cluster.flags = vec!["--allow", "plain-peers,plain-clients,anonymous"];
    restart_all(&mut cluster, &mut anonymous, &["can-stop"]);
    let open_to = |cluster: &Cluster, node| {
        let info = cluster.root(node).ask_all("INFO security");
        info.split("open_to:").nth(1).and_then(|rest| rest.lines().next()).expect("a field").to_owned()
    };
    (1..=3).for_each(|node| assert_eq!(open_to(&cluster, node), "plain-peers,plain-clients,anonymous"));

    assert_eq!(cluster.root(1).ask(&format!("ACL SETUSER app on >{PASSWORD} ~app:* +@all")), "+OK");
    let (ca, secret) = (cluster.secret_file().ca_path(), cluster.secret_file().path());
    let mut application = Load::start(&cluster, "app:", |plain| plain.ca_file(&ca).login("app", PASSWORD));
    application.wait_for_progress();
    anonymous.finish();
    let counts = format!("MGET {}", (0..6).map(|n| format!("old:{{worker{n}}}count ")).collect::<String>());
    let counts_before = cluster.client(1).ask_all(&counts);

    cluster.flags.clear();
    restart_all(
        &mut cluster,
        &mut application,
        &["--secret-file", secret.to_str().expect("text"), "can-stop"],
    );
    application.finish();
    for node in 1..=3 {
        assert_eq!(open_to(&cluster, node), "");
        assert!(cluster.client(node).ask(&counts).starts_with("-NOAUTH"));
        assert_eq!(cluster.root(node).ask_all(&counts), counts_before);
    }
    let logs = cluster.logs();
    assert!(!logs.contains("differ after") && !logs.contains("ERROR"), "{logs}");
}

#[test]
fn a_scan_continues_on_every_node_during_and_after_the_upgrade() {
    let mut cluster = start_old(&RELEASE_1, 4);
    write(
        &cluster,
        1,
        &format!("MSET {}", (0..400).map(|n| format!("key{n} v")).collect::<Vec<_>>().join(" ")),
    );
    let (mut cursor, mut keys) = (0, Vec::new());
    let mut next_page = |cluster: &Cluster, node| {
        let scan = || cluster.client(node).ask_all(&format!("SCAN {cursor} COUNT 10"));
        let page = poll("a page", || Some(scan()).filter(|page| page.starts_with("1)")));
        cursor = page.split_whitespace().nth(1).and_then(|word| word.parse::<u64>().ok()).expect("a cursor");
        keys.extend(page.split_whitespace().filter(|word| word.starts_with("key")).map(str::to_owned));
        cursor
    };
    for upgraded in 1..=3 {
        (1..=3).for_each(|node| assert!(next_page(&cluster, node) >= 1 << 56, "old nodes must read it"));
        upgrade(&mut cluster, upgraded);
    }
    (1..=3).for_each(|node| wait_for_level(&cluster, node, NEWEST));
    while let next @ 1.. = next_page(&cluster, 1) {
        assert!(next < 1 << 53);
    }
    assert_eq!((keys.len(), keys.iter().collect::<BTreeSet<_>>().len()), (400, 400));
}
