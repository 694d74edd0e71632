//! Runs `quorate` on a secured cluster, and adds users with it, as an operator does.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use crate::process::run;
use crate::programs::cli;
use crate::real_cluster::{Cluster, quorate_command};

/// A user as `quorate user add` prints it.
#[derive(Debug)]
pub struct AddedUser {
    pub password: String,
    pub url: String,
    pub redis_url: String,
    pub ca_file: PathBuf,
}

impl AddedUser {
    /// Runs `quorate user add` with these words.
    ///
    /// # Panics
    /// If the command fails.
    #[must_use]
    pub fn add(cluster: &Cluster, words: &str) -> Self {
        let output = run(&mut quorate_as_root(cluster, &format!("user add {words} --output json")), "");
        assert_eq!(output.code, Some(0), "{output:?}");
        let json: Value = serde_json::from_str(&output.out).expect("the output is JSON");
        let field = |name: &str| json[name].as_str().expect("a text field").to_owned();
        let ca_file = cluster.secret_file().ca_path();
        Self { password: field("password"), url: field("url"), redis_url: field("redis_url"), ca_file }
    }

    /// Returns a command that has the login of this user in its environment.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command
            .env_remove("QUORATE_SERVER")
            .env("QUORATE_URL", &self.url)
            .env("QUORATE_CA_FILE", &self.ca_file);
        command
    }

    /// Returns the command that runs `quorate` with these words as this user.
    #[must_use]
    pub fn quorate(&self, words: &str) -> Command {
        let mut command = self.command(cli());
        command.args(words.split_whitespace());
        command
    }
}

/// Returns the command that runs `quorate` with these words as root on node 1.
#[must_use]
pub fn quorate_as_root(cluster: &Cluster, words: &str) -> Command {
    let mut command = quorate_command(cluster, 1, &["--secret-file"]);
    command.arg(cluster.secret_file().path()).args(words.split_whitespace());
    command
}
