//! Performs the file operations that the journal plans, in order.
//!
//! Invariants:
//! - The first sync of a file in this process also syncs the directory entry of the file, even if
//!   an earlier process created it.
//! - A segment file that is not needed any more is reused under a new number, unless its bytes are
//!   still in use. The old records in the reused file are invalid, because the checksum of a record
//!   covers the number of its segment.
//! - If the disk is full, the operations wait for free space. None of them is lost or reordered: an
//!   incomplete write is repeated at the same offset. A failed sync is never repeated.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_engine::journal::{BLOCK, File as Name, Io, SEGMENT_SIZE, double_buffered_file};
use rustix::fs::statvfs;

use super::direct_io::DirectSegment;
use super::mmap::Mappings;
use super::spare_segments::{self, spare_paths};
use crate::os::open_files::open_patiently;
use crate::os::platform;

/// Size of each write that fills a new segment (journal file) with zeroes.
const ZERO_WRITE_BYTES: usize = 1 << 20;
/// A commit of at least this size allocates its blocks in a new segment itself. The segment is then
/// not filled with zeroes first.
pub(super) const LARGE_COMMIT_BYTES: u64 = 256 << 10;
/// While a large file is written, it is synced each time that at least this number of bytes was
/// added. A commit of the journal waits for such a sync: with 4 MiB, 1 of 100 commits took more
/// than 20 ms.
pub(super) const SYNC_INTERVAL_BYTES: usize = 512 << 10;
/// The maximum number of files that stay open: `meta`, `hardstate`, `members`, and the segments in
/// use.
const OPEN_FILES_MAX: usize = 5;

/// Only one thread at a time may change the reserve file.
static RESERVE: Mutex<()> = Mutex::new(());

/// False only in a special build that syncs nothing. With this build, the test in
/// `tests/tools/power` must find lost writes. This proves that the test can detect them.
const SYNC_IS_ENABLED: bool = !cfg!(quorate_no_sync);

/// Called when an operation fails because the disk is full. Returns true to repeat the operation,
/// false to give up. The argument is true if the operation must first wait for free space. It is
/// false if the reserve file has just provided space.
pub(super) type OnDiskFull<'a> = &'a mut dyn FnMut(bool) -> bool;

/// Performs the file operations of the journal in a data directory. The files stay open between
/// calls.
#[derive(Debug)]
pub(super) struct Disk {
    pub(super) path: PathBuf,
    open: Vec<(Name, File)>,
    /// Files whose directory entries are certainly on stable storage. An existing file is not among
    /// them at first, because the process that created it may have been killed before the sync. So
    /// the first sync of a file also syncs its directory.
    pub(super) synced_names: Vec<Name>,
    /// The name of a new segment (journal file), and the offset up to which it was filled with
    /// zeroes. The segment is filled in parts, while commits are written to it.
    growing: Option<(Name, u64)>,
    pub(super) mappings: Arc<Mappings>,
    /// The segment (journal file) that receives the commits, open for direct writes.
    pub(super) direct: Option<DirectSegment>,
    /// For tests: a file whose syncs fail.
    #[cfg(test)]
    pub(super) failing_sync: Option<Name>,
    /// For tests: the number of operations that still succeed before a simulated crash.
    #[cfg(test)]
    pub(super) crash_after: usize,
}

