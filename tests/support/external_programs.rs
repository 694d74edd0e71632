//! Programs and libraries that a machine may lack. If one of them is missing, its tests are
//! skipped, or fail if the environment variable `CI` is set.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns true if a program is installed, that is, if the command `probe` succeeds. Otherwise
/// prints that the test is skipped.
///
/// # Panics
/// If the program is not installed and `CI` is set.
pub fn is_installed(name: &str, probe: &mut Command) -> bool {
    let installed = probe.output().is_ok_and(|output| output.status.success());
    if !installed {
        assert!(std::env::var_os("CI").is_none(), "{name} is not installed, and CI must not skip its tests");
        // The test framework shows the output of `println!` only for failed tests.
        let _ = writeln!(std::io::stdout(), "skipped: {name} is not installed");
    }
    installed
}

/// Returns a directory for downloaded or compiled files. Later runs of the tests use these files
/// again.
///
/// # Panics
/// If the directory cannot be created.
#[must_use]
pub fn cache_dir(name: &str) -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(
        || Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").join("target"),
        PathBuf::from,
    );
    let directory = target.join("clients").join(name);
    std::fs::create_dir_all(&directory).expect("the target directory is writable");
    directory
}
