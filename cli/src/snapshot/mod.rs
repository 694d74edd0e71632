//! `quorate snapshot`: saves the cluster to one file, and restores a new cluster from it.
//!
//! `quorate_protocol::backup` defines the file format. `restore` runs `quorate-server restore`,
//! because the server knows the format of data directories.
//!
//! Invariant: old backups are deleted only after the new one has its name.

mod file;
mod series;
mod sources;

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, IsTerminal as _};
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use quorate_client::Node;
use quorate_protocol::backup::{Head, Part, Writer};
use quorate_protocol::id::ClusterId;
use quorate_protocol::limits::SHARDS_MAX;
use quorate_protocol::wire::Wire as _;
use rustix::time::{ClockId, clock_gettime};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use self::file::BackupFile;
use self::series::Earlier;
use self::sources::Sources;
use crate::connection::{Cluster, View};
use crate::error::{CliError, INTERRUPTED, NOT_FOUND, REFUSED, TERMINATED, UNAVAILABLE};
use crate::identity::Identity;
use crate::output::Screen;
use crate::progress::Progress;

const PAUSE: Duration = Duration::from_millis(100);
/// A cluster that has just been founded needs a moment to learn the ids of its directories.
const ID_ATTEMPTS_MAX: usize = 100;

/// Where a backup goes.
#[derive(Clone, Copy)]
enum Destination<'a> {
    File(&'a Path),
    /// `keep` of the cluster's backups stay in it.
    Directory {
        path: &'a Path,
        keep: Option<u32>,
    },
    Stdout,
}

impl<'a> Destination<'a> {
    fn prepare(path: Option<&'a Path>, keep: Option<u32>) -> Result<Self, CliError> {
        let Some(path) = path else {
            if io::stdout().is_terminal() {
                return Err(CliError::usage("standard output is a terminal; give --stdout a pipe or a file"));
            }
            return Ok(Self::Stdout);
        };
        let is_stream = |it: fs::Metadata| it.file_type().is_fifo() || it.file_type().is_char_device();
        if path == "-" || path == "/dev/stdout" || path.metadata().is_ok_and(is_stream) {
            let text =
                "is not a file or directory; to write the backup to standard output, give --stdout instead";
            Err(CliError::usage(format!("{} {text}", path.display())))
        } else if keep.is_some() || path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
            series::prepare(path).map(|()| Self::Directory { path, keep })
        } else if path.exists() {
            Err(file::exists(path))
        } else {
            Ok(Self::File(path))
        }
    }
}

/// Saves the cluster to a file, into a directory, or without a path to standard output.
pub(crate) async fn save(
    cluster: &mut Cluster,
    screen: &Screen,
    path: Option<&Path>,
    keep: Option<u32>,
) -> Result<ExitCode, CliError> {
    let destination = Destination::prepare(path, keep)?;
    // A signal that is caught drops the incomplete file, which removes it.
    let catch = |kind| signal(kind).map_err(|error| CliError::no_thread(&error));
    let (mut interrupt, mut terminate) = (catch(SignalKind::interrupt())?, catch(SignalKind::terminate())?);
    let Copied { target, writer, mut report, progress } = tokio::select! {
        copied = Copied::run(cluster, destination) => copied?,
        _ = interrupt.recv() => return Err(CliError::new(INTERRUPTED, "interrupted; nothing was saved")),
        _ = terminate.recv() => return Err(CliError::new(TERMINATED, "terminated; nothing was saved")),
    };
    progress.wait("writing the file to the disk, and checking it".to_owned());
    if let Destination::Stdout = destination {
        // A signal must also end a write to a pipe that nobody reads.
        let cut_short = |exit| CliError::new(exit, "stopped; the backup on standard output is incomplete");
        tokio::select! {
            done = tokio::task::spawn_blocking(move || target.finish(writer)) => {
                done.map_err(|error| CliError::internal(error.to_string()))??;
            }
            _ = interrupt.recv() => return Err(cut_short(INTERRUPTED)),
            _ = terminate.recv() => return Err(cut_short(TERMINATED)),
        }
    } else {
        target.finish(writer)?;
    }
    drop(progress);
    if let Err(error) = cluster.ask_node(vec!["SNAPSHOT".into(), "SAVED".into()]).await {
        screen.note(&format!("the metrics of the cluster will not show this backup: {error}"));
    }
    let deleted = match destination {
        Destination::Directory { path, keep: Some(keep) } => report.delete_older(screen, path, keep),
        _ => Ok(()),
    };
    report.show(screen);
    deleted.map(|()| ExitCode::SUCCESS)
}

/// Replaces this process with `quorate-server restore`. Returns only after an error.
pub(crate) fn restore(words: &[OsString]) -> CliError {
    let name = "quorate-server";
    let beside = std::env::current_exe().ok().and_then(|me| Some(me.parent()?.join(name)));
    let program = beside.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from(name));
    let error = Command::new(&program).arg("restore").args(words).exec();
    let text = match error.kind() {
        ErrorKind::NotFound => {
            "quorate-server is neither beside quorate nor in PATH; run `quorate-server restore` where it is installed"
                .to_owned()
        }
        _ => format!("{} cannot be run: {error}", program.display()),
    };
    CliError::new(NOT_FOUND, text)
}

/// The result of copying all snapshots. The file still has its temporary name.
struct Copied {
    target: BackupFile,
    writer: Writer,
    report: Report,
    progress: Progress,
}

