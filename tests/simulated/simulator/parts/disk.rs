//! A simulated disk, which knows the bytes that a process reads and the bytes that survive a power
//! failure.
//!
//! For each file, the disk stores the bytes that a process reads. A write changes these bytes at
//! once, but reaches the medium only with the next sync. So for each 512-byte sector that was
//! written since the last sync, the disk also stores the old bytes, which the medium still has. If
//! a process is killed, nothing is lost. After a power failure, each unsynced sector has its old
//! bytes, its new bytes, or a part of both. Or its whole block of 4 KiB is destroyed, with the
//! synced bytes in it, as on a disk whose physical sectors have this size.
//!
//! Invariant: a block without unsynced writes survives, unless the simulator deliberately flips a
//! bit.
//!
//! Subtleties:
//! - The journal consists of segment files. It may reuse the file of a removed segment for a new
//!   one. The new segment is then full of old records, which the journal must not accept.
//! - After a power failure, a removed file may be there again, unless its directory was synced
//!   after the removal. The first sync of a new file also syncs the directory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_engine::journal::{Contents, File, Io, SECTOR};
use quorate_harness::rng::Rng;
use quorate_protocol::id::ShardId;

/// The size of a sector in bytes, the same as `SECTOR` of the journal.
const SECTOR_SIZE: usize = 512;
const _: () = assert!(SECTOR_SIZE as u64 == SECTOR, "disk and journal must use the same sector size");
/// The size of a physical sector in bytes. The medium can only write all of it.
const BLOCK_SIZE: usize = 4096;

/// The contents of a file, as a process reads them and as the medium has them.
#[derive(Debug, Clone, Default)]
struct FileState {
    live: Vec<u8>,
    /// For each sector that was written since the last sync: its old bytes, which the medium still
    /// has.
    unsynced: BTreeMap<usize, [u8; SECTOR_SIZE]>,
    /// True if the directory entry of the file is on the medium. Otherwise a power failure may
    /// remove the file.
    named: bool,
}

/// The simulated disk of a node, with all files.
#[derive(Debug, Clone)]
pub struct Disk {
    files: BTreeMap<File, FileState>,
    /// The bytes that the last commit of the journal wrote: for each write, the file and the range.
    /// If such a byte is damaged, the journal takes the commit for an interrupted write and ignores
    /// it. So `flip_bit` spares these bytes, until a later record confirms that the commit was
    /// complete. Then the list is empty.
    unconfirmed: Vec<(File, usize, usize)>,
    /// Removed files that may reappear after a power failure.
    removed: BTreeMap<File, FileState>,
    /// The bytes of the journal segment (a file of the journal) that was removed last. A new
    /// segment may begin with these old bytes, because the journal reuses files.
    spare: Option<Vec<u8>>,
    rng: Rng,
}

impl Disk {
    /// Returns an empty disk.
    #[must_use]
    pub fn new(rng: Rng) -> Self {
        Self { files: BTreeMap::new(), unconfirmed: Vec::new(), removed: BTreeMap::new(), spare: None, rng }
    }

    /// Removes all files, as if the node got a new disk.
    pub fn empty(&mut self) {
        self.files.clear();
        self.removed.clear();
        self.unconfirmed.clear();
        self.spare = None;
    }

    /// Executes one disk operation. A sync is complete when this function returns.
    pub fn perform(&mut self, io: &Io) {
        match io {
            Io::Create { file, size } => self.create(*file, *size),
            Io::Write { file, offset, bytes } => self.write(*file, *offset, bytes),
            Io::Sync { file } => {
                if let Some(state) = self.files.get_mut(file) {
                    state.unsynced.clear();
                    if !std::mem::replace(&mut state.named, true) {
                        // The first sync of a new file also syncs its directory. So files that were
                        // removed from this directory earlier cannot reappear any more. There are
                        // two directories: one for snapshots and message files, one for all other
                        // files.
                        self.removed.retain(|other, _| is_snapshot(*other) != is_snapshot(*file));
                    }
                }
            }
            Io::Remove { file } => {
                if let Some(state) = self.files.remove(file) {
                    if matches!(file, File::Segment(_)) {
                        self.spare = Some(state.live.clone());
                    }
                    self.removed.insert(*file, state);
                }
            }
        }
    }

    fn create(&mut self, file: File, size: u64) {
        let segments = self.files.iter().filter(|(name, _)| matches!(name, File::Segment(_)));
        let former: Vec<&FileState> = segments.map(|(_, state)| state).collect();
        let recycled = matches!(file, File::Segment(_)) && self.rng.chance(700);
        let mut live = match self.spare.take().filter(|_| recycled) {
            Some(spare) => spare,
            None if recycled && !former.is_empty() => former[self.rng.index(former.len())].live.clone(),
            None => Vec::new(),
        };
        self.removed.remove(&file);
        live.resize(usize::try_from(size).expect("a segment fits in memory"), 0);
        self.files.insert(file, FileState { live, unsynced: BTreeMap::new(), named: false });
    }

