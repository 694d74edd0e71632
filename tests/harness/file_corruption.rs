//! Corrupts the files of a stopped node, to test recovery.
//!
//! `CORRUPTIONS` lists the kinds of damage. Together they cover each kind of file and each part of
//! these files.
//!
//! The suite `disk_failures` checks that a cluster repairs each kind of damage. The soak test also
//! causes such damage, among other faults.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_engine::journal::{File, HardFile, double_buffered_file};
use quorate_protocol::wire::Wire;

/// Returns the files of a directory whose names end with `end`, sorted by name.
///
/// # Panics
/// If the directory cannot be read.
#[must_use]
pub fn files(dir: &Path, end: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir)
        .expect("the directory is readable")
        .map(|entry| entry.expect("a readable entry").path());
    let mut files: Vec<PathBuf> =
        entries.filter(|path| path.to_str().is_some_and(|path| path.ends_with(end))).collect();
    files.sort();
    files
}

/// Returns the segments (files) of a node's journal, oldest first.
///
/// # Panics
/// If the node has no journal.
#[must_use]
pub fn segments(data: &Path) -> Vec<PathBuf> {
    files(&data.join("journal"), ".seg")
}

/// Reads a file, changes its bytes with `change`, and writes them back.
///
/// # Panics
/// If the file does not exist.
pub fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).expect("the file is readable");
    change(&mut bytes);
    fs::write(path, bytes).expect("the file is writable");
}

/// Returns the offset of a commit in a journal segment, so that the caller can damage this commit.
/// A commit is a batch of entries that were synced together. The function skips the first commit of
/// the segment, and then chooses the first one that begins with an entry with data.
///
/// A later record of the journal says that the commit was synced. So the node cannot take the
/// damage for an interrupted write, and must report it. `own` is the number of the segment.
fn find_commit(bytes: &[u8], own: u32) -> Option<usize> {
    let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    // Files of removed segments are reused. Old commits in such a file have another segment number
    // and must be ignored.
    let number = |at: usize| word(at + 48);
    let is_batch = |at: &usize| word(*at) == 32 && bytes[at + 8] == 2 && number(*at) == own;
    let has_entry = |at: &usize| word(at + 64) >= 8 && bytes[at + 72] == 3;
    let mut commits = (0..bytes.len().saturating_sub(128)).step_by(512).filter(is_batch).skip(1);
    commits.find(has_entry)
}

fn commit_offset(bytes: &[u8], own: u32) -> usize {
    find_commit(bytes, own).expect("the segment has several commits")
}

/// Returns the lower 32 bits of a segment's number, which is the name of its file. `find_commit`
/// compares them with the number in each commit.
fn number_of(segment: &Path) -> u32 {
    let name = segment.file_stem().and_then(|name| name.to_str()).expect("a number");
    let number: u64 = name.parse().expect("a number");
    u32::try_from(number & u64::from(u32::MAX)).expect("the lower half has 32 bits")
}

/// One way to damage a data directory.
#[derive(Debug)]
pub struct Corruption {
    /// A description of the damage.
    pub name: &'static str,
    /// This damage is possible only if the journal has at least this many segments (files).
    pub segments: usize,
    /// True if this damage is possible only in a directory with a snapshot.
    pub snapshot: bool,
    /// Damages a data directory. Returns the damaged file, which the node must name in its log
    /// output. Returns `None` if the damage loses no data.
    pub corrupt: fn(&Path) -> Option<PathBuf>,
}

impl Corruption {
    /// Returns true if the directory has the files that this damage needs. A new directory may have
    /// no snapshot and only one segment.
    ///
    /// # Panics
    /// If the directory cannot be read.
    #[must_use]
    pub fn fits(&self, data: &Path) -> bool {
        let segments = segments(data);
        let has_commits =
            |path: &PathBuf| fs::read(path).is_ok_and(|bytes| find_commit(&bytes, number_of(path)).is_some());
        let ends = [segments.first(), segments.last()];
        segments.len() >= self.segments
            && ends.into_iter().all(|path| path.is_some_and(has_commits))
            && (!self.snapshot || used_snapshot(data).is_some())
    }
}

fn corrupt_first_segment(data: &Path, change: impl FnOnce(&mut Vec<u8>, u32)) -> Option<PathBuf> {
    let path = segments(data).first().expect("the journal has segments").clone();
    let number = number_of(&path);
    edit(&path, |bytes| change(bytes, number));
    Some(path)
}

/// Changes the bytes of the last segment, which is the open one: the node appends to it. `change`
/// also gets the segment's number.
///
/// # Panics
/// If the node has no journal.
pub fn corrupt_last_segment(data: &Path, change: impl FnOnce(&mut Vec<u8>, u32)) -> Option<PathBuf> {
    let path = segments(data).last().expect("the journal has segments").clone();
    let number = number_of(&path);
    edit(&path, |bytes| change(bytes, number));
    Some(path)
}