impl Disk {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            open: Vec::new(),
            synced_names: Vec::new(),
            growing: None,
            mappings: Arc::default(),
            direct: None,
            #[cfg(test)]
            failing_sync: None,
            #[cfg(test)]
            crash_after: usize::MAX,
        }
    }

    /// Performs the operations in order. If the disk is full, `on_disk_full` decides whether to
    /// repeat an operation.
    pub(super) fn perform(&mut self, ios: &[Io], on_disk_full: OnDiskFull<'_>) -> io::Result<()> {
        for io in ios {
            while let Err(error) = self.perform_one(io) {
                let waits = !matches!(io, Io::Sync { .. }) && is_full(&error);
                if !waits || !on_disk_full(!use_reserve(&self.path)?) {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    fn perform_one(&mut self, io: &Io) -> io::Result<()> {
        #[cfg(test)]
        match self.crash_after.checked_sub(1) {
            Some(left) => self.crash_after = left,
            None => return Err(io::Error::other("simulated crash")),
        }
        match io {
            Io::Create { file, size } => self.create(*file, *size),
            Io::Write { file, offset, bytes } => {
                self.zero_ahead(*file, *offset, bytes.len() as u64)?;
                if self.write_direct(*file, bytes, *offset)? {
                    return Ok(());
                }
                self.note_buffered(*file);
                self.file(*file)?.write_all_at(bytes, *offset)
            }
            Io::Sync { file } => self.sync(*file),
            Io::Remove { file } => self.remove(*file),
        }
    }

    /// Writes to a segment (journal file) without the page cache. Returns false if this is not
    /// possible. Then the caller must write the bytes through the page cache.
    fn write_direct(&mut self, name: Name, bytes: &[u8], offset: u64) -> io::Result<bool> {
        if !SYNC_IS_ENABLED || !matches!(name, Name::Segment(_)) {
            return Ok(false);
        }
        if self.direct.as_ref().is_none_or(|direct| !direct.is_for(name)) {
            // A direct write needs an existing file. `file` creates it if it does not exist.
            self.file(name)?;
            self.direct = Some(DirectSegment::open(name, &self.path_of(name)));
        }
        self.direct.as_mut().map_or(Ok(false), |direct| direct.write(bytes, offset))
    }

    /// Notes that a file is written through the page cache, so that its next sync is not skipped.
    fn note_buffered(&mut self, name: Name) {
        if let Some(direct) = self.direct.as_mut().filter(|direct| direct.is_for(name)) {
            direct.is_synced = false;
        }
    }

    fn path_of(&self, name: Name) -> PathBuf {
        self.path.join(name.path())
    }

    fn file(&mut self, name: Name) -> io::Result<&File> {
        if let Some(at) = self.open.iter().position(|(open, _)| *open == name) {
            return Ok(&self.open[at].1);
        }
        let options =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).clone();
        let file = open_patiently(|| options.open(self.path_of(name)))?;
        if matches!(name, Name::Meta | Name::Manifest | Name::Members) && file.metadata()?.len() == 0 {
            // Allocates the whole file, so that a vote can be stored even if the disk is full
            // later.
            write_zeroes(&file, 0, 2 * double_buffered_file::COPY)?;
        }
        if self.open.len() == OPEN_FILES_MAX {
            let (closed, _) = self.open.remove(0);
            self.synced_names.retain(|synced| *synced != closed);
        }
        self.open.push((name, file));
        Ok(&self.open[self.open.len() - 1].1)
    }

    /// Closes a file and forgets what this process has recorded about it. This must happen before
    /// the file is removed, or its name is given to another file.
    pub(super) fn forget(&mut self, name: Name) {
        self.open.retain(|(open, _)| *open != name);
        self.synced_names.retain(|synced| *synced != name);
        self.direct.take_if(|direct| direct.is_for(name));
        self.growing = self.growing.filter(|(growing, _)| *growing != name);
    }

    /// Creates a segment (journal file). Uses the file that `prepare` has created, or a spare
    /// segment, if there is one.
    fn create(&mut self, name: Name, size: u64) -> io::Result<()> {
        self.forget(name);
        let path = self.path_of(name);
        let prepared = prepared_path(&self.path, name);
        if fs::metadata(&prepared).is_ok_and(|meta| meta.len() == size) {
            return fs::rename(prepared, path);
        }
        self.make(name, &path, size)?;
        // `prepare` may also have created a file for this segment. This file is not needed: it has
        // the wrong size, or it was created after the check above. If `prepare` creates it even
        // later, `prepare` removes it itself.
        remove_if_exists(&prepared)
    }

    fn make(&mut self, name: Name, path: &Path, size: u64) -> io::Result<()> {
        if size == SEGMENT_SIZE && spare_segments::take(&self.path, path)? {
            return Ok(());
        }
        let file = self.file(name)?;
        file.set_len(0)?;
        file.set_len(size)?;
        // The new journal file is not filled with zeroes here, but in parts while it is in use. So
        // a new node starts without a delay.
        self.growing = Some((name, 0));
        Ok(())
    }

    /// Fills the next part of a new segment with zeroes before a commit reaches this part.
    /// Otherwise the commit would have to allocate blocks and change the metadata of the file,
    /// which is slower. A large commit allocates its blocks itself, because writing as many zeroes
    /// first would take longer.
    fn zero_ahead(&mut self, name: Name, offset: u64, length: u64) -> io::Result<()> {
        let end = offset + length;
        let Some((growing, zeroed)) =
            self.growing.filter(|(growing, zeroed)| *growing == name && end > *zeroed)
        else {
            return Ok(());
        };
        let file = self.file(name)?;
        let size = file.metadata()?.len();
        let (to, next) = if length >= LARGE_COMMIT_BYTES {
            (offset, end.next_multiple_of(BLOCK))
        } else {
            let to = end.next_multiple_of(ZERO_WRITE_BYTES as u64);
            (to, to)
        };
        write_zeroes(file, zeroed, to.min(size))?;
        self.growing = Some((growing, next.min(size)));
        self.note_buffered(name);
        Ok(())
    }

    fn sync(&mut self, name: Name) -> io::Result<()> {
        if !SYNC_IS_ENABLED {
            return Ok(());
        }
        #[cfg(test)]
        if self.failing_sync == Some(name) {
            return Err(io::Error::from_raw_os_error(5));
        }
        let is_synced = |direct: &DirectSegment| direct.is_for(name) && direct.is_synced;
        if self.direct.as_ref().is_some_and(is_synced) && self.synced_names.contains(&name) {
            return Ok(());
        }
        self.file(name)?.sync_data()?;
        if let Some(direct) = self.direct.as_mut().filter(|direct| direct.is_for(name)) {
            direct.is_synced = true;
        }
        if !self.synced_names.contains(&name) {
            let path = self.path_of(name);
            open_patiently(|| File::open(path.parent().unwrap_or(&self.path)))?.sync_all()?;
            self.synced_names.push(name);
        }
        Ok(())
    }

    /// Removes a file at once, at a start or on a disk with little space. One segment stays for
    /// reuse.
    fn remove(&mut self, name: Name) -> io::Result<()> {
        self.forget(name);
        let path = self.path_of(name);
        if let Name::Segment(number) = name
            && !self.mappings.is_held(name)
            && spare_paths(&self.path).next().is_none()
            && spare_segments::add(&path, number)
        {
            return Ok(());
        }
        remove_if_exists(&path)
    }
}

/// Shortens the reserve file after an operation has failed because the disk is full. Then the
/// operation can be repeated. Returns false if the reserve is used up. The steps are small, so that
/// the journal and snapshots can share the reserve, and other programs get little of it.
pub(super) fn use_reserve(path: &Path) -> io::Result<bool> {
    let _guard = RESERVE.lock();
    let file = match open_patiently(|| OpenOptions::new().write(true).open(reserve_path(path))) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    let rest = file.metadata()?.len().saturating_sub(ZERO_WRITE_BYTES as u64);
    // A file system that copies on write may need space to shorten a file.
    if rest == 0 || file.set_len(rest).is_err() {
        fs::remove_file(reserve_path(path))?;
    }
    Ok(true)
}

/// Returns true if an error means that the disk or the quota is full.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Returns `None` instead of an error if a file does not exist.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        done => done.map(Some),
    }
}

