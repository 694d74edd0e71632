//! The rules of an aged cluster, and their limits. docs/internals/soak-test.md explains them.

use std::fmt;

use super::plan::MIB;

/// The event loop may read this much from the disk while one request waits. A cloud volume needs
/// half of the shortest election timeout for it.
pub(super) const LOOP_READ_BYTES_MAX: u64 = 16 * MIB;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    Load,
    Unnoticed,
    CatchUp,
    Turn,
    History,
    SmallNode,
    /// The checked load and the inventory find nothing.
    Data,
    Completion,
}

impl fmt::Display for Rule {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Load => "rule 1 (a node can load what it held)",
            Self::Unnoticed => "rule 2 (an operation causes no election and no refusal)",
            Self::CatchUp => "rule 3 (a node fetches what it has missed, within its disk)",
            Self::Turn => "rule 4 (a turn reads a bounded amount)",
            Self::History => "rule 5 (a history that fits costs no write and no replica)",
            Self::SmallNode => "rule 6 (a new node that is too small only waits)",
            Self::Data => "safety (acknowledged data stays)",
            Self::Completion => "progress (each step ends)",
        })
    }
}

/// Returns how much a node may receive if it has missed values and messages of this size. The
/// margin is for the other parts of the entries, and for entries that are sent twice.
pub(super) fn fetched_bytes_max(missed_bytes: u64) -> u64 {
    missed_bytes * 3 / 2 + 16 * MIB
}

/// Returns the size of the bodies that a history can keep if it has `room_bytes` of a disk.
pub(super) fn history_bytes(room_bytes: u64, snapshot_bytes: u64) -> u64 {
    const RESERVE_AND_MARGIN_BYTES: u64 = (80 + 40) * MIB;
    const MESSAGE_FILES_BYTES: u64 = 2 * 64 * MIB;
    let log_bytes = 80 * MIB + snapshot_bytes;
    let other_bytes = RESERVE_AND_MARGIN_BYTES + log_bytes + 2 * snapshot_bytes + MESSAGE_FILES_BYTES;
    // The rest is for the other fields of the events, and for deleted jobs between them.
    room_bytes.saturating_sub(other_bytes) * 4 / 5
}

/// The term and the leader of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Leadership {
    pub(super) term: u64,
    pub(super) leader: u64,
    /// False if a node that runs is a better choice, so that the leader will hand over.
    pub(super) is_preferred: bool,
}

/// Returns the number of unplanned elections. A handover takes one term. Releases up to 0.5.0 log
/// no handovers, so an operation that moves leaders may also hand each shard over once.
pub(super) fn unplanned_elections(
    before: Leadership,
    after: Leadership,
    moves_leaders: bool,
    logged_handovers: u64,
) -> u64 {
    let has_moved = before.leader != after.leader;
    let planned = u64::from(has_moved && moves_leaders) + u64::from(has_moved && !before.is_preferred);
    after.term.saturating_sub(before.term + planned.max(logged_handovers))
}

/// Returns the shard of each handover in the log of a node.
pub(super) fn handovers(log: &str) -> impl Iterator<Item = u64> {
    let lists = log.lines().filter_map(|line| Some(line.split_once("this node hands over shards ")?.1));
    lists.flat_map(|list| list.split(", ")).filter_map(|shard| shard.parse().ok())
}

/// The violations of a run.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) step: String,
    lines: Vec<String>,
}

impl Findings {
    pub(super) fn add(&mut self, rule: Rule, what: &str) {
        let line = format!("{rule}: {}: {what}", self.step);
        if !self.lines.contains(&line) {
            println!("  VIOLATION of {line}");
            self.lines.push(line);
        }
    }

    pub(super) fn lines(&self) -> &[String] {
        &self.lines
    }
}

/// What an operation has taken.
#[derive(Debug)]
pub(super) struct Cost {
    pub(super) name: String,
    pub(super) time_ms: u64,
    pub(super) cpu_ms: u64,
    /// The most memory of one process, without mapped files.
    pub(super) peak_bytes: u64,
}

impl fmt::Display for Cost {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (time, cpu) = (self.time_ms as f64 / 1000.0, self.cpu_ms as f64 / 1000.0);
        write!(out, "{:<28} {time:>8.2} {cpu:>8.2} {:>9}", self.name, self.peak_bytes / MIB)
    }
}
