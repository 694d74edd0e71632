//! `quorate-server restore`: creates the data directory of a node of a new cluster from a backup.
//!
//! The command checks the whole file, converts the snapshot of every shard into the first snapshot
//! of the new cluster (`quorate_engine::backup_restore`), and writes the directory. It must run
//! once for each node of the new cluster, with the same file and the same `--initial-cluster`. Each
//! run creates the same snapshots and the same id of the new cluster.
//!
//! A backup of the first release is first converted into a backup with one shard, in memory.
//!
//! Invariants:
//! - Nothing is written before the whole file has been checked.
//! - Only one shard at a time is in memory.
//! - When the command reports success, everything is on stable storage.

use std::cmp::Ordering;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use bytes::{Bytes, BytesMut};
use quorate_engine::backup_restore::{first_release, holds, restore_shard, row};
use quorate_engine::journal::{File as Name, Meta};
use quorate_engine::snapshot::{Header, Loader, Writer, compare_version};
use quorate_engine::state::State;
use quorate_protocol::backup::{Head, NEWER_RELEASE, Part, Piece, Reader, format_utc};
use quorate_protocol::id::{Boot, ClusterId, Identity};
use quorate_protocol::wire::Malformed;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::flags::RestoreFlags;
use crate::config::founders_spec;
use crate::storage::{OpenError, RestoreTarget, map};

const READ_BUFFER_BYTES: usize = 1 << 20;

/// A backup file that was checked completely.
struct Backup {
    head: Head,
    /// For each shard: the description of its snapshot, and the snapshot with its queue messages.
    parts: Vec<(Part, Bytes)>,
    /// The hash of the whole file. The id of the new cluster depends on it.
    hash: u64,
    /// Lines for the summary that describe a conversion.
    notes: Vec<String>,
}

/// Creates the data directory from the backup and prints a summary.
///
/// # Errors
/// Returns one line that says what to do. After an error, all files that the command has created
/// are removed.
pub fn run(flags: &RestoreFlags) -> Result<(), String> {
    let mut out = Vec::new();
    restore(flags, &mut out)?;
    // The error is ignored: it only means that the program that reads the output has closed the
    // pipe.
    let _ = io::stdout().lock().write_all(&out);
    Ok(())
}

fn restore(flags: &RestoreFlags, out: &mut Vec<u8>) -> Result<(), String> {
    let (node, founders) = flags.founders()?;
    let mut backup = Backup::open(&flags.file)?;
    if backup.head.is_of_first_release() {
        backup = backup.converted(&flags.file)?;
    }
    let spec = founders_spec(&founders);
    let name = format!("{:016x} {spec} {}", backup.hash, flags.initial_cluster_token);
    let meta = Meta {
        cluster: ClusterId(xxh3_64(name.as_bytes())),
        node,
        identity: random().map_err(|error| format!("cannot read /dev/urandom: {error}"))?,
        boot: Boot::before(0),
        shards: backup.head.shards,
        founders,
    };
    let mut directory = RestoreTarget::begin(&flags.data_dir).map_err(|error| error.to_string())?;
    let failed = |error| write_error(&flags.data_dir, error);
    let Head { cluster, saved, .. } = backup.head;
    let write = |out: &mut Vec<u8>, line: String| out.extend(format!("{line}\n").bytes());
    write(
        out,
        format!(
            "{} is a backup of cluster {:016x}, saved at {}",
            flags.file.display(),
            cluster.0,
            format_utc(saved)
        ),
    );
    let (mut records, mut bytes) = (Vec::new(), 0);
    backup.notes.into_iter().for_each(|note| write(out, note));
    for (part, snapshot) in backup.parts {
        if !holds(part.shard, &meta) {
            continue;
        }
        let (header, mut state, messages) = load(&part, &snapshot, &meta, &flags.file)?;
        let mut writer = Writer::new(header.clone(), &mut state);
        let next = || writer.slice(&mut state).map(|(_, slice)| slice);
        let snapshot = Name::Snapshot(part.shard, header.index);
        let mut length = directory.write(snapshot, next).map_err(failed)?;
        if !messages.is_empty() {
            let mut messages = messages.chunks(READ_BUFFER_BYTES).map(Bytes::copy_from_slice);
            length += directory.write(Name::Messages(part.shard, 1), || messages.next()).map_err(failed)?;
        }
        let (shard, index, term, first) = (part.shard.0, part.index, part.term, header.index);
        write(
            out,
            format!(
                "shard {shard}: saved at index {index} (term {term}), continues after index {first}, {length} bytes"
            ),
        );
        records.push((part.shard, row(&header)));
        bytes += length;
    }
    let shards = records.len();
    directory.finish(&meta, records).map_err(failed)?;
    let (dir, id, cluster) = (flags.data_dir.display(), node.0, meta.cluster.0);
    write(
        out,
        format!(
            "{dir} is node {id} of the new cluster {cluster:016x}: {shards} shards, {bytes} bytes; restore the other \
             nodes in the same way, then start all nodes with --initial-cluster {}",
            spec.trim_end_matches(',')
        ),
    );
    Ok(())
}