pub(super) fn remove_if_exists(path: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(path)).map(drop)
}

/// Returns the free space of the file system that contains `path`, in bytes. It is `u64::MAX` if it
/// is unknown: ramfs and some FUSE file systems report no blocks at all.
pub(super) fn free_bytes(path: &Path) -> io::Result<u64> {
    let stat = statvfs(path)?;
    Ok(if stat.f_blocks == 0 { u64::MAX } else { stat.f_bavail.saturating_mul(stat.f_frsize) })
}

/// Returns the used and the free space together. As in `df`, that of root alone does not count.
pub(super) fn size_bytes(path: &Path) -> io::Result<u64> {
    let stat = statvfs(path)?;
    Ok(stat.f_blocks.saturating_sub(stat.f_bfree).saturating_add(stat.f_bavail).saturating_mul(stat.f_frsize))
}

pub(super) fn prepared_path(path: &Path, name: Name) -> PathBuf {
    path.join(format!("{}.next", name.path()))
}

pub(super) fn reserve_path(path: &Path) -> PathBuf {
    path.join("journal").join("reserve")
}

fn write_zeroes(file: &File, from: u64, to: u64) -> io::Result<()> {
    let zeroes =
        vec![0; usize::try_from(to.saturating_sub(from)).unwrap_or(usize::MAX).min(ZERO_WRITE_BYTES)];
    let mut offset = from;
    while offset < to {
        let length = usize::try_from(to - offset).unwrap_or(ZERO_WRITE_BYTES).min(ZERO_WRITE_BYTES);
        file.write_all_at(&zeroes[..length], offset)?;
        offset += length as u64;
    }
    Ok(())
}

