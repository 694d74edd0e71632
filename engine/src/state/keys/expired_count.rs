//! Counts the keys that have expired but still have a row, for DBSIZE.
//!
//! There may be millions. So they are counted in slices, and each only once.
//!
//! Invariant: if `counted` is `(last, count)`, then exactly `count` rows of the index are not after
//! `last`, and `count > 0`.

use alloc::collections::BTreeSet;
use core::cell::Cell;
use core::ops::Bound::{Excluded, Unbounded};

use super::row::ByDeadline;

/// The progress in one index of deadlines. It is not replicated, and reads advance it.
#[derive(Default)]
pub(super) struct ExpiredCount {
    counted: Cell<Option<(ByDeadline, usize)>>,
}

impl ExpiredCount {
    #[inline]
    pub(super) fn note_added(&mut self, row: &ByDeadline) {
        if let Some((last, count)) = self.counted.get_mut() {
            *count += usize::from(*row <= *last);
        }
    }

    #[inline]
    pub(super) fn note_removed(&mut self, row: &ByDeadline) {
        if let Some((last, count)) = self.counted.get_mut() {
            *count -= usize::from(*row <= *last);
            if *count == 0 {
                self.counted.set(None);
            }
        }
    }

    /// Returns the number of expired rows, or `None` if more than `max` were not counted yet. The
    /// next call then continues behind these `max`.
    pub(super) fn advance(
        &self,
        rows: &BTreeSet<ByDeadline>,
        is_expired: impl Fn(&ByDeadline) -> bool,
        max: usize,
    ) -> Option<usize> {
        // If the wall clock was set back, counted rows may be live again.
        let before = self.counted.take().filter(|(last, _)| is_expired(last));
        let start = before.as_ref().map_or(Unbounded, |(last, _)| Excluded(last));
        let mut expired = rows.range((start, Unbounded)).take_while(|row| is_expired(row));
        let (mut last, mut count) = (None, before.as_ref().map_or(0, |(_, count)| *count));
        for row in expired.by_ref().take(max) {
            last = Some(row);
            count += 1;
        }
        let is_complete = expired.next().is_none();
        self.counted.set(last.map(|last| (last.clone(), count)).or(before));
        is_complete.then_some(count)
    }
}