impl Copied {
    async fn run(cluster: &Cluster, destination: Destination<'_>) -> Result<Self, CliError> {
        let (view, mut contacts) = cluster.contacts().await?;
        let (head, path) = match destination {
            Destination::File(path) => (head(&view)?, Some(path.to_owned())),
            Destination::Directory { path, keep } => {
                let (head, file) = free_name(&view, path).await?;
                claim(&mut contacts.first.node, path, &head).await?;
                if keep.is_some() {
                    series::delete_leftovers(path, &head);
                }
                (head, Some(file))
            }
            Destination::Stdout => (head(&view)?, None),
        };
        let mut target = match &path {
            Some(path) => BackupFile::create(path)?,
            None => BackupFile::create_for_stdout(head.saved)?,
        };
        let mut writer = Writer::default();
        target.write(&head.to_wire(), &mut writer)?;
        let mut sources = Sources::of(cluster.connector().clone(), &view, contacts);
        let mut parts = Vec::new();
        for shard in head.shards() {
            parts.push(sources.copy(shard, &mut target, &mut writer).await?);
        }
        let report = Report { head, path, parts, deleted: Vec::new() };
        Ok(Self { target, writer, report, progress: sources.progress })
    }
}

/// Does nothing if the user may not run INFO.
async fn claim(node: &mut Node, directory: &Path, head: &Head) -> Result<(), CliError> {
    for _ in 0..ID_ATTEMPTS_MAX {
        let identity = Identity::read(node).await?;
        match identity.directory_ids() {
            Some(ids) if ids.is_empty() => tokio::time::sleep(PAUSE).await,
            Some(ids) => return series::claim(directory, head, &ids),
            // The node is too old to have shown the ids that are recorded there.
            None if identity.info.is_some() && series::is_claimed(directory, head) => {
                return series::claim(directory, head, &[]);
            }
            None => return Ok(()),
        }
    }
    Err(CliError::new(UNAVAILABLE, "the cluster has not formed yet; see `quorate status`; nothing was saved"))
}

/// Names have whole seconds, so this waits if the present one is taken.
async fn free_name(view: &View, directory: &Path) -> Result<(Head, PathBuf), CliError> {
    loop {
        let head = head(view)?;
        let path = directory.join(series::name(&head));
        if !path.exists() && !file::partial(&path).exists() {
            return Ok((head, path));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn head(view: &View) -> Result<Head, CliError> {
    let cluster = u64::from_str_radix(&view.cluster, 16);
    let cluster = cluster.map_err(|_| CliError::internal("the node did not report its cluster id"))?;
    let shards = u16::try_from(view.shards.len()).ok().filter(|n| (1..=SHARDS_MAX).contains(n));
    let shards = shards.ok_or_else(|| CliError::internal("the node did not report the shards"))?;
    let now = clock_gettime(ClockId::Realtime);
    let part = |n: i64| u64::try_from(n).unwrap_or(0);
    Ok(Head::new(ClusterId(cluster), shards, part(now.tv_sec) * 1000 + part(now.tv_nsec) / 1_000_000))
}

/// The summary of a backup: its snapshots and the nodes that provided them.
struct Report {
    head: Head,
    /// `None` for standard output.
    path: Option<PathBuf>,
    parts: Vec<(Part, u64)>,
    deleted: Vec<String>,
}

impl Report {
    fn delete_older(&mut self, screen: &Screen, directory: &Path, keep: u32) -> Result<(), CliError> {
        let failed = |path: &Path, error: io::Error| {
            let text =
                format!("{}: {error}; the backup is saved, but older ones are not deleted", path.display());
            CliError::new(REFUSED, text)
        };
        let earlier = Earlier::find(directory, &self.head, keep).map_err(|error| failed(directory, error))?;
        if let Some(newest) = earlier.of_unknown_origin.last() {
            screen.note(&format!(
                "{} and earlier backups may be of another cluster with the same id; delete them yourself",
                newest.display()
            ));
        }
        for path in earlier.incomplete {
            let path = path.display();
            screen.note(&format!(
                "{path} is incomplete or unreadable, so --keep ignores it; replace or delete it"
            ));
        }
        for path in earlier.surplus {
            match fs::remove_file(&path) {
                Ok(()) => self.deleted.push(path.display().to_string()),
                // Another save has deleted it.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(failed(&path, error)),
            }
        }
        Ok(())
    }

    fn show(&self, screen: &Screen) {
        let bytes: u64 = self.parts.iter().map(|(part, _)| part.bytes).sum();
        let cluster = format!("{:016x}", self.head.cluster.0);
        let summary = format!("cluster {cluster}: {} shards, {bytes} bytes", self.parts.len());
        let Some(path) = &self.path else {
            return screen.note(&format!("{summary}, written to standard output"));
        };
        if screen.is_json() {
            let shard = |(part, node): &(Part, u64)| json!({ "shard": part.shard.0, "index": part.index, "term": part.term, "bytes": part.bytes, "node": node });
            let shards: Vec<_> = self.parts.iter().map(shard).collect();
            let file = path.display().to_string();
            let output = json!({ "file": file, "cluster": cluster, "bytes": bytes, "shards": shards, "deleted": self.deleted });
            return screen.value(&output);
        }
        let heading = ["SHARD", "INDEX", "TERM", "BYTES", "NODE"].map(str::to_owned).to_vec();
        let row = |(part, node): &(Part, u64)| {
            [part.shard.0.into(), part.index, part.term, part.bytes, *node]
                .map(|n: u64| n.to_string())
                .to_vec()
        };
        let rows: Vec<Vec<String>> = [heading].into_iter().chain(self.parts.iter().map(row)).collect();
        screen.table(&rows);
        screen.line(&format!("{summary}, saved to {}", path.display()));
        self.deleted.iter().for_each(|path| screen.line(&format!("deleted {path}")));
    }
}
