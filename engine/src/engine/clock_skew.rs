//! Compares the wall clocks of the nodes, so that a node with a wrong clock does not expire keys at
//! the wrong time.
//!
//! A node uses its own wall clock while that is within `TOLERANCE_MS` of the median of all nodes.
//! Otherwise it uses the median. So a leader whose clock is wrong by a year expires no key early.
//!
//! Invariant: a shard with several voters gets no wall clock that was not compared with another
//! node's. This holds after a start, and from the first input after a step of the clock.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, Replica};

use crate::clock_rates::lengthened;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::Now;
use crate::journal::Configuration;
use crate::shard_time::ClockRange;

/// If the local wall clock differs by more than this from the median of all nodes' clocks, the node
/// uses the median.
const TOLERANCE_MS: u64 = 1000;
/// The clock of another node is ignored if the last message with its time is older than this.
const VALID_US: u64 = 10_000_000;
/// A difference is logged when it has lasted this long. A shorter one may come from late messages.
const WARNING_DELAY_US: u64 = 1_000_000;

/// The warning that this node's clock is outvoted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Warning {
    Unneeded,
    DueAt(u64),
    Logged,
}

/// The wall clocks of this node and of the others. An *offset* is a wall clock minus this node's
/// monotonic clock, in milliseconds.
#[derive(Debug)]
pub(super) struct WallClocks {
    own: Now,
    /// For each other node: the time at which its last message arrived, and its offset.
    others: BTreeMap<NodeId, (u64, i64)>,
    /// This node's offset at the last comparison, and the median of all offsets. `None` if no other
    /// clock was known.
    compared: Option<(i64, i64)>,
    /// This node's offset at the last tick.
    last_offset: Option<i64>,
    warning: Warning,
    bug: ActiveBug,
}

fn offset_of(now: Now) -> i64 {
    let millis = |time: u64| i64::try_from(time).unwrap_or(i64::MAX);
    millis(now.wall).saturating_sub(millis(now.mono / 1000))
}

impl WallClocks {
    pub(super) fn new(bug: ActiveBug) -> Self {
        let (own, others) = (Now::default(), BTreeMap::new());
        Self { own, others, compared: None, last_offset: None, warning: Warning::Unneeded, bug }
    }

    pub(super) fn set_own(&mut self, now: Now) {
        self.own = now;
    }

    /// This node's own wall clock, in milliseconds since 1970.
    pub(super) fn own_unix_ms(&self) -> u64 {
        self.own.wall
    }

    /// This node's wall clock minus the median of all clocks, at the last comparison.
    pub(super) fn skew_ms(&self) -> i64 {
        self.compared.map_or(0, |(own, median)| own.saturating_sub(median))
    }

    /// Notes the wall clock of another node, in milliseconds since 1970.
    pub(super) fn receive(&mut self, now: u64, node: NodeId, unix_ms: u64) {
        self.others.insert(node, (now, offset_of(Now { mono: now, wall: unix_ms })));
    }

    /// Returns the offset that a shard must use. `None` if the shard has other voters, and this
    /// node knows no other clock.
    pub(super) fn offset(&mut self, has_other_voters: bool) -> Option<i64> {
        let own = offset_of(self.own);
        // A difference of 1 ms is a rounding error.
        let has_stepped = |before: i64| before.abs_diff(own) > 1 && !self.bug.is(Bug::ClockCheckedLate);
        if self.compared.is_none_or(|(before, _)| has_stepped(before)) {
            self.compare();
        }
        match self.compared {
            Some((before, median)) if median.abs_diff(before) > TOLERANCE_MS => {
                Some(median.saturating_add(own - before))
            }
            None if has_other_voters => None,
            _ => Some(own),
        }
    }

    /// Returns the range for a shard that this node leads. `None` if it knows the clocks of no
    /// majority of the voters.
    pub(super) fn range(&self, me: NodeId, conf: &Configuration) -> Option<ClockRange> {
        let own = offset_of(self.own);
        if self.bug.is(Bug::DowntimeByOwnClock) {
            return Some(ClockRange { earliest_ms: own, latest_ms: own, is_undecided: false });
        }
        let bounds =
            |replica: &Replica| if replica.node == me { Some((own, own)) } else { self.bounds(replica.node) };
        let mut earliest: Vec<i64> = conf.voters.iter().filter_map(bounds).map(|(low, _)| low).collect();
        // A learner may be a voter when the next leader measures its downtime.
        let mut latest: Vec<i64> = conf.replicas().iter().filter_map(bounds).map(|(_, high)| high).collect();
        let (voters, known) = (conf.voters.len(), earliest.len());
        let spare = known.checked_sub(voters / 2 + 1)?;
        earliest.sort_unstable();
        latest.sort_unstable_by(|a, b| b.cmp(a));
        let (earliest_ms, mut latest_ms) = (*earliest.get(spare)?, *latest.get(spare)?);
        // The time of another node is too early by the delay of its message.
        if own.abs_diff(latest_ms) <= TOLERANCE_MS {
            latest_ms = latest_ms.max(own);
        }
        let is_undecided = known < voters && latest_ms.abs_diff(earliest_ms) > TOLERANCE_MS;
        Some(ClockRange { earliest_ms, latest_ms, is_undecided })
    }

