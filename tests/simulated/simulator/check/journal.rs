//! Check of the journal, the write-ahead log of a node: after a restart, the node reads exactly
//! what it wrote before.
//!
//! The node must read everything that the journal had reported as durable. If the node stopped
//! while it was writing more, it may also read the beginning of these later writes, but nothing
//! else (docs/internals/recovery.md).
//!
//! The check compares hashes, not entries. Each hash covers an entry and all entries before it. If
//! a snapshot has replaced the first entries of a log, their hashes come from earlier writes of
//! this node or of the node that sent the snapshot.

use std::collections::{BTreeMap, VecDeque};

use quorate_engine::journal::{Entry, Persist, RESET, Recovered, ReplicaRecord, Standing};
use quorate_protocol::id::{Index, ShardId, Term};

use super::violation::CheckResult;
use crate::trace::hash_bytes;

/// A hash over one entry of a log and all entries before it. If two logs have the same hash at an
/// index, they are equal up to this index.
pub type Chain = u64;

/// Returns the hash over all entries of a log up to `entry`. `before` is the hash up to the
/// previous entry.
#[must_use]
pub fn chain(before: Chain, entry: &Entry) -> Chain {
    hash_bytes(before ^ entry.term.wrapping_mul(0x9e37_79b9) ^ u64::from(entry.kind), &entry.data)
}

/// The hashes of a log, one for each entry. Element `i` belongs to the entry with index `i + 1`.
pub type Chains = Vec<Chain>;

/// What one node must read from its journal after a restart.
#[derive(Debug, Clone, Default)]
pub struct ExpectedJournal {
    logs: BTreeMap<ShardId, Chains>,
    rows: BTreeMap<ShardId, ReplicaRecord>,
    submitted: VecDeque<Persist>,
    /// The logs that were durable before this node lost its disk or found damage. Another check
    /// (`raft_log.rs`) needs them: it checks that a majority has stored each committed entry, and
    /// this node may have belonged to the majority.
    former: BTreeMap<ShardId, Chains>,
    /// For each log that begins after a snapshot: the hash over the entries that the snapshot
    /// replaces. The key names the last of these entries.
    bases: BTreeMap<(ShardId, Index, Term), Chain>,
    /// The logs and replica records that the node has read from its disk during its current start.
    /// After the next restart, it must read them again.
    read: Option<(BTreeMap<ShardId, Chains>, BTreeMap<ShardId, ReplicaRecord>)>,
}

impl ExpectedJournal {
    /// Records a batch of log entries that the node passes to its journal. If a log begins again
    /// after a snapshot, `chain_of` must return the hash over all entries that the snapshot
    /// replaces.
    pub fn submitted(&mut self, batch: &Persist, chain_of: impl Fn(ShardId, Index, Term) -> Chain) {
        for entry in batch.entries.iter().filter(|entry| entry.kind == RESET && entry.index > 0) {
            let place = (entry.shard, entry.index, entry.term);
            self.bases.insert(place, chain_of(entry.shard, entry.index, entry.term));
        }
        self.submitted.push_back(batch.clone());
    }

    /// Records that all batches of log entries up to number `seq` are durable. From now on, the
    /// node must read them after a restart.
    pub fn durable(&mut self, seq: u64) {
        while self.submitted.front().is_some_and(|batch| batch.seq <= seq) {
            let batch = self.submitted.pop_front().expect("the queue is not empty");
            for (shard, row) in batch.records {
                if self.rows.get(&shard).is_some_and(|before| is_another(before, &row)) {
                    self.former.extend(self.logs.remove_entry(&shard));
                }
                self.rows.insert(shard, row);
            }
            for entry in &batch.entries {
                write_entry(self.logs.entry(entry.shard).or_default(), entry, &self.bases);
            }
        }
    }

    /// Records that the node has a new, empty disk. So after a restart, the node must read no
    /// earlier data.
    pub fn emptied(&mut self) {
        *self = Self { former: std::mem::take(&mut self.logs), ..Self::default() };
    }

