//! Starts a real node for a test. That takes about 0.1 s.

use std::env;
use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, PipeReader};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use crate::client::Client;
use crate::clock;
use crate::connector::Connector;

const SERVER: &str = "quorate-server";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Stops the node at the end of its input, which also comes if the test's process is killed.
const GUARD: &str = r#"
directory=$(mktemp -d) || exit
exec 3<&0
"$@" --data-dir="$directory/data" & node=$!
exec >/dev/null 2>&1
(read -r line <&3; kill -9 $node) &
wait $node
kill $!
wait
rm -rf "$directory"
"#;

/// An empty node on a free port. The node and its data end when this value is dropped, or when the
/// test's process ends.
///
/// The program is `QUORATE_SERVER_BINARY`, or `quorate-server` in `PATH` or in a Python environment
/// (`.venv` or `venv`) in or above the working directory.
///
/// ```no_run
/// # async fn example() -> Result<(), quorate_client::Error> {
/// let node = quorate_client::testing::TestNode::start();
/// let client = node.client().await;
/// assert_eq!(client.get("greeting").await?, None);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the node ends when this value is dropped"]
pub struct TestNode {
    guard: Child,
    url: String,
}

impl TestNode {
    /// Starts a node, and blocks until it serves clients.
    ///
    /// # Panics
    /// If the program is missing or does not start. The message has the node's log.
    #[track_caller]
    pub fn start() -> Self {
        Self::start_with([""; 0])
    }

    /// Starts a node with further flags of `quorate-server`, such as `["--shards=4"]`.
    ///
    /// # Panics
    /// As [`TestNode::start`].
    #[track_caller]
    pub fn start_with(flags: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        let Some(program) = find_server() else {
            panic!("cannot find {SERVER}; put it into PATH, or its path into QUORATE_SERVER_BINARY");
        };
        let (guard, output) = spawn(&program, flags).expect("cannot run /bin/sh");
        let mut node = Self { guard, url: String::new() };
        match wait_for_port(&lines(output)) {
            Ok(port) => node.url = format!("quorate://127.0.0.1:{port}"),
            Err(log) => panic!("{} failed to start:\n{log}", program.display()),
        }
        node
    }

    /// Returns the URL of the node, for a [`Connector`] or for `QUORATE_URL`.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns a new client with default options. It does not keep the node running.
    ///
    /// # Panics
    /// If the client cannot connect.
    pub async fn client(&self) -> Client {
        let connector = Connector::from_url(&self.url).expect("the URL of a test node is valid");
        connector.connect().await.expect("cannot connect to the test node")
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        // This first closes the guard's input.
        let _ = self.guard.wait();
    }
}

fn find_server() -> Option<PathBuf> {
    if let Some(chosen) = env::var_os("QUORATE_SERVER_BINARY").filter(|path| !path.is_empty()) {
        return Some(chosen.into());
    }
    let mode = |path: &Path| path.metadata().map(|metadata| metadata.permissions().mode());
    let working_directory = env::current_dir().unwrap_or_default();
    // The search ends at a directory such as /tmp, where any user could have put a program.
    let environments = working_directory
        .ancestors()
        .take_while(|directory| mode(directory).is_ok_and(|mode| mode & 0o002 == 0))
        .flat_map(|directory| [directory.join(".venv/bin"), directory.join("venv/bin")]);
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .chain(environments)
        .map(|directory| directory.join(SERVER))
        .find(|program| program.is_file() && mode(program).is_ok_and(|mode| mode & 0o111 != 0))
}

fn spawn(
    program: &Path,
    flags: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> io::Result<(Child, PipeReader)> {
    let (output, writer) = io::pipe()?;
    let mut command = Command::new("/bin/sh");
    command.args(["-c", GUARD, "sh"]).arg(program);
    command
        .args(["--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0"])
        .args(flags);
    command.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
    // In the test's process group, Ctrl-C would end the guard before it has cleaned up.
    command.process_group(0);
    for (name, _) in env::vars_os() {
        // The node would take these variables as its settings.
        if name.as_encoded_bytes().starts_with(b"QUORATE_") || name == "RUST_LOG" {
            command.env_remove(name);
        }
    }
    Ok((command.spawn()?, output))
}

/// The thread reads on after the receiver is dropped, because a full pipe would block the node.
fn lines(output: PipeReader) -> Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            let _ = sender.send(String::from_utf8_lossy(&line).into_owned());
        }
    });
    receiver
}

/// Returns the client port when the node is ready. The error is the node's log.
fn wait_for_port(lines: &Receiver<String>) -> Result<String, String> {
    let deadline = clock::now() + START_TIMEOUT;
    let mut log = String::new();
    while let Ok(line) = lines.recv_timeout(deadline - clock::now()) {
        log.extend([&line, "\n"]);
        if log.contains("the cluster has feature level")
            && let Some((_, rest)) = log.split_once("clients 127.0.0.1:")
        {
            return Ok(rest.chars().take_while(char::is_ascii_digit).collect());
        }
    }
    Err(log)
}
