//! Finds the entries of a job that a worker does not know yet, for QSTEPS with KNOWN.
//!
//! A closed entry rarely changes: a retry can open or remove it, QREOPEN can open it, and CLOSE or
//! a restore can replace it. A mark has a checksum that notices each such change.
//! Then the worker gets all entries again.
//!
//! Invariant: an entry that gets another state or value also gets another `StepEntry::time`, or at
//! least another state or number of reopenings. So the checksum needs no values.

use alloc::vec::Vec;
use quorate_protocol::op::EntriesMark;

use super::Steps;
use super::rows::{JobKey, StepEntry};
use crate::deliberate_bugs::Bug;
use crate::state::queues::types::Label;

/// The finalizer of SplitMix64: each bit of the input changes about half of the bits.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

fn checksum_of(entry: &StepEntry, job_checksum: u64) -> u64 {
    // Two bits tell the four closed states apart.
    let place = u64::from(entry.position) << 2 | (entry.state as u64 % 4);
    let reopenings = mix(entry.reopenings().map_or(0, u64::from));
    mix(job_checksum ^ entry.time.rotate_left(18) ^ place ^ reopenings)
}

impl Steps {
    pub(crate) fn all_entries(&self, job: JobKey) -> Vec<(&Label, &StepEntry)> {
        let entries = self.job(job).into_iter().flat_map(|row| self.entries_of(row.number));
        entries.map(|((_, label), entry)| (label, entry)).collect()
    }

    /// Returns the present mark of a job, and the entries for which `known` does not stand.
    pub(crate) fn entries_after(
        &self,
        job: JobKey,
        known: EntriesMark,
    ) -> (EntriesMark, Vec<(&Label, &StepEntry)>) {
        let Some(row) = self.job(job) else { return Default::default() };
        let job_checksum = mix(row.number);
        let mut mark = EntriesMark { entries: row.entries, time: 0, checksum: 0 };
        let mut known_checksum = 0u64;
        let mut unknown = Vec::new();
        for ((_, label), entry) in self.entries_of(row.number) {
            if !entry.is_open() {
                let checksum = checksum_of(entry, job_checksum);
                mark.time = mark.time.max(entry.time);
                mark.checksum = mark.checksum.wrapping_add(checksum);
                if entry.position < known.entries && entry.time <= known.time {
                    known_checksum = known_checksum.wrapping_add(checksum);
                    continue;
                }
            }
            unknown.push((label, entry));
        }
        let is_unchanged = known_checksum == known.checksum || self.bug.is(Bug::ChangedEntrySkipped);
        (mark, if is_unchanged { unknown } else { self.all_entries(job) })
    }
}
