//! Writes a backup file, and checks it.
//!
//! Invariant: a backup gets its name only when it is complete, on stable storage, and was read back
//! without a fault. It never replaces another file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use quorate_protocol::backup::{Reader, Tail, Writer};
use quorate_protocol::wire::Wire as _;

use crate::error::{CliError, REFUSED};

/// The end of the name of an incomplete backup.
pub(super) const PARTIAL: &str = ".partial";
const READ_BYTES: usize = 256 << 10;

/// Returns the name that a backup has until it is complete.
pub(super) fn partial(path: &Path) -> PathBuf {
    let mut partial = path.as_os_str().to_owned();
    partial.push(PARTIAL);
    partial.into()
}

pub(super) fn exists(path: &Path) -> CliError {
    let path = path.display();
    CliError::usage(format!(
        "{path} already exists, and a backup never replaces a file; give a new name, or a directory"
    ))
}

pub(super) fn failed(path: &Path, error: &io::Error) -> CliError {
    let cure =
        if error.kind() == ErrorKind::StorageFull { "free some space there" } else { "check the path" };
    CliError::new(REFUSED, format!("{}: {error}; {cure}; nothing was saved", path.display()))
}

/// An incomplete backup, in a file with a temporary name. Dropping this value removes the temporary
/// file.
pub(super) struct BackupFile {
    path: PathBuf,
    partial: PathBuf,
    file: File,
}

impl BackupFile {
    pub(super) fn create(path: &Path) -> Result<Self, CliError> {
        let partial = partial(path);
        let options = OpenOptions::new().write(true).create_new(true).mode(0o600).clone();
        let file = options.open(&partial).map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => {
                let text =
                    "already exists: another save to this name is running or was interrupted; remove the file if none is running";
                CliError::usage(format!("{} {text}", partial.display()))
            }
            _ => failed(&partial, &error),
        })?;
        // This shows that the save is running. Some file systems have no locks.
        let _ = file.try_lock();
        Ok(Self { path: path.to_owned(), partial, file })
    }

    pub(super) fn write(&mut self, bytes: &[u8], writer: &mut Writer) -> Result<(), CliError> {
        self.file.write_all(bytes).map_err(|error| failed(&self.partial, &error))?;
        writer.update(bytes);
        Ok(())
    }

    /// Removes the bytes of the snapshot that was copied last, because the copy has failed and
    /// begins again. `writer` has counted the bytes before this snapshot.
    pub(super) fn truncate_to(&mut self, writer: &Writer) -> Result<(), CliError> {
        let length = writer.length();
        let done = self.file.set_len(length).and_then(|()| self.file.seek(SeekFrom::Start(length)));
        done.map(drop).map_err(|error| failed(&self.partial, &error))
    }

    /// Completes the file, reads it back, and gives it its name.
    pub(super) fn finish(mut self, writer: Writer) -> Result<(), CliError> {
        let name = |this: &mut Self| {
            this.file.write_all(&writer.tail())?;
            this.file.sync_all()?;
            check(&this.partial)?;
            match fs::hard_link(&this.partial, &this.path) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::AlreadyExists || this.path.exists() => {
                    return Err(error);
                }
                // Some file systems have no hard links. There the file is renamed.
                Err(_) => fs::rename(&this.partial, &this.path)?,
            }
            let parent = this.path.parent().filter(|parent| !parent.as_os_str().is_empty());
            File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
        };
        name(&mut self).map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => exists(&self.path),
            _ => failed(&self.path, &error),
        })
    }
}

impl Drop for BackupFile {
    fn drop(&mut self) {
        // If `finish` was successful, the backup already has its final name, and only the temporary
        // name is removed here.
        let _ = fs::remove_file(&self.partial);
    }
}

/// Returns true if the file ends in a tail that has its length. Unlike `check`, this is quick
/// enough for all backups of a directory.
pub(super) fn is_complete(path: &Path) -> io::Result<bool> {
    let (file, mut tail) = (File::open(path)?, Writer::default().tail().to_vec());
    let length = file.metadata()?.len().saturating_sub(tail.len() as u64);
    if length == 0 {
        return Ok(false);
    }
    file.read_exact_at(&mut tail, length)?;
    Ok(Tail::take(&mut tail.into()).is_ok_and(|tail| tail.length == length))
}

/// Reads a backup file, and checks its checksums.
fn check(path: &Path) -> io::Result<()> {
    let (mut file, mut reader, mut input) = (File::open(path)?, Reader::new(), BytesMut::new());
    while !reader.is_done() {
        if reader.next(&mut input).map_err(|why| io::Error::other(why.0))?.is_none() {
            let start = input.len();
            input.resize(start + READ_BYTES, 0);
            let count = file.read(&mut input[start..])?;
            input.truncate(start + count);
            if count == 0 {
                return Err(io::Error::other("the backup is incomplete"));
            }
        }
    }
    Ok(())
}
