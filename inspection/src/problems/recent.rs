//! The recent failures and crashes of each topic: the field `recent` of QSTATS.

use std::cmp::Reverse;

use quorate_protocol::reply::Reply;

use super::facts::Facts;
use super::text::{LATE_MS, Text, over};
use crate::reader::{bytes_in, field, number_in, rows_of};

pub(super) struct Recent<'a> {
    pub(super) topic: &'a [u8],
    pub(super) is_paused: bool,
    /// The time since the last failure or crash.
    age_ms: u64,
    pub(super) failures: u64,
    pub(super) crashes: u64,
    pub(super) acknowledged: u64,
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
        let recent = field(row, "recent");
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
        Some(Self {
            topic: bytes_in(row, "topic"),
            is_paused: rows_of(field(row, "groups")).iter().any(|it| number_in(it, "paused") > Some(0)),
            age_ms: number_in(recent, "age")?,
            failures: number_in(recent, "failures")?,
            crashes: number_in(recent, "crashes")?,
            acknowledged: number_in(recent, "acknowledged")?,
            suspects,
        })
    }

    /// Says so if the trouble may be over.
    pub(super) fn add_age(&self, text: Text, noun: &str) -> Text {
        match self.age_ms {
            0..LATE_MS => text,
            age_ms => text.words(format!(" Its last {noun} was {} ago.", over(age_ms))),
        }
    }
}