    /// The lowest and the highest offset that another node can have reached since its last message.
    fn bounds(&self, node: NodeId) -> Option<(i64, i64)> {
        let &(at_us, offset) = self.others.get(&node)?;
        let age_us = Some(self.own.mono.saturating_sub(at_us)).filter(|age_us| *age_us < VALID_US)?;
        let drift_ms = lengthened(age_us).saturating_sub(age_us) / 1000;
        Some((offset.saturating_sub_unsigned(drift_ms), offset.saturating_add_unsigned(drift_ms)))
    }

    fn compare(&mut self) {
        let valid = self.others.values().filter(|(at_us, _)| self.own.mono < at_us + VALID_US);
        let mut offsets: Vec<i64> = valid.map(|(_, offset)| *offset).collect();
        self.compared = (!offsets.is_empty()).then(|| {
            let own = offset_of(self.own);
            offsets.push(own);
            offsets.sort_unstable();
            // With an even number of clocks, the earlier of the two middle ones is used: a key may
            // expire late, but not early.
            (own, offsets[(offsets.len() - 1) / 2])
        });
    }

    /// Processes a tick, and returns a warning for the log if one is due.
    pub(super) fn tick(&mut self, now: u64) -> Option<String> {
        self.compare();
        let own = offset_of(self.own);
        let before = self.last_offset.replace(own).unwrap_or(own);
        let median = self.compared.map_or(own, |(_, median)| median);
        if median.abs_diff(own) <= TOLERANCE_MS {
            self.warning = Warning::Unneeded;
        } else if self.warning == Warning::Unneeded {
            self.warning = Warning::DueAt(now + WARNING_DELAY_US);
        } else if matches!(self.warning, Warning::DueAt(at_us) if now >= at_us) {
            self.warning = Warning::Logged;
            return Some(format!(
                "the wall clock of this node differs by {:+} s from that of the other nodes, so it uses theirs; check \
                 the time synchronization of all nodes",
                own.saturating_sub(median) / 1000
            ));
        }
        (before.abs_diff(own) > TOLERANCE_MS).then(|| {
            format!("the wall clock of this node has stepped by {:+} s", own.saturating_sub(before) / 1000)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn clocks_at(mono: u64, wall: u64) -> WallClocks {
        let mut clocks = WallClocks::new(ActiveBug::default());
        clocks.set_own(Now { mono, wall });
        clocks
    }

    #[test]
    fn one_wrong_clock_is_outvoted() {
        let mut clocks = clocks_at(1_000_000, 901_100);
        clocks.receive(1_000_000, NodeId(2), 901_000);
        clocks.receive(1_000_000, NodeId(3), 901_500);
        assert_eq!(clocks.tick(1_000_000), None);
        assert_eq!(clocks.offset(true), Some(900_100));
        clocks.set_own(Now { mono: 1_005_000, wall: 901_105 + HOUR_MS });
        assert_eq!(clocks.offset(true), Some(900_500), "a step between two ticks is checked");
        assert_eq!(clocks.tick(1_005_000).unwrap(), "the wall clock of this node has stepped by +3600 s");
        clocks.set_own(Now { mono: 2_005_000, wall: 902_105 + HOUR_MS });
        assert!(clocks.tick(2_005_000).unwrap().contains("differs by +3599 s"));
        assert_eq!(clocks.tick(2_005_000), None);
    }

    #[test]
    fn the_range_contains_the_true_time_although_one_clock_is_wrong() {
        let replica = |node| Replica { node: NodeId(node), ..Replica::default() };
        let conf = Configuration { voters: [1, 2, 3].map(replica).into(), ..Configuration::default() };
        let range = |clocks: &WallClocks| {
            clocks.range(NodeId(1), &conf).map(|it| (it.earliest_ms, it.latest_ms, it.is_undecided))
        };
        let mut clocks = clocks_at(0, 5 * HOUR_MS);
        assert_eq!(range(&clocks), None);
        clocks.receive(0, NodeId(2), HOUR_MS);
        assert_eq!(range(&clocks), Some((3_600_000, 18_000_000, true)));
        clocks.receive(0, NodeId(3), HOUR_MS + 7);
        assert_eq!(range(&clocks), Some((3_600_007, 3_600_007, false)));
    }

    #[test]
    fn only_a_sole_voter_uses_an_unchecked_clock() {
        let mut clocks = clocks_at(1_000_000, 5_001_000);
        assert_eq!((clocks.offset(false), clocks.offset(true)), (Some(5_000_000), None));
        clocks.receive(1_000_000, NodeId(2), 901_000);
        assert_eq!(clocks.offset(true), Some(900_000), "of two clocks, the earlier one counts");
        clocks.set_own(Now { mono: 1_000_000 + VALID_US, wall: 5_011_000 });
        clocks.tick(1_000_000 + VALID_US);
        assert_eq!(clocks.offset(true), None, "old reports do not count");
    }
}
