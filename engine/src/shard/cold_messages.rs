//! Keeps the reads of message files out of the event loop.
//!
//! Before a replica applies an entry, it estimates the messages that the entry will read
//! (`ReadForecast`). If one is cold, the server loads them in another thread, and the entry waits
//! with all later ones. Heartbeats, new entries and other shards go on meanwhile. A client's read
//! waits in `leader/reads.rs`, and delays only its own connection.
//!
//! Invariants:
//! - An entry waits for at most one load, so a shard makes progress however little is cached.
//! - A turn applies no further entry of a shard that has read `COLD_READS_MAX` cold messages which
//!   the estimate has missed.

use alloc::vec::Vec;

use super::Shard;
use super::leader::ConnKey;
use super::load::copy_entry;
use crate::consensus::APPLY_BYTES;
use crate::deliberate_bugs::Bug;
use crate::journal::{COMMANDS, Entry};
use crate::page_load::{PageLoad, Purpose};
use crate::shard_time::TICK;
use crate::state::command_batch::BatchReader;
use crate::state::outcome::{Audience, Requester};
use crate::state::queues::ReadForecast;
use crate::state::work_budget::WorkBudget;

const COLD_READS_MAX: usize = 16;
/// What a cold read counts toward the `APPLY_BYTES` of a turn.
const COLD_READ_BYTES: usize = APPLY_BYTES / COLD_READS_MAX;
/// A loaded page counts as cold again after one to two of these periods. It is short, because a
/// node near its memory limit has only some MiB of page cache.
const PAGE_PERIOD_US: u64 = 2 * TICK;

/// What the replica does with its next entry.
enum NextEntry {
    /// The entry can be applied. Contains its commands if they are decoded already.
    Ready(Option<BatchReader>),
    Waits,
}

impl Shard {
    /// Applies entries until one must wait. Returns what their cold reads count toward
    /// `APPLY_BYTES`.
    pub(super) fn apply_entries(
        &mut self,
        now: u64,
        entries: Vec<Entry>,
        is_unanswered: &impl Fn(&Requester) -> bool,
    ) -> usize {
        let (mut last, mut cold_bytes) = (None, 0);
        for entry in entries {
            if self.pauses_replay_for_file() {
                break;
            }
            let entry = if entry.index <= self.replayed { copy_entry(entry) } else { entry };
            let NextEntry::Ready(batch) = self.prepare_entry(&entry) else { break };
            last = Some(entry.index);
            self.apply(now, entry, batch, is_unanswered);
            cold_bytes += self.count_cold_reads() * COLD_READ_BYTES;
            if cold_bytes >= APPLY_BYTES {
                break;
            }
        }
        if let Some(index) = last {
            self.consensus.note_applied(index);
        }
        cold_bytes
    }

    /// Requests the cold messages of the next entry, and pauses the entries until they are loaded.
    fn prepare_entry(&mut self, entry: &Entry) -> NextEntry {
        let state = &self.applied.state;
        let store = state.queues.store();
        if !store.has_files()
            || entry.kind != COMMANDS
            || entry.index == self.cold.waited
            || self.config.bug.is(Bug::ColdEntryApplied)
        {
            return NextEntry::Ready(None);
        }
        // `Applier` reports an entry that cannot be decoded.
        let Ok(mut batch) = BatchReader::new(entry.data.clone()) else { return NextEntry::Ready(None) };
        let mut forecast = ReadForecast::new(state.queues.view(), batch.stamp, self.audience_of(entry));
        forecast.add_deadlines(
            state.keys.clock(),
            WorkBudget::of_entry(entry.data.len(), batch.remaining).units(),
        );
        let Ok(commands) = batch.decode_ahead() else { return NextEntry::Ready(None) };
        for command in commands {
            forecast.add_command(&command.requester, &command.work);
        }
        let mut reads = forecast.finish();
        if !reads.needed.iter().any(|id| store.is_cold(*id)) {
            return NextEntry::Ready(Some(batch));
        }
        // The load also has the loaded messages, which could otherwise become cold while it lasts.
        reads.needed.append(&mut reads.later);
        self.output.load_pages(Purpose::Entry(entry.index), store.slices_of(reads.needed));
        self.cold.waited = entry.index;
        self.consensus.set_applying(false);
        NextEntry::Waits
    }

    /// To whom this replica may reply when it applies an entry (`Applier::audience`).
    fn audience_of(&self, entry: &Entry) -> Audience {
        if self.led_term == Some(entry.term) || (self.leader.is_some() && entry.index > self.replayed) {
            Audience::All
        } else if entry.index <= self.replayed {
            Audience::Empty
        } else {
            Audience::Local { node: self.consensus.me().node, answered: None }
        }
    }

    /// Returns the number of messages that were read from cold pages since the last call.
    pub(super) fn count_cold_reads(&mut self) -> usize {
        let reads = self.applied.state.queues.store_mut().take_cold_reads();
        self.counters.cold_reads += reads as u64;
        reads
    }

    pub(super) fn age_pages(&mut self, now: u64) {
        if now >= self.cold.next_period_us {
            self.cold.next_period_us = now + PAGE_PERIOD_US;
            self.applied.state.queues.store_mut().age_pages();
        }
    }

    pub(crate) fn take_page_loads(&mut self) -> Vec<PageLoad> {
        let ahead = self.applied.state.queues.store_mut().take_read_ahead();
        if !ahead.is_empty() {
            self.output.load_pages(Purpose::ReadAhead, ahead);
        }
        self.output.take_page_loads()
    }

    /// Called when the server has done a load. An earlier replica may have requested it.
    pub(crate) fn pages_loaded(&mut self, load: &PageLoad) {
        self.applied.state.queues.store_mut().note_loaded(&load.slices);
        match load.purpose {
            Purpose::Entry(index) if index == self.cold.waited => self.consensus.set_applying(true),
            Purpose::Entry(_) | Purpose::ReadAhead => {}
            Purpose::Read { node, number } => {
                if let Some(leader) = &mut self.leader {
                    leader.pages_loaded(ConnKey { node, number });
                }
            }
            Purpose::Reclaim => self.message_files.pages_loaded(),
        }
    }
}
