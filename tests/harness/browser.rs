//! Runs the scenarios of `tests/processes/browser/page/check.js`, which use the status page in
//! Chromium.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

use crate::external_programs::is_installed;
use crate::programs::repository;

static BROWSER: LazyLock<Option<Browser>> = LazyLock::new(|| {
    let directory = repository().join("tests/processes/browser/page");
    let mut npm = Command::new("npm");
    npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(&directory);
    let has_driver = directory.join("node_modules/playwright-core").is_dir();
    let is_complete = is_installed("chromium", Command::new("chromium").arg("--version"))
        && (has_driver || is_installed("playwright-core (packages nodejs and npm)", &mut npm));
    is_complete.then(|| Browser { script: directory.join("check.js") })
});

/// Chromium and its driver.
#[derive(Debug)]
pub struct Browser {
    script: PathBuf,
}

impl Browser {
    /// Installs the driver if necessary. Returns `None` if something is missing.
    #[must_use]
    pub fn find() -> Option<&'static Self> {
        BROWSER.as_ref()
    }

    /// Runs a scenario with the nodes of `description`.
    ///
    /// # Panics
    /// If a check of the scenario fails.
    pub fn check(&self, scenario: &str, description: &Value) {
        let mut node = Command::new("timeout");
        node.args(["240", "node"]).arg(&self.script).arg(scenario).arg(description.to_string());
        let output = node.output().expect("the program timeout is installed");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(String::from_utf8_lossy(&output.stdout), "all checks passed\n", "{errors}");
    }
}