    /// Returns true if this node has ever stored this entry and all entries before it durably, even
    /// if it has lost them since. `chain` is the hash over these entries.
    #[must_use]
    pub fn has(&self, shard: ShardId, index: Index, chain: Chain) -> bool {
        let place = usize::try_from(index - 1).expect("a log fits in memory");
        let has = |logs: &BTreeMap<ShardId, Chains>| {
            logs.get(&shard).and_then(|log| log.get(place)) == Some(&chain)
        };
        has(&self.logs) || has(&self.former)
    }

    /// Returns the record of a replica as the node has stored it durably.
    #[must_use]
    pub fn record(&self, shard: ShardId) -> Option<&ReplicaRecord> {
        self.rows.get(&shard)
    }

    /// Records that the node has started. After the next restart, it must again read the data that
    /// it has read now.
    pub fn started(&mut self) {
        if let Some((logs, hard)) = self.read.take() {
            (self.logs, self.rows) = (logs, hard);
            self.submitted.clear();
        }
    }

    /// Checks that a starting node has read from its journal what it wrote before.
    pub fn recovered(&mut self, recovered: &Recovered) -> CheckResult {
        for (&shard, _) in recovered.records.iter().filter(|(_, row)| row.standing == Standing::Lost) {
            // The node has reported that its data of this shard is damaged. The caller checks that
            // the simulator caused the damage, so there is nothing to compare here.
            self.former.extend(self.logs.remove_entry(&shard));
            self.rows.remove(&shard);
            for batch in &mut self.submitted {
                batch.records.retain(|(other, _)| *other != shard);
                batch.entries.retain(|entry| entry.shard != shard);
            }
        }
        self.check_rows(recovered)?;
        let mut expected = self.logs.clone();
        let mut cuts = BTreeMap::new();
        for (&shard, row) in &recovered.records {
            if let Some(cut) = self.restart_of(shard, row) {
                expected.remove(&shard);
                cuts.insert(shard, cut);
            }
            self.extend_to_snapshot(shard, row, &mut expected, cuts.get(&shard).copied());
        }
        let actual = self.recovered_chains(recovered, &expected);
        let ends =
            |log: Option<&Chains>| log.map_or((0, 0), |log| (log.len(), log.last().copied().unwrap_or(0)));
        let differing = |expected: &BTreeMap<ShardId, Chains>| {
            let shards = actual.keys().chain(expected.keys());
            shards.copied().find(|shard| ends(actual.get(shard)) != ends(expected.get(shard)))
        };
        let counts = |at: (usize, usize), entry: &Entry| {
            let snapshot = recovered.records.get(&entry.shard).map_or(0, |row| row.snapshot.0);
            entry.index > snapshot && cuts.get(&entry.shard).is_none_or(|cut| at >= *cut)
        };
        let mut late = places(&self.submitted).filter(|(at, entry)| counts(*at, entry));
        while let Some(shard) = differing(&expected) {
            let Some((_, entry)) = late.next() else {
                let (has, should) = (ends(actual.get(&shard)).0, ends(expected.get(&shard)).0);
                return Err(format!(
                    "the recovered log of shard {} ({has} entries) differs from every log that the node wrote (the last one had {should})",
                    shard.0
                ));
            };
            write_entry(expected.entry(entry.shard).or_default(), entry, &self.bases);
        }
        self.read = Some((expected, recovered.records.clone()));
        Ok(())
    }

    /// Returns the hashes of the logs that the node has read. If a snapshot has replaced entries,
    /// the node cannot read them, so their hashes come from `expected`.
    fn recovered_chains(
        &self,
        recovered: &Recovered,
        expected: &BTreeMap<ShardId, Chains>,
    ) -> BTreeMap<ShardId, Chains> {
        let mut actual = BTreeMap::new();
        for (&shard, row) in &recovered.records {
            let known = expected.get(&shard).cloned().unwrap_or_default();
            let snapshot = usize::try_from(row.snapshot.0).expect("a log fits in memory");
            let mut log: Chains = known.into_iter().take(snapshot).collect();
            let entries = recovered.entries.get(&shard).into_iter().flatten();
            entries.for_each(|entry| write_entry(&mut log, entry, &self.bases));
            actual.insert(shard, log);
        }
        actual
    }

