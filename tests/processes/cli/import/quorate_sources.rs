//! Sources that are Quorate clusters, of which an import copies only the keys.

use quorate_harness::added_users::AddedUser;
use quorate_harness::{Cluster, poll};

use super::support::{ask, ends, import, start};

const WARNING: &str = "warning: the source is a Quorate cluster";

#[test]
fn every_mode_warns_of_what_is_left_out_and_keeps_its_output() {
    let source = start(Cluster::plan(1));
    let target = start(Cluster::plan(1));
    let url = format!("redis://{}", source.address(1));
    ask(&mut source.resp_client(1), "SET a 1; PUB jobs body NAME first");
    for (flags, totals) in [
        ("--dry-run", "dry run: 1 to copy"),
        ("", "1 copied, 0 replaced, 0 equal, 0 gone, 0 skipped\n"),
        ("--replace --one-node --match a", "0 copied, 0 replaced, 1 equal"),
        ("--output json", "{"),
    ] {
        let output = ends(&mut import(&target, &url, flags), 0, WARNING);
        assert!(output.out.starts_with(totals) && output.out.lines().count() == 1, "{output:?}");
        for word in ["jobs", "names", "histories", "locks", "fencing tokens", "users", "snapshot save"] {
            assert!(output.err.contains(word), "{word}: {output:?}");
        }
    }
}

#[test]
fn a_user_without_info_or_select_is_warned_too() {
    let source = Cluster::start_secured(1);
    let target = start(Cluster::plan(1));
    let user = AddedUser::add(&source, "app --prefix app:");
    let url = format!("redis://app:{}@{}", user.password, source.address(1));
    poll("level 3", || (source.root(1).ask("HLEN h") == "0").then_some(()));
    source.root(1).ask("SET app:a 1");
    for rules in ["-info", "+info -select"] {
        source.root(1).ask(&format!("ACL SETUSER app {rules}"));
        let output = ends(&mut import(&target, &url, "--dry-run --match app:*"), 0, WARNING);
        assert!(output.out.starts_with("dry run: 1 to copy"), "{rules}: {output:?}");
    }
}

#[test]
fn databases_are_found_in_shards_that_the_node_does_not_hold() {
    let mut source = Cluster::plan(4);
    source.shards = 2;
    let source = start(source);
    let target = start(Cluster::plan(1));
    // The key is in shard 1, which has three replicas.
    poll("a write", || {
        let replies = source.resp_client(1).pipeline([vec!["SELECT", "7"], vec!["SET", "a", "1"]]);
        (replies[1].text() == "OK").then_some(())
    });
    for node in 1..=4 {
        let url = format!("redis://{}", source.address(node));
        ends(&mut import(&target, &url, "--dry-run"), 0, "dry run: 1 to copy");
    }
}
