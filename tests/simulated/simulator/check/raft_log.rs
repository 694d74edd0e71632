//! Checks of the Raft log:
//! - if two logs have an entry with the same index and term, they are equal up to this entry (log
//!   matching, Raft §5.3);
//! - an entry that a replica has applied is the same on all nodes, is durable on a majority, and is
//!   in the log of every later leader (leader completeness, Raft §5.4).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::consensus::Role;
use quorate_engine::engine::ShardReport;
use quorate_engine::journal::{CONFIGURATION, Entry, Persist, RESET, Recovered, Standing};
use quorate_protocol::id::{Index, Replica, ShardId, Term};

use super::journal::{Chain, ExpectedJournal, chain};
use super::violation::CheckResult;

#[derive(Debug, Clone)]
struct Row {
    term: Term,
    chain: Chain,
    /// `None` for a change of the configuration, and for an entry that a snapshot has replaced.
    commands: Option<Bytes>,
}

impl Row {
    fn new(entry: &Entry, chain: Chain) -> Self {
        Self { term: entry.term, chain, commands: (entry.kind != CONFIGURATION).then(|| entry.data.clone()) }
    }
}

/// One node's log of one shard.
#[derive(Debug, Default)]
struct Log {
    rows: Vec<Row>,
    applied: Index,
    /// The last term in which this node led the shard and its log was checked for missing entries.
    /// One check in each term is enough.
    led: Term,
}

/// The logs of all nodes.
#[derive(Debug)]
pub struct Logs {
    logs: Vec<BTreeMap<ShardId, Log>>,
    /// For each shard: the term and the hash of every log entry that some replica has applied. Such
    /// an entry is committed.
    committed: BTreeMap<ShardId, Vec<(Term, Chain)>>,
    /// For each log entry (its shard, index and term): the hash over all entries up to this one,
    /// and the node that wrote it first.
    known: BTreeMap<(ShardId, Index, Term), (Chain, usize)>,
    /// For each shard, its sets of voters over time. The key is the index of the log entry that
    /// introduced these voters.
    confs: BTreeMap<ShardId, BTreeMap<Index, Majorities>>,
}

/// The sets of voters in a configuration. An entry is committed when a majority of each set has it.
/// There are two sets while a shard changes its replicas (joint consensus), otherwise one.
type Majorities = Vec<Vec<usize>>;

impl Logs {
    /// Returns empty logs. `voters` contains the initial voters of each shard.
    #[must_use]
    pub fn new(nodes: usize, voters: BTreeMap<ShardId, Vec<usize>>) -> Self {
        let logs = (0..nodes).map(|_| BTreeMap::new()).collect();
        let confs = voters.into_iter().map(|(shard, voters)| (shard, [(0, vec![voters])].into())).collect();
        Self { logs, committed: BTreeMap::new(), known: BTreeMap::new(), confs }
    }

    /// Checks the log entries that a node is about to write: if another node has an entry with the
    /// same index and term, both logs must be equal up to this entry.
    pub fn written(&mut self, node: usize, batch: &Persist) -> CheckResult {
        for (shard, row) in &batch.records {
            let places = |replicas: &[Replica]| -> Vec<usize> {
                replicas
                    .iter()
                    .map(|replica| usize::try_from(replica.node.0 - 1).expect("a node ID fits in usize"))
                    .collect()
            };
            let mut majorities = vec![places(&row.conf.voters)];
            if row.conf.is_joint() {
                majorities.push(places(&row.conf.outgoing));
            }
            let known =
                self.confs.entry(*shard).or_default().entry(row.conf.index).or_insert(majorities.clone());
            if *known != majorities {
                return Err(format!(
                    "replicas of shard {} derived different configurations from entry {}",
                    shard.0, row.conf.index
                ));
            }
            if row.standing != Standing::Whole {
                self.logs[node].remove(shard);
            }
        }
        for entry in &batch.entries {
            if entry.kind == RESET {
                self.restart_log(node, entry.shard, (entry.index, entry.term))?;
                continue;
            }
            let log = self.logs[node].entry(entry.shard).or_default();
            log.rows.truncate(position_of(entry.index));
            let chain = chain(log.rows.last().map_or(0, |row| row.chain), entry);
            log.rows.push(Row::new(entry, chain));
            let (known, first) =
                *self.known.entry((entry.shard, entry.index, entry.term)).or_insert((chain, node));
            // In a shard with a single voter, the leader writes entries before its vote is durable.
            // After a crash, this node may lead in the same term again and write other entries.
            // This is correct, because no other node has seen the lost entries.
            let alone = |confs: &BTreeMap<Index, Majorities>| {
                confs
                    .values()
                    .next_back()
                    .is_some_and(|majorities| majorities.iter().all(|voters| voters.len() == 1))
            };
            if known != chain && first == node && self.confs.get(&entry.shard).is_some_and(alone) {
                self.known.insert((entry.shard, entry.index, entry.term), (chain, node));
                continue;
            }
            if known != chain {
                return Err(format!(
                    "nodes {} and {} have different logs up to entry {} of shard {}, although the entry has term {} on both",
                    first + 1,
                    node + 1,
                    entry.index,
                    entry.shard.0,
                    entry.term
                ));
            }
        }
        Ok(())
    }

