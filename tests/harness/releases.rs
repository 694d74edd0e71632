//! Earlier releases: the files that they wrote, their programs, and the feature levels of nodes.
//!
//! `tests/data/RELEASE/` contains what the programs of a release have written. These files are
//! never edited.

use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::{Dialect, encode};
use quorate_security::Algorithm;
use xxhash_rust::xxh3::xxh3_64;

use crate::file_corruption::files;
use crate::inline_client::Client;
use crate::process::{RunOutput, run};
use crate::programs::{binary, repository};
use crate::real_cluster::Cluster;
use crate::scratch::Scratch;
use crate::secret::SecretFile;
use crate::wait::poll;

/// The first release. Its data moves to later ones by its backup.
pub const FIRST: &str = "04eefe0";
/// The release with feature level 1.
pub const LEVEL_1: &str = "5ed6bab";
/// The release with feature level 2.
pub const LEVEL_2: &str = "0.2.0";
/// The release with feature level 3.
pub const LEVEL_3: &str = "0.3.0";
/// The release with feature level 4.
pub const LEVEL_4: &str = "0.4.0";
/// The release with feature level 5.
pub const LEVEL_5: &str = "0.5.0";
/// The release with feature level 6.
pub const LEVEL_6: &str = "0.6.0";
/// The release with feature level 7.
pub const LEVEL_7: &str = "0.7.0";
/// The release with feature level 8.
pub const LEVEL_8: &str = "0.8.0";
/// The commit of that release. A clone may lack the tags.
pub const LEVEL_8_COMMIT: &str = "7559e6e9";
/// The release with feature level 9.
pub const LEVEL_9: &str = "0.9.0";
/// The lowest feature level at which the present programs run a cluster.
pub const FLOOR: u64 = FeatureLevel::FLOOR.0 as u64;
/// The feature level of the present programs.
pub const NEWEST: u64 = FeatureLevel::NEWEST.0 as u64;