/// Returns the first snapshot that the manifest names. A start ignores all other files, including a
/// newer one that was completed just before the node was killed.
fn used_snapshot(data: &Path) -> Option<PathBuf> {
    let file = fs::read(data.join(File::Manifest.path())).ok()?;
    let newest = double_buffered_file::copies(&file.into()).into_iter().next()?;
    let manifest = HardFile::from_wire(newest.contents).ok()?;
    let (shard, record) = manifest.records.iter().find(|(_, it)| it.is_held() && it.snapshot.0 > 0)?;
    Some(data.join(File::Snapshot(*shard, record.snapshot.0).path()))
}

/// All kinds of damage that the tests cause in the data directory of a stopped node.
pub const CORRUPTIONS: &[Corruption] = &[
    Corruption {
        name: "a flipped byte in a snapshot",
        segments: 1,
        snapshot: true,
        corrupt: |data| {
            let path = used_snapshot(data).expect("the node has a snapshot");
            edit(&path, |bytes| {
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
            });
            Some(path)
        },
    },
    Corruption {
        name: "a missing snapshot",
        segments: 1,
        snapshot: true,
        corrupt: |data| {
            let path = used_snapshot(data).expect("the node has a snapshot");
            fs::remove_file(&path).expect("the file can be removed");
            Some(path)
        },
    },
    Corruption {
        name: "a truncated snapshot",
        segments: 1,
        snapshot: true,
        corrupt: |data| {
            let path = used_snapshot(data).expect("the node has a snapshot");
            edit(&path, |bytes| bytes.truncate(bytes.len() / 2));
            Some(path)
        },
    },
    Corruption {
        name: "a flipped byte in the header of a sealed segment",
        segments: 2,
        snapshot: false,
        corrupt: |data| corrupt_first_segment(data, |bytes, _| bytes[40] ^= 1),
    },
    Corruption {
        name: "a flipped byte in the header of the open segment",
        segments: 1,
        snapshot: false,
        corrupt: |data| corrupt_last_segment(data, |bytes, _| bytes[40] ^= 1),
    },
    Corruption {
        name: "a flipped byte in a record of the open segment",
        segments: 1,
        snapshot: false,
        corrupt: |data| {
            corrupt_last_segment(data, |bytes, number| {
                let at = commit_offset(bytes, number) + 64;
                bytes[at + 36] ^= 1;
            })
        },
    },
    Corruption {
        name: "a flipped byte in a record of a sealed segment",
        segments: 2,
        snapshot: false,
        corrupt: |data| {
            corrupt_first_segment(data, |bytes, number| {
                let at = commit_offset(bytes, number) + 64;
                bytes[at + 36] ^= 1;
            })
        },
    },
    Corruption {
        name: "a flipped byte in a commit marker",
        segments: 1,
        snapshot: false,
        corrupt: |data| {
            corrupt_last_segment(data, |bytes, number| {
                let at = commit_offset(bytes, number);
                bytes[at + 50] ^= 1;
            })
        },
    },
    Corruption {
        name: "zeros at the start of the open segment",
        segments: 1,
        snapshot: false,
        corrupt: |data| corrupt_last_segment(data, |bytes, _| bytes[..1024].fill(0)),
    },
    Corruption {
        name: "zeros at the start of a sealed segment",
        segments: 2,
        snapshot: false,
        corrupt: |data| corrupt_first_segment(data, |bytes, _| bytes[..1024].fill(0)),
    },
    Corruption {
        name: "a missing sealed segment",
        segments: 2,
        snapshot: false,
        corrupt: |data| {
            let path = segments(data).first().expect("the journal has segments").clone();
            fs::remove_file(&path).expect("the file can be removed");
            Some(path)
        },
    },
    Corruption {
        name: "a missing open segment",
        segments: 1,
        snapshot: false,
        corrupt: |data| {
            let path = segments(data).last().expect("the journal has segments").clone();
            fs::remove_file(&path).expect("the file can be removed");
            Some(path)
        },
    },
    Corruption {
        name: "one damaged copy of the manifest",
        segments: 1,
        snapshot: false,
        corrupt: |data| {
            edit(&data.join("hardstate"), |bytes| bytes[30] ^= 1);
            None
        },
    },
    Corruption {
        name: "two damaged copies of the manifest",
        segments: 1,
        snapshot: false,
        corrupt: |data| {
            edit(&data.join("hardstate"), |bytes| {
                bytes[30] ^= 1;
                bytes[65_536 + 30] ^= 1;
            });
            Some(data.join("hardstate"))
        },
    },
    Corruption {
        name: "one damaged copy of the meta file",
        segments: 1,
        snapshot: false,
        corrupt: |data| {
            edit(&data.join("meta"), |bytes| bytes[30] ^= 1);
            None
        },
    },
    Corruption {
        name: "a missing meta file",
        segments: 1,
        snapshot: false,
        corrupt: |data| {
            fs::remove_file(data.join("meta")).expect("the file can be removed");
            None
        },
    },
];
