//! Writes a backup file from the states of shards, for `quorate-server salvage`.
//!
//! Invariant: the file gets its name only when it is complete and on stable storage, and never
//! replaces another file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_engine::snapshot::{self, Header};
use quorate_engine::state::State;
use quorate_engine::state::queues::blank_deleted;
use quorate_protocol::backup::{self, Head, Part};
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::snapshot_chunks::MESSAGES;
use quorate_protocol::wire::Wire;

use super::progress;

const BUFFER_BYTES: usize = 1 << 20;

/// An incomplete backup, in the file `NAME.partial`. Dropping the value removes this name.
pub(super) struct BackupWriter {
    path: PathBuf,
    partial: PathBuf,
    file: File,
}

impl BackupWriter {
    /// # Errors
    /// Returns one line that says what to do.
    pub(super) fn create(path: &Path) -> Result<Self, String> {
        if path.symlink_metadata().is_ok() {
            return Err(write_error(path, &ErrorKind::AlreadyExists.into()));
        }
        let mut partial = path.as_os_str().to_owned();
        partial.push(".partial");
        let partial = PathBuf::from(partial);
        let options = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).clone();
        let file = options.open(&partial).map_err(|error| write_error(&partial, &error))?;
        Ok(Self { path: path.to_owned(), partial, file })
    }

    pub(super) fn write_head(&mut self, head: &Head) -> io::Result<()> {
        self.file.write_all(&head.to_wire())
    }

    /// Appends the next shard: its snapshot, and then the messages that the snapshot names.
    pub(super) fn write_shard(&mut self, header: &Header, state: &mut State) -> io::Result<()> {
        let &Header { shard, index, term, time, .. } = header;
        let part = |bytes| Part { shard, index, term, time, bytes }.to_wire();
        let part_offset = self.file.stream_position()?;
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, &self.file);
        out.write_all(&part(0))?;
        let mut snapshot = snapshot::Writer::new(header.clone(), state);
        while let Some((_, slice)) = snapshot.slice(state) {
            out.write_all(&slice)?;
        }
        if let Some(why) = snapshot.defect() {
            return Err(io::Error::other(format!(
                "shard {} would not load ({why}), which is a bug",
                shard.0
            )));
        }
        let mut bytes = snapshot.len();
        for chunk in state.queues.store().chunks() {
            // The frame keeps the stored checksum. A new one would hide bytes that the disk returns
            // wrongly now.
            let length = u32::try_from(chunk.payload.len()).expect("a chunk is short");
            let mut copy =
                Bytes::from([&(length, chunk.checksum).to_wire()[..], &[MESSAGES], &chunk.payload].concat());
            if let Some(deleted) = chunk.deleted.filter(|_| state.level().has(LevelChange::BackupsBlanked)) {
                copy = blank_deleted(shard, copy, &deleted);
            }
            out.write_all(&copy)?;
            bytes += copy.len() as u64;
        }
        out.flush()?;
        self.file.write_all_at(&part(bytes), part_offset)
    }

    /// Appends the tail, and gives the file its name. Returns the length of the file.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        // The length of a shard precedes its bytes, but is known only after them. So the checksum
        // needs a pass of its own.
        let (mut checksum, mut buffer) = (backup::Writer::default(), vec![0; BUFFER_BYTES]);
        let progress = progress::of_bytes("completing the backup", self.file.stream_position()?);
        self.file.rewind()?;
        while let length @ 1.. = self.file.read(&mut buffer)? {
            checksum.update(&buffer[..length]);
            progress.inc(length as u64);
        }
        self.file.write_all(&checksum.tail())?;
        self.file.sync_all()?;
        match fs::hard_link(&self.partial, &self.path) {
            Ok(()) => {}
            Err(_) if self.path.symlink_metadata().is_ok() => return Err(ErrorKind::AlreadyExists.into()),
            // Some file systems have no hard links.
            Err(_) => fs::rename(&self.partial, &self.path)?,
        }
        match File::open(directory_of(&self.path))?.sync_all() {
            // Some network file systems have no sync for directories, because their server keeps
            // them.
            Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {}
            synced => synced?,
        }
        self.file.stream_position()
    }
}

impl Drop for BackupWriter {
    fn drop(&mut self) {
        // An error is ignored, because the name says that the file is incomplete.
        let _ = fs::remove_file(&self.partial);
    }
}

/// Returns the directory that contains a file.
pub(super) fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Returns the line for an error while the backup is written.
pub(super) fn write_error(path: &Path, error: &io::Error) -> String {
    let path = path.display();
    match error.kind() {
        ErrorKind::AlreadyExists => {
            format!(
                "{path} already exists, and a backup never replaces a file; give a new name as the last argument"
            )
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            format!("{path}: {error}; nothing was saved: write the backup to another disk")
        }
        _ => format!("{path}: {error}; nothing was saved: check the path and its permissions"),
    }
}