    fn write(&mut self, file: File, offset: u64, bytes: &Bytes) {
        let at = usize::try_from(offset).expect("a file fits in memory");
        let end = at + bytes.len();
        let state = self.files.entry(file).or_default();
        if state.live.len() < end {
            state.live.resize(end, 0);
        }
        for sector in at / SECTOR_SIZE..end.div_ceil(SECTOR_SIZE) {
            let mut held = [0; SECTOR_SIZE];
            let from = &state.live[sector * SECTOR_SIZE..((sector + 1) * SECTOR_SIZE).min(state.live.len())];
            held[..from.len()].copy_from_slice(from);
            state.unsynced.entry(sector).or_insert(held);
        }
        state.live[at..end].copy_from_slice(bytes);
    }

    /// Simulates a power failure: unsynced writes may be lost, and removed files may reappear.
    pub fn lose_power(&mut self) {
        let rng = &mut self.rng;
        for (file, state) in std::mem::take(&mut self.removed) {
            if rng.chance(300) {
                self.files.entry(file).or_insert(state);
            }
        }
        self.files.retain(|_, state| state.named || rng.chance(500));
        for state in self.files.values_mut() {
            // Chooses how many of the unsynced sectors of this file have reached the medium, per
            // thousand. Often it is none or all of them.
            let kept = rng.pick(&[0, 200, 500, 800, 1000]);
            let blocks: BTreeSet<usize> =
                state.unsynced.keys().map(|sector| sector * SECTOR_SIZE / BLOCK_SIZE).collect();
            for (sector, held) in std::mem::take(&mut state.unsynced) {
                let begin = sector * SECTOR_SIZE;
                let end = (begin + SECTOR_SIZE).min(state.live.len());
                let keep = if rng.chance(kept) { SECTOR_SIZE } else { 0 };
                let keep = if rng.chance(100) { rng.index(SECTOR_SIZE) } else { keep };
                let torn = (begin + keep).min(end);
                state.live[torn..end].copy_from_slice(&held[torn - begin..end - begin]);
            }
            for block in blocks {
                if rng.chance(200) {
                    let bytes = state.live[block * BLOCK_SIZE..].iter_mut().take(BLOCK_SIZE);
                    let filler = rng.pick(&[0, 0xa5]);
                    bytes.for_each(|byte| *byte = filler);
                }
            }
            state.named = true;
        }
    }

    /// Flips a random bit on the disk, and returns its file and offset. Spares the bytes of the
    /// last commit until a later record confirms this commit: before that, the journal would take
    /// the damage for an interrupted write, and ignore the commit.
    pub fn flip_bit(&mut self) -> Option<(File, usize)> {
        let names: Vec<File> = self.files.keys().copied().collect();
        if names.is_empty() {
            return None;
        }
        for _ in 0..64 {
            let file = names[self.rng.index(names.len())];
            let state = self.files.get_mut(&file).expect("the name was taken from the map");
            if state.live.is_empty() {
                continue;
            }
            let at = self.rng.index(state.live.len());
            let excluded =
                |&(name, begin, end): &(File, usize, usize)| name == file && (begin..end).contains(&at);
            let skip_zero = state.live[at] == 0 && self.rng.chance(900);
            if skip_zero || self.unconfirmed.iter().any(excluded) {
                continue;
            }
            state.live[at] ^= 1 << self.rng.below(8);
            return Some((file, at));
        }
        None
    }

    /// Replaces the byte at offset `at` of a file, as if the disk were damaged. Does nothing if the
    /// file no longer exists.
    pub fn corrupt_byte(&mut self, file: File, at: usize, byte: u8) {
        if let Some(state) = self.files.get_mut(&file) {
            state.live[at] = byte;
        }
    }

    /// Remembers which bytes the last commit of the journal wrote, because `flip_bit` must spare
    /// them for now. Until a later record confirms that the commit was complete, the journal cannot
    /// distinguish damage in these bytes from a commit that a crash has interrupted.
    ///
    /// The first record of a segment (a file of the journal) is not remembered. The manifest, which
    /// lists the segments, confirms it already.
    pub fn note_commit(&mut self, plan: &[Io]) {
        let writes = plan.iter().filter_map(|io| match io {
            Io::Write { file: file @ File::Segment(_), offset, bytes } if *offset > 0 => {
                let begin = usize::try_from(*offset).expect("a file fits in memory");
                Some((*file, begin, begin + bytes.len()))
            }
            _ => None,
        });
        let writes: Vec<_> = writes.collect();
        let last: BTreeSet<File> = writes.last().map(|write| write.0).into_iter().collect();
        self.unconfirmed = writes.into_iter().filter(|write| last.contains(&write.0)).collect();
    }

