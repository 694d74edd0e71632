//! Inspects a data directory without changing it, for `quorate-server check`.
//!
//! An entry is *alive* if a starting node would load it into the log of its shard. All other
//! entries are *dead*: they only occupy disk space until their segment is removed.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{Index, ShardId, Term};

use super::files::Damage;
use super::reader::Source;
use super::recover::{Contents, Options, Recovered, Refusal, recover};
use super::segment::SEGMENT_SIZE;
use crate::persistent_types::Entry;

/// A report about one segment, which is a file of the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReport {
    pub number: u64,
    /// The size of the file in bytes.
    pub size: u64,
    /// The offset at which the readable records end.
    pub end: u64,
    /// True if the segment ends with a seal, the record that completes a segment.
    pub sealed: bool,
    /// For each shard with entries in this segment: the log index of the first and of the last of
    /// them, in file order.
    pub shards: BTreeMap<ShardId, (Index, Index)>,
    /// The size of the entries that a starting node would load, in bytes.
    pub alive: u64,
    /// The size of the entries that a starting node would not load, in bytes.
    pub dead: u64,
}

/// The result of the inspection of a data directory.
#[derive(Debug)]
pub struct Inspection {
    /// The state that a starting node would recover, with the boot number of that start.
    pub recovered: Recovered,
    /// The segments in order of their numbers.
    pub segments: Vec<SegmentReport>,
}

/// Inspects a data directory. `unreadable` contains the shards whose snapshots name message files
/// that are damaged or missing.
///
/// # Errors
/// If the identity of the directory is lost, or a newer release has written a part of it.
pub fn inspect(contents: &Contents, unreadable: &BTreeMap<ShardId, Damage>) -> Result<Inspection, Refusal> {
    let options = Options { unreadable: unreadable.clone(), ..Options::new(SEGMENT_SIZE) };
    let (recovered, ..) = recover(contents, &options)?;
    let source = Source { identity: recovered.meta.identity, check_place: true };
    let mut segments = Vec::new();
    for (&number, bytes) in &contents.segments {
        let mut report = SegmentReport {
            number,
            size: bytes.len() as u64,
            end: 0,
            sealed: false,
            shards: BTreeMap::new(),
            alive: 0,
            dead: 0,
        };
        if source.is_begun(number, bytes) {
            let segment_end = source.scan(number, bytes, &mut |_, record| {
                let range = report.shards.entry(record.shard).or_insert((record.index, record.index));
                range.1 = record.index;
                let size = record.size() as u64;
                if is_alive(&recovered, record.shard, (record.index, record.term), &record.body) {
                    report.alive += size;
                } else {
                    report.dead += size;
                }
            });
            report.end = segment_end.end;
            report.sealed = segment_end.sealed;
        }
        segments.push(report);
    }
    Ok(Inspection { recovered, segments })
}

/// Returns true if a starting node would load exactly this record, and not another one with the
/// same index.
fn is_alive(recovered: &Recovered, shard: ShardId, (index, term): (Index, Term), body: &Bytes) -> bool {
    let entry = recovered.entries.get(&shard).and_then(|log| entry_at(log, index));
    entry.is_some_and(|entry| entry.term == term && entry.data.as_ptr() == body.as_ptr())
}

fn entry_at(log: &[Entry], index: Index) -> Option<&Entry> {
    let first = log.first()?.index;
    log.get(usize::try_from(index.checked_sub(first)?).ok()?)
}

/// Returns every entry with this index in the journal, also entries that were overwritten later,
/// and entries of replicas that this node does not have any more. The second value is true if a
/// starting node would load the entry.
#[must_use]
pub fn entries_at(contents: &Contents, inspection: &Inspection, index: Index) -> Vec<(Entry, bool)> {
    let source = Source { identity: inspection.recovered.meta.identity, check_place: true };
    let mut entries = Vec::new();
    for (&number, bytes) in
        contents.segments.iter().filter(|(number, bytes)| source.is_begun(**number, bytes))
    {
        source.scan(number, bytes, &mut |_, record| {
            if record.index == index {
                let alive = is_alive(&inspection.recovered, record.shard, (index, record.term), &record.body);
                let (shard, term, kind, data) = (record.shard, record.term, record.subkind, record.body);
                entries.push((Entry { shard, term, index, kind, data }, alive));
            }
        });
    }
    entries
}
