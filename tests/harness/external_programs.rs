//! Programs, libraries and rights that a machine may lack. If one of them is missing, its tests are
//! skipped, or fail if the environment variable `CI` is set.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use crate::ports::free_ports;
use crate::programs::repository;
use crate::scratch::Scratch;

/// Returns true if a program is installed, that is, if the command `probe` succeeds. Otherwise
/// prints that the test is skipped.
///
/// # Panics
/// If the program is not installed and `CI` is set.
pub fn is_installed(name: &str, probe: &mut Command) -> bool {
    let installed = probe.output().is_ok_and(|output| output.status.success());
    or_skip(installed.then_some(()).ok_or_else(|| format!("{name} is not installed"))).is_some()
}

/// Returns what a test needs. If this machine cannot provide it, prints that the test is skipped.
///
/// # Panics
/// If `needed` is an error and `CI` is set.
pub fn or_skip<T>(needed: Result<T, String>) -> Option<T> {
    if let Err(why) = &needed {
        assert!(std::env::var_os("CI").is_none(), "this test cannot run, and CI must not skip it: {why}");
        // The test framework shows the output of `println!` only for failed tests.
        let _ = writeln!(std::io::stdout(), "skipped: {why}");
    }
    needed.ok()
}

/// Returns a directory for downloaded or compiled files. Later runs of the tests use these files
/// again.
///
/// # Panics
/// If the directory cannot be created.
#[must_use]
pub fn cache_dir(name: &str) -> PathBuf {
    let target =
        std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| repository().join("target"), PathBuf::from);
    let directory = target.join("clients").join(name);
    std::fs::create_dir_all(&directory).expect("the target directory is writable");
    directory
}

/// Compiles a C file into a library for `LD_PRELOAD`. `source` is a file in `preload/`. Returns
/// `None` if there is no compiler.
#[must_use]
pub fn compile_library(source: &str, scratch: &Scratch) -> Option<PathBuf> {
    let library = scratch.path().join("preload.so");
    let mut compile = Command::new("cc");
    compile.args(["-Wall", "-Werror", "-shared", "-fPIC", "-o"]).arg(&library);
    compile.arg(repository().join("tests/harness/preload").join(source)).arg("-ldl");
    is_installed("cc", &mut compile).then_some(library)
}

/// A redis-server that saves nothing, which ends when the value is dropped.
#[derive(Debug)]
pub struct RedisServer {
    child: Child,
    pub address: SocketAddr,
    /// A replica writes the data of its primary to a file.
    _directory: Scratch,
}

impl RedisServer {
    /// Starts the server. Returns `None` if it is not installed.
    ///
    /// # Panics
    /// If it is not installed and `CI` is set.
    #[must_use]
    pub fn start() -> Option<Self> {
        Self::start_with(&[])
    }

    /// Like `start`, with further flags.
    ///
    /// # Panics
    /// As `start`.
    #[must_use]
    pub fn start_with(flags: &[&str]) -> Option<Self> {
        if !is_installed("redis-server", Command::new("redis-server").arg("--version")) {
            return None;
        }
        let [port] = free_ports();
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string()]);
        command.args(["--save", "", "--appendonly", "no"]).args(flags);
        let directory = Scratch::new();
        command.current_dir(directory.path());
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the server starts");
        Some(Self { child, address: (Ipv4Addr::LOCALHOST, port).into(), _directory: directory })
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
