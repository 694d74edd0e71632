//! Builds the programs that the tests run: the server, the command line client and the load
//! generator.
//!
//! They are built at the first use, with the same features as the running test. So cargo compiles
//! no library a second time. If `QUORATE_TEST_PROGRAMS` names a directory with the programs, no
//! test calls cargo. The gate sets it, because it starts a process for each test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use quorate_engine::deliberate_bugs::ActiveBug;

/// Whether this crate was built with `--workspace`. Then the engine contains the deliberate bugs of
/// the simulator, which the programs never enable.
const IS_WORKSPACE_BUILD: bool = size_of::<ActiveBug>() > 0;

/// Returns the root of the repository.
#[must_use]
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR").trim_end_matches("/tests/harness"))
}

/// Returns the path of the server's program, and builds it first if necessary. The environment
/// variable `QUORATE_SERVER` can name another program.
///
/// # Panics
/// If the build fails.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os("QUORATE_SERVER") {
        Some(other) => other.into(),
        None if IS_WORKSPACE_BUILD => directory().join("quorate-server"),
        // The suites of the README need no other program.
        None => provide(&["quorate-server"]).join("quorate-server"),
    })
}

/// Returns the path of the command line client, and builds it first if necessary.
///
/// # Panics
/// If the build fails.
pub fn cli() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| directory().join("quorate"))
}

/// Returns the path of the load generator, and builds it first if necessary.
///
/// # Panics
/// If the build fails.
pub fn bench_client() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| directory().join("bench-client"))
}

/// Cargo runs only once, because it waits for other builds, and a test with running nodes cannot.
fn directory() -> &'static Path {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    DIRECTORY.get_or_init(|| provide(&["quorate-server", "quorate", "bench-client"]))
}

/// Returns the directory that has these programs.
fn provide(programs: &[&str]) -> PathBuf {
    if let Some(directory) = std::env::var_os("QUORATE_TEST_PROGRAMS") {
        return directory.into();
    }
    let this = std::env::current_exe().expect("the path of this program");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet"]).args(programs.iter().flat_map(|program| ["--bin", program]));
    build.args(IS_WORKSPACE_BUILD.then_some("--workspace")).current_dir(repository());
    // `cargo build` writes the programs to target/PROFILE/, where cargo also keeps its lock.
    let profile = this.ancestors().find(|it| it.join(".cargo-lock").exists());
    let profile = profile.expect("cargo has built this program; otherwise set QUORATE_TEST_PROGRAMS");
    if profile.ends_with("release") {
        build.arg("--release");
    }
    assert!(build.status().is_ok_and(|status| status.success()), "the programs cannot be built");
    profile.into()
}
