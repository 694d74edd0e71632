//! What the state does when a shard runs again after a downtime or a restore.

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Index, LogPos};
use quorate_protocol::peer::{CountedDowntime, Work};

use super::State;
use super::downtime::Downtime;
use super::outcome::Ctx;
use super::restore_skip::{Counter, RestoreSkip};
use crate::deliberate_bugs::Bug;

impl State {
    #[must_use]
    pub fn downtime(&self) -> &Downtime {
        self.downtime.get()
    }

    /// Returns true if a new leader must begin with `Work::CountDowntime`.
    pub(crate) fn awaits_downtime(&self) -> bool {
        self.downtime().latest_origin_ms.is_some() || self.restore_skip.is_due()
    }

    /// Must precede `expire` in an entry with only one command. The stamp of an entry with
    /// `Work::CountDowntime` contains the downtime, which must not end a lease.
    pub fn count_downtime(&mut self, ctx: &Ctx, only_command: &Work) {
        let &Work::CountDowntime(CountedDowntime { length_ms, unix_ms }) = only_command else { return };
        let before = *self.downtime();
        let paused_ms = if self.bug.is(Bug::DowntimeEndsLeases) { 0 } else { length_ms };
        if length_ms > 0 {
            self.set_downtime(Downtime {
                total_ms: before.total_ms.saturating_add(paused_ms),
                last: (ctx.time.saturating_sub(length_ms), ctx.time),
                last_id: self.queues.last_id(ctx),
                ..before
            });
        }
        let unix_ms = if self.bug.is(Bug::RestoreRepeatsNumbers) { 0 } else { unix_ms };
        if let Some(skip) = self.restore_skip.take(unix_ms) {
            self.locks.skip_tokens(skip);
            self.sessions.skip_client_ids(skip);
            self.advance_positions(ctx.at, |last| skip.after(Counter::POSITIONS, last));
        }
    }

    /// See `Downtime::latest_origin_ms`.
    pub(crate) fn set_latest_origin(&mut self, latest_origin_ms: Option<i64>) {
        self.set_downtime(Downtime { latest_origin_ms, ..*self.downtime() });
    }

    fn set_downtime(&mut self, downtime: Downtime) {
        self.downtime.set(downtime);
        self.share_downtime();
    }

    /// Must follow the loading of a snapshot.
    pub(crate) fn share_downtime(&mut self) {
        self.queues.set_downtime(*self.downtime.get());
    }

    /// Completes a `restored` state whose backup ends with the entry `index`. It gets the newest
    /// level at once, because no command may run before the skip of the first leader.
    pub(crate) fn await_first_leader(&mut self, index: Index, generation: u16) {
        self.begin_entry(FeatureLevel::NEWEST);
        let gap = u64::from(generation) * Counter::POSITIONS.gap;
        self.advance_positions(LogPos { index, offset: 0 }, |last| last.saturating_add(gap));
        self.restore_skip.set_due();
    }

    /// For a state whose counters may have lost what earlier restores have skipped.
    pub(crate) fn forget_restores(&mut self) {
        self.restore_skip = RestoreSkip::default();
    }

    /// The highest message ID or version that a restore has skipped, or that has followed such a
    /// skip.
    pub(crate) fn last_position(&self, at: LogPos) -> u64 {
        self.keys.last_version(at).max(self.queues.last_id(&Ctx { at, time: 0, level: self.level }))
    }

    fn advance_positions(&mut self, at: LogPos, advance: impl Fn(u64) -> u64) {
        let last = advance(self.last_position(at));
        self.keys.continue_versions_after(last);
        self.queues.continue_ids_after(last);
    }
}
