//! Computes the newest state of each shard from the data directories of stopped nodes
//! (`quorate-server salvage`).
//!
//! Invariants:
//! - A shard comes from a snapshot, and all entries that follow it. The log with the highest last
//!   term and index is taken, as in an election. So if the directories are whole and a majority of
//!   the voters, the result contains every acknowledged write.
//! - No directory says which of its last entries are committed. All of them are applied.
//! - A damaged snapshot is used only if no sound state reaches its index. Otherwise its log
//!   continues the sound state.

mod damaged_snapshot;
mod empty_state;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use quorate_protocol::id::{Index, LogPos, Replica, ShardId, Term};

use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::engine::founding;
use crate::journal::{Configuration, Contents, Continuation, Damage, File, Meta, Refusal, Remains};
use crate::replay::Replay;
use crate::snapshot::{self, Header, Loader};
use crate::state::State;
use crate::state::outcome::Ctx;
use damaged_snapshot::Loaded;
pub use empty_state::empty_shard;

/// A data directory from which shards are salvaged.
pub struct Directory<'a> {
    contents: &'a Contents,
    remains: Remains,
    /// True for the files that a start after damage has preserved. The node has run since then.
    is_outdated: bool,
    pub bug: ActiveBug,
}

/// The salvaged state of a shard.
pub struct Salvaged {
    pub header: Header,
    pub state: State,
    /// The position of its directory in the list of all directories.
    pub directory: usize,
    /// The number of log entries that were applied to the snapshot.
    pub applied: usize,
    /// True if the state certainly contains every write that the shard has acknowledged.
    pub is_complete: bool,
    /// Descriptions of data that the directory had, and that the state lacks.
    pub losses: Vec<String>,
}

/// A way to compute the state of a shard: a snapshot, and the log after it.
struct Candidate<'a> {
    directory: usize,
    /// Its index is 0 for the state before the first entry, which needs no file.
    header: Header,
    file: Option<&'a Bytes>,
    log: Continuation,
}

impl Candidate<'_> {
    /// The term and the index of the last entry.
    fn end(&self) -> (Term, Index) {
        let last = self.log.entries.last();
        last.map_or((self.header.term, self.header.index), |entry| (entry.term, entry.index))
    }

    /// Appends the entries of a newer candidate, if its log contains the last entry of this one.
    fn continue_with(&mut self, newer: &Self) {
        let end = self.end();
        let positions = newer.log.entries.iter().map(|entry| (entry.term, entry.index));
        let mut positions = [(newer.header.term, newer.header.index)].into_iter().chain(positions);
        if newer.end() <= end {
            return;
        }
        if let Some(shared) = positions.position(|position| position == end) {
            self.log.entries.extend_from_slice(&newer.log.entries[shared..]);
            self.directory = newer.directory;
        }
        self.log.unreachable = self.log.unreachable.max(newer.log.unreachable).max(newer.end().1);
    }
}

impl<'a> Directory<'a> {
    /// Reads the journal of a directory. `is_outdated` is true if the node has run since these
    /// files were its own.
    ///
    /// # Errors
    /// If the identity of the directory is lost, or another release has written a part of it.
    pub fn read(contents: &'a Contents, is_outdated: bool) -> Result<Self, Refusal> {
        Ok(Self { contents, remains: Remains::read(contents)?, is_outdated, bug: ActiveBug::default() })
    }

    #[must_use]
    pub fn meta(&self) -> &Meta {
        &self.remains.meta
    }

    /// The damage that a starting node would find in the journal and the snapshots.
    #[must_use]
    pub fn damage(&self) -> &[Damage] {
        &self.remains.damage
    }

    fn candidates(&self, directory: usize, shard: ShardId) -> impl Iterator<Item = Candidate<'a>> {
        let files = self.contents.snapshots.range((shard, 0)..=(shard, Index::MAX));
        let snapshots = files.filter_map(move |(&(_, index), file)| {
            Some((snapshot::read_header(file, shard, index)?, Some(file)))
        });
        let beginning = (Header::new(shard, (0, 0), 0, Configuration::default()), None);
        let candidates = snapshots.chain([beginning]).map(move |(header, file)| {
            let log = self.remains.log_after(shard, (header.index, header.term));
            Candidate { directory, header, file, log }
        });
        candidates.filter(|candidate| candidate.end().1 > 0)
    }

    /// Returns the index of the snapshot that the manifest names; 0 if there is none.
    fn named_snapshot(&self, shard: ShardId) -> Index {
        self.remains.records.get(&shard).map_or(0, |row| row.snapshot.0)
    }

    /// Returns the replica in this directory, if it can prove that it has acknowledged nothing
    /// beyond `end`.
    fn witness(&self, shard: ShardId, end: (Term, Index)) -> Option<Replica> {
        let row = self.remains.records.get(&shard).filter(|row| row.is_held())?;
        let log = self.remains.log_after(shard, row.snapshot);
        let (index, term) = log.entries.last().map_or(row.snapshot, |entry| (entry.index, entry.term));
        let is_witness = !self.is_outdated && self.remains.is_journal_whole() && (term, index) <= end;
        is_witness.then_some(Replica { node: self.meta().node, incarnation: row.incarnation })
    }

    fn message_files(&self, shard: ShardId) -> BTreeMap<u64, Bytes> {
        let files = self.contents.messages.range((shard, 0)..=(shard, u64::MAX));
        files.map(|(&(_, number), bytes)| (number, bytes.clone())).collect()
    }

    /// Loads the snapshot of a candidate. Returns `None` if it is damaged, and `accepts_losses` is
    /// false or nothing of it is left.
    fn load(&self, candidate: &Candidate<'_>, accepts_losses: bool) -> Result<Option<Loaded>, Refusal> {
        let header @ &Header { shard, index, time, .. } = &candidate.header;
        let Some(file) = candidate.file else {
            return Ok(Some((State::new(shard, self.meta()), Vec::new())));
        };
        let path = File::Snapshot(shard, index).path();
        let undecodable = |why| Refusal::Undecodable(format!("{path} ({why})"));
        let (mut state, mut losses) = if snapshot::check(file, shard, index).is_ok() {
            let mut loader = Loader::new(shard, index, self.meta());
            loader.take(file.clone());
            if !loader.work(&mut usize::MAX.clone()).map_err(|why| undecodable(why.0))? {
                return Ok(None);
            }
            (loader.into_state().1, Vec::new())
        } else if accepts_losses {
            match damaged_snapshot::load(header, file, self.meta()).map_err(undecodable)? {
                Some(loaded) => loaded,
                None => return Ok(None),
            }
        } else {
            return Ok(None);
        };
        snapshot::load_chunks(
            &mut state,
            shard,
            &self.message_files(shard),
            snapshot::LoadCounter::default(),
        )
        .map_err(|why| undecodable(why.0))?;
        if state.queues.store().lacks_chunks() {
            let bytes: u64 = state.queues.store().missing_lengths().sum();
            losses.push(format!(
                "the messages in {bytes} bytes of message files, which are damaged or missing"
            ));
            let ctx = Ctx { at: LogPos { index, offset: 0 }, time, level: state.level() };
            state.queues.drop_missing_messages(&ctx);
        }
        Ok((accepts_losses || losses.is_empty()).then_some((state, losses)))
    }
}

