//! `quorate job retry` and `quorate job remove` reach the jobs that they name, and no others.

use quorate_harness::{Cluster, RunOutput};

use super::jobs::{follow, json};
use super::run_cli;

const DELAYED: &str = "DELAY 3600000";

fn quorate(cluster: &Cluster, line: &str) -> RunOutput {
    run_cli(cluster, &Vec::from_iter(line.split(' ')))
}

/// Publishes a job, and gives it back in each of these groups with the options of NACK.
fn fail_in(cluster: &Cluster, topic: &str, groups: &[(&str, &str)]) -> String {
    let mut client = cluster.client(1);
    for (group, _) in groups {
        client.ask(&format!("GROUPADD {topic} {group}"));
    }
    let id = client.ask(&format!("PUB {topic} x"));
    for (group, how) in groups {
        client.ask_all(&format!("FETCH {topic} GROUP {group}"));
        assert_eq!(client.ask(&format!("NACK {topic} {id} GROUP {group} {how} REASON {group}-failed")), "1");
    }
    id
}

/// The groups that have a job, each with its state.
fn states(cluster: &Cluster, topic: &str, id: &str) -> String {
    let job = json(cluster, &["job", "show", topic, id]);
    let groups = job["groups"].as_array().expect("a list").iter();
    let mut states = Vec::from_iter(groups.map(|it| format!("{}={}", it["group"], it["state"])));
    states.sort();
    states.join(" ").replace('"', "")
}

#[test]
fn a_retry_leaves_the_groups_that_it_does_not_name() {
    let cluster = Cluster::start(1);
    let groups = [("audit", DELAYED), ("billing", DELAYED), ("default", "DEAD")];
    for (topic, selection) in [
        ("a", "--all --yes --state delayed --group billing"),
        ("b", "--all --yes --state delayed --reason billing-failed"),
        ("c", "ID --group billing"),
    ] {
        let id = fail_in(&cluster, topic, &groups);
        let retried = quorate(&cluster, &format!("job retry {topic} {}", selection.replace("ID", &id)));
        assert!(retried.out.ends_with(" in the group billing\n"), "{retried:?}");
        assert_eq!(states(&cluster, topic, &id), "audit=delayed billing=ready default=dead", "{selection}");
    }
    let id = fail_in(&cluster, "d", &groups);
    let question = quorate(&cluster, "job retry d --all --state delayed").err;
    assert!(question.contains("retry them in the groups audit, billing"), "{question}");
    let retried = quorate(&cluster, "job retry d --all --state delayed --yes");
    assert_eq!(retried.out, "retried 2 jobs in the groups audit, billing\n");
    assert_eq!(states(&cluster, "d", &id), "audit=ready billing=ready default=dead");
    let refused = quorate(&cluster, &format!("job retry d {id} --group audit"));
    assert!(refused.code == Some(1) && refused.err.contains("already ready"), "{refused:?}");

    let id = fail_in(&cluster, "e", &[("default", "DEAD"), ("audit", "DEAD")]);
    let hinted = follow(&quorate(&cluster, &format!("job show e {id}")), "to run it now");
    assert_eq!(hinted.out, format!("retried job {id} in the group default\n"));
    assert_eq!(states(&cluster, "e", &id), "audit=dead default=ready");
}

#[test]
fn a_removal_names_the_groups_that_lose_the_jobs() {
    let cluster = Cluster::start(1);
    let id = fail_in(&cluster, "t", &[("billing", "DEAD"), ("mail", "DEAD")]);
    assert_eq!(quorate(&cluster, &format!("job remove t {id} --group mail")).code, Some(2));
    let line = "job remove t --all --state dead --group billing";
    assert!(quorate(&cluster, line).err.contains("permanently remove them from the group billing"));
    assert_eq!(quorate(&cluster, &format!("{line} --yes")).out, "removed 1 job from the group billing\n");
    assert_eq!(states(&cluster, "t", &id), "default=ready mail=dead");
    // A job that has returned has an id for one group only.
    quorate(&cluster, &format!("job retry t {id}"));
    let line = "job remove t --all --group mail";
    assert!(quorate(&cluster, line).err.contains("permanently remove them from all groups"));
    assert_eq!(quorate(&cluster, &format!("{line} --yes")).out, "removed 1 job from all groups\n");
    assert_eq!(cluster.client(1).ask(&format!("QGET t {id}")), "(nil)");
}

#[test]
fn waits_and_children_are_named_and_removed_jobs_are_shown_as_removed() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    client.ask_all("QSET p HISTORY 100 3600000\nQSET c HISTORY 100 3600000");
    let [alone, together] = [(); 2].map(|()| {
        let parent = client.ask("PUB p x");
        client.ask_all("FETCH p");
        client.ask(&format!("PUB c x PARENT p {parent}@1 label"));
        client.ask(&format!("QWAIT p {parent}@1 CHILDREN label"));
        parent
    });
    assert!(quorate(&cluster, "job retry p --all --state delayed").err.contains("only wakes 2 jobs"));
    assert!(quorate(&cluster, "job remove p --all").err.contains("children are not removed"));
    assert!(quorate(&cluster, "job remove c --all").err.contains("the parent of 2 jobs sees the removal"));
    let removed = quorate(&cluster, &format!("job remove p {alone}"));
    assert!(removed.err.contains("its children are not removed: 1 unfinished"), "{removed:?}");
    quorate(&cluster, &format!("job remove p {together} --children"));
    for (id, state) in [(alone, "open"), (together, "removed")] {
        let out = quorate(&cluster, &format!("job show p {id}")).out;
        let row = out.lines().find(|row| row.starts_with("child")).expect(&out);
        assert_eq!(row.split_whitespace().nth(2), Some(state), "{out}");
    }
    let letter = fail_in(&cluster, "p", &[("default", "DEAD")]);
    quorate(&cluster, &format!("job remove p {letter}"));
    assert!(quorate(&cluster, &format!("job show p {letter}")).err.contains("it was removed later"));
}

#[test]
fn a_cluster_at_the_previous_level_refuses_a_retry_in_one_group_before_any_change() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--max-feature-level", "8"];
    cluster.spawn_all();
    let id = fail_in(&cluster, "t", &[("audit", DELAYED), ("billing", DELAYED)]);
    for selection in ["--all --yes --state delayed".to_owned(), format!("{id} --group billing")] {
        let refused = quorate(&cluster, &format!("job retry t {selection}"));
        assert!(refused.code == Some(1) && refused.err.contains("nothing was changed"), "{refused:?}");
    }
    assert_eq!(quorate(&cluster, &format!("job retry t {id}")).code, Some(0));
    assert!(states(&cluster, "t", &id).starts_with("audit=ready billing=ready"));
}