    /// Replaces the log of a node by a snapshot, which covers all entries up to entry `at`. Returns
    /// an error if this entry was never committed.
    fn restart_log(&mut self, node: usize, shard: ShardId, at: (Index, Term)) -> CheckResult {
        let log = self.logs[node].entry(shard).or_default();
        *log = Log { led: log.led, ..Log::default() };
        let committed = self.committed.entry(shard).or_default();
        let snapshot = usize::try_from(at.0).expect("a log fits in memory");
        if snapshot > committed.len() || (snapshot > 0 && committed[snapshot - 1].0 != at.1) {
            return Err(format!(
                "node {} has a snapshot of shard {} that ends at {at:?}, which no replica has applied",
                node + 1,
                shard.0
            ));
        }
        let rows = committed[..snapshot].iter();
        log.rows = rows.map(|&(term, chain)| Row { term, chain, commands: None }).collect();
        Ok(())
    }

    /// Returns the hash over all entries of a log up to this one, or 0 if no node has written this
    /// entry.
    #[must_use]
    pub fn chain_of(&self, shard: ShardId, index: Index, term: Term) -> Chain {
        self.known.get(&(shard, index, term)).map_or(0, |&(chain, _)| chain)
    }

    /// Called when a node has restarted. From now on, this check uses the logs that the node has
    /// read from its disk.
    pub fn restarted(&mut self, node: usize, recovered: &Recovered) -> CheckResult {
        self.logs[node].clear();
        for (&shard, row) in recovered.records.iter().filter(|(_, row)| row.standing == Standing::Whole) {
            self.restart_log(node, shard, row.snapshot)?;
            let log = self.logs[node].entry(shard).or_default();
            for entry in recovered.entries.get(&shard).into_iter().flatten() {
                let chain = chain(log.rows.last().map_or(0, |row| row.chain), entry);
                log.rows.push(Row::new(entry, chain));
            }
        }
        Ok(())
    }

    /// Checks that the log of a new leader holds all entries that were committed in earlier terms.
    pub fn leads(&mut self, node: usize, report: &ShardReport) -> CheckResult {
        let log = self.logs[node].entry(report.shard).or_default();
        if report.role != Role::Leader || log.led == report.term {
            return Ok(());
        }
        log.led = report.term;
        let committed = self.committed.entry(report.shard).or_default();
        let earlier = committed.partition_point(|&(term, _)| term < report.term);
        if earlier == 0 || log.rows.get(earlier - 1).is_some_and(|row| row.chain == committed[earlier - 1].1)
        {
            return Ok(());
        }
        Err(format!(
            "node {} leads shard {} in term {} without the committed entry {earlier}",
            node + 1,
            report.shard.0,
            report.term
        ))
    }

    /// Checks the entries that a replica has applied since the last call: they must be equal on all
    /// nodes, and durable on a majority. Adds those that no replica has applied before to
    /// `first_applied`, each with its `Row::commands`.
    pub fn applied(
        &mut self,
        node: usize,
        report: &ShardReport,
        disks: &[ExpectedJournal],
        first_applied: &mut Vec<(Index, Option<Bytes>)>,
    ) -> CheckResult {
        let shard = report.shard;
        let log = self.logs[node].entry(shard).or_default();
        let committed = self.committed.entry(shard).or_default();
        while log.applied < report.applied {
            log.applied += 1;
            let index = log.applied;
            let Some(row) = log.rows.get(position_of(index)) else {
                return Err(format!(
                    "node {} applied entry {index} of shard {}, but never wrote it",
                    node + 1,
                    shard.0
                ));
            };
            if let Some((_, chain)) = committed.get(position_of(index)) {
                if *chain != row.chain {
                    return Err(format!(
                        "node {} applied an entry {index} of shard {} that differs from the one applied before",
                        node + 1,
                        shard.0
                    ));
                }
                continue;
            }
            committed.push((row.term, row.chain));
            // An entry is committed when a majority of the voters has it. The leader may have used
            // the voters of the configuration at this entry, or of the one before it. So a majority
            // in one of the two is enough.
            let confs = self.confs[&shard].range(..=index).rev().take(2);
            let has = |voter: &&usize| disks[**voter].has(shard, index, row.chain);
            let decided = |(_, majorities): (&Index, &Majorities)| {
                majorities.iter().all(|voters| voters.iter().filter(has).count() * 2 > voters.len())
            };
            if !confs.into_iter().any(decided) {
                return Err(format!(
                    "node {} applied entry {index} of shard {}, which was not durable on a majority of {:?}",
                    node + 1,
                    shard.0,
                    self.confs[&shard].range(..=index).next_back()
                ));
            }
            first_applied.push((index, row.commands.clone()));
        }
        Ok(())
    }

    /// Returns the number of committed entries of each shard.
    #[must_use]
    pub fn committed(&self) -> BTreeMap<ShardId, u64> {
        self.committed.iter().map(|(&shard, log)| (shard, log.len() as u64)).collect()
    }
}

fn position_of(index: Index) -> usize {
    usize::try_from(index - 1).expect("a log fits in memory")
}
