//! `record`: records what the programs of a release store and reply, for the tests in
//! `suites/recorded_releases.rs`. docs/internals/releases.md says when to run it.
//!
//! ```text
//! cargo run -p quorate-tests --bin record -- COMMIT
//! ```

mod directory;
mod log;
mod random_commands;

use std::path::Path;
use std::process::Command;

use clap::Parser;
use quorate_tests::support::Scratch;
use quorate_tests::support::releases::{programs, recorded};

/// Writes a log, a data directory and a backup of a release to tests/data/COMMIT.
#[derive(Debug, Parser)]
struct Arguments {
    /// The commit of the release.
    commit: String,
}

fn main() {
    let release = Arguments::parse().commit;
    let programs = programs(&release);
    let archive = |name: &str, record: fn(&Path, &Path)| {
        let (scratch, file) = (Scratch::new(), recorded(&release, &format!("{name}.tar.gz")));
        assert!(!file.exists(), "{} exists; recorded files are never replaced", file.display());
        record(&programs, scratch.path());
        std::fs::create_dir_all(file.parent().expect("a directory")).expect("the checkout is writable");
        let mut tar = Command::new("tar");
        tar.args(["--owner=0", "--group=0", "--numeric-owner", "--sort=name", "--exclude=LOCK", "-czf"]);
        let status = tar.arg(&file).arg("-C").arg(scratch.path()).arg(".").status();
        assert!(status.is_ok_and(|status| status.success()), "{} cannot be written", file.display());
    };
    archive("log", log::record);
    archive("directory", directory::record);
}