/// How many zeroes are synced together. A commit waits for such a sync, so small commits get small
/// parts. A part holds at least 16 commits, so that the zeroes stay ahead of them.
fn zero_part_bytes(commit_bytes: usize) -> usize {
    16 * commit_bytes.clamp(4 << 10, SYNC_INTERVAL_BYTES / 16).next_power_of_two()
}

/// Creates the file of the next segment before it is needed. This is either a new file, filled with
/// zeroes and synced, or a spare segment. So commits to this segment change no metadata and are
/// faster. `commit_bytes` is the size of a recent commit.
pub(super) fn prepare(path: &Path, name: Name, size: u64, commit_bytes: usize) -> io::Result<()> {
    let prepared = prepared_path(path, name);
    // If a commit has needed the segment in the meantime, it has created the file itself. Then no
    // prepared file is needed.
    let segment_exists = || path.join(name.path()).exists();
    if segment_exists() {
        return Ok(());
    }
    if fs::metadata(&prepared).is_ok_and(|meta| meta.len() == size) {
        return Ok(());
    }
    if size == SEGMENT_SIZE && spare_segments::take(path, &prepared)? {
        return if segment_exists() { remove_if_exists(&prepared) } else { Ok(()) };
    }
    if !ensure_reserve(path)? || free_bytes(path)? < 2 * size {
        return Err(ErrorKind::StorageFull.into());
    }
    let unfinished = path.join(format!("{}.making", name.path()));
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
    let part_bytes = zero_part_bytes(commit_bytes);
    let parts = (0..size).step_by(part_bytes);
    let mut filled = parts.take_while(|_| !segment_exists()).map(|from| {
        write_zeroes(&file, from, size.min(from + part_bytes as u64))?;
        file.sync_data()
    });
    if let Err(error) = filled.try_for_each(|part| part).and_then(|()| file.sync_all()) {
        fs::remove_file(unfinished)?;
        return Err(error);
    }
    fs::rename(unfinished, &prepared)?;
    if segment_exists() { remove_if_exists(&prepared) } else { Ok(()) }
}

/// Creates the reserve, if it is not whole: a file that keeps the space of one segment for the
/// time when the disk is full. Returns false if there is not enough free space.
pub(super) fn ensure_reserve(path: &Path) -> io::Result<bool> {
    let _guard = RESERVE.lock();
    let reserve = reserve_path(path);
    if fs::metadata(&reserve).is_ok_and(|meta| meta.len() == SEGMENT_SIZE) {
        return Ok(true);
    }
    if free_bytes(path)? < 2 * SEGMENT_SIZE {
        return Ok(false);
    }
    let unfinished = reserve.with_extension("making");
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
    // If the file system or a sandbox refuses to allocate space, zeroes are written instead.
    let made = match platform::allocate(&file, SEGMENT_SIZE) {
        Err(error) if !is_full(&error) => write_zeroes(&file, 0, SEGMENT_SIZE),
        done => done,
    };
    if let Err(error) = made.and_then(|()| file.sync_all()) {
        fs::remove_file(unfinished)?;
        return Err(error);
    }
    fs::rename(unfinished, reserve)?;
    Ok(true)
}
