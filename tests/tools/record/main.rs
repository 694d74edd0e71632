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
use quorate_harness::Scratch;
use quorate_harness::releases::recorded;

/// Writes a log, data directories and backups of a release to tests/data/VERSION.
#[derive(Debug, Parser)]
struct Arguments {
    /// The version of the release.
    release: String,
}

fn main() {
    let Arguments { release } = Arguments::parse();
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
    archive("log", &log::record);
    archive("directory", &directory::record);
    archive("users", &users::record);
    archive("cluster", &cluster::record);
}
