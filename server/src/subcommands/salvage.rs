//! `quorate-server salvage`: writes a backup from the data directories of stopped nodes, and says
//! what may be missing. `quorate_engine::backup_restore::salvage` computes the states.
//!
//! Invariants:
//! - Nothing in the directories is created, changed or removed, so they may be read-only.
//! - No node uses a directory while the command runs.
//! - Only one shard at a time is in memory.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorate_engine::backup_restore::salvage::{Directory, Salvaged, empty_shard, salvage};
use quorate_engine::journal::{Meta, Refusal, read_meta};
use quorate_engine::snapshot::Header;
use quorate_protocol::backup::Head;
use quorate_protocol::id::ShardId;

use super::backup_reader::describe_shard;
use super::backup_writer::{BackupWriter, directory_of, write_error};
use super::flags::SalvageFlags;
use super::progress;
use crate::os::clock::now;
use crate::storage::{OpenError, ReadOnlyDir};

/// The files of a data directory, or of a quarantine in it.
struct Source {
    path: PathBuf,
    files: ReadOnlyDir,
    is_quarantine: bool,
}

/// The exit code if the backup was written, but certainly lacks data.
const DATA_MISSING: u8 = 3;

/// Writes the backup, prints a report, and returns the exit code.
///
/// # Errors
/// Returns one line that says what to do. No file is left behind.
pub fn run(flags: &SalvageFlags) -> Result<ExitCode, String> {
    let mut sources = Vec::new();
    for path in &flags.dirs {
        open(path, &flags.file, &mut sources)?;
    }
    let mut backup = BackupWriter::create(&flags.file)?;
    let mut report = Vec::new();
    let directories = read(&sources, &mut report)?;
    let meta = directories.first().ok_or("give a data directory")?.meta();
    let failed = |error| write_error(&flags.file, &error);
    let salvage = |shard| salvage(&directories, shard).map_err(|(at, why)| refused(&sources[at].path, why));
    let head = Head::new(meta.cluster, meta.shards, now().wall);
    backup.write_head(&head).map_err(failed)?;
    let (mut furthest, mut doubts) = (None, Doubts::default());
    let progress = progress::of_shards("salvaging", meta.shards.into());
    for shard in progress.wrap_iter(head.shards()) {
        let (header, mut state) = if let Some(salvaged) = salvage(shard)? {
            doubts.describe(&salvaged, &sources[salvaged.directory].path, &mut report);
            (salvaged.header, salvaged.state)
        } else {
            if furthest.is_none() {
                furthest = furthest_shard(&head, salvage)?;
            }
            let other = furthest.as_ref().ok_or_else(|| nothing_left(&report))?;
            report.push(format!(
                "shard {}: MISSING: no directory has a readable replica, so it is empty",
                shard.0
            ));
            doubts.empty_shards += 1;
            empty_shard(shard, other, meta).map_err(|why| format!("shard {}: {why}", shard.0))?
        };
        backup.write_shard(&header, &mut state).map_err(failed)?;
    }
    let bytes = backup.finish().map_err(failed)?;
    doubts.conclude(meta, &mut report);
    let (cluster, shards, file) = (meta.cluster.0, meta.shards, flags.file.display());
    report.push(format!(
        "cluster {cluster:016x}: {shards} shards, {bytes} bytes, saved to {file}; create a new cluster from it with \
         `quorate-server restore`"
    ));
    // The error is ignored: it only means that the program that reads the output has closed the
    // pipe.
    let _ = writeln!(io::stdout().lock(), "{}", report.join("\n"));
    Ok(if doubts.has_losses || doubts.empty_shards > 0 { DATA_MISSING.into() } else { ExitCode::SUCCESS })
}

/// Adds a data directory and its quarantines to `sources`. `file` is the new backup.
fn open(path: &Path, file: &Path, sources: &mut Vec<Source>) -> Result<(), String> {
    let failed = |why: &dyn std::fmt::Display| format!("data directory {}: {why}", path.display());
    let unreadable =
        |error| failed(&format!("{error}; check its permissions, or copy it from a failing disk first"));
    if !path.is_dir() {
        return Err(failed(&"there is no such directory; give the --data-dir of a stopped node"));
    }
    let own = path.canonicalize().map_err(unreadable)?;
    if directory_of(file).canonicalize().is_ok_and(|place| place.starts_with(own)) {
        return Err(failed(&format!(
            "{} would change it; write the backup to another place",
            file.display()
        )));
    }
    let files = ReadOnlyDir::open(path).map_err(unreadable)?;
    if let Some(why) = &files.lock_error {
        return Err(failed(&format!("it is {why}; {}", why.advice_for_readers())));
    }
    if read_meta(&files.contents).map_err(|why| refused(path, why))?.is_none() {
        return Err(failed(&"no node has founded it; give the --data-dir of a stopped node"));
    }
    sources.push(Source { path: path.to_owned(), files, is_quarantine: false });
    for path in ReadOnlyDir::quarantines(path).map_err(unreadable)? {
        let files = ReadOnlyDir::open(&path).map_err(unreadable)?;
        // A start may have been killed before it copied the identity.
        if matches!(read_meta(&files.contents), Ok(Some(_))) {
            sources.push(Source { path, files, is_quarantine: true });
        }
    }
    Ok(())
}

