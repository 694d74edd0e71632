//! Opens a data directory: locks it, initializes it if it is empty, and recovers its content.
//!
//! Invariants:
//! - Only one process uses a directory at a time.
//! - All changes that recovery requires are on stable storage before `open` returns. So a node
//!   sends nothing before its new boot number (the number of this start) is synced.
//! - Segments (the files of the journal) and snapshots are mapped, so a start needs no memory for
//!   them. The engine copies what it keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_engine::journal::{
    self, Contents, Damage, EntryPlace, File as Name, Io, Journal, Meta, Options, Recovered, Refusal,
    SEGMENT_SIZE, found,
};
use quorate_protocol::id::{Boot, ClusterId, Identity, NodeId, ShardId};

use super::directory_lock::{LockError, lock_exclusively, lock_shared};
use super::file_operations::{Disk, OnDiskFull, free_bytes, if_exists, prepared_path};
use super::founding_record::founding_meta;
use super::mmap::Mappings;
use super::quarantine;
use super::spare_segments::is_spare;

/// The expected identity of a data directory. An empty directory is initialized with it.
#[derive(Debug, Clone)]
pub struct Founding {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The id of the node.
    pub node: NodeId,
    /// The number of shards.
    pub shards: u16,
    /// The founders of the cluster and their peer addresses.
    pub founders: Vec<(NodeId, String)>,
    /// The node's life number: how often the node has started again without its earlier data, for
    /// example after it was removed from the cluster and added again.
    pub life: u32,
}

/// The reasons why a data directory cannot be used. Each error text says what to do.
#[derive(Debug)]
pub enum OpenError {
    /// The operating system returned an error.
    Io(PathBuf, io::Error),
    /// The directory cannot be locked.
    Lock(PathBuf, LockError),
    /// The directory belongs to another node or cluster, or is not a data directory.
    Foreign(PathBuf, String),
    /// The identity in the directory cannot be read, or a newer release of Quorate has written it.
    Refused(PathBuf, Refusal),
    /// The directory has lost data, and no other node has a copy of this data.
    Irreplaceable(PathBuf, Vec<Damage>),
}

impl std::fmt::Display for OpenError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Io(path, error) => {
                write!(
                    f,
                    "data directory {}: {error}; check the path and its permissions (--data-dir)",
                    path.display()
                )
            }
            Self::Lock(path, error) => {
                write!(f, "data directory {} is {error}; {}", path.display(), error.advice_for_nodes())
            }
            Self::Foreign(path, what) => write!(f, "data directory {} {what}", path.display()),
            Self::Refused(path, Refusal::Earlier) => write!(
                f,
                "data directory {}: {}; choose another directory, or start the build that wrote it",
                path.display(),
                Refusal::Earlier
            ),
            Self::Refused(path, refusal @ Refusal::FirstRelease) => write!(
                f,
                "data directory {}: {refusal}; nothing was changed: start that release and run its `quorate snapshot \
                 save FILE`, then run this release's `quorate snapshot restore FILE` with a new directory",
                path.display()
            ),
            Self::Refused(path, refusal @ Refusal::Newer(..)) => write!(
                f,
                "data directory {}: {refusal}; nothing was changed: start the release that wrote it, or a newer one",
                path.display()
            ),
            Self::Refused(path, refusal @ Refusal::Undecodable(_)) => write!(
                f,
                "data directory {}: {refusal}; its checksums are correct, so nothing was changed: start the release that \
                 wrote it, or a newer one. If this release wrote it, remove the node from the cluster's members, and add it \
                 again with an empty directory",
                path.display()
            ),
            Self::Refused(path, refusal @ Refusal::Nameless(_)) => write!(
                f,
                "data directory {}: {refusal}; the identity of this node is lost: remove it from the cluster's members, \
                 and add it again with an empty directory",
                path.display()
            ),
            Self::Irreplaceable(path, damage) => {
                let damage: Vec<String> = damage.iter().map(ToString::to_string).collect();
                write!(
                    f,
                    "data directory {}: {}; no other node has this data, so nothing was changed: restore the damaged file, or \
                     restore the newest backup into a new directory (quorate snapshot restore); `quorate-server salvage` \
                     writes a backup of what is readable. If other nodes have joined the \
                     cluster since this one was founded, remove this node from it, and add it again with an empty directory",
                    path.display(),
                    damage.join("; ")
                )
            }
        }
    }
}

