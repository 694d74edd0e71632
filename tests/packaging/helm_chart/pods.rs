//! Runs the pods of the chart as processes, in place of the kubelet.
//!
//! A process gets the command line, the variables and the files of its pod. Only two things differ:
//! a volume is a temporary directory, and each port of a pod is a free port on loopback.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::{Cluster, RunOutput, Scratch, binary, cli, poll, run};
use serde_json::Value;

use super::chart::Objects;

const DOCKERFILE: &str = include_str!("../../../Dockerfile");
const PODS_MAX: usize = 5;

/// The pods of one release. Pod N is node N of `cluster`.
pub(super) struct Pods {
    pub(super) cluster: Cluster,
    pub(super) objects: Objects,
    /// The zone labels of the first pods.
    pub(super) zone_labels: &'static [&'static str],
    volumes: Scratch,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no string"))
}

fn items(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is no array"))
}

/// Returns the variables that the image sets.
fn image_variables() -> impl Iterator<Item = (String, String)> {
    let words = DOCKERFILE.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace);
    let variables = words.filter(|word| word.starts_with("QUORATE_")).filter_map(|word| word.split_once('='));
    variables.map(|(name, value)| (name.to_owned(), value.to_owned()))
}

impl Pods {
    /// Renders the chart, starts its pods, and waits until they are ready.
    pub(super) fn install(values: &str) -> Self {
        let (cluster, objects) = (Cluster::plan_secured(PODS_MAX), Objects::render(values));
        let replicas = objects.get("StatefulSet", "quorate")["spec"]["replicas"].as_u64();
        let count = replicas.and_then(|count| usize::try_from(count).ok()).expect("a number of pods");
        let mut this = Self { cluster, objects, zone_labels: &[], volumes: Scratch::new() };
        (1..=count).for_each(|pod| this.start(pod));
        (1..=count).for_each(|pod| this.wait_ready(pod));
        this
    }

    /// Renders the chart with other values. Returns true if this must restart the pods.
    pub(super) fn upgrade(&mut self, values: &str) -> bool {
        let before = std::mem::replace(&mut self.objects, Objects::render(values));
        before.pod_template() != self.objects.pod_template()
    }

    pub(super) fn start(&mut self, pod: usize) {
        let (mounts, variables) = (self.mount_volumes(pod), self.variables(pod));
        let localize = |text: &str| {
            let expand =
                |text: String, (name, value): (&String, &String)| text.replace(&format!("$({name})"), value);
            let mount =
                |text: String, (path, dir): &(String, PathBuf)| text.replace(path, &dir.to_string_lossy());
            self.on_loopback(pod, &mounts.iter().fold(variables.iter().fold(text.to_owned(), expand), mount))
        };
        assert_eq!(items(&self.container()["command"]), ["quorate-server"]);
        let mut command = Command::new(binary());
        command.args(items(&self.container()["args"]).iter().map(|argument| localize(text(argument))));
        command
            .env_clear()
            .envs(variables.iter().map(|(name, value)| (name, localize(value))))
            .current_dir("/");
        self.cluster.spawn_with(pod, command);
    }

    /// Returns true if a probe of the pod, such as `livenessProbe`, succeeds.
    pub(super) fn passes(&self, pod: usize, probe: &str) -> bool {
        let request = &self.container()[probe]["httpGet"];
        let port = items(&self.container()["ports"]).iter().find(|port| port["name"] == request["port"]);
        assert_eq!(port.expect("the probe names a port")["containerPort"], 7413);
        let response = self.cluster.http(pod, &format!("GET {}", text(&request["path"])));
        response.is_some_and(|response| response.starts_with("HTTP/1.1 200"))
    }

    /// Waits until Kubernetes would call the pod ready.
    pub(super) fn wait_ready(&self, pod: usize) {
        for probe in ["startupProbe", "readinessProbe", "livenessProbe"] {
            poll(&format!("{probe} of pod {pod}"), || self.passes(pod, probe).then_some(()));
        }
    }

    /// Runs `quorate` as `kubectl exec` does.
    pub(super) fn exec(&self, pod: usize, arguments: &str) -> RunOutput {
        let (mounts, variables) = (self.mount_volumes(pod), self.variables(pod));
        let mount =
            |text: String, (path, dir): &(String, PathBuf)| text.replace(path, &dir.to_string_lossy());
        let mut command = Command::new(cli());
        command
            .env_clear()
            .envs(variables.into_iter().map(|(name, value)| (name, mounts.iter().fold(value, mount))));
        run(command.arg(format!("--server={}", self.cluster.address(pod))).args(arguments.split(' ')), "")
    }

    /// Runs a pod of the CronJob, whose claim is this directory. The service leads to pod 1.
    pub(super) fn back_up(&self, claim: &Path) -> RunOutput {
        let pod = &self.objects.get("CronJob", "quorate-backup")["spec"]["jobTemplate"]["spec"]["template"];
        let selector = &self.objects.get("Service", "quorate")["spec"]["selector"];
        assert_ne!(pod["metadata"]["labels"]["app.kubernetes.io/name"], selector["app.kubernetes.io/name"]);
        let container = &pod["spec"]["containers"][0];
        let localize = |value: &Value| {
            let address = self.cluster.address(1).to_string();
            let value = text(value).replace("quorate.apps.svc.cluster.local:7411", &address);
            items(&container["volumeMounts"]).iter().fold(value, |value, mount| {
                let volume =
                    items(&pod["spec"]["volumes"]).iter().find(|volume| volume["name"] == mount["name"]);
                let volume = volume.expect("the pod has the volume");
                let dir = if volume["secret"].is_null() { claim.to_owned() } else { self.project(0, volume) };
                value.replace(text(&mount["mountPath"]), &dir.to_string_lossy())
            })
        };
        assert_eq!(items(&container["command"]), ["quorate"]);
        let mut command = Command::new(cli());
        command.args(items(&container["args"]).iter().map(localize)).env_clear().envs(image_variables());
        let own = items(&container["env"]).iter();
        run(command.envs(own.map(|variable| (text(&variable["name"]), localize(&variable["value"])))), "")
    }

