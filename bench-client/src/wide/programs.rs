//! The rows that run other programs: the command line, and the benchmarks of the libraries.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use serde::Deserialize;

use super::results::{Line, Results};
use super::server::Server;
use super::step::name;
use crate::resource_usage::children_cpu_us;

const KEYS: u64 = 200_000;
/// Both programs wait for the reply to each line.
const PIPED_LINES: u64 = 5000;

/// The benchmark of each library, as a command in the root of the repository.
pub(super) const LIBRARIES: [(&str, &str); 4] = [
    ("python", "python3 client/python/benchmarks/wide.py"),
    ("typescript", "node client/typescript/benchmarks/wide.mjs"),
    ("go", "go -C client/go/benchmarks run ./wide"),
    ("rust", "cargo run --release --quiet --manifest-path client/benchmarks/Cargo.toml --bin wide --"),
];

/// A line that the benchmark of a library prints.
#[derive(Debug, Deserialize)]
struct LibraryRow {
    name: String,
    peer: String,
    ours_us: f64,
    peer_us: f64,
}

/// Runs a program, and returns its output. The login of the user's own cluster is withheld.
fn output(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    for variable in ["QUORATE_URL", "QUORATE_CA_FILE", "QUORATE_SECRET_FILE", "QUORATE_SOURCE_PASSWORD"] {
        command.env_remove(variable);
    }
    let output = command.output().map_err(|error| format!("cannot run {program}: {error}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{program} has failed ({}): {}", output.status, errors.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(super) fn library(
    language: &str,
    command: &str,
    node: &Server,
    filter: Option<&str>,
) -> Result<Vec<Line>, String> {
    let mut words = command.split(' ');
    let mut program = Command::new(words.next().unwrap_or_default());
    let printed = output(program.args(words).arg(&node.address).args(filter))?;
    let line = |text| {
        let row: LibraryRow =
            serde_json::from_str(text).map_err(|error| format!("invalid line '{text}': {error}"))?;
        let name = format!("{language}: {}", row.name);
        Ok(Line { name, ours_us: row.ours_us, binary_us: None, peer: row.peer, peer_us: Some(row.peer_us) })
    };
    printed.lines().map(line).collect()
}

/// Runs a program that must leave `keys` keys. Returns the CPU time of program and server per key.
async fn cpu_us(mut program: Command, server: &Server, keys: u64) -> Result<f64, String> {
    let began_us = server.cpu_us()? + children_cpu_us();
    output(&mut program)?;
    let used_us = (server.cpu_us()? + children_cpu_us()).saturating_sub(began_us);
    server.run(&[format!("DBSIZE -> {keys}")], 1).await?;
    Ok(used_us as f64 / keys as f64)
}

/// Returns a file with one SET for each key.
fn commands(directory: &Path, keys: u64) -> Result<Stdio, String> {
    let path = directory.join("commands.txt");
    let line = |key| format!("SET {} {}\r\n", name("key:", key), name("value-", key));
    let lines: String = (0..keys).map(line).collect();
    let file = fs::write(&path, lines).and_then(|()| File::open(&path));
    file.map(Stdio::from).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Times `quorate` beside `valkey-cli`. Their files are written to `directory`.
pub(super) async fn tools(
    node: &Server,
    valkey: &Server,
    directory: &Path,
    results: &mut Results<'_>,
) -> Result<(), String> {
    let (quorate, valkey_cli) = (node.program_beside("quorate")?, valkey.program_beside("valkey-cli")?);
    let fill = ["SET key:<name> <18> -> OK".to_owned()];
    for row in ["quorate import", "quorate snapshot save", "quorate with piped commands"] {
        if !results.wants(row) {
            continue;
        }
        let (mut ours, mut theirs) = (Command::new(&quorate), Command::new(&valkey_cli));
        ours.args(["--server", &node.address]);
        theirs.args(["-e", "-u", &format!("redis://{}", valkey.address)]);
        let (keys, filled, peer) = match row {
            "quorate import" => {
                ours.args(["import", &format!("redis://{}", valkey.address)]);
                theirs.arg("--pipe").stdin(commands(directory, KEYS)?);
                (KEYS, 0, "valkey-cli --pipe")
            }
            "quorate snapshot save" => {
                ours.args(["snapshot", "save"]).arg(directory.join("backup"));
                theirs.arg("SAVE");
                (KEYS, KEYS, "valkey-cli SAVE")
            }
            _ => {
                ours.stdin(commands(directory, PIPED_LINES)?);
                theirs.stdin(commands(directory, PIPED_LINES)?);
                (PIPED_LINES, 0, "valkey-cli")
            }
        };
        let measured = async {
            node.fill(&fill, filled).await?;
            valkey.fill(&fill, filled).await?;
            // Valkey comes first, because the import copies its keys.
            let peer_us = Some(cpu_us(theirs, valkey, keys).await?);
            let ours_us = cpu_us(ours, node, keys).await?;
            Ok(vec![Line { name: row.to_owned(), ours_us, binary_us: None, peer: peer.to_owned(), peer_us }])
        };
        results.add(row, measured.await);
    }
    Ok(())
}
