//! Simulated message files (files with queue messages) that are mapped into memory, and in which
//! bits can flip while an engine uses them.
//!
//! Each file is an anonymous file of the operating system, mapped into memory by the server's own
//! code. An engine refers to the messages in such a file for a long time. If a bit flips in the
//! file, the engine reads the changed byte, as on a damaged disk.
//!
//! Invariant: runs with equal seeds map equal bytes at equal times, so the real files do not change
//! the result of a run.

use std::collections::BTreeMap;
use std::fs::File as AnonymousFile;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use quorate_engine::journal::{File, Recovered};
use quorate_harness::rng::Rng;
use rustix::fs::{MemfdFlags, memfd_create};

use super::disk::Disk;

/// The files with queue messages that a node has mapped into memory.
#[derive(Debug, Default)]
pub struct MappedFiles(BTreeMap<File, AnonymousFile>);

impl MappedFiles {
    /// Removes all mapped files, because the process of the node has ended.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Closes the files that the disk no longer has. With little memory for messages, a run writes
    /// more files than a process may keep open. Their mappings stay valid.
    pub fn close_removed(&mut self, disk: &Disk) {
        self.0.retain(|file, _| disk.bytes(*file).is_some());
    }

    /// Maps a copy of these bytes into memory.
    pub fn map(&mut self, name: File, bytes: &[u8]) -> Bytes {
        let file = memfd_create("messages", MemfdFlags::CLOEXEC).expect("the system has memory for a file");
        let file = AnonymousFile::from(file);
        file.write_all_at(bytes, 0).expect("the system has memory for a file");
        let mapped = quorate_server::storage::map(&file).expect("the system has memory for a file");
        self.0.insert(name, file);
        mapped
    }

    /// Maps the message files of a starting node into memory. The node has already read them from
    /// its disk.
    pub fn map_recovered(&mut self, recovered: &mut Recovered) {
        for (&shard, files) in &mut recovered.messages {
            for (&number, bytes) in files {
                *bytes = self.map(File::Messages(shard, number), bytes);
            }
        }
    }

    /// Flips bits in a random mapped file, and on the disk. Returns the file and the offsets.
    pub fn corrupt(&self, disk: &mut Disk, rng: &mut Rng) -> Option<(File, Vec<usize>)> {
        let files: Vec<File> = self.0.keys().copied().collect();
        let files: Vec<File> = files.into_iter().filter(|file| disk.bytes(*file).is_some()).collect();
        if files.is_empty() {
            return None;
        }
        let name = files[rng.index(files.len())];
        let file = &self.0[&name];
        let length = file.metadata().expect("an anonymous file is readable").len();
        let mut bytes = vec![0; usize::try_from(length).expect("a file fits in memory")];
        file.read_exact_at(&mut bytes, 0).expect("an anonymous file is readable");
        // In two of three cases, the damage is in the payloads of messages. The workload begins
        // each payload with `m` and a digit, so they are easy to find.
        let is_body = |place: &usize| bytes[*place] == b'm' && bytes[place + 1].is_ascii_digit();
        let bodies: Vec<usize> = (0..bytes.len().saturating_sub(1)).filter(is_body).collect();
        let places = match rng.below(3) {
            0 if !bodies.is_empty() => vec![bodies[rng.index(bodies.len())] + 1],
            1 => bodies.into_iter().map(|place| place + 1).collect(),
            _ => vec![rng.index(bytes.len())],
        };
        for &place in &places {
            let flipped = bytes[place] ^ (1 << rng.below(3));
            file.write_all_at(&[flipped], place as u64).expect("an anonymous file is writable");
            disk.corrupt_byte(name, place, flipped);
        }
        Some((name, places))
    }
}