/// Returns the path of a file that was recorded with a release.
#[must_use]
pub fn recorded(release: &str, name: &str) -> PathBuf {
    repository().join("tests/data").join(release).join(name)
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
/// machine builds them from the history, which takes minutes.
#[must_use]
pub fn programs(commit: &str) -> PathBuf {
    programs_with_profile(commit, "dev")
}

/// Like `programs`, for any commit and profile of cargo.
///
/// # Panics
/// If the commit cannot be built.
#[must_use]
pub fn programs_with_profile(commit: &str, profile: &str) -> PathBuf {
    let script = repository().join(".ci/build-release");
    let output = Command::new(script)
        .args([commit, profile])
        .stderr(Stdio::inherit())
        .output()
        .expect("the script starts");
    assert!(output.status.success(), "the commit {commit} cannot be built");
    String::from_utf8_lossy(&output.stdout).trim_end().into()
}

/// The only founder of the recorded data directories. A node does not connect to its own address.
const RECORDED_FOUNDERS: &str = "1=recorded.invalid:7412";

/// Returns a cluster whose only node uses a recorded or restored data directory, and the command
/// that starts this node.
#[must_use]
pub fn plan_recorded(server: &Path, directory: &Path) -> (Cluster, Command) {
    let cluster = Cluster::plan(1);
    let mut command = Command::new(server);
    command.args(["--initial-cluster", RECORDED_FOUNDERS, "--data-dir"]).arg(directory);
    command.args(["--listen", &cluster.address(1).to_string()]);
    command.args(["--peer-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"]);
    (cluster, command)
}

/// Starts a single node on a recorded or restored data directory, and waits until it is ready.
#[must_use]
pub fn start_recorded(server: &Path, directory: &Path, flags: &[&str]) -> Cluster {
    let (mut cluster, mut command) = plan_recorded(server, directory);
    command.args(flags);
    cluster.spawn_with(1, command);
    cluster.wait_for_all_shards(1);
    cluster
}

/// Like `start_recorded`, with the present server and a new secret.
#[must_use]
pub fn start_recorded_with_secret(directory: &Path, flags: &[&str]) -> Cluster {
    let (mut cluster, mut command) = plan_recorded(binary(), directory);
    command.args(flags).arg("--secret-file").arg(cluster.secret.insert(SecretFile::generate()).path());
    cluster.spawn_with(1, command);
    cluster.wait_for_all_shards(1);
    cluster
}

/// Starts three nodes with four shards on the directories `node1` to `node3`, which the release of
/// this level founds or has founded. They have a secret if the level has users.
///
/// The directories store the peer addresses. So each level has fixed ports, below those of
/// `free_ports`. The returned socket keeps other test processes away from them.
#[must_use]
pub fn start_recorded_cluster(level: u16, directories: &Path) -> (Cluster, UdpSocket) {
    let first_port = 10_100 + 3 * level;
    let reservation = poll("the ports of the level", || UdpSocket::bind(("127.0.0.1", first_port)).ok());
    let peers = [0, 1, 2].map(|offset| format!("127.0.0.1:{}", first_port + offset));
    let founders = format!("1={},2={},3={}", peers[0], peers[1], peers[2]);
    let mut cluster = Cluster::plan(3);
    cluster.secret = (level > 1).then(|| SecretFile::generate_for(Algorithm::P256));
    for (node, peer) in (1..).zip(&peers) {
        cluster.set_data_dir(node, directories.join(format!("node{node}")));
        let mut command = Command::new(binary());
        command.args(["--node-id", &node.to_string(), "--initial-cluster", &founders, "--shards", "4"]);
        command.args(["--listen", &cluster.address(node).to_string(), "--peer-listen", peer]);
        command.args(["--admin-listen", &format!("127.0.0.1:{}", cluster.admin_port(node))]);
        command.arg("--data-dir").arg(cluster.data_dir(node));
        if let Some(secret) = &cluster.secret {
            command.arg("--secret-file").arg(secret.path());
        }
        cluster.spawn_with(node, command);
    }
    (1..=3).for_each(|node| cluster.wait_for_all_shards(node));
    (cluster, reservation)
}

/// Sends lines, and returns the words of their replies without the numbers of array elements.
/// Returns `None` if the connection is closed.
pub fn reply_words(client: &mut Client, lines: &str) -> Option<Vec<String>> {
    let is_position = |word: &str| word.strip_suffix(')').is_some_and(|digits| digits.parse::<u32>().is_ok());
    let reply = client.try_ask_all(lines)?;
    Some(reply.split_whitespace().filter(|word| !is_position(word)).map(str::to_owned).collect())
}

/// Makes a node remove the log that an absent node needs. A node keeps that log until it is longer
/// than half of the data, so this overwrites one key until all present segments are gone.
///
/// # Panics
/// If the node has no journal, or keeps it.
pub fn outgrow_kept_log(cluster: &Cluster, node: usize) {
    let segments = || -> BTreeSet<u64> {
        let files = std::fs::read_dir(cluster.data_dir(node).join("journal")).expect("the journal exists");
        files.filter_map(|file| file.ok()?.file_name().to_str()?.strip_suffix(".seg")?.parse().ok()).collect()
    };
    let (present, value) = (segments(), "v".repeat(1 << 20));
    assert!(!present.is_empty(), "the node has segments");
    poll("the removal of the segments", || {
        let mut client = cluster.resp_client(node);
        if let Some(secret) = &cluster.secret {
            client.ask(["AUTH", "root", &secret.password()]);
        }
        (0..4).for_each(|_| drop(client.ask(["SET", "filler", &value])));
        client.ask(["SNAPSHOT"]);
        segments().is_disjoint(&present).then_some(())
    });
}

/// Restores a backup into a directory for `start_recorded`. The result does not depend on its age.
#[must_use]
pub fn restore_recorded(server: &Path, backup: &Path, directory: &Path) -> RunOutput {
    let mut restore = Command::new(server);
    restore.arg("restore").arg(backup).arg("--data-dir").arg(directory);
    // The previous release lacks this flag.
    if server == binary() {
        restore.args(["--elapsed-time", "ignore"]);
    }
    run(restore.args(["--node-id", "1", "--initial-cluster", RECORDED_FOUNDERS]), "")
}

/// Copies a data directory.
///
/// # Panics
/// If it cannot be copied.
pub fn copy_directory(from: &Path, to: &Path) {
    assert_eq!(run(Command::new("cp").arg("-R").arg(from).arg(to), "").code, Some(0));
}

/// Returns a hash of the contents of each file in a data directory. The file `LOCK` is left out,
/// because every start writes its process ID there.
///
/// # Panics
/// If a file cannot be read.
#[must_use]
pub fn file_hashes(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let mut hashes = BTreeMap::new();
    for path in files(directory, "").into_iter().filter(|path| !path.ends_with("LOCK")) {
        if path.is_dir() {
            hashes.extend(file_hashes(&path));
        } else {
            hashes.insert(path.clone(), xxh3_64(&std::fs::read(path).expect("the file is readable")));
        }
    }
    hashes
}

/// Returns a reply as one line of a recorded transcript. The recorder uses frames, in which the
/// type `hash` is a string.
#[must_use]
pub fn transcript_text(reply: &Reply) -> String {
    let mut bytes = Vec::new();
    encode(Dialect::Resp3, reply, &mut bytes);
    bytes.escape_ascii().to_string().replace(r"+hash\r\n", r"$4\r\nhash\r\n")
}

/// Returns the first value of a field in a node's reply to STATUS.
///
/// # Panics
/// If the reply has no such field.
#[must_use]
pub fn status_field(cluster: &Cluster, node: usize, name: &str) -> String {
    let status = cluster.client(node).ask_all("STATUS");
    let value = status.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(": "));
    value.unwrap_or_else(|| panic!("no {name} in {status}")).to_owned()
}

/// Returns the feature levels in a node's reply to STATUS: that of the cluster, and that of each
/// replica.
#[must_use]
pub fn levels(cluster: &Cluster, node: usize) -> BTreeSet<u64> {
    let status = cluster.root(node).ask_all("STATUS");
    status.lines().filter_map(|line| line.trim().strip_prefix("level: ")?.parse().ok()).collect()
}

/// Waits until a node and all its replicas have this feature level.
pub fn wait_for_level(cluster: &Cluster, node: usize, level: u64) {
    poll(&format!("level {level} on node {node}"), || {
        (levels(cluster, node) == [level].into()).then_some(())
    });
}
