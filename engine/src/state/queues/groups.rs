//! GROUPADD: adds a consumer group.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::GROUPS_MAX;
use quorate_protocol::op::{DEFAULT_GROUP, GroupAdd};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::rows::{Delivery, MessageState, TopicNumber};
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

/// A new group can get at most this many existing messages that have a key, a priority or a delay,
/// because each of them needs a row of its own. The rows are created in one log entry, which takes
/// about 10 µs for each and delays all other requests.
const COPIED_MAX: usize = 20_000;

impl Queues {
    pub(super) fn add_consumer_group(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: GroupAdd,
        out: &mut Outcomes,
    ) {
        let reply = match self.check_new_group(ctx, &op) {
            Ok(true) => {
                self.create_group(ctx, &op);
                Reply::OK
            }
            Ok(false) => Reply::OK,
            Err(text) => Reply::error(Code::Err, text),
        };
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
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
        if op.from_start && separate > COPIED_MAX && separate > COPIED_MAX + purged_separate() {
            return Err(format!(
                "the topic holds more than {COPIED_MAX} messages with a key, a priority or a delay; send GROUPADD without \
                 FROM START, or create groups before such messages are published"
            ));
        }
        Ok(true)
    }

    fn create_group(&mut self, ctx: &Ctx, op: &GroupAdd) {
        let topic = self.open_topic(&op.topic);
        let name =
            op.group.as_ref().map_or(Bytes::from_static(DEFAULT_GROUP), |name| Bytes::copy_from_slice(name));
        if op.group.is_none() && matches!(self.find_group(&op.topic, None), Ok(Some(_))) {
            // The command names the default group. `open_topic` has just created it together with
            // the topic, so nothing is left to do.
            return;
        }
        let cursor = if op.from_start { self.topics.get(topic).purged } else { self.counters.last_id(ctx) };
        let separate = if op.from_start { self.separate_messages(ctx, topic) } else { BTreeMap::new() };
        let group = self.add_group(topic, name, cursor);
        for (id, row) in separate {
            self.deliveries.insert((group, id), row);
        }
        self.dispatch.wake(group);
    }

    /// Returns the messages with a key, a priority or a delay that some group has not settled yet.
    /// Each comes with the row that it gets in a new group: if no group has received the message,
    /// then it keeps its delay. Messages that REDRIVE has returned belong to one group only.
    fn separate_messages(&self, ctx: &Ctx, topic: TopicNumber) -> BTreeMap<u64, Delivery> {
        let backlog = self.backlogs.of(topic);
        let groups = self.groups.of_topic(topic).iter();
        let rows = groups.flat_map(|&group| self.deliveries.rows_from(group, backlog.last_purged() + 1));
        let mut copies = BTreeMap::new();
        for (id, row) in rows {
            if backlog.main().contains(&id)
                || self.backlogs.options(id).is_some_and(|options| options.is_redriven)
            {
                continue;
            }
            let is_delayed = row.attempt == 0 && row.lease().is_none();
            let state = if is_delayed { row.state.clone() } else { MessageState::Ready.beginning(ctx) };
            copies.insert(id, Delivery::new(row.size, row.order.clone(), state));
        }
        copies
    }
}
