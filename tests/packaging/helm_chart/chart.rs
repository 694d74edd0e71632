//! Runs `helm` on the chart.

use std::process::Command;

use quorate_harness::external_programs::is_installed;
use quorate_harness::{RunOutput, run};
use serde_json::{Deserializer, Value};

pub(super) const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/helm/quorate");
/// The values without a default.
pub(super) const REQUIRED: &str = "--set=image=registry.example/quorate:1,existingSecret=quorate-secret";

/// Returns a command that does not know the user's clusters.
pub(super) fn tool(program: &str) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .env("KUBECONFIG", "/dev/null");
    command
}

pub(super) fn has_tools() -> bool {
    is_installed("helm", tool("helm").arg("version"))
        && is_installed("kubectl", tool("kubectl").args(["version", "--client"]))
}

/// Runs `helm template` for the release `quorate` in the namespace `apps`. `values` is YAML.
pub(super) fn template(values: &str) -> RunOutput {
    run(tool("helm").args(["template", "quorate", PATH, "--namespace=apps", REQUIRED, "--values=-"]), values)
}

/// The rendered objects of the chart.
pub(super) struct Objects(Vec<Value>);

impl Objects {
    pub(super) fn render(values: &str) -> Self {
        let yaml = template(values);
        assert_eq!(yaml.code, Some(0), "{yaml:?}");
        // kubectl only converts the YAML.
        let json = run(tool("kubectl").args(["annotate", "--local", "-f-", "-ojson", "seen=yes"]), &yaml.out);
        assert_eq!(json.code, Some(0), "{json:?}");
        Self(Deserializer::from_str(&json.out).into_iter().collect::<Result<_, _>>().expect("JSON"))
    }

    pub(super) fn get(&self, kind: &str, name: &str) -> &Value {
        let is_it = |object: &&Value| object["kind"] == kind && object["metadata"]["name"] == name;
        self.0.iter().find(is_it).unwrap_or_else(|| panic!("the chart has no {kind} {name}"))
    }

    /// A change of this restarts all pods.
    pub(super) fn pod_template(&self) -> &Value {
        &self.get("StatefulSet", "quorate")["spec"]["template"]
    }
}
