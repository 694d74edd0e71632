//! Bounds the results of an app that are committing while their slots run the next jobs.

use parking_lot::Mutex;

const COUNT_MAX: usize = 256;
const BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct PendingResults(Mutex<Totals>);

#[derive(Default)]
struct Totals {
    count: usize,
    size_bytes: usize,
    /// One of the present results has found no room. Later jobs must wait in their slots.
    is_refused: bool,
}

/// A result is pending until this value is dropped.
pub(crate) struct PendingResult<'a> {
    totals: &'a Mutex<Totals>,
    size_bytes: usize,
}

impl PendingResults {
    /// Returns `None` if the job must keep its slot.
    pub(crate) fn try_add(&self, size_bytes: usize) -> Option<PendingResult<'_>> {
        let mut totals = self.0.lock();
        if totals.is_refused || totals.count >= COUNT_MAX || totals.size_bytes + size_bytes > BYTES_MAX {
            return None;
        }
        totals.count += 1;
        totals.size_bytes += size_bytes;
        Some(PendingResult { totals: &self.0, size_bytes })
    }
}

impl PendingResult<'_> {
    pub(crate) fn note_refusal(&self) {
        self.totals.lock().is_refused = true;
    }
}

impl Drop for PendingResult<'_> {
    fn drop(&mut self) {
        let mut totals = self.totals.lock();
        totals.count -= 1;
        totals.size_bytes -= self.size_bytes;
        if totals.count == 0 {
            totals.is_refused = false;
        }
    }
}
