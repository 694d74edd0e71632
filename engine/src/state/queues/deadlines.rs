//! The work that begins each log entry: deadlines that have passed, and work that earlier entries
//! have left.

use super::Queues;
use super::secondary_indexes::Index;
use super::tables::Due;
use crate::state::outcome::{Ctx, Outcomes, push_reply};
use crate::state::work_budget::WorkBudget;
use quorate_protocol::reply::Reply;

impl Queues {
    /// The earliest shard time at which a lease, a delay, the wait of a FETCH or a publisher ID
    /// ends. If earlier log entries have left work for later ones, then the result is 0, so that
    /// the leader proposes the next entry at once. `clock` is the wall-clock time at which shard
    /// time was 0, in milliseconds since 1970.
    #[must_use]
    pub fn next_deadline(&self, clock: i64) -> Option<u64> {
        let Index { deleted, interrupted, .. } = &self.index;
        let is_idle =
            self.disconnecting.is_empty() && self.answered_redrives.is_empty() && self.sweeps.is_empty();
        if !is_idle || !self.topic_commands.is_empty() || !deleted.is_empty() || !interrupted.is_empty() {
            return Some(0);
        }
        let due = self.index.due.first().map(|(time, _)| *time);
        let scheduled = self.index.scheduled.first().map(|(time, _)| shard_time(*time, clock));
        due.into_iter().chain(scheduled).min().map(crate::shard_time::over_at)
    }

    /// Returns true if messages wait for a wall-clock time (PUB AT).
    #[must_use]
    pub fn has_scheduled(&self) -> bool {
        !self.index.scheduled.is_empty()
    }

    /// Ends leases, delays, waiting FETCHes and publisher IDs whose deadline has passed, and
    /// continues work that earlier log entries have left. One entry does only as much as `budget`
    /// permits, and later entries do the rest.
    pub fn expire(&mut self, ctx: &Ctx, clock: i64, budget: &mut WorkBudget, out: &mut Outcomes) {
        // A PURGE or the end of a connection can leave work for many entries. Meanwhile, leases and
        // delays must end in time.
        let mut rest = budget.split_off_half();
        self.continue_disconnects(ctx, &mut rest, out);
        self.continue_topic_commands(ctx, &mut rest, out);
        self.continue_deletions(ctx, &mut rest);
        self.resume_deliveries(ctx, &mut rest, out);
        self.continue_answered_redrives(ctx, &mut rest);
        self.deliver(ctx, out);
        budget.join(rest);
        while let Some(&(time, key)) = self.index.scheduled.first() {
            if !crate::shard_time::is_over(shard_time(time, clock), ctx.time) || !budget.take(2) {
                break;
            }
            self.end_delay(ctx, key);
        }
        while let Some((time, due)) = self.index.due.first() {
            if !crate::shard_time::is_over(*time, ctx.time) || !budget.take(2) {
                break;
            }
            match due.clone() {
                Due::Delivery(key) => self.end_lease_or_delay(ctx, key, out),
                Due::Message(id) => self.expire_message(ctx, id),
                Due::Waiter(place) => {
                    let waiter = self.remove_waiter(place);
                    push_reply(out, waiter.asker, Reply::Nil);
                    self.pending.push(waiter.group);
                }
                Due::Topic(number) => {
                    self.keep_topic_until(number, 0);
                    self.remove_topic_if_idle(number);
                }
                Due::PublisherId(key) => {
                    let row = self.publisher_ids.remove(&key).expect("every index entry has a row");
                    self.index.remove_publisher_id(&key, &row);
                    self.remove_topic_if_idle(key.0);
                }
            }
            // A message may become ready at the same time as the wait of a FETCH ends. Then the
            // FETCH must still get the message. So the message is delivered before the next
            // deadline is handled.
            self.deliver(ctx, out);
        }
        self.deliver(ctx, out);
    }
}

/// Converts a time in milliseconds since 1970 to shard time. `clock` is the time in milliseconds
/// since 1970 at which shard time was 0.
pub(super) fn shard_time(unix_ms: u64, clock: i64) -> u64 {
    let ms = i64::try_from(unix_ms).unwrap_or(i64::MAX).saturating_sub(clock);
    u64::try_from(ms).unwrap_or(0)
}
