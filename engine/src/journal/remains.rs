//! Reads what is left of the logs in a data directory, for `quorate-server salvage`.
//!
//! A starting node drops a damaged journal, because other nodes have the data. This reader takes
//! every valid record, and continues at the next marker after a damaged place.
//!
//! Invariant: a returned log has no gap. Unreadable records may have replaced earlier entries. So
//! an entry after a damaged place counts only if it has the term of the entry before it: then one
//! leader has written both.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use quorate_protocol::id::{Index, ShardId, Term};

use super::files::{Damage, File};
use super::reader::Source;
use super::record::Kind;
use super::recover::{Contents, Options, Refusal, recover, stored_manifest};
use super::segment::{MARKER, SECTOR, SEGMENT_SIZE};
use crate::persistent_types::{Entry, Meta, RESET, ReplicaRecord};

/// The readable part of a data directory.
pub(crate) struct Remains {
    pub meta: Meta,
    /// The replica records as they are stored. Empty if the manifest is lost.
    pub records: BTreeMap<ShardId, ReplicaRecord>,
    /// The damage that a starting node would report.
    pub damage: Vec<Damage>,
    /// The entries of each shard in the order of the journal, each with the number of damaged
    /// places before it.
    entries: BTreeMap<ShardId, Vec<(u64, Entry)>>,
}

/// The log of a shard after a snapshot.
#[derive(Default)]
pub(crate) struct Continuation {
    pub entries: Vec<Entry>,
    /// The highest index of a readable entry that follows a gap, and so cannot be applied. 0 if
    /// there is none.
    pub unreachable: Index,
}

impl Remains {
    /// # Errors
    /// If the identity of the directory is lost, or another release has written a part of it.
    pub(crate) fn read(contents: &Contents) -> Result<Self, Refusal> {
        let (recovered, ..) = recover(contents, &Options::new(SEGMENT_SIZE))?;
        let (meta, damage) = (recovered.meta, recovered.damage);
        let (first, records, since) = stored_manifest(contents, &meta)
            .map(|hard| (hard.segments.0, BTreeMap::from_iter(hard.records), BTreeMap::from_iter(hard.since)))
            .unwrap_or_default();
        let source = Source { identity: meta.identity, check_place: true };
        let mut entries: BTreeMap<ShardId, Vec<(u64, Entry)>> = BTreeMap::new();
        let (mut gaps, mut last) = (0, (0, 0));
        for (&number, bytes) in contents.segments.range(first..) {
            let mut offset = 0;
            while offset < bytes.len() as u64 {
                let Some((kind, marker)) = source.marker(number, bytes, offset) else {
                    offset += SECTOR;
                    continue;
                };
                gaps += u64::from((marker.previous_segment, marker.previous_end) != last);
                last = (number, offset + MARKER);
                if kind == Kind::Seal {
                    break;
                }
                let part = source.scan_from(number, bytes, offset + MARKER, &mut |at, record| {
                    let (shard, term, index) = (record.shard, record.term, record.index);
                    if since.get(&shard).is_none_or(|&since| (number, at) >= since) {
                        let entry = Entry { shard, term, index, kind: record.subkind, data: record.body };
                        entries.entry(shard).or_default().push((gaps, entry));
                    }
                });
                last = (number, part.end);
                if part.sealed {
                    break;
                }
                offset = part.end.next_multiple_of(SECTOR);
            }
        }
        Ok(Self { meta, records, damage, entries })
    }

    /// Returns true if the manifest and all synced records of the journal are readable.
    pub(crate) fn is_journal_whole(&self) -> bool {
        self.damage.iter().all(|damage| matches!(damage.file, File::Snapshot(..) | File::Messages(..)))
    }

    /// Returns the entries that follow a snapshot with this index and term. Both are 0 for the
    /// state before the first entry.
    pub(crate) fn log_after(&self, shard: ShardId, (base, base_term): (Index, Term)) -> Continuation {
        let mut log = Continuation::default();
        // `is_replaced` is true while the entries belong to a log that the snapshot has replaced.
        let (mut is_replaced, mut known_gaps) = (false, 0);
        for (gaps, entry) in self.entries.get(&shard).into_iter().flatten() {
            if entry.kind == RESET || entry.index <= base {
                log = Continuation::default();
                is_replaced = entry.index == base && entry.term != base_term;
                continue;
            }
            if is_replaced {
                continue;
            }
            let at = usize::try_from(entry.index - base - 1).unwrap_or(usize::MAX);
            log.entries.truncate(at);
            let fits = match log.entries.last() {
                Some(previous) if *gaps != known_gaps => entry.term == previous.term,
                previous => entry.term >= previous.map_or(base_term, |previous| previous.term),
            };
            if fits && at == log.entries.len() {
                log.entries.push(entry.clone());
                known_gaps = *gaps;
            } else {
                log.unreachable = log.unreachable.max(entry.index);
            }
        }
        log
    }
}