impl std::error::Error for OpenError {}

/// A locked data directory. The lock is released when the value is dropped.
#[derive(Debug)]
pub struct DataDir {
    pub(super) disk: Disk,
    _lock: File,
}

/// The shards whose snapshots cannot be loaded, and the damage of each.
pub type Unreadable = BTreeMap<ShardId, Damage>;

/// The state of a start between `load` and `begin`: the directory was read, but not changed yet.
pub struct PendingStart {
    /// The numbers of the segments that the start has found.
    segments: BTreeSet<u64>,
    /// The recovered state without the snapshots and log entries, which `load` returns separately.
    pub(super) recovered: Recovered,
    journal: Journal,
    pub(super) ios: Vec<Io>,
}

impl DataDir {
    /// Locks a directory, initializes it if it is empty, reads it, and performs the changes that
    /// recovery requires.
    ///
    /// # Errors
    /// Returns an error whose text says what to do.
    pub fn open(path: &Path, founding: &Founding) -> Result<(Self, Recovered, Journal), OpenError> {
        let (mut dir, recovered, start) = Self::load(path, founding, &Unreadable::new())?;
        let journal = dir.begin(start)?;
        Ok((dir, recovered, journal))
    }

    /// Locks a directory, initializes it if it is empty, and reads it. An existing data directory
    /// is not changed before `begin`. `unreadable` names the shards that an earlier attempt could
    /// not load.
    ///
    /// # Errors
    /// Returns an error whose text says what to do.
    pub fn load(
        path: &Path,
        founding: &Founding,
        unreadable: &Unreadable,
    ) -> Result<(Self, Recovered, PendingStart), OpenError> {
        let failed = |error| OpenError::Io(path.to_owned(), error);
        check_place(path)?;
        for inner in ["journal", "snapshots", "messages"] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(path.join(inner)).map_err(failed)?;
        }
        let lock = lock(path)?;
        let mut dir = Self { disk: Disk::new(path), _lock: lock };
        let refused = |refusal| OpenError::Refused(path.to_owned(), refusal);
        let mut contents = read_files(path, &dir.disk.mappings, false).map_err(failed)?;
        match journal::read_meta(&contents).map_err(refused)? {
            Some((_, meta)) => dir.check_identity(&meta, founding)?,
            None => {
                sync_directory_names(path).map_err(failed)?;
                let mut ios = Vec::new();
                found(&founding.meta().map_err(failed)?, founding.life, &mut ios);
                dir.perform(&ios, &mut |wait| !wait).map_err(failed)?;
                contents = read_files(path, &dir.disk.mappings, false).map_err(failed)?;
            }
        }
        let options = Options { unreadable: unreadable.clone(), ..Options::new(SEGMENT_SIZE) };
        let (recovered, journal, ios) = journal::recover(&contents, &options).map_err(refused)?;
        if quarantine::is_irreplaceable(&recovered) {
            return Err(OpenError::Irreplaceable(path.to_owned(), recovered.damage));
        }
        let summary = Recovered {
            meta: recovered.meta.clone(),
            records: recovered.records.clone(),
            damage: recovered.damage.clone(),
            snapshots: BTreeMap::new(),
            messages: BTreeMap::new(),
            entries: BTreeMap::new(),
            kept_terms: BTreeMap::new(),
            members: None,
            lockout_us: recovered.lockout_us,
        };
        let segments = contents.segments.into_keys().collect();
        Ok((dir, recovered, PendingStart { segments, recovered: summary, journal, ios }))
    }

    /// Maps the segment (journal file) that contains a log entry. A copy would take more memory
    /// than a small full node has left for locks. The file is not reused while it is mapped.
    pub(super) fn map_segment(&self, place: &EntryPlace) -> io::Result<Bytes> {
        let file = File::open(self.path().join(place.file().path()))?;
        match place.open_end {
            Some(end) => self.disk.mappings.map_start(place.file(), &file, end),
            None => self.disk.mappings.map(place.file(), &file),
        }
    }

    /// Performs the changes that recovery requires, and returns the journal for further writes.
    ///
    /// # Errors
    /// Returns an error whose text says what to do.
    pub fn begin(&mut self, start: PendingStart) -> Result<Journal, OpenError> {
        let PendingStart { segments, recovered, journal, ios } = start;
        for damage in &recovered.damage {
            tracing::warn!("{damage}; the other nodes will replace the shards that may have lost data");
        }
        let result = self
            .apply_recovery(&recovered, &ios)
            .and_then(|()| self.free_unused_space(&segments, &ios, &journal));
        result.map_err(|error| OpenError::Io(self.path().to_owned(), error))?;
        Ok(journal)
    }

    /// Performs the operations that recovery has planned. If the directory is damaged, the files
    /// that these operations change are preserved first.
    pub(super) fn apply_recovery(&mut self, recovered: &Recovered, ios: &[Io]) -> io::Result<()> {
        if recovered.damage.is_empty() {
            self.perform(ios, &mut |wait| !wait)?;
            return quarantine::remove_if_whole(self.path(), recovered);
        }
        let quarantine_dir = quarantine::unused_dir(self.path(), recovered);
        tracing::warn!("files that cannot be used any more are kept in {}", quarantine_dir.display());
        quarantine::preserve(self.path(), &quarantine_dir, ios)?;
        self.perform(ios, &mut |wait| !wait)
    }

    /// Frees the unused space at the end of old segments (journal files). Recovery has ended these
    /// segments, so nothing more is written to them. Also removes segment files that were created
    /// in advance and are not needed. Each start begins a new segment, so many starts would
    /// otherwise fill the disk.
    fn free_unused_space(&self, segments: &BTreeSet<u64>, ios: &[Io], journal: &Journal) -> io::Result<()> {
        for io in ios {
            if let Io::Write { file: Name::Segment(number), offset, bytes } = io
                && segments.contains(number)
            {
                let path = self.path().join(Name::Segment(*number).path());
                // The write ends with a whole block, so the cut writes no part of the seal again.
                // A later operation in `ios` may have removed the file.
                if let Some(file) = if_exists(OpenOptions::new().write(true).open(path))? {
                    file.set_len(offset + bytes.len() as u64)?;
                }
            }
        }
        let prepared = prepared_path(self.path(), journal.next_segment().0);
        for file in fs::read_dir(self.path().join("journal"))? {
            let path = file?.path();
            let is_prepared = path.extension().is_some_and(|end| end == "making" || end == "next");
            if is_prepared && path != prepared && !is_spare(&path) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.disk.path
    }

    /// Performs the operations that the journal has planned, in order.
    pub(super) fn perform(&mut self, ios: &[Io], on_disk_full: OnDiskFull<'_>) -> io::Result<()> {
        self.disk.perform(ios, on_disk_full)
    }

    fn check_identity(&self, meta: &Meta, founding: &Founding) -> Result<(), OpenError> {
        let foreign = |what| Err(OpenError::Foreign(self.path().to_owned(), what));
        if meta.node != founding.node {
            let (actual, expected) = (meta.node.0, founding.node.0);
            return foreign(format!(
                "belongs to node {actual}, not to node {expected}; correct --node-id or --data-dir"
            ));
        }
        // The founders are compared instead of the cluster's id, because a restored cluster has
        // another id than a new cluster of the same founders.
        // A node that was founded alone may have moved since.
        let is_alone = meta.founders.len() == 1 && founding.founders.len() == 1;
        if meta.founders != founding.founders && !is_alone {
            if meta.founders.len() == 1 {
                let text = "was founded as a single node; start it without --initial-cluster, and other nodes with --join";
                return foreign(text.to_owned());
            }
            let known: Vec<String> =
                meta.founders.iter().map(|(id, address)| format!("{}={address}", id.0)).collect();
            let known = known.join(",");
            return foreign(format!(
                "was founded with --initial-cluster {known}; start the node with the same value, or correct --data-dir"
            ));
        }
        Ok(())
    }
}

