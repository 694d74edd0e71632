//! Earlier releases: the files that they wrote, and their programs.
//!
//! `tests/data/RELEASE/` contains what the programs of a release have written. These files are
//! never edited.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::real_cluster::Scratch;

/// The first release. Its data moves to later ones by its backup.
pub const FIRST: &str = "04eefe0";
/// The release with feature level 1.
pub const LEVEL_1: &str = "5ed6bab";

/// Returns the path of a file that was recorded with a release.
#[must_use]
pub fn recorded(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(release).join(name)
}

/// Unpacks the recorded archive `NAME.tar.gz` into a temporary directory.
///
/// # Panics
/// If the archive cannot be unpacked.
#[must_use]
pub fn unpack(release: &str, name: &str) -> Scratch {
    let (scratch, archive) = (Scratch::new(), recorded(release, &format!("{name}.tar.gz")));
    let mut tar = Command::new("tar");
    let status = tar.arg("-xzf").arg(&archive).arg("-C").arg(scratch.path()).status();
    assert!(status.is_ok_and(|status| status.success()), "{} cannot be unpacked", archive.display());
    scratch
}

/// Returns the directory with `quorate-server` and `quorate` of a release. The first call on a
/// machine builds them from the history, which takes minutes. So only slow tests use it.
///
/// # Panics
/// If the release cannot be built.
#[must_use]
pub fn programs(release: &str) -> PathBuf {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/build-release");
    let output =
        Command::new(script).arg(release).stderr(Stdio::inherit()).output().expect("the script starts");
    assert!(output.status.success(), "the release {release} cannot be built");
    String::from_utf8_lossy(&output.stdout).trim_end().into()
}
