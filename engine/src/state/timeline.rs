//! Remembers when numbers were issued, without a time for each of them.
//!
//! Fencing tokens and message IDs rise with time. So one row serves all numbers of a short span of
//! time, and old spans are joined. After ten years of constant use, there are fewer than 4,000.
//!
//! Invariant: the time of a number is never too late. It is too early by less than `RESOLUTION_MS`,
//! or by at most 1 % of its age.

use alloc::vec::Vec;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::wire_struct;

use crate::state::ordered_table::{Rows, Table};
use crate::state::outcome::Ctx;
use crate::state::table_id::TableId;
use crate::state::tables::Tables;

/// The length of a new span.
pub const RESOLUTION_MS: u64 = 500;
/// A joined span is at least this many times as old as it is long.
const AGE_PER_LENGTH: u64 = 100;

wire_struct! {
    /// The shard times between which some numbers were issued. The key of this row is the first of
    /// the numbers.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Span {
        pub from_ms: u64,
        pub until_ms: u64,
    }
}

pub(crate) struct Timeline(Table<u64, Span>);

impl Timeline {
    pub(crate) fn new(id: TableId) -> Self {
        Self(Table::new(id))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The shard time at which a number was issued. `None` if that was before `LevelChange::Ages`.
    pub(crate) fn time_of(&self, number: u64) -> Option<u64> {
        self.0.range(..=number).next_back().map(|(_, span)| span.from_ms)
    }

    /// Like `time_of`, but never too early.
    pub(crate) fn latest_time_of(&self, number: u64) -> Option<u64> {
        self.0.range(..=number).next_back().map(|(_, span)| span.until_ms)
    }

    /// Notes that a number is issued now. Earlier numbers are forgotten unless `keeps_earlier`.
    pub(crate) fn note(&mut self, ctx: &Ctx, number: u64, keeps_earlier: bool) {
        self.note_with_gaps(ctx, number, keeps_earlier, |_, _| false);
    }

    /// Like `note`, but no span covers two shard times between which the timeline `has_gap`.
    pub(crate) fn note_with_gaps(
        &mut self,
        ctx: &Ctx,
        number: u64,
        keeps_earlier: bool,
        has_gap: impl Fn(u64, u64) -> bool,
    ) {
        let last = self.0.range(..).next_back();
        let is_covered =
            last.is_some_and(|(_, last)| ctx.time < last.until_ms && !has_gap(last.from_ms, ctx.time));
        if is_covered || !ctx.level.has(LevelChange::Ages) {
            return;
        }
        if keeps_earlier {
            self.join_old_spans(ctx.time, has_gap);
        } else {
            while let Some((&first, _)) = self.0.first() {
                self.0.remove(&first);
            }
        }
        self.0.insert(number, Span { from_ms: ctx.time, until_ms: ctx.time.saturating_add(RESOLUTION_MS) });
    }

    fn join_old_spans(&mut self, now_ms: u64, has_gap: impl Fn(u64, u64) -> bool) {
        let mut spans = self.0.iter();
        let Some(mut earlier) = spans.next() else { return };
        let mut joins = Vec::new();
        for later @ (&number, &Span { from_ms, until_ms }) in spans {
            if until_ms.saturating_sub(earlier.1.from_ms) <= now_ms.saturating_sub(until_ms) / AGE_PER_LENGTH
                && !has_gap(earlier.1.from_ms, from_ms)
            {
                joins.push((*earlier.0, number, until_ms));
            } else {
                earlier = later;
            }
        }
        for (earlier, later, until_ms) in joins {
            self.0.remove(&later);
            self.0.change(&earlier, |span| span.until_ms = until_ms);
        }
    }
}

impl Tables for Timeline {
    fn digest(&self) -> u64 {
        Rows::digest(&self.0)
    }

    fn for_each_table<'a>(&'a mut self, visit: &mut dyn FnMut(&'a mut dyn Rows)) {
        visit(&mut self.0);
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::feature_level::FeatureLevel;
    use quorate_protocol::id::LogPos;

    use super::*;
    use crate::state::test_commands::Random;

    fn at(time: u64) -> Ctx {
        Ctx { at: LogPos::default(), time, level: FeatureLevel::NEWEST }
    }

    #[test]
    fn few_rows_give_all_times_within_the_promised_error() {
        let (mut timeline, mut random) = (Timeline::new(TableId::TokenTimes), Random::new(1));
        let (mut times, mut now) = (Vec::new(), 0);
        for number in 0..20_000 {
            // Steady use, with a few long pauses.
            let longest_pause = if number % 4000 == 1000 { 20_000_000 } else { 1000 };
            now += random.below(longest_pause);
            timeline.note(&at(now), number, true);
            times.push(now);
        }
        assert!(timeline.0.len() < 1200, "{} rows", timeline.0.len());
        for (number, time) in (0..).zip(times) {
            let error = time - timeline.time_of(number).unwrap();
            assert!(error < RESOLUTION_MS || error <= (now - time) / 100, "{error} ms for {number}");
        }
    }

    #[test]
    fn numbers_of_level_1_and_forgotten_ones_have_no_time() {
        let mut timeline = Timeline::new(TableId::TokenTimes);
        timeline.note(&Ctx { level: FeatureLevel::FIRST, ..at(100) }, 1, true);
        timeline.note(&at(200), 2, true);
        assert_eq!([1, 2].map(|number| timeline.time_of(number)), [None, Some(200)]);
        timeline.note(&at(900), 3, false);
        assert_eq!([2, 3].map(|number| timeline.time_of(number)), [None, Some(900)]);
    }
}
