//! The quarantine: preserves damaged files, and all files that a start after damage would remove.
//!
//! Invariants:
//! - If no other node has the lost data, the start is refused and nothing is changed, because the
//!   cause of the damage may be temporary.
//! - Otherwise all files that the start removes or replaces are first preserved in
//!   `DIR/damaged/BOOT/` and synced; BOOT is the number of the start. Until the manifest (the file
//!   `hardstate`, which lists the valid files and replicas) records the loss, the files also stay
//!   in their old places. So if the start is killed, either the next start finds the same damage,
//!   or all files are in the quarantine.
//! - The quarantine is removed when a start finds no shard with lost data. This proves that the
//!   cluster has replaced the lost data.
//! - If the manifest (`hardstate`) is lost, no later start of this node can know whether the
//!   cluster has replaced all lost data. Then the files are in `DIR/damaged/BOOT.keep/`, and only
//!   an operator removes them. As long as such a directory exists, nothing else in the quarantine
//!   is removed either.
//!
//! Subtlety: a preserved file is usually a hard link, a second name of the same file, so it needs
//! no disk space. Such a file is never reused as a new segment (`Disk::remove`). But recovery may
//! still write to the last segment: it adds a record after the old content, which ends the segment.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use quorate_engine::journal::{File as Name, Io, Meta, Recovered, ReplicaRecord, Standing};

use super::file_operations::if_exists;

/// The subdirectory of the data directory for damaged files, and for all other files that a start
/// after damage would remove.
pub(super) const QUARANTINE: &str = "damaged";
/// The suffix of directories in `damaged` that the node never removes. Only an operator removes
/// them.
const MANUAL_SUFFIX: &str = ".keep";

/// Returns true if this node has lost data that no other node has.
#[must_use]
pub fn is_irreplaceable(recovered: &Recovered) -> bool {
    let is_lost = |record: &&ReplicaRecord| record.standing == Standing::Lost;
    !recovered.damage.is_empty()
        && recovered.records.values().filter(is_lost).any(|record| is_only_voter(record, &recovered.meta))
}

/// Returns true if this node is the only voter of a shard, so that no other node has its data. If
/// the replica has not applied any configuration yet, the founders are the voters.
fn is_only_voter(record: &ReplicaRecord, meta: &Meta) -> bool {
    let nodes: Vec<_> = if record.conf.voters.is_empty() {
        meta.founders.iter().map(|(node, _)| *node).collect()
    } else {
        record.conf.voters.iter().chain(&record.conf.outgoing).map(|voter| voter.node).collect()
    };
    nodes.iter().all(|&node| node == meta.node)
}

/// Returns the path of a new directory for the files that this start preserves. It never returns a
/// directory of an earlier start, so the files that are already preserved stay unchanged.
pub(super) fn unused_dir(dir: &Path, recovered: &Recovered) -> PathBuf {
    let boot = recovered.meta.boot.0;
    let is_manifest_lost = recovered
        .records
        .values()
        .any(|record| record.standing == Standing::Lost && record.incarnation == u32::MAX);
    let suffix = if is_manifest_lost { MANUAL_SUFFIX } else { "" };
    let first = dir.join(QUARANTINE).join(format!("{boot}{suffix}"));
    let further = (2..).map(|number: u32| dir.join(QUARANTINE).join(format!("{boot}-{number}{suffix}")));
    std::iter::once(first).chain(further).find(|path| !path.exists()).expect("some number is unused")
}

/// Preserves the files that a start after damage will change. Copies the files that the start
/// replaces to `quarantine_dir`, and creates hard links there to the files that the start removes.
/// When this function returns, the copies and links are on stable storage.
pub(super) fn preserve(dir: &Path, quarantine_dir: &Path, ios: &[Io]) -> io::Result<()> {
    create_dir(quarantine_dir)?;
    for name in [Name::Meta, Name::Manifest] {
        let to = quarantine_dir.join(name.path());
        if if_exists(fs::copy(dir.join(name.path()), &to))?.is_some() {
            sync(&to)?;
        }
    }
    for io in ios {
        let Io::Remove { file } = io else { continue };
        let (from, to) = (dir.join(file.path()), quarantine_dir.join(file.path()));
        create_dir(to.parent().unwrap_or(quarantine_dir))?;
        match fs::hard_link(&from, &to) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            // The file system may not support hard links. Then the file is copied.
            Err(_) => drop(fs::copy(&from, &to)?),
            Ok(()) => {}
        }
        sync(&to)?;
    }
    for inner in ["journal", "snapshots", "messages"] {
        if_exists(sync(&quarantine_dir.join(inner)))?;
    }
    [quarantine_dir, &dir.join(QUARANTINE), dir].into_iter().try_for_each(sync)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Removes the quarantine (the files that earlier starts have preserved) if no shard has lost data
/// any more. If the quarantine has a directory that only an operator may remove, nothing is
/// removed.
pub(super) fn remove_if_whole(dir: &Path, recovered: &Recovered) -> io::Result<()> {
    if recovered.records.values().any(|record| record.standing == Standing::Lost) {
        return Ok(());
    }
    let Some(mut entries) = if_exists(fs::read_dir(dir.join(QUARANTINE)))? else { return Ok(()) };
    let is_manual = |entry: fs::DirEntry| entry.file_name().to_string_lossy().ends_with(MANUAL_SUFFIX);
    if entries.any(|entry| entry.is_ok_and(is_manual)) {
        return Ok(());
    }
    match fs::remove_dir_all(dir.join(QUARANTINE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
