//! Follows docs/operating/kubernetes.md with the pods of the chart as processes.

use std::net::TcpStream;

use quorate_harness::file_corruption::files;
use quorate_harness::tls::{Tls, client_config};
use quorate_harness::{Scratch, poll};

use super::chart::has_tools;
use super::pods::Pods;
use quorate_checked_load::Load;

fn start_load(pods: &Pods) -> Load {
    let secret = pods.cluster.secret_file().path();
    let mut load = Load::start(&pods.cluster, "", |connector| connector.secret_file(&secret));
    load.wait_for_progress();
    load
}

fn succeed(pods: &Pods, pod: usize, arguments: &str) -> String {
    let output = pods.exec(pod, arguments);
    assert_eq!(output.code, Some(0), "{arguments}: {output:?}");
    output.out
}

fn wait_for_line(pods: &Pods, pod: usize, text: &str) {
    poll(text, || pods.cluster.log(pod).contains(text).then_some(()));
}

fn wait_until_each_can_stop(pods: &Pods, count: usize) {
    for pod in 1..=count {
        poll("can-stop", || (pods.exec(pod, "can-stop").code == Some(0)).then_some(()));
    }
}

/// Restarts the pods as the controller of the StatefulSet does: it waits only for the probes.
fn roll(pods: &mut Pods, count: usize) {
    for pod in (1..=count).rev() {
        assert_eq!(pods.cluster.stop(pod), Some(0));
        pods.start(pod);
        pods.wait_ready(pod);
    }
}

#[test]
fn a_secure_cluster_is_updated_and_grows_to_five_nodes_under_load() {
    if !has_tools() {
        return;
    }
    let mut pods = Pods::install("shards: 4");
    assert!(pods.cluster.client(1).ask("GET k").starts_with("-NOAUTH"));
    for name in ["quorate", "quorate.apps", "quorate.apps.svc", "quorate.apps.svc.cluster.local"] {
        let mut socket = TcpStream::connect(pods.cluster.address(2)).unwrap();
        Tls::connect(&mut socket, client_config(pods.cluster.secret_file()), name).expect(name);
    }
    assert!(pods.cluster.log(1).contains("may use 2048 MiB of memory, the limit of --max-memory"));
    assert!(succeed(&pods, 1, "user add app --prefix app:").contains("quorates://app:"));
    let mut load = start_load(&pods);

    assert!(pods.upgrade("{shards: 4, settings: {store-eviction: lru, sentinel-master: shop}}"));
    roll(&mut pods, 3);
    load.wait_for_progress();
    assert!(succeed(&pods, 1, "CONFIG GET store-eviction").contains("lru"));
    let master = succeed(&pods, 1, "SENTINEL GET-MASTER-ADDR-BY-NAME shop");
    assert!((1..=3).any(|pod| master.contains(&pods.cluster.port(pod).to_string())), "{master}");

    assert!(
        !pods.upgrade("{shards: 4, settings: {store-eviction: lru, sentinel-master: shop}, replicas: 5}")
    );
    (4..=5).for_each(|pod| pods.start(pod));
    for pod in 4..=5 {
        pods.wait_ready(pod);
        assert!(pods.cluster.log(pod).contains("this node has joined the cluster"));
        let add = format!("member add {pod} {} --wait", pods.cluster.peer_address(pod));
        succeed(&pods, 1, &add);
    }
    wait_until_each_can_stop(&pods, 5);

    assert!(pods.upgrade("{shards: 4, replicas: 5, founded: true}"));
    roll(&mut pods, 5);
    load.finish();
    for warning in ["have access to", "QUORATE_", "not fully protected"] {
        assert!(!pods.cluster.logs().contains(warning), "{}", pods.cluster.logs());
    }
}