    /// Allows `flip_bit` to damage every part of the disk again. Until now it spared the last
    /// commit, because the journal would have taken the damage for an interrupted write. The caller
    /// has written a record that confirms this commit, or has restarted the journal.
    pub fn note_confirmed(&mut self) {
        self.unconfirmed.clear();
    }

    /// Returns the bytes of a file as a running process reads them, including writes that are not
    /// synced yet.
    #[must_use]
    pub fn bytes(&self, file: File) -> Option<&[u8]> {
        self.files.get(&file).map(|state| &state.live[..])
    }

    /// Returns the bytes of a file that are on the medium, or `None` if a power failure could
    /// remove the file.
    #[must_use]
    pub fn medium(&self, file: File) -> Option<Bytes> {
        let state = self.files.get(&file).filter(|state| state.named)?;
        let mut bytes = state.live.clone();
        for (sector, held) in &state.unsynced {
            let begin = sector * SECTOR_SIZE;
            let end = (begin + SECTOR_SIZE).min(bytes.len());
            bytes[begin..end].copy_from_slice(&held[..end - begin]);
        }
        Some(bytes.into())
    }

    /// Returns the message files of a shard (files with queue messages), by their numbers.
    #[must_use]
    pub fn message_files(&self, shard: ShardId) -> BTreeMap<u64, Bytes> {
        let files = self.files.iter().filter_map(|(name, state)| match name {
            File::Messages(of, number) if *of == shard => {
                Some((*number, Bytes::copy_from_slice(&state.live)))
            }
            _ => None,
        });
        files.collect()
    }

    /// Returns the size of all files.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.files.values().map(|state| state.live.len() as u64).sum()
    }

    /// The highest index of the snapshot files of a shard, complete or not. 0 without one.
    #[must_use]
    pub fn last_snapshot(&self, shard: ShardId) -> u64 {
        match self.files.range(..=File::Snapshot(shard, u64::MAX)).next_back() {
            Some((File::Snapshot(of, index), _)) if *of == shard => *index,
            _ => 0,
        }
    }

    /// The size of all segments of the journal.
    #[must_use]
    pub fn journal_bytes(&self) -> u64 {
        let segments = self.files.keys().filter(|file| matches!(file, File::Segment(_)));
        segments.filter_map(|file| self.bytes(*file)).map(|bytes| bytes.len() as u64).sum()
    }

    /// Returns the contents of all files, as a starting node reads them.
    #[must_use]
    pub fn contents(&self) -> Contents {
        let bytes = |file| self.files.get(&file).map(|state| Bytes::copy_from_slice(&state.live));
        let segment = |(name, state): (&File, &FileState)| match name {
            File::Segment(number) => Some((*number, Bytes::copy_from_slice(&state.live))),
            _ => None,
        };
        let snapshot = |(name, state): (&File, &FileState)| match name {
            File::Snapshot(shard, index) => Some(((*shard, *index), Bytes::copy_from_slice(&state.live))),
            _ => None,
        };
        let messages = |(name, state): (&File, &FileState)| match name {
            File::Messages(shard, number) => Some(((*shard, *number), Bytes::copy_from_slice(&state.live))),
            _ => None,
        };
        Contents {
            meta: bytes(File::Meta),
            hard: bytes(File::Manifest),
            members: bytes(File::Members),
            segments: self.files.iter().filter_map(segment).collect(),
            snapshots: self.files.iter().filter_map(snapshot).collect(),
            messages: self.files.iter().filter_map(messages).collect(),
        }
    }
}

fn is_snapshot(file: File) -> bool {
    matches!(file, File::Snapshot(..) | File::Messages(..))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_failure_can_damage_only_blocks_with_unsynced_writes() {
        let (mut lost, mut kept, mut destroyed) = (0, 0, 0);
        for seed in 0..100 {
            let mut disk = Disk::new(Rng::new(seed, 1));
            let file = File::Segment(1);
            disk.perform(&Io::Create { file, size: 8192 });
            disk.perform(&Io::Write { file, offset: 0, bytes: vec![1; 5120].into() });
            disk.perform(&Io::Sync { file });
            disk.perform(&Io::Write { file, offset: 5120, bytes: vec![2; 2048].into() });
            disk.lose_power();
            let bytes = disk.contents().segments[&1].clone();
            assert!(bytes[..4096].iter().all(|&b| b == 1));
            destroyed += usize::from(bytes[4096] != 1);
            let there = bytes[5120..7168].iter().filter(|&&b| b == 2).count();
            lost += usize::from(there == 0);
            kept += usize::from(there == 2048);
        }
        assert!(
            lost > 5 && kept > 5 && lost + kept < 95,
            "some runs must lose all, some keep all, some keep a part: {lost} lost, {kept} kept"
        );
        assert!(destroyed > 5, "only {destroyed} runs have destroyed synced bytes");
    }
}
