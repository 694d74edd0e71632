//! The recent failures and crashes of each topic: the fields `recent` and `crash_streak` of QSTATS.

use std::cmp::Reverse;

use quorate_protocol::reply::Reply;

use super::facts::Facts;
use super::text::{LATE_MS, Text, over};
use crate::reader::{bytes_in, field, number_in, rows_of};

pub(super) struct Recent<'a> {
    row: &'a Reply,
    pub(super) topic: &'a [u8],
    pub(super) is_paused: bool,
    /// The time since the last failure or crash; 0 if the leader has seen none.
    pub(super) age_ms: u64,
    pub(super) failures: u64,
    pub(super) crashes: u64,
    pub(super) acknowledged: u64,
    /// The jobs that have succeeded after the last failure or crash; 0 if that is unknown.
    pub(super) succeeded_since: u64,
    /// The jobs of the last failures, the newest first.
    pub(super) failed_jobs: Vec<u64>,
    /// The number of crashes in a row, while the cluster slows the topic for them.
    pub(super) crash_streak: Option<u64>,
    /// The most suspect first.
    pub(super) suspects: Vec<Suspect>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Suspect {
    /// True if it has crashed a worker in which nothing else ran.
    pub(super) ran_alone: bool,
    pub(super) is_dead: bool,
    pub(super) crashes: u64,
    pub(super) id: u64,
}

pub(super) fn of_topics<'a>(facts: &Facts<'a>) -> Vec<Recent<'a>> {
    facts.topics.list.rows.iter().filter_map(Recent::of).collect()
}

impl<'a> Recent<'a> {
    fn of(row: &'a Reply) -> Option<Self> {
        let (recent, groups) = (field(row, "recent"), rows_of(field(row, "groups")));
        // Unlike `recent`, a streak outlasts a change of the leader.
        let crash_streak = number_in(row, "crash_streak").filter(|_| number_in(row, "messages") > Some(0));
        if *recent == Reply::Nil && crash_streak.is_none() {
            return None;
        }
        let suspect = |it: &Reply| {
            let is_dead = number_in(it, "is_dead") == Some(1);
            let ran_alone = number_in(it, "ran_alone") == Some(1);
            let suspect =
                Suspect { ran_alone, is_dead, crashes: number_in(it, "crashes")?, id: number_in(it, "id")? };
            // A dead suspect that was redriven or removed is no problem any more.
            (!is_dead || number_in(row, "dead") > Some(0)).then_some(suspect)
        };
        let mut suspects = Vec::from_iter(rows_of(field(recent, "suspects")).iter().filter_map(suspect));
        suspects.sort_by_key(|suspect| Reverse(*suspect));
        let count = |name| number_in(recent, name).unwrap_or(0);
        let id = |id: &Reply| if let Reply::Int(id) = id { u64::try_from(*id).ok() } else { None };
        Some(Self {
            row,
            topic: bytes_in(row, "topic"),
            is_paused: groups.iter().any(|it| number_in(it, "paused") > Some(0)),
            age_ms: count("age"),
            failures: count("failures"),
            crashes: count("crashes"),
            acknowledged: count("acknowledged"),
            // The successes of one group say nothing about another.
            succeeded_since: if groups.len() > 1 { 0 } else { count("acknowledged_since") },
            failed_jobs: rows_of(field(recent, "jobs")).iter().filter_map(id).collect(),
            crash_streak,
            suspects,
        })
    }

    /// A number in the topic's row of QSTATS.
    pub(super) fn count(&self, name: &str) -> u64 {
        number_in(self.row, name).unwrap_or(0)
    }

    pub(super) fn groups(&self) -> &'a [Reply] {
        rows_of(field(self.row, "groups"))
    }

    /// Returns true if nothing has failed lately, or if no job is left that has failed.
    pub(super) fn is_quiet(&self) -> bool {
        self.age_ms >= LATE_MS || (self.count("messages") == 0 && self.count("dead") == 0)
    }

    /// Returns true if the topic is quiet, and not only because its jobs wait for a retry.
    pub(super) fn is_over(&self) -> bool {
        self.is_quiet() && (self.succeeded_since > 0 || self.count("messages") == 0)
    }

    /// Says so if the trouble may be over.
    pub(super) fn add_age(&self, mut text: Text, noun: &str) -> Text {
        if self.age_ms >= LATE_MS {
            text = text.words(format!(" Its last {noun} was {} ago.", over(self.age_ms)));
        }
        if self.is_quiet() && self.succeeded_since > 0 {
            text.words(" Jobs have succeeded since.")
        } else {
            text
        }
    }
}