    /// A log may begin again, for example after a snapshot. After a restart, the node must then not
    /// read the older entries. Returns where the log of this shard last began again: the number of
    /// the batch, and the number of the entry in this batch.
    ///
    /// Searches only batches that the journal has not reported as durable. The search ends at the
    /// batch that contains `row`, the replica record that the node has read.
    fn restart_of(&self, shard: ShardId, row: &ReplicaRecord) -> Option<(usize, usize)> {
        let mut before = self.rows.get(&shard);
        let mut restart = None;
        for (number, batch) in self.submitted.iter().enumerate() {
            let Some((_, next)) = batch.records.iter().rfind(|(other, _)| *other == shard) else { continue };
            if before.is_some_and(|before| is_another(before, next)) {
                restart = Some((number, 0));
            }
            let reset = batch.entries.iter().rposition(|entry| entry.shard == shard && entry.kind == RESET);
            restart = reset.map(|at| (number, at)).or(restart);
            if next == row {
                return restart;
            }
            before = Some(next);
        }
        None
    }

    /// Adds to the expected log all entries up to the last one that the snapshot covers. Some of
    /// them may not have been durable in the journal, but the durable snapshot contains their
    /// effects.
    fn extend_to_snapshot(
        &self,
        shard: ShardId,
        row: &ReplicaRecord,
        expected: &mut BTreeMap<ShardId, Chains>,
        cut: Option<(usize, usize)>,
    ) {
        let snapshot = usize::try_from(row.snapshot.0).expect("a log fits in memory");
        let log = expected.entry(shard).or_default();
        for (at, entry) in places(&self.submitted).filter(|(_, entry)| entry.shard == shard) {
            if log.len() < snapshot && cut.is_none_or(|cut| at >= cut) {
                write_entry(log, entry, &self.bases);
            }
        }
        log.resize(log.len().max(snapshot), 0);
    }

    fn check_rows(&self, recovered: &Recovered) -> CheckResult {
        for (shard, row) in &self.rows {
            let mut later =
                self.submitted.iter().flat_map(|batch| &batch.records).filter(|(other, _)| other == shard);
            let actual = recovered.records.get(shard).cloned().unwrap_or_default();
            if actual != *row && !later.any(|(_, row)| *row == actual) {
                return Err(format!(
                    "shard {}: the node relied on {row:?}, but recovered {actual:?}",
                    shard.0
                ));
            }
        }
        Ok(())
    }
}

/// Returns true if the record `row` belongs to a new replica, which does not continue the log of
/// the replica that `before` describes.
fn is_another(before: &ReplicaRecord, row: &ReplicaRecord) -> bool {
    (before.incarnation, before.standing) != (row.incarnation, row.standing)
}

/// Returns all entries of the batches. Each comes with the number of its batch, and its own number
/// in this batch.
fn places(batches: &VecDeque<Persist>) -> impl Iterator<Item = ((usize, usize), &Entry)> {
    batches.iter().enumerate().flat_map(|(number, batch)| {
        batch.entries.iter().enumerate().map(move |(at, entry)| ((number, at), entry))
    })
}

/// Adds an entry to a log, as Raft does: it replaces an entry with the same index, and removes all
/// later ones. An entry of the kind `RESET` replaces the whole log, because the log begins again
/// after a snapshot.
fn write_entry(log: &mut Chains, entry: &Entry, bases: &BTreeMap<(ShardId, Index, Term), Chain>) {
    if entry.kind == RESET {
        log.clear();
        log.resize(usize::try_from(entry.index).expect("a log fits in memory"), 0);
        if let Some(last) = log.last_mut() {
            *last = bases.get(&(entry.shard, entry.index, entry.term)).copied().unwrap_or(0);
        }
        return;
    }
    log.truncate(usize::try_from(entry.index - 1).expect("a log fits in memory"));
    let before = log.last().copied().unwrap_or(0);
    log.push(chain(before, entry));
}
