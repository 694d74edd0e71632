//! GROUPADD: adds a consumer group.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::GROUPS_MAX;
use quorate_protocol::op::{DEFAULT_GROUP, GroupAdd};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::rows::Stage;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

/// Before `LevelChange::QueueLimitsRaised`, one log entry does the whole backfill. So it may copy
/// only this many rows.
const COPIED_MAX: usize = 20_000;

impl Queues {
    /// Begins a GROUPADD. Either replies, or returns the work that comes before the reply.
    pub(super) fn add_consumer_group(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: GroupAdd,
        out: &mut Outcomes,
    ) -> Option<Stage> {
        let reply = match self.check_new_group(ctx, &op) {
            Ok(true) => self.create_group(ctx, &op).then_some(Reply::OK),
            Ok(false) => Some(Reply::OK),
            Err(text) => Some(Reply::error(Code::Err, text)),
        };
        let Some(reply) = reply else { return Some(Stage::Backfilling) };
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
        None
    }

    /// Checks that GROUPADD may create the group. Returns false if the group exists already.
    fn check_new_group(&self, ctx: &Ctx, op: &GroupAdd) -> Result<bool, String> {
        self.check_topic_limit(ctx, &op.topic)?;
        if matches!(self.find_group(&op.topic, op.group.as_ref()), Ok(Some(_))) {
            return Ok(false);
        }
        let Some(topic) = self.topics.number(&op.topic) else { return Ok(true) };
        let backlog = self.backlogs.of(topic);
        if self.groups.of_topic(topic).len() >= GROUPS_MAX {
            return Err(format!(
                "the topic has {GROUPS_MAX} groups, which is the limit; delete one with GROUPDEL"
            ));
        }
        let purged_separate = || {
            if !ctx.level.has(LevelChange::LeftoversIgnored) {
                return 0;
            }
            backlog.purged() - backlog.main().range(..=backlog.last_purged()).count()
        };
        let separate = backlog.stored() - backlog.main().len();
        let is_limited = op.from_start && !ctx.level.has(LevelChange::QueueLimitsRaised);
        if is_limited && separate > COPIED_MAX && separate > COPIED_MAX + purged_separate() {
            return Err(format!(
                "the topic holds more than {COPIED_MAX} messages with a key, a priority or a delay; send GROUPADD without \
                 FROM START, or create groups before such messages are published"
            ));
        }
        Ok(true)
    }

    /// Returns true if the group has all its messages.
    fn create_group(&mut self, ctx: &Ctx, op: &GroupAdd) -> bool {
        let topic = self.open_topic(&op.topic);
        let name =
            op.group.as_ref().map_or(Bytes::from_static(DEFAULT_GROUP), |name| Bytes::copy_from_slice(name));
        if op.group.is_none() && matches!(self.find_group(&op.topic, None), Ok(Some(_))) {
            // The command names the default group. `open_topic` has just created it together with
            // the topic, so nothing is left to do.
            return true;
        }
        let cursor = if op.from_start { self.topics.get(topic).purged } else { self.counters.last_id(ctx) };
        let group = self.add_group(topic, name, cursor);
        self.dispatch.wake(group);
        !op.from_start || self.start_backfill(ctx, topic, group)
    }
}