/// Reads the files of a directory, and maps the large ones into memory. `is_in_use` is true if a
/// running node may reuse its segments (journal files), which are copied then.
fn read_files(path: &Path, mappings: &Mappings, is_in_use: bool) -> io::Result<Contents> {
    let mut contents = Contents {
        meta: read_file(&path.join(Name::Meta.path()))?,
        hard: read_file(&path.join(Name::Manifest.path()))?,
        members: read_file(&path.join(Name::Members.path()))?,
        ..Contents::default()
    };
    // The segments after the last sealed one have holes. On a tmpfs, a read of a mapped hole takes
    // space, and raises SIGBUS if there is none.
    let mut avoids_holes = free_bytes(path).is_ok_and(|free| free < 4 * SEGMENT_SIZE);
    for number in segment_numbers(path)?.into_iter().rev() {
        let name = Name::Segment(number);
        let bytes = if is_in_use || avoids_holes {
            read_file(&path.join(name.path()))?
        } else {
            if_exists(File::open(path.join(name.path())))?
                .map(|file| mappings.map(name, &file))
                .transpose()?
        };
        let is_used = bytes.as_ref().is_some_and(|bytes| bytes.iter().take(8).any(|&byte| byte != 0));
        avoids_holes &= !is_used;
        contents.segments.extend(bytes.map(|bytes| (number, bytes)));
    }
    for (shard, index) in numbered_files(path, "snapshots", ".snap")? {
        let name = Name::Snapshot(shard, index);
        let Some(file) = if_exists(File::open(path.join(name.path())))? else { continue };
        contents.snapshots.insert((shard, index), mappings.map(name, &file)?);
    }
    for (shard, number) in numbered_files(path, "messages", ".msg")? {
        let name = Name::Messages(shard, number);
        let Some(file) = if_exists(File::open(path.join(name.path())))? else { continue };
        contents.messages.insert((shard, number), mappings.map(name, &file)?);
    }
    Ok(contents)
}

