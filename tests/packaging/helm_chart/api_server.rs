//! Installs the chart on a real API server, whose controller creates the pods. No pod runs.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Stdio};

use quorate_harness::external_programs::is_installed;
use quorate_harness::{RunOutput, Scratch, free_ports, millis, poll, run};
use quorate_security::Secret;
use serde_json::json;

use super::chart::{PATH, REQUIRED, has_tools, tool};

/// etcd, the API server and the controllers, which end when the value is dropped.
struct ControlPlane {
    children: Vec<Child>,
    scratch: Scratch,
}

impl ControlPlane {
    fn start() -> Self {
        let mut this = Self { children: Vec::new(), scratch: Scratch::new() };
        let [etcd, etcd_peer, api] = free_ports();
        let token = Secret::generate().root_password();
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {
                "server": format!("https://127.0.0.1:{api}"), "certificate-authority": "apiserver.crt",
            }}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "apps"}}],
        });
        fs::write(this.file("config"), config.to_string()).expect("the directory is writable");
        fs::write(this.file("tokens"), format!("{token},admin,1,system:masters")).expect("it is writable");
        let key = this.run("openssl", "ecparam -name prime256v1 -genkey -noout -out accounts.key");
        assert_eq!(key.code, Some(0), "{key:?}");
        let etcd = format!("http://127.0.0.1:{etcd}");
        this.spawn(
            "etcd",
            &format!(
                "--listen-client-urls={etcd} --advertise-client-urls={etcd} \
                 --listen-peer-urls=http://127.0.0.1:{etcd_peer}"
            ),
        );
        this.spawn(
            "kube-apiserver",
            &format!(
                "--etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={api} \
                 --endpoint-reconciler-type=none --cert-dir=. --token-auth-file=tokens --authorization-mode=RBAC \
                 --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=test \
                 --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key"
            ),
        );
        this.wait_for("get --raw=/readyz", "ok");
        this.spawn(
            "kube-controller-manager",
            "--kubeconfig=config --controllers=statefulset,job,serviceaccount --leader-elect=false --secure-port=0",
        );
        this
    }

    fn file(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn spawn(&mut self, program: &str, arguments: &str) {
        let log = File::create(self.file(&format!("{program}.log"))).expect("the directory is writable");
        let mut command = tool(program);
        command.args(arguments.split(' ')).current_dir(self.scratch.path()).stdout(Stdio::null()).stderr(log);
        self.children.push(command.spawn().expect("the program starts"));
    }

    /// Runs a program with these arguments. `CHART` stands for the chart.
    fn run(&self, program: &str, arguments: &str) -> RunOutput {
        let mut command = tool(program);
        command.args(arguments.split(' ').map(|word| if word == "CHART" { PATH } else { word }));
        command.env("KUBECONFIG", self.file("config")).env("HOME", self.scratch.path());
        run(command.current_dir(self.scratch.path()), "")
    }

    /// Runs a program that must succeed without a warning, and returns its output.
    fn succeed(&self, program: &str, arguments: &str) -> String {
        let output = self.run(program, arguments);
        assert!(output.code == Some(0) && !output.err.contains("Warning"), "{arguments}: {output:?}");
        output.out
    }

    /// Waits until kubectl prints `expected`.
    fn wait_for(&mut self, arguments: &str, expected: &str) {
        let deadline_ms = millis() + 120_000;
        poll(expected, || {
            let output = self.run("kubectl", arguments);
            let all_run = self.children.iter_mut().all(|child| matches!(child.try_wait(), Ok(None)));
            assert!(all_run && millis() < deadline_ms, "{arguments}: {output:?}");
            (output.out == expected).then_some(())
        });
    }
}

impl Drop for ControlPlane {
    #[allow(clippy::print_stderr, reason = "the test framework shows it if the test fails")]
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
        for program in SERVERS.iter().filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.file(&format!("{program}.log"))).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- {program}:\n{}", lines[lines.len().saturating_sub(10)..].join("\n"));
        }
    }
}

const SERVERS: [&str; 3] = ["etcd", "kube-apiserver", "kube-controller-manager"];

