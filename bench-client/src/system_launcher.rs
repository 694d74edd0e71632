//! Starts the systems to measure with the script `systems.sh`, and stops them after the
//! measurement.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const SCRIPT: &str = include_str!("../systems.sh");

/// The addresses and processes of a running system.
#[derive(Debug, Clone)]
pub(crate) struct Running {
    /// The addresses of the servers for clients.
    pub(crate) servers: Vec<String>,
    /// The process ids of the servers, in the same order as the addresses.
    pub(crate) pids: Vec<u32>,
}

/// How the systems are started.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Setup<'a> {
    /// The directory for their data and logs.
    pub(crate) directory: &'a Path,
    pub(crate) server: Option<&'a Path>,
    /// The quorate-server of the system `quorate-baseline`.
    pub(crate) baseline: Option<&'a Path>,
    /// The number of nodes of each Quorate cluster.
    pub(crate) nodes: u8,
    /// True if redis and Valkey accept only TLS.
    pub(crate) has_tls: bool,
}

/// Systems that run until this value is dropped.
#[derive(Debug)]
pub(crate) struct Systems {
    directory: PathBuf,
    /// Further environment variables of the script and the servers.
    variables: Vec<(&'static str, String)>,
}

fn script(command: &str, directory: &Path, variables: &[(&str, String)]) -> Command {
    let mut bash = Command::new("bash");
    bash.args(["-c", SCRIPT, "systems.sh", command]).arg(directory).envs(variables.iter().cloned());
    bash.stdin(Stdio::null()).stdout(Stdio::null()).env("OWNER_PID", std::process::id().to_string());
    bash
}

/// Runs `systems.sh`. The messages of the script go to standard error.
fn run(bash: &mut Command) -> Result<(), String> {
    match bash.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err("the systems could not be started or stopped, see above".to_owned()),
        Err(error) => Err(format!("cannot run bash: {error}")),
    }
}

/// Returns the path of `quorate-server` in the directory of this program, if it exists there. Both
/// are usually built together.
fn server_beside_this() -> Option<PathBuf> {
    let server = std::env::current_exe().ok()?.with_file_name("quorate-server");
    server.exists().then_some(server)
}

impl Systems {
    /// Starts the named systems.
    ///
    /// # Errors
    /// When a system does not start. The script has then printed the reason and stopped the other
    /// systems.
    pub(crate) fn start(setup: &Setup<'_>, names: &[&str]) -> Result<Self, String> {
        Self::start_with(setup, names, Vec::new())
    }

    /// Like [`Self::start`], with further environment variables.
    pub(crate) fn start_with(
        setup: &Setup<'_>,
        names: &[&str],
        variables: Vec<(&'static str, String)>,
    ) -> Result<Self, String> {
        let mut bash = script("start", setup.directory, &variables);
        bash.args(names).env("BENCH_NODES", setup.nodes.to_string());
        bash.env("BENCH_TLS", if setup.has_tls { "yes" } else { "no" });
        bash.envs(setup.baseline.map(|baseline| ("BENCH_BASELINE", baseline)));
        bash.envs(std::env::current_exe().ok().map(|client| ("BENCH_CLIENT", client)));
        let server = setup.server.map(Path::to_owned).or_else(server_beside_this);
        run(bash.envs(server.map(|server| ("QUORATE_SERVER_BINARY", server))))?;
        Ok(Self { directory: setup.directory.to_owned(), variables })
    }

    /// Starts the command of a killed process again, and does not wait until it listens.
    #[cfg(feature = "compare")]
    pub(crate) fn restart(&self, pid: u32) -> Result<(), String> {
        run(script("restart", &self.directory, &self.variables).arg(pid.to_string()))
    }

    /// Returns the addresses and processes of a system that was started.
    ///
    /// # Errors
    /// When the list of systems cannot be read.
    pub(crate) fn get(&self, name: &str) -> Result<Running, String> {
        let path = self.directory.join("running");
        let list =
            fs::read_to_string(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        let found = list.lines().find_map(|line| {
            let [system, servers, pids] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
            let pids = pids.split(',').map(|pid| pid.parse().ok()).collect::<Option<_>>()?;
            (system == name)
                .then(|| Running { servers: servers.split(',').map(str::to_owned).collect(), pids })
        });
        found.ok_or_else(|| format!("{} does not name {name}", path.display()))
    }
}

impl Drop for Systems {
    fn drop(&mut self) {
        // An error can be ignored here, because the script has already printed it.
        let _ = run(&mut script("stop", &self.directory, &self.variables));
    }
}
