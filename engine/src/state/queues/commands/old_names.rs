//! QFORGET, and the migration of the names and IDs that earlier levels have stored as texts.

use quorate_protocol::op::ForgetNames;
use quorate_protocol::reply::Reply;

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::publisher_ids::IdKey;
use crate::state::queues::parts::topic_work::{Forgetting, Stage};
use crate::state::queues::types::HashedKey;
use crate::state::work_budget::WorkBudget;

/// One unit of `WorkBudget` pays for the migration of this many names.
const HASHED_PER_UNIT: usize = 4;
/// QFORGET examines this many names for one unit.
const EXAMINED_PER_UNIT: usize = 8;

impl Queues {
    /// Replaces texts by hashes, as far as `budget` permits. The indexes of a text alone are larger
    /// than its hash, so this also runs on a full node.
    pub(super) fn hash_old_names(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        if !self.view().has_old_names(ctx.level) {
            return;
        }
        budget.spend_in_parts(HASHED_PER_UNIT, |parts| {
            while let Some((topic, text)) = self.publisher_ids.first_old_text().cloned()
                && parts.take(1)
            {
                if self.bug.is(Bug::MigrationLosesName) {
                    self.publisher_ids.remove(self.topics.get(topic), IdKey::Text(topic, text.clone()));
                }
                self.publisher_ids.hash_old_text(
                    self.topics.get(topic),
                    text,
                    self.downtime.lease_time(ctx.time),
                );
                self.statistics.mark_changed(topic);
            }
        });
    }

    /// Begins a QFORGET. Either replies, or returns the work that comes before the reply.
    pub(super) fn forget_names(
        &self,
        ctx: &Ctx,
        requester: &Requester,
        op: &ForgetNames,
        out: &mut Outcomes,
    ) -> Option<Stage> {
        let age_ms = if self.bug.is(Bug::ForgetTakesYoungNames) { 0 } else { op.age_ms };
        let Some((topic, last_time)) =
            self.topics.number(&op.topic).zip(self.downtime.lease_time(ctx.time).checked_sub(age_ms))
        else {
            push_reply(out, *requester, Reply::Int(0));
            return None;
        };
        Some(Stage::Forgetting(Forgetting { next: HashedKey::first_of(topic), last_time, freed: 0 }))
    }

    /// Continues a QFORGET as far as `budget` permits. Returns its reply after the last slice.
    pub(super) fn advance_forgetting(
        &mut self,
        ctx: &Ctx,
        progress: &mut Forgetting,
        budget: &mut WorkBudget,
    ) -> Option<Reply> {
        let topic = progress.next.topic();
        // The topic is gone if its last name has expired meanwhile.
        while self.topics.contains(topic) {
            // Only hashes are examined, so the migration must end first.
            if self.view().has_old_names(ctx.level) || !budget.take(1) {
                return None;
            }
            let known = self.publisher_ids.known(topic);
            let row = self.topics.get(topic);
            let next =
                self.publisher_ids.remove_old(row, progress.next, EXAMINED_PER_UNIT, progress.last_time);
            progress.freed += (known - self.publisher_ids.known(topic)) as u64;
            self.statistics.mark_changed(topic);
            let Some(next) = next else { break };
            progress.next = next;
        }
        self.remove_topic_if_idle(ctx.level, topic);
        Some(Reply::int(progress.freed))
    }
}