/// Returns the newest state of a shard in the directories, which belong to one cluster. `None` if
/// they have nothing of the shard.
///
/// # Errors
/// If data has correct checksums but cannot be decoded. Also returns the position of its directory.
pub fn salvage(directories: &[Directory<'_>], shard: ShardId) -> Result<Option<Salvaged>, (usize, Refusal)> {
    let Some((candidate, (state, mut losses))) = choose(directories, shard)? else { return Ok(None) };
    let (end, directory) = (candidate.end(), &directories[candidate.directory]);
    if !losses.is_empty() && !candidate.log.entries.is_empty() {
        losses.push("the right results of later commands that used this data, such as INCR or ACK".into());
    }
    let known = candidate.log.unreachable.max(directory.named_snapshot(shard));
    if known > end.1 {
        losses.push(format!("entries {} to {known}, because a part of them is unreadable", end.1 + 1));
    }
    let stored = directory.remains.records.get(&shard).map(|row| &row.conf);
    let conf = stored.filter(|conf| !conf.voters.is_empty()).cloned();
    let conf = conf.unwrap_or_else(|| founding(shard, directory.meta()));
    let witnesses: BTreeSet<Replica> = directories.iter().filter_map(|any| any.witness(shard, end)).collect();
    let has_majority = |voters: &[Replica]| {
        voters.is_empty()
            || 2 * voters.iter().filter(|voter| witnesses.contains(voter)).count() > voters.len()
    };
    let is_complete =
        losses.is_empty() && stored.is_some() && has_majority(&conf.voters) && has_majority(&conf.outgoing);

    let mut replay = Replay::resume(&candidate.header, state, directory.meta());
    let applied = candidate.log.entries.len();
    for mut entry in candidate.log.entries {
        let index = entry.index;
        if directory.bug.is(Bug::SalvageSkipsEntry) && index == end.1 {
            entry.data.clear();
        }
        replay.try_apply(entry).map_err(|why| {
            (candidate.directory, Refusal::Undecodable(format!("entry {index} of shard {} ({why})", shard.0)))
        })?;
    }
    let (header, state) = replay.finish(conf);
    Ok(Some(Salvaged { header, state, directory: candidate.directory, applied, is_complete, losses }))
}

/// Returns the best candidate, with the state of its snapshot.
fn choose<'a>(
    directories: &[Directory<'a>],
    shard: ShardId,
) -> Result<Option<(Candidate<'a>, Loaded)>, (usize, Refusal)> {
    let load = |candidate: &Candidate<'_>, accepts_losses| {
        let at = candidate.directory;
        directories[at].load(candidate, accepts_losses).map_err(|refusal| (at, refusal))
    };
    let all = directories.iter().enumerate().flat_map(|(at, directory)| directory.candidates(at, shard));
    let mut candidates: Vec<Candidate<'a>> = all.collect();
    candidates.sort_by_key(|candidate| Reverse((candidate.end(), candidate.header.index)));
    let (mut sound, mut damaged) = (None, Vec::new());
    for candidate in candidates {
        if let Some(loaded) = load(&candidate, false)? {
            sound = Some((candidate, loaded));
            break;
        }
        damaged.push(candidate);
    }
    if let Some((candidate, _)) = &mut sound {
        // From the oldest to the newest, because each log may lead to the next one.
        for newer in damaged.iter().rev() {
            candidate.continue_with(newer);
        }
    }
    let reached = sound.as_ref().map_or(0, |(candidate, _)| candidate.end().1);
    for candidate in damaged {
        // A file that the manifest does not name may be unfinished.
        let is_named = candidate.header.index == directories[candidate.directory].named_snapshot(shard);
        if is_named
            && candidate.header.index > reached
            && let Some(loaded) = load(&candidate, true)?
        {
            return Ok(Some((candidate, loaded)));
        }
    }
    Ok(sound)
}