/// A data directory that is opened only for reading, for example by `quorate-server check`.
#[derive(Debug)]
pub struct ReadOnlyDir {
    /// The content of the files in the directory.
    pub contents: Contents,
    /// Why the directory is not locked, so that a node may be changing it.
    pub lock_error: Option<LockError>,
    /// If no process uses the directory, this shared lock prevents the start of a node on it.
    _lock: Option<File>,
    /// A running node does not shorten these when it removes them (`removals.rs`).
    _snapshots: Vec<File>,
}

impl ReadOnlyDir {
    /// Reads a directory. If a node uses it, all segments are copied instead of mapped, because the
    /// node may reuse their files.
    ///
    /// # Errors
    /// If the operating system returns an error.
    pub fn open(path: &Path) -> io::Result<Self> {
        let lock = if_exists(File::open(path.join("LOCK")))?;
        let lock_error = lock.as_ref().and_then(|file| lock_shared(file).err());
        let contents = read_files(path, &Mappings::default(), lock_error.is_some())?;
        let open = |&(shard, index): &(ShardId, u64)| {
            File::open(path.join(Name::Snapshot(shard, index).path())).ok()
        };
        let snapshots = contents.snapshots.keys().filter_map(open).collect();
        Ok(Self { contents, lock_error, _lock: lock, _snapshots: snapshots })
    }

    /// Returns the places in a data directory where starts after damage have preserved files.
    ///
    /// # Errors
    /// If the operating system returns an error.
    pub fn quarantines(path: &Path) -> io::Result<Vec<PathBuf>> {
        let parent = path.join(quarantine::QUARANTINE);
        let places: BTreeSet<PathBuf> = file_names(&parent)?.iter().map(|name| parent.join(name)).collect();
        Ok(places.into_iter().filter(|place| place.is_dir()).collect())
    }
}

