//! A reliable disk in memory: each write is durable at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::journal::{Entry, File, FilePart, Io, Meta, Persist, RESET, Recovered, ReplicaRecord};
use quorate_protocol::id::{Boot, ClusterId, Identity, Index, NodeId, ShardId};
use quorate_protocol::members::MemberList;

/// The durable state of a node.
#[derive(Default, Clone)]
pub(crate) struct Disk {
    pub(crate) rows: BTreeMap<ShardId, ReplicaRecord>,
    pub(crate) entries: BTreeMap<ShardId, Vec<Entry>>,
    pub(crate) files: BTreeMap<File, Vec<u8>>,
    pub(crate) members: Option<MemberList>,
    /// Unlike a journal, this disk forgets these at a restart.
    kept_after: BTreeMap<ShardId, Index>,
}

impl Disk {
    pub(super) fn persist(&mut self, persist: Persist) {
        self.kept_after.extend(persist.records.iter().map(|(shard, record)| (*shard, record.snapshot.0)));
        self.kept_after.extend(persist.kept_after);
        self.rows.extend(persist.records);
        self.members = persist.members.or(self.members.take());
        self.files.retain(|file, _| !persist.unneeded.contains(file));
        for entry in persist.entries {
            let log = self.entries.entry(entry.shard).or_default();
            if entry.kind == RESET {
                log.clear();
                continue;
            }
            let existing = log.partition_point(|existing| existing.index < entry.index);
            log.truncate(existing);
            log.push(entry);
        }
    }

    /// Removes the log entries that snapshots replace, as the journal of a server does.
    pub(crate) fn compact(&mut self) {
        for (shard, log) in &mut self.entries {
            let covered = self.kept_after.get(shard).copied().unwrap_or(0);
            log.drain(..log.partition_point(|entry| entry.index <= covered));
        }
    }

    pub(super) fn perform(&mut self, ios: Vec<Io>) {
        for io in ios {
            match io {
                Io::Write { file, offset, bytes } => {
                    let content = self.files.entry(file).or_default();
                    let (start, end) = (
                        usize::try_from(offset).expect("a file fits in memory"),
                        usize::try_from(offset).expect("a file fits in memory") + bytes.len(),
                    );
                    content.resize(content.len().max(end), 0);
                    content[start..end].copy_from_slice(&bytes);
                }
                Io::Remove { file } => drop(self.files.remove(&file)),
                Io::Create { .. } | Io::Sync { .. } => {}
            }
        }
    }

    /// Reads parts of files. Returns `None` if a file does not exist.
    pub(super) fn read(&self, parts: &[FilePart]) -> Option<Bytes> {
        let read = |part: &FilePart| {
            let file = self.files.get(&part.file)?;
            let place = |offset: u64| usize::try_from(offset).expect("a file fits in memory").min(file.len());
            Some(&file[place(part.offset)..place(part.offset + part.length)])
        };
        let parts: Option<Vec<&[u8]>> = parts.iter().map(read).collect();
        Some(parts?.concat().into())
    }

    /// Returns `None` if the file does not exist.
    pub(super) fn map(&self, file: File) -> Option<Bytes> {
        self.files.get(&file).map(|bytes| Bytes::from_owner(Mapping(bytes.clone())))
    }

    /// Returns the log from this index on, or `None` if a snapshot has replaced that entry.
    pub(super) fn read_log(&self, shard: ShardId, from: Index) -> Option<Vec<Entry>> {
        let is_needed = self.kept_after.get(&shard).is_some_and(|kept_after| from > *kept_after);
        let log = self.entries.get(&shard).filter(|_| is_needed)?;
        Some(log[log.partition_point(|entry| entry.index < from)..].to_vec())
    }

    /// Returns the state that the journal of a server would recover from this disk.
    pub(crate) fn recover(&self, meta: Meta) -> Recovered {
        let mut entries = self.entries.clone();
        let mut snapshots = BTreeMap::new();
        for (&shard, record) in &self.rows {
            if let Some(log) = entries.get_mut(&shard) {
                log.retain(|entry| entry.index > record.snapshot.0);
            }
            if record.snapshot.0 > 0 {
                let file = &self.files[&File::Snapshot(shard, record.snapshot.0)];
                snapshots.insert(shard, Bytes::from(file.clone()));
            }
        }
        let mut messages: BTreeMap<ShardId, BTreeMap<u64, Bytes>> = BTreeMap::new();
        for (name, file) in &self.files {
            if let File::Messages(shard, number) = name {
                messages.entry(*shard).or_default().insert(*number, file.clone().into());
            }
        }
        Recovered {
            meta,
            records: self.rows.clone(),
            snapshots,
            messages,
            entries,
            kept_terms: BTreeMap::new(),
            damage: Vec::new(),
            members: self.members.clone(),
            lockout_us: 0,
        }
    }
}

/// A file with queue messages that is mapped into memory. As in the server, another thread frees a
/// large file, so that the engine need not wait.
struct Mapping(Vec<u8>);

impl AsRef<[u8]> for Mapping {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        if self.0.len() > 1 << 20 {
            let bytes = std::mem::take(&mut self.0);
            std::thread::spawn(move || drop(bytes));
        }
    }
}

/// Returns the identity of a node at its first start, in a cluster with 16 shards.
pub(crate) fn meta(node: u64, founders: &[(NodeId, String)]) -> Meta {
    Meta {
        cluster: ClusterId(1),
        node: NodeId(node),
        identity: Identity(u128::from(node)),
        boot: Boot(1),
        shards: 16,
        founders: founders.to_vec(),
    }
}