    /// Ends a pod at once, and empties its volume.
    pub(super) fn lose_volume(&mut self, pod: usize) {
        self.cluster.kill(pod);
        fs::remove_dir_all(self.cluster.data_dir(pod)).expect("the pod has a volume");
    }

    fn container(&self) -> &Value {
        &self.objects.pod_template()["spec"]["containers"][0]
    }

    fn variables(&self, pod: usize) -> BTreeMap<String, String> {
        let variable = |variable: &Value| {
            let value = variable["value"].as_str().map(str::to_owned).unwrap_or_else(|| {
                if variable["valueFrom"]["resourceFieldRef"]["resource"] == "limits.memory" {
                    let limit = text(&self.container()["resources"]["limits"]["memory"]);
                    let gibibytes = limit.strip_suffix("Gi").and_then(|count| count.parse::<u64>().ok());
                    return (gibibytes.expect("the tests give limits in Gi") << 30).to_string();
                }
                let field = &variable["valueFrom"]["fieldRef"]["fieldPath"];
                if field == "metadata.labels['topology.kubernetes.io/zone']" {
                    return self.zone_labels.get(pod - 1).copied().unwrap_or_default().to_owned();
                }
                assert_eq!(field, "metadata.labels['apps.kubernetes.io/pod-index']");
                pod.to_string()
            });
            (text(&variable["name"]).to_owned(), value)
        };
        image_variables().chain(items(&self.container()["env"]).iter().map(variable)).collect()
    }

    /// Replaces the addresses of all pods, and those on which `pod` listens.
    fn on_loopback(&self, pod: usize, text: &str) -> String {
        let domain = format!("{}.apps.svc.cluster.local", self.headless_service());
        let hosts = (1..=PODS_MAX).map(|other| (format!("quorate-{other}.{domain}"), other));
        let mut text = text.to_owned();
        for (host, pod) in hosts.chain([("0.0.0.0".to_owned(), pod)]) {
            let ports = [self.cluster.port(pod), self.cluster.peer_port(pod), self.cluster.admin_port(pod)];
            for (port, free) in (7411..).zip(ports) {
                text = text.replace(&format!("{host}:{port}"), &format!("127.0.0.1:{free}"));
            }
        }
        assert!(!text.contains(&domain), "{text} names an unknown pod or port");
        text
    }

    /// Returns the service that gives the pods their names, also before they are ready.
    fn headless_service(&self) -> &str {
        let name = text(&self.objects.get("StatefulSet", "quorate")["spec"]["serviceName"]);
        let service = &self.objects.get("Service", name)["spec"];
        assert!(service["clusterIP"] == "None" && service["publishNotReadyAddresses"] == true);
        name
    }

    /// Fills the volumes of a pod. Returns the path of each in the pod, and its directory here.
    fn mount_volumes(&self, pod: usize) -> Vec<(String, PathBuf)> {
        let mount = |mount: &Value| {
            let volumes = items(&self.objects.pod_template()["spec"]["volumes"]);
            let dir = match volumes.iter().find(|volume| volume["name"] == mount["name"]) {
                Some(volume) => self.project(pod, volume),
                None => {
                    let dir = self.cluster.data_dir(pod);
                    fs::create_dir_all(dir.join("lost+found")).expect("the directory is writable");
                    dir
                }
            };
            (text(&mount["mountPath"]).to_owned(), dir)
        };
        items(&self.container()["volumeMounts"]).iter().map(mount).collect()
    }

    /// Writes the files of a ConfigMap or of the Secret, and returns their directory.
    fn project(&self, pod: usize, volume: &Value) -> PathBuf {
        let dir = self.volumes.path().join(format!("{pod}-{}", text(&volume["name"])));
        if let Some(name) = volume["configMap"]["name"].as_str() {
            for (file, content) in self.objects.get("ConfigMap", name)["data"].as_object().expect("files") {
                write_projected(&dir, file, &self.on_loopback(pod, text(content)), 0o644);
            }
        } else if !dir.exists() {
            let mode = volume["secret"]["defaultMode"].as_u64().and_then(|mode| mode.try_into().ok());
            let content = self.cluster.secret_file().secret().to_file_text();
            write_projected(
                &dir,
                text(&volume["secret"]["items"][0]["path"]),
                &content,
                mode.unwrap_or(0o644),
            );
        }
        dir
    }
}

/// Writes a file as the kubelet does: its name is a link into the directory `..data`.
fn write_projected(dir: &Path, name: &str, content: &str, mode: u32) {
    let target = Path::new("..data").join(name);
    fs::create_dir_all(dir.join("..data"))
        .and_then(|()| fs::write(dir.join(&target), content))
        .and_then(|()| fs::set_permissions(dir.join(&target), fs::Permissions::from_mode(mode)))
        .and_then(|()| if dir.join(name).exists() { Ok(()) } else { symlink(target, dir.join(name)) })
        .expect("the directory is writable");
}