/// Returns the numbers of all segments (journal files) in a directory, in ascending order.
fn segment_numbers(path: &Path) -> io::Result<Vec<u64>> {
    let number = |name: &str| name.strip_suffix(".seg").and_then(|name| name.parse().ok());
    let mut numbers: Vec<u64> =
        file_names(&path.join("journal"))?.iter().filter_map(|name| number(name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the shard and the number in the name of each file of a directory, for example 3 and 17
/// for the snapshot `3-17.snap`.
fn numbered_files(path: &Path, inner: &str, extension: &str) -> io::Result<Vec<(ShardId, u64)>> {
    let parse = |name: &String| {
        let (shard, number) = name.strip_suffix(extension)?.split_once('-')?;
        Some((ShardId(shard.parse().ok()?), number.parse().ok()?))
    };
    Ok(file_names(&path.join(inner))?.iter().filter_map(parse).collect())
}

fn file_names(path: &Path) -> io::Result<Vec<String>> {
    let Some(entries) = if_exists(fs::read_dir(path))? else { return Ok(Vec::new()) };
    let mut names = Vec::new();
    for entry in entries {
        names.extend(entry?.file_name().to_str().map(str::to_owned));
    }
    Ok(names)
}

fn read_file(path: &Path) -> io::Result<Option<Bytes>> {
    Ok(if_exists(fs::read(path))?.map(Bytes::from))
}

/// Checks that a path is a data directory or may become one. A new data directory may contain only
/// the files of an interrupted initialization, hidden files, and `lost+found`.
///
/// # Errors
/// Returns an error whose text says what to do.
pub fn check_place(path: &Path) -> Result<(), OpenError> {
    let failed = |error| OpenError::Io(path.to_owned(), error);
    let mut others = Vec::new();
    for entry in if_exists(fs::read_dir(path)).map_err(failed)?.into_iter().flatten() {
        let entry = entry.map_err(failed)?;
        match entry.file_name().to_string_lossy() {
            name if (name == "meta" || name == "hardstate") && entry.path().is_file() => {
                // This refusal comes before the lock file is written, so that nothing changes.
                return match founding_meta(path) {
                    Err(refusal @ Refusal::FirstRelease) => Err(OpenError::Refused(path.to_owned(), refusal)),
                    _ => Ok(()),
                };
            }
            name if ["LOCK", "journal", "snapshots", "messages", "lost+found"].contains(&&*name)
                || name.starts_with('.') => {}
            name => others.push(name.into_owned()),
        }
    }
    let Some(first) = others.into_iter().min() else { return Ok(()) };
    let text = format!(
        "holds {first}, but is not a data directory of a node; choose an empty directory (--data-dir)"
    );
    Err(OpenError::Foreign(path.to_owned(), text))
}

impl Founding {
    fn meta(&self) -> io::Result<Meta> {
        let mut random = [0; 16];
        File::open("/dev/urandom")?.read_exact(&mut random)?;
        Ok(Meta {
            cluster: self.cluster,
            node: self.node,
            identity: Identity(u128::from_le_bytes(random)),
            boot: Boot(0),
            shards: self.shards,
            founders: self.founders.clone(),
        })
    }
}

/// Syncs a data directory and the directories above it. If a power failure removed the name of a
/// new directory, all files in it would be lost. So this function is called before the directory is
/// initialized.
pub(super) fn sync_directory_names(path: &Path) -> io::Result<()> {
    for dir in directories_to_sync(path)? {
        match File::open(dir).and_then(|dir| dir.sync_all()) {
            // This process cannot have created anything in a directory that it may not read. So
            // this directory needs no sync.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            done => done?,
        }
    }
    Ok(())
}

/// Returns a directory and all directories above it on the same file system. This process, or an
/// earlier process that was killed, may have created any of them without a sync. The search ends at
/// the mount point, which existed before.
pub(super) fn directories_to_sync(path: &Path) -> io::Result<Vec<PathBuf>> {
    let path = path.canonicalize()?;
    let device = fs::metadata(&path)?.dev();
    let is_same_device = |dir: &&Path| fs::metadata(dir).is_ok_and(|meta| meta.dev() == device);
    Ok(path.ancestors().take_while(is_same_device).map(Path::to_owned).collect())
}

pub(super) fn lock(path: &Path) -> Result<File, OpenError> {
    let failed = |error| OpenError::Io(path.to_owned(), error);
    let options = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).clone();
    let mut file = options.open(path.join("LOCK")).map_err(failed)?;
    lock_exclusively(&file).map_err(|error| OpenError::Lock(path.to_owned(), error))?;
    file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id())).map_err(failed)?;
    Ok(file)
}
