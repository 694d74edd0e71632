//! Sources that are Quorate clusters, of which an import copies only the keys.

use quorate_harness::added_users::AddedUser;
use quorate_harness::{Cluster, poll};

use super::support::{ask, ends, import, start};

const NOTE: &str = "the source is a Quorate cluster";

#[test]
fn the_keys_of_the_libraries_are_omitted() {
    let source = start(Cluster::plan(1));
    let target = start(Cluster::plan(1));
    let url = format!("redis://{}", source.address(1));
    let of_libraries = r#"mail{mail}:result:8192 json:1 {a}pay:result:7 bytes:x {a}pay:progress:7 json:5
        {a}pay:schedule:day:1 {"rule":{"every":5},"next":1} k{k}:invalidated"#;
    source.resp_client(1).ask(["MSET"].into_iter().chain(of_libraries.split_whitespace()).chain([""]));
    let of_application =
        "exam:result:7 json:1 {a}exam:result:7 passed {a}:schedule:monday {} {a}:invalidated 1";
    ask(&mut source.resp_client(1), &format!("MSET {of_application}; PUB {{a}}pay:ticks:day 1"));
    let output = ends(&mut import(&target, &url, ""), 0, NOTE);
    assert!(
        output.out.starts_with("4 copied, 0 replaced, 0 equal, 0 gone, 0 skipped\n5 omitted"),
        "{output:?}"
    );
    let names = Vec::from_iter(of_application.split(' ').step_by(2)).join(" ");
    assert_eq!(
        [format!("EXISTS {names}"), "DBSIZE".into()].map(|read| ask(&mut target.resp_client(1), &read)),
        ["4", "4"]
    );
}

#[test]
fn jobs_that_stay_behind_fail_the_import() {
    let source = start(Cluster::plan(1).sharded());
    let target = start(Cluster::plan(1));
    let url = format!("redis://{}", source.address(1));
    ask(&mut source.resp_client(1), "SET a 1; PUB jobs body DELAY 600000; QSET idle MAXLEN 5");
    for (flags, code) in [("--dry-run", 1), ("", 1), ("-o json", 1), ("--match a", 0), ("--leave-jobs", 0)] {
        let output = ends(&mut import(&target, &url, flags), code, NOTE);
        assert_eq!(output.err.contains("stay behind, for example in jobs"), code == 1, "{output:?}");
    }
    ask(&mut source.resp_client(1), "PURGE jobs");
    ends(&mut import(&target, &url, ""), 0, " 1 equal");
}

#[test]
fn a_user_without_info_or_select_gets_the_note_too() {
    let source = Cluster::start_secured(1);
    let target = start(Cluster::plan(1));
    let user = AddedUser::add(&source, "app --prefix app:");
    let url = format!("redis://app:{}@{}", user.password, source.address(1));
    poll("level 3", || (source.root(1).ask("HLEN h") == "0").then_some(()));
    source.root(1).ask("SET app:a 1");
    for rules in ["-info", "+info -select"] {
        source.root(1).ask(&format!("ACL SETUSER app {rules}"));
        let output = ends(&mut import(&target, &url, "--dry-run --match app:*"), 0, NOTE);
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