#[test]
fn a_pod_with_a_lost_volume_joins_when_its_node_was_removed() {
    if !has_tools() {
        return;
    }
    let mut pods = Pods::install("");
    let load = start_load(&pods);
    succeed(&pods, 1, "SET kept yes");

    // Without `founded`, the pod writes to its new volume, and is refused.
    pods.lose_volume(2);
    pods.start(2);
    wait_for_line(&pods, 2, "known with another data directory");
    assert!(!pods.passes(2, "startupProbe") && !pods.passes(2, "readinessProbe"));

    // With it, the pod ends and says what to do.
    assert!(!pods.upgrade("founded: true"));
    pods.lose_volume(2);
    pods.start(2);
    assert_eq!(pods.cluster.wait_exit(2), Some(1));
    assert!(pods.cluster.log(2).lines().last().unwrap().contains("quorate member remove 2"));

    succeed(&pods, 1, "member remove 2 --wait");
    pods.start(2);
    pods.wait_ready(2);
    wait_until_each_can_stop(&pods, 3);
    pods.cluster.kill(1);
    poll("the key", || pods.exec(2, "GET kept").out.contains("yes").then_some(()));
    load.finish();
}

#[test]
fn the_cron_job_keeps_the_newest_backups() {
    if !has_tools() {
        return;
    }
    let (pods, claim) = (Pods::install("backup: {existingClaim: backups, keep: 2}"), Scratch::new());
    for round in 1..=3 {
        let output = pods.back_up(claim.path());
        assert!(output.code == Some(0) && output.err.is_empty(), "{output:?}");
        assert_eq!(files(claim.path(), ".quorate").len(), round.min(2));
    }
}

#[test]
fn two_lost_volumes_found_no_cluster() {
    if !has_tools() {
        return;
    }
    let mut pods = Pods::install("");
    succeed(&pods, 1, "SET kept yes");
    assert_eq!(pods.cluster.stop(1), Some(0));
    (2..=3).for_each(|pod| pods.lose_volume(pod));
    (2..=3).for_each(|pod| pods.start(pod));
    for pod in 2..=3 {
        wait_for_line(&pods, pod, "this node waits for the founders 1");
        assert!(!pods.passes(pod, "readinessProbe") && pods.passes(pod, "livenessProbe"));
    }
    pods.start(1);
    for pod in 2..=3 {
        wait_for_line(&pods, pod, "known with another data directory");
        assert!(!pods.passes(pod, "readinessProbe"));
    }

    assert!(!pods.upgrade("founded: true"));
    for pod in 2..=3 {
        pods.lose_volume(pod);
        pods.start(pod);
        assert_eq!(pods.cluster.wait_exit(pod), Some(1));
        assert!(!pods.cluster.data_dir(pod).join("meta").exists());
    }
}

#[test]
fn a_single_pod_that_has_grown_founds_no_second_cluster() {
    if !has_tools() {
        return;
    }
    let mut pods = Pods::install("{founders: 1, replicas: 1}");
    assert!(pods.objects.get("ConfigMap", "quorate")["data"]["node2.toml"].is_null(), "no kubectl scale");
    assert!(!pods.upgrade("{founders: 1, replicas: 2, founded: true}"));
    pods.start(2);
    pods.wait_ready(2);
    pods.lose_volume(1);
    pods.start(1);
    assert_eq!(pods.cluster.wait_exit(1), Some(1));
    assert!(!pods.cluster.data_dir(1).join("meta").exists());
}

#[test]
fn pods_get_their_zones_from_labels_or_from_a_list() {
    if !has_tools() {
        return;
    }
    let mut pods = Pods::install("{}");
    assert!(!succeed(&pods, 1, "status").contains("zone"));
    pods.zone_labels = &["east", "east", "west"];
    for (values, verdict) in [("{}", "without zone east"), ("zones: [a, b, c]", "stops no shard")] {
        pods.upgrade(values);
        roll(&mut pods, 3);
        poll(verdict, || pods.exec(1, "status").out.contains(verdict).then_some(()));
    }
}
