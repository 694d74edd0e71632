//! Builds the programs that the tests run: the server, the command line client and the load
//! generator.
//!
//! Each test process runs `cargo build` once, for the whole workspace, as the tests themselves were
//! built. So cargo only links crates that are already compiled. These programs contain the
//! deliberate bugs with which the simulator is tested, but the bugs are disabled.
//!
//! Subtlety: the build names the running test program too. In a build without tests, cargo enables
//! fewer features of the dependencies, and would have to compile most crates once more.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Returns the path of the server's program, and builds it first if necessary. The environment
/// variable `QUORATE_SERVER` can name another program.
///
/// # Panics
/// If the build fails.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os("QUORATE_SERVER") {
        Some(other) => other.into(),
        None => build("quorate-server"),
    })
}

/// Returns the path of the command line client, and builds it first if necessary.
///
/// # Panics
/// If the build fails.
pub fn cli() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| build("quorate"))
}

/// Returns the path of the load generator, and builds it first if necessary.
///
/// # Panics
/// If the build fails.
pub fn bench_client() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| build("bench-client"))
}

fn build(program: &str) -> PathBuf {
    let this = std::env::current_exe().expect("the path of this program");
    let directory = this.parent().expect("the directory of this program");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--workspace"]).current_dir(root);
    build.args(["--bin", "quorate-server", "--bin", "quorate", "--bin", "bench-client"]);
    // `cargo build` writes the programs to target/PROFILE/. This program is also there, or it is a
    // test program, target/PROFILE/deps/TEST-HASH.
    let mut profile = directory;
    if directory.ends_with("deps") {
        profile = directory.parent().expect("the directory of the profile");
        let name = this.file_name().and_then(|name| name.to_str()).and_then(|name| name.rsplit_once('-'));
        build.args(["--test", name.expect("a test program has a name and a hash").0]);
    }
    if profile.ends_with("release") {
        build.arg("--release");
    }
    assert!(build.status().is_ok_and(|status| status.success()), "{program} cannot be built");
    profile.join(program)
}
