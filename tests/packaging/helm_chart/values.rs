//! Tests which values the chart accepts, and what it makes of them.

use std::path::Path;
use std::process::Command;

use quorate_harness::releases::{LEVEL_8_COMMIT, copy_directory};
use quorate_harness::{Scratch, run};
use serde_json::json;

use super::chart::{Objects, PATH, REQUIRED, has_tools, template, tool};

#[test]
fn the_chart_passes_lint_and_needs_an_image_and_a_secret() {
    if !has_tools() {
        return;
    }
    let lint = run(tool("helm").args(["lint", "--strict", PATH, REQUIRED]), "");
    assert_eq!(lint.code, Some(0), "{lint:?}");
    for (given, missing) in [("--set=image=q", "set existingSecret"), ("--set=existingSecret=s", "set image")]
    {
        let output = run(tool("helm").args(["template", PATH, given]), "");
        assert!(output.code == Some(1) && output.err.contains(missing), "{output:?}");
    }
}

#[test]
fn wrong_values_are_refused_with_their_cause() {
    if !has_tools() {
        return;
    }
    for (values, cause) in [
        ("replicaCount: 5", "replicaCount"),
        ("zones: [a b]", "zones"),
        ("settings: {zone: a}", "the chart sets zone itself"),
        ("shards: 0", "shards"),
        ("userId: 0", "userId"),
        ("backup: {keep: 0}", "keep"),
        ("storage: {size: 10GB}", "size"),
        ("replicas: 1", "for a new cluster set founders=1"),
        ("founders: 1", "a single founder would found an empty cluster"),
        ("podMonitor: {topicsSecret: metrics}", "set podMonitor.enabled=true"),
        ("settings: {initial-quorum: majority}", "the chart sets initial-quorum itself"),
    ] {
        let output = template(values);
        assert!(output.code == Some(1) && output.err.contains(cause), "{values}: {output:?}");
    }
    for values in [
        "{replicas: 1, founders: 1}",
        "{replicas: 0, founded: true}",
        "{settings: null, tlsNames: null, zones: null}",
    ] {
        let output = template(values);
        assert_eq!(output.code, Some(0), "{values}: {output:?}");
    }
}

/// `helm upgrade --reuse-values` puts the defaults of the old chart in the place of the new ones.
#[test]
fn the_defaults_of_the_previous_chart_give_the_same_objects() {
    if !has_tools() {
        return;
    }
    let scratch = Scratch::new();
    let copy = scratch.path().join("quorate");
    copy_directory(Path::new(PATH), &copy);
    let render = |chart: &Path| {
        let arguments = ["template", "quorate", REQUIRED, "--set=backup.existingClaim=backups"];
        let output = run(tool("helm").args(arguments).arg(chart), "");
        assert_eq!(output.code, Some(0), "{output:?}");
        output.out
    };
    let old =
        run(Command::new("git").args(["-C", PATH, "show", &format!("{LEVEL_8_COMMIT}:./values.yaml")]), "");
    assert_eq!(old.code, Some(0), "{old:?}");
    std::fs::write(copy.join("values.yaml"), old.out).unwrap();
    assert_eq!(render(&copy), render(Path::new(PATH)));
    assert!(!template("zoneLabel: ''").out.contains("QUORATE_ZONE"));
}

#[test]
fn the_pods_take_another_user_and_the_backup_pod_its_own_annotations() {
    if !has_tools() {
        return;
    }
    let backup = "{existingClaim: b, podLabels: {mesh: none}, podAnnotations: {inject: 'false'}}";
    for (user_id, expected) in
        [("null", json!(65532)), ("1000680000", json!(1_000_680_000)), ("''", json!(null))]
    {
        let objects =
            Objects::render(&format!("{{userId: {user_id}, podLabels: {{mesh: all}}, backup: {backup}}}"));
        let node = objects.pod_template();
        let job = &objects.get("CronJob", "quorate-backup")["spec"]["jobTemplate"]["spec"]["template"];
        for context in [node, job].map(|pod| &pod["spec"]["securityContext"]) {
            assert!(
                ["runAsUser", "runAsGroup", "fsGroup"].iter().all(|id| context[id] == expected),
                "{context}"
            );
            assert_eq!(context["runAsNonRoot"], true);
        }
        assert_eq!([node, job].map(|pod| pod["metadata"]["labels"]["mesh"].clone()), ["all", "none"]);
        let annotations = [node, job].map(|pod| pod["metadata"]["annotations"]["inject"].clone());
        assert_eq!(annotations, [json!(null), json!("false")]);
    }
}

#[test]
fn only_a_reserved_memory_limit_becomes_the_limit_of_the_node() {
    if !has_tools() {
        return;
    }
    let reserved = ["--max-memory=$(MEMORY_LIMIT_BYTES)"];
    for (values, expected) in [
        ("{}", &reserved[..]),
        ("resources: {requests: {memory: 1536Mi}, limits: {memory: 1.5Gi}}", &reserved),
        ("resources: {requests: {memory: 2000000000}, limits: {memory: 2G}}", &reserved),
        ("resources: {requests: null}", &reserved),
        ("resources: {requests: {memory: 2G}}", &[]),
        ("resources: {requests: {memory: 0}}", &[]),
        ("resources: {limits: null}", &[]),
        ("resources: null", &[]),
        ("settings: {max-memory: 1g}", &["--max-memory=1g"]),
    ] {
        let objects = Objects::render(values);
        let arguments = objects.pod_template()["spec"]["containers"][0]["args"].as_array().unwrap();
        let flags = arguments.iter().filter_map(|flag| flag.as_str());
        assert_eq!(
            Vec::from_iter(flags.filter(|flag| flag.starts_with("--max-memory"))),
            expected,
            "{values}"
        );
    }
}

#[test]
fn settings_become_the_flags_that_they_look_like() {
    if !has_tools() {
        return;
    }
    let objects = Objects::render(
        "{ipv6: true, settings: {scripts: off, store-max-memory: 1073741824, allow: [anonymous, plain-clients]}}",
    );
    let arguments = objects.pod_template()["spec"]["containers"][0]["args"].as_array().unwrap();
    for flag in [
        "--listen=[::]:7411",
        "--scripts=off",
        "--store-max-memory=1073741824",
        "--allow=anonymous,plain-clients",
    ] {
        assert!(arguments.contains(&json!(flag)), "{flag} in {arguments:?}");
    }
}