fn write_error(path: &Path, error: io::Error) -> String {
    if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
        return format!("data directory {}: {error}; free some disk space and restore again", path.display());
    }
    OpenError::Io(path.to_owned(), error).to_string()
}

impl Backup {
    fn open(path: &Path) -> Result<Self, String> {
        let failed =
            |why: &dyn std::fmt::Display| format!("{}: {why}; give a complete backup file", path.display());
        let refused = |error: Malformed| match error {
            NEWER_RELEASE => {
                format!("{}: {}; restore it with that release or a later one", path.display(), error.0)
            }
            _ => failed(&error.0),
        };
        let mut file =
            File::open(path).map_err(|error| format!("{}: {error}; check the path", path.display()))?;
        let (mut reader, mut input, mut hash) = (Reader::new(), BytesMut::new(), Xxh3::new());
        let (mut head, mut parts, mut at) = (None, Vec::new(), 0);
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        loop {
            let length = file.read(&mut buffer).map_err(|error| failed(&error))?;
            if length == 0 {
                break;
            }
            at += length as u64;
            hash.update(&buffer[..length]);
            input.extend_from_slice(&buffer[..length]);
            while let Some(piece) = reader.next(&mut input).map_err(refused)? {
                match piece {
                    Piece::Head(first) => head = Some(first),
                    Piece::Part(part) => parts.push((part, at - input.len() as u64)),
                    Piece::Bytes(_) | Piece::End => {}
                }
            }
        }
        let head = head.filter(|_| reader.is_done()).ok_or_else(|| failed(&"the backup ends early"))?;
        let file = map(&file).map_err(|error| format!("{}: {error}; give a regular file", path.display()))?;
        if file.len() as u64 != at {
            return Err(format!(
                "{}: cannot read it twice; give a regular file that does not change",
                path.display()
            ));
        }
        let offset = |at: u64| usize::try_from(at).expect("the mapped file fits the address space");
        let with_snapshot = |(part, at): (Part, u64)| (part, file.slice(offset(at)..offset(at + part.bytes)));
        let parts: Vec<(Part, Bytes)> = parts.into_iter().map(with_snapshot).collect();
        let is_newer = |(part, snapshot): &(Part, Bytes)| {
            compare_version(snapshot, part.shard, part.index) == Some(Ordering::Greater)
        };
        if parts.iter().any(is_newer) {
            return Err(refused(NEWER_RELEASE));
        }
        Ok(Self { head, parts, hash: hash.digest(), notes: Vec::new() })
    }

    /// Converts a backup of the first release into a backup with one shard.
    fn converted(self, path: &Path) -> Result<Self, String> {
        let converted = first_release::convert(&self.parts).map_err(|why| {
            format!(
                "{}: cannot read it as a backup of release 04eefe0: {}; save a new backup with that release",
                path.display(),
                why.0
            )
        })?;
        let mut notes = vec![format!(
            "release 04eefe0 has written it: its {} partitions become one shard, and its messages get new IDs",
            self.head.shards
        )];
        notes.extend(converted.warnings.iter().map(|warning| format!("warning: {warning}")));
        let head = Head::new(self.head.cluster, 1, self.head.saved);
        Ok(Self { head, parts: vec![(converted.part, converted.snapshot)], hash: self.hash, notes })
    }
}

/// Loads the snapshot of a shard from the backup and converts it into the first state of this shard
/// in the new cluster. The third returned value contains the queue messages of the shard, in the
/// format of a message file.
fn load(part: &Part, bytes: &Bytes, meta: &Meta, path: &Path) -> Result<(Header, State, Bytes), String> {
    let failed = |why: &dyn std::fmt::Display| read_error(path, part, why);
    let mut loader = Loader::new(part.shard, part.index, meta);
    loader.copy_input();
    loader.take(bytes.clone());
    if !loader.work(&mut usize::MAX.clone()).map_err(|error| failed(&error.0))? {
        return Err(failed(&"the snapshot ends early"));
    }
    let messages = bytes.slice(bytes.len() - loader.waiting()..);
    loader.load_messages(&[(1, messages.clone())].into()).map_err(|error| failed(&error.0))?;
    let (header, state) = loader.into_state();
    if (header.term, header.time) != (part.term, part.time) {
        return Err(failed(&"the snapshot does not match its description in the backup"));
    }
    let (header, state) = restore_shard(&header, state, meta).map_err(|why| failed(&why))?;
    Ok((header, state, messages))
}

fn read_error(path: &Path, part: &Part, why: &dyn std::fmt::Display) -> String {
    format!("{}: cannot read the snapshot of shard {}: {why}", path.display(), part.shard.0)
}

fn random() -> io::Result<Identity> {
    let mut random = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut random)?;
    Ok(Identity(u128::from_le_bytes(random)))
}