/// Reads the journals, and checks that they belong to one cluster.
fn read<'a>(sources: &'a [Source], report: &mut Vec<String>) -> Result<Vec<Directory<'a>>, String> {
    let _progress = progress::of_phase("reading the journals");
    let mut directories: Vec<Directory<'a>> = Vec::new();
    for Source { path, files, is_quarantine } in sources {
        let directory = Directory::read(&files.contents, *is_quarantine).map_err(|why| refused(path, why))?;
        let (path, Meta { cluster, node, .. }) = (path.display(), directory.meta());
        if directories.first().is_some_and(|first| first.meta().cluster != *cluster) {
            let first = sources[0].path.display();
            return Err(format!(
                "{first} and {path} belong to different clusters; give the directories of one"
            ));
        }
        report.push(format!("{path} is node {} of cluster {:016x}", node.0, cluster.0));
        report.extend(directory.damage().iter().map(|damage| format!("DAMAGE: {damage}")));
        directories.push(directory);
    }
    Ok(directories)
}

fn refused(path: &Path, refusal: Refusal) -> String {
    let dir = path.display();
    match refusal {
        Refusal::Nameless(_) => format!(
            "data directory {dir}: {refusal}; without its identity no record can be verified: copy `meta` from an older \
             copy of this directory, or use another node or a backup"
        ),
        Refusal::Undecodable(_) => {
            format!(
                "data directory {dir}: {refusal}; salvage it with the release that wrote it, or a newer one"
            )
        }
        _ => OpenError::Refused(path.to_owned(), refusal).to_string(),
    }
}

/// Returns the header of the salvaged shard with the highest index.
fn furthest_shard(
    head: &Head,
    salvage: impl Fn(ShardId) -> Result<Option<Salvaged>, String>,
) -> Result<Option<Header>, String> {
    let mut headers = Vec::new();
    for shard in head.shards() {
        headers.extend(salvage(shard)?.map(|salvaged| salvaged.header));
    }
    Ok(headers.into_iter().max_by_key(|header| header.index))
}

fn nothing_left(report: &[String]) -> String {
    let report = report.join("; ");
    format!(
        "no shard is readable ({report}); nothing was saved: give the directory of another node, or restore a backup"
    )
}

/// The reasons why the backup may differ from what clients have seen.
#[derive(Default)]
struct Doubts {
    empty_shards: usize,
    /// The number of shards that may lack acknowledged writes, without the empty ones.
    uncertain_shards: usize,
    has_log_entries: bool,
    has_losses: bool,
}

impl Doubts {
    /// Describes a shard that comes from the directory `path`, and notes its doubts.
    fn describe(&mut self, salvaged: &Salvaged, path: &Path, report: &mut Vec<String>) {
        let Salvaged { header, state, applied, losses, .. } = salvaged;
        let (contents, path) = (describe_shard(header, state), path.display());
        report.push(format!("{contents}; from {path}, with {applied} log entries"));
        report.extend(losses.iter().map(|loss| format!("  MISSING: {loss}")));
        if !salvaged.is_complete {
            report.push(format!(
                "  may be missing: writes that were acknowledged after entry {}",
                header.index
            ));
            self.uncertain_shards += 1;
        }
        self.has_losses |= !losses.is_empty();
        self.has_log_entries |= *applied > 0;
    }

    fn conclude(&self, meta: &Meta, report: &mut Vec<String>) {
        let doubtful = self.empty_shards + self.uncertain_shards;
        report.push(if doubtful == 0 {
            "no acknowledged write is missing, unless a node has run since its directory was copied".to_owned()
        } else {
            format!(
                "acknowledged writes may be missing in {doubtful} of {} shards, because the directories are not a whole \
                 majority of their replicas; give all directories that are left",
                meta.shards
            )
        });
        if self.has_log_entries {
            report.push("the last log entries may contain writes that were never acknowledged".to_owned());
        }
    }
}
