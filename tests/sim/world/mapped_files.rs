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
use quorate_engine::effect::Input;
use quorate_engine::journal::{File, Recovered};
use rustix::fs::{MemfdFlags, memfd_create};

use super::{Event, World};

/// The files with queue messages that a node has mapped into memory.
#[derive(Debug, Default)]
pub struct MappedFiles(BTreeMap<File, AnonymousFile>);

impl MappedFiles {
    /// Removes all mapped files, because the process of the node has ended.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    fn map(&mut self, name: File, bytes: &[u8]) -> Bytes {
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
}

impl World {
    /// Starts to map a file into memory. `complete_map` does the mapping after a delay.
    pub fn request_map(&mut self, at: usize, file: File) {
        let life = self.nodes[at].life;
        let done = self.time + self.nodes[at].background.latency();
        self.schedule(done, Event::Map { node: at, life, file });
    }

    /// Maps a file into memory, and passes the mapped bytes to the engine. Passes `None` if the
    /// file no longer exists.
    pub fn complete_map(&mut self, at: usize, life: u64, file: File) {
        let node = &mut self.nodes[at];
        if node.life != life {
            return;
        }
        let bytes = node.disk.bytes(file).map(|bytes| node.mapped_files.map(file, bytes));
        let length = bytes.as_ref().map_or(0, Bytes::len);
        self.checks.mapped += 1;
        self.note(at, &[9, length as u64], || format!("maps {}: {length} bytes", file.path()));
        self.post(at, Input::Mapped { file, bytes });
    }

    /// Damages a file that a running node has mapped into memory: flips bits in the mapped bytes
    /// and on the simulated disk.
    pub fn corrupt_mapped_file(&mut self, at: usize) {
        let rng = &mut self.fault_rng;
        let node = &mut self.nodes[at];
        let files: Vec<File> = node.mapped_files.0.keys().copied().collect();
        let files: Vec<File> = files.into_iter().filter(|file| node.disk.bytes(*file).is_some()).collect();
        if !node.is_up() || files.is_empty() {
            return;
        }
        let name = files[rng.index(files.len())];
        let file = &node.mapped_files.0[&name];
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
            node.disk.corrupt_byte(name, place, flipped);
        }
        self.checks.mark_damaged(at);
        self.note(at, &[54, places.len() as u64], || format!("bits of {} flip at {places:?}", name.path()));
    }

    /// Restarts a node whose engine has stopped because it found damage on the disk. If the
    /// simulator has not damaged this disk, the stop is a violation.
    pub fn engine_stopped(&mut self, at: usize, why: &str) {
        self.note(at, &[55], || format!("stops: {why}"));
        if !self.checks.may_be_damaged(at) {
            self.fail("journal recovery", format!("node {} stops, but its disk is intact: {why}", at + 1));
        }
        self.checks.stops += 1;
        self.crash(at, false, false);
        let restart_at = self.time + 1000 + self.fault_rng.below(2_000_000);
        self.schedule(restart_at, Event::Start { node: at });
    }
}
