//! `record`: records what the present programs store and reply, for the tests in
//! `tests/releases`. docs/internals/releases.md says when to run it.
//!
//! ```text
//! cargo run -p quorate-record -- VERSION
//! ```

mod cluster;
mod directory;
mod log;
mod random_commands;
mod users;

use std::path::Path;
use std::process::Command;

use clap::Parser;
use quorate_harness::releases::{programs, recorded};
use quorate_harness::{Scratch, binary};
use quorate_protocol::feature_level::FeatureLevel;

/// Writes a log, data directories and backups of a release to tests/data/VERSION.
#[derive(Debug, Parser)]
struct Arguments {
    /// The version of the release.
    release: String,
    /// Records only the three nodes, with the server of this earlier commit.
    #[arg(long, value_name = "COMMIT", requires = "level")]
    cluster_of: Option<String>,
    /// The feature level of that commit.
    #[arg(long, requires = "cluster_of")]
    level: Option<u16>,
}

fn main() {
    let Arguments { release, cluster_of, level } = Arguments::parse();
    let archive = |name: &str, record: &dyn Fn(&Path)| {
        let (scratch, file) = (Scratch::new(), recorded(&release, &format!("{name}.tar.gz")));
        assert!(!file.exists(), "{} exists; recorded files are never replaced", file.display());
        record(scratch.path());
        std::fs::create_dir_all(file.parent().expect("a directory")).expect("the checkout is writable");
        let mut tar = Command::new("tar");
        tar.args(["--owner=0", "--group=0", "--numeric-owner", "--sort=name", "--exclude=LOCK", "-czf"]);
        let status = tar.arg(&file).arg("-C").arg(scratch.path()).arg(".").status();
        assert!(status.is_ok_and(|status| status.success()), "{} cannot be written", file.display());
    };
    if let Some((commit, level)) = cluster_of.zip(level) {
        let server = programs(&commit).join("quorate-server");
        return archive("cluster", &|out| cluster::record(&server, level, out));
    }
    archive("log", &log::record);
    archive("directory", &directory::record);
    archive("users", &users::record);
    archive("cluster", &|out| cluster::record(binary(), FeatureLevel::NEWEST.0, out));
}