#[test]
fn kubernetes_creates_the_pods_at_the_restricted_level_and_numbers_them_from_1() {
    const NODE_IDS: &str = r"get pods -ojsonpath={.items[*].metadata.labels.apps\.kubernetes\.io/pod-index}";
    const TEMPLATE: &str = "get statefulset quorate -ojsonpath={.spec.template}";
    if !has_tools()
        || !SERVERS.iter().all(|program| is_installed(program, tool(program).arg("--version")))
        || !is_installed("openssl", tool("openssl").arg("version"))
    {
        return;
    }
    let mut plane = ControlPlane::start();
    plane.succeed("kubectl", "create namespace apps");
    let level = "pod-security.kubernetes.io/enforce=restricted pod-security.kubernetes.io/warn=restricted";
    plane.succeed("kubectl", &format!("label namespace apps {level}"));
    plane.wait_for("get serviceaccount default -oname", "serviceaccount/default\n");
    let unconfined = plane.run("kubectl", "run unconfined --image=none");
    assert!(unconfined.err.contains("violates PodSecurity"), "the level is in force: {unconfined:?}");

    let notes = plane.succeed("helm", &format!("install quorate CHART {REQUIRED}"));
    assert!(notes.contains("exec quorate-1 -- quorate status"), "{notes}");
    let pods = [1, 2, 3].map(|id| format!("quorate-{id}.quorate-nodes.apps.svc.cluster.local:7411"));
    assert!(notes.contains(&format!("@{}\n", pods.join(","))), "{notes}");
    plane.wait_for(NODE_IDS, "1 2 3");
    let template = plane.succeed("kubectl", TEMPLATE);

    let refused = plane.run("helm", "upgrade quorate CHART --reuse-values --set=replicas=5,founders=5");
    assert!(refused.err.contains("the cluster was founded with founders=3,shards=1"), "{refused:?}");

    // Empty volumes can found a cluster until an upgrade has seen a ready pod.
    for (is_ready, ready_pods, expected) in
        [("False", "", "initial-cluster"), ("True", "1", "join"), ("False", "", "join")]
    {
        let status = format!(
            r#"{{"status":{{"phase":"Running","conditions":[{{"type":"Ready","status":"{is_ready}"}}]}}}}"#
        );
        plane.succeed("kubectl", &format!("patch pod quorate-1 --subresource=status --patch={status}"));
        plane.wait_for("get statefulset quorate -ojsonpath={.status.readyReplicas}", ready_pods);
        plane.succeed("helm", "upgrade quorate CHART --reuse-values");
        let settings = plane.succeed("kubectl", r"get configmap quorate -ojsonpath={.data.node1\.toml}");
        assert!(settings.starts_with(expected), "{settings}");
    }
    plane.succeed("helm", "upgrade quorate CHART --reuse-values --set=replicas=5");
    plane.wait_for(NODE_IDS, "1 2 3 4 5");
    assert_eq!(plane.succeed("kubectl", TEMPLATE), template, "no pod restarts");
    keeps_members_until_their_claims_are_deleted(&plane);

    // The longest name that Helm allows, and the optional parts of a pod.
    let options = "--set=antiAffinity=preferred,tlsSecret=own,storage.className=fast,nodeSelector.disk=ssd,\
                   tolerations[0].operator=Exists,imagePullSecrets[0].name=pull,podLabels.team=a,replicas=1,founders=1,\
                   backup.existingClaim=backups";
    plane.succeed("helm", &format!("install a.{} CHART {REQUIRED} {options}", "b".repeat(51)));
    plane.wait_for(&format!("{NODE_IDS} --selector=team=a"), "1");
    let cron_job = plane.succeed("kubectl", "get cronjobs -oname");
    plane.succeed("kubectl", &format!("create job now --from={}", cron_job.trim().replace(".batch", "")));
    plane.wait_for(
        "get pods --selector=job-name=now -ojsonpath={.items[*].spec.containers[0].name}",
        "backup",
    );
}

/// Begins with five nodes, and ends with three.
fn keeps_members_until_their_claims_are_deleted(plane: &ControlPlane) {
    const REPLICAS: &str = "get statefulset quorate -ojsonpath={.spec.replicas}";
    let is_refused = |values: &str, node: u64| {
        let output = plane.run("helm", &format!("upgrade quorate CHART {values}"));
        assert!(
            output.err.contains(&format!("would leave node {node} without a pod")),
            "{values}: {output:?}"
        );
    };
    is_refused(REQUIRED, 5);
    assert_eq!(plane.succeed("kubectl", REPLICAS), "5");
    plane.succeed("helm", "upgrade quorate CHART --reuse-values --set=replicas=0");
    is_refused("--reuse-values --set=replicas=3", 5);
    plane.succeed("kubectl", "delete pvc data-quorate-5 --wait=false");
    is_refused("--reuse-values --set=replicas=3", 4);
    plane.succeed("kubectl", "delete pvc data-quorate-4 --wait=false");
    plane.succeed("helm", &format!("upgrade quorate CHART {REQUIRED}"));
    assert_eq!(plane.succeed("kubectl", REPLICAS), "3");
    let settings = plane.succeed("kubectl", r"get configmap quorate -ojsonpath={.data.node1\.toml}");
    assert!(settings.starts_with("join"), "values that were reset must not found again: {settings}");
}

#[test]
fn kubernetes_accepts_the_manifest_of_the_shop_at_the_restricted_level() {
    if !has_tools()
        || !SERVERS.iter().all(|program| is_installed(program, tool(program).arg("--version")))
        || !is_installed("openssl", tool("openssl").arg("version"))
    {
        return;
    }
    let mut plane = ControlPlane::start();
    let manifest = include_str!("../../../examples/shop/kubernetes.yaml");
    fs::write(plane.file("shop.yaml"), manifest).expect("the directory is writable");
    plane.succeed("kubectl", "create namespace apps");
    let level = "pod-security.kubernetes.io/enforce=restricted pod-security.kubernetes.io/warn=restricted";
    plane.succeed("kubectl", &format!("label namespace apps {level}"));
    plane.wait_for("get serviceaccount default -oname", "serviceaccount/default\n");

    let created = plane.succeed("kubectl", "apply --validate=strict --filename=shop.yaml");
    assert_eq!(created.matches(" created\n").count(), 3, "{created}");
    plane.succeed("kubectl", "scale deployment shop-worker --replicas=20");
    plane.succeed("kubectl", "apply --filename=shop.yaml");
    assert_eq!(plane.succeed("kubectl", "get deployment shop-worker -ojsonpath={.spec.replicas}"), "20");
}
