//! Writes a backup file, and checks it.
//!
//! Invariant: a backup gets its name only when it is complete, on stable storage, and was read back
//! without a fault. It never replaces another file. Standard output gets no byte before that check.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::{env, process};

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
    lacks(path, error, "check the path")
}

/// `cure` is for errors other than a lack of space.
fn lacks(path: &Path, error: &io::Error, cure: &str) -> CliError {
    let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    let cure = if is_full { "free some space there" } else { cure };
    CliError::new(REFUSED, format!("{}: {error}; {cure}; nothing was saved", path.display()))
}

/// A mounted bucket may lack operations that a backup needs.
fn unsupported(path: &Path, error: &io::Error, operation: &str) -> CliError {
    let cure = format!("this file system cannot {operation}; use another one, or pipe --stdout to an upload");
    lacks(path, error, &cure)
}

/// The temporary name of a backup. Dropping this value removes it.
struct PartialName(PathBuf);

impl Drop for PartialName {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// An incomplete backup, in a file with a temporary name.
pub(super) struct BackupFile {
    /// The file is closed before its name is removed: some mounts cannot remove an open file.
    file: File,
    partial: PartialName,
    /// `None` for a backup that goes to standard output.
    path: Option<PathBuf>,
}

impl BackupFile {
    pub(super) fn create(path: &Path) -> Result<Self, CliError> {
        let partial = partial(path);
        let file = create_new(&partial).map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => {
                let text =
                    "already exists: another save to this name is running or was interrupted; remove the file if none is running";
                CliError::usage(format!("{} {text}", partial.display()))
            }
            _ => failed(&partial, &error),
        })?;
        // This shows that the save is running. Some file systems have no locks.
        let _ = file.try_lock();
        Ok(Self { file, partial: PartialName(partial), path: Some(path.to_owned()) })
    }

    /// A backup for standard output needs a file too, because the copy of a shard may begin again.
    pub(super) fn create_for_stdout(saved_ms: u64) -> Result<Self, CliError> {
        let name = env::temp_dir().join(format!("quorate-{saved_ms}-{}{PARTIAL}", process::id()));
        let file =
            create_new(&name).map_err(|error| lacks(&name, &error, "set TMPDIR to another directory"))?;
        // Without a name, the file also goes if the process is killed.
        let _ = fs::remove_file(&name);
        Ok(Self { file, partial: PartialName(name), path: None })
    }

    pub(super) fn write(&mut self, bytes: &[u8], writer: &mut Writer) -> Result<(), CliError> {
        self.file.write_all(bytes).map_err(|error| failed(&self.partial.0, &error))?;
        writer.update(bytes);
        Ok(())
    }

    /// Removes the bytes of the snapshot that was copied last, because the copy has failed and
    /// begins again. `writer` has counted the bytes before this snapshot.
    pub(super) fn truncate_to(&mut self, writer: &Writer) -> Result<(), CliError> {
        let length = writer.length();
        let done = self.file.set_len(length).and_then(|()| self.file.seek(SeekFrom::Start(length)));
        done.map(drop).map_err(|error| unsupported(&self.partial.0, &error, "shorten a file"))
    }

    /// Completes the file, and reads it back. Then gives it its name, or copies it to standard
    /// output.
    pub(super) fn finish(self, writer: Writer) -> Result<(), CliError> {
        let (mut file, partial) = (&self.file, &self.partial.0);
        file.write_all(&writer.tail()).map_err(|error| failed(partial, &error))?;
        if self.path.is_some() {
            file.sync_all().map_err(|error| failed(partial, &error))?;
        }
        // On SMB, the lock keeps every other descriptor from reading.
        check(file).map_err(|error| unsupported(partial, &error, "read a new file back"))?;
        match &self.path {
            Some(path) => give_name(partial, path),
            None => copy_to_stdout(file).map_err(|error| {
                CliError::new(
                    REFUSED,
                    format!("standard output: {error}; its copy of the backup is incomplete"),
                )
            }),
        }
    }
}

fn create_new(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
}

fn give_name(partial: &Path, path: &Path) -> Result<(), CliError> {
    match fs::hard_link(partial, path) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::AlreadyExists || path.exists() => return Err(exists(path)),
        // Some file systems have no hard links.
        Err(_) => fs::rename(partial, path).map_err(|error| unsupported(path, &error, "rename a file"))?,
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match File::open(parent).and_then(|directory| directory.sync_all()) {
        // Some network file systems have no sync for directories, because their server keeps them.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced.map_err(|error| failed(path, &error)),
    }
}

fn copy_to_stdout(mut file: &File) -> io::Result<()> {
    // `Stdout` itself would search for lines, and would ignore a closed descriptor.
    let mut stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    file.rewind()?;
    io::copy(&mut file, &mut stdout)?;
    if stdout.metadata()?.is_file() { stdout.sync_all() } else { Ok(()) }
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
fn check(mut file: &File) -> io::Result<()> {
    let (mut reader, mut input) = (Reader::new(), BytesMut::new());
    file.rewind()?;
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
