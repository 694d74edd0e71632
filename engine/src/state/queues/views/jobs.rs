//! Finds jobs by their IDs, and answers questions about one job.
//!
//! A job consists of several messages if it has become a dead letter in some of its groups. Its
//! first ID names them all, and any other ID only its own message.
//!
//! Invariant: to find a job reads no message file, and does not depend on the length of a backlog.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::MAX_CRASHES;
use quorate_protocol::op::{
    DEFAULT_GROUP, DeadLetterRights, GetJob, JobIds, OnExpiry, Receipt, SetEntry, holds_dead_letters,
};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Added;

use super::View;
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::outcome::Ctx;
use crate::state::queues::parts::deliveries::{Delivery, Suspicion};
use crate::state::queues::parts::history::Event;
use crate::state::queues::parts::publisher_ids::IdKey;
use crate::state::queues::parts::steps::{DEAD, JobKey, JobWait, Parent, WaitKind, job_key};
use crate::state::queues::types::{DeliveryKey, Isolation, NEVER, Order, TopicNumber};

/// After this many deliveries that were no failures, a fault of the cluster counts as one. A job
/// can take its machine down, with the node on it, and must become a dead letter in the end.
const UNCOUNTED_MAX: u32 = 16;

/// A message, and the topic that holds it.
#[derive(Clone, Copy)]
pub(crate) struct Located {
    pub topic: TopicNumber,
    pub id: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobAction {
    Remove,
    Retry,
}

pub(crate) fn check_dead_letter_rights(rights: &DeadLetterRights, topic: &[u8]) -> Result<(), Reply> {
    if rights.cover(topic) {
        return Ok(());
    }
    let text = format!("the user has no permissions for the dead letters in '{}'", topic.escape_ascii());
    Err(Reply::error(Code::NoPerm, text))
}

impl View<'_> {
    /// The messages of a job that are in the topic `name`, or have died there.
    pub(crate) fn find_job(&self, name: &Bytes, id: u64) -> impl Iterator<Item = Located> {
        let named = self.topics.number(name);
        self.messages.ids_of_job(id).filter_map(move |id| self.locate(name, named, id))
    }

    /// Finds one message for `find_job`. `named` is the number of the topic, if it exists.
    pub(crate) fn locate(&self, name: &Bytes, named: Option<TopicNumber>, id: u64) -> Option<Located> {
        let dead = self
            .messages
            .options(id)
            .filter(|options| options.origin().is_some_and(|origin| origin.0 == name));
        let topic = dead.map(|options| options.topic()).or(named)?;
        self.unsettled(topic, id).next().map(|_| Located { topic, id })
    }

    /// Returns true if any message with this first ID is stored.
    pub(crate) fn has_messages_of_job(&self, first_id: u64) -> bool {
        self.messages.ids_of_job(first_id).any(|id| self.messages.contains(id))
    }

    /// The option NAME of the job with this first ID, unless FORGET or QDEL has freed it.
    #[inline(always)]
    pub(crate) fn name_of_job(&self, first_id: u64) -> Option<&Bytes> {
        if !self.publisher_ids.texts().has_names() {
            return None;
        }
        let (topic, name) = self.publisher_ids.texts().name_of(first_id)?;
        (first_id > self.topics.get(*topic).forgotten).then_some(name)
    }

    /// The tenant and the key of a message that is stored in this topic. Only for a dead letter, or
    /// during a backfill, does this read the message.
    pub(crate) fn order_of_message(&self, topic: TopicNumber, id: u64) -> Option<Order> {
        match self.unsettled(topic, id).next().filter(|_| self.messages.origin(id).is_none()) {
            Some(key) => Some(self.deliveries.get(key).map_or(Order::MAIN, Delivery::order)),
            None => self.messages.get(id).map(|message| message.first_order()),
        }
    }

    /// Like `order_of_message`, for a job of the topic `name`. Of a job that is gone, only its last
    /// event knows them.
    pub(crate) fn order_of_job(&self, name: &Bytes, id: u64) -> Option<Order> {
        if let Some(Located { topic, id }) = self.find_job(name, id).next() {
            return self.order_of_message(topic, id);
        }
        let events = self.history.events(self.history.of_topic(self.topics.number(name)?)?);
        let Event { tenant, key, .. } = self.read_event(events.last_of_job(id)?)?;
        Some(Order { tenant: Added(tenant), key, ..Order::MAIN })
    }

    /// Returns true for the dead letter of a job, if no consumer has it and its first group exists.
    pub(crate) fn may_return(&self, id: u64) -> bool {
        let options = self.messages.options(id).filter(|it| !it.is_leased() && !self.is_unread_letter(id));
        let origin = options.and_then(|it| it.origin());
        origin.is_some_and(|(topic, group)| self.topics.find_named_group(topic, group).is_ok())
    }

    /// Returns true if no group can still run the job: it is dead, or gone.
    pub(crate) fn has_ended(&self, job: &GetJob) -> bool {
        let is_dead = |message: Located| self.messages.origin(message.id).is_some();
        (self.bug.is(Bug::FirstDeathEndsWait) && self.find_job(&job.topic, job.id).any(is_dead))
            || self.find_job(&job.topic, job.id).all(is_dead)
    }

    pub(crate) fn check_rights(&self, rights: &DeadLetterRights, topic: TopicNumber) -> Result<(), Reply> {
        check_dead_letter_rights(rights, self.topics.name(topic))
    }

    /// The messages that a QREMOVE or QRETRY reaches by one of its ids.
    pub(crate) fn named_messages(&self, op: &JobIds, id: u64) -> impl Iterator<Item = Located> {
        self.find_job(&op.topic, id).filter(|message| match self.messages.origin(message.id) {
            Some((_, group)) => op.reaches(group),
            None => self
                .unsettled(message.topic, message.id)
                .any(|key| op.reaches(&self.topics.group(key.group).name)),
        })
    }

    /// The messages that a QREMOVE or QRETRY names, if the user may change them all.
    pub(crate) fn check_jobs(&self, op: &JobIds) -> Result<Vec<Located>, Reply> {
        let found: Vec<Located> = op.ids.iter().flat_map(|id| self.named_messages(op, *id)).collect();
        // The publisher IDs of a dead letter belong to its first topic.
        let first_topics = op.ids.iter().filter_map(|id| Some(self.forgotten_ids(op, *id).next()?.topic()));
        let mut topics = found.iter().map(|message| message.topic).chain(first_topics);
        topics.try_for_each(|topic| self.check_rights(&op.rights, topic))?;
        Ok(found)
    }

    /// The publisher IDs that a QREMOVE frees for one of its ids, also if that job is gone.
    pub(crate) fn forgotten_ids(&self, op: &JobIds, id: u64) -> impl Iterator<Item = IdKey> {
        self.forgotten_job(op, id)
            .into_iter()
            .flat_map(|first| self.publisher_ids.of_message(first.topic, first.id))
    }

    /// The message for which these publisher IDs stand.
    pub(crate) fn forgotten_job(&self, op: &JobIds, id: u64) -> Option<Located> {
        let forgets = (op.forget.is_some() && !self.bug.is(Bug::ForgetIgnored))
            || self.bug.is(Bug::RemoveAlwaysForgets);
        forgets.then(|| self.first_message_of_job(&op.topic, id)).flatten()
    }

    pub(crate) fn first_id_of_stored_job(&self, name: &Bytes, id: u64) -> Option<u64> {
        self.find_job(name, id).next().map(|Located { id, .. }| self.messages.first_id(id).unwrap_or(id))
    }

    /// The topic and the ID with which a job of the topic `name` was published. If the job is gone,
    /// these can only be `name` and `id`.
    fn first_message_of_job(&self, name: &Bytes, id: u64) -> Option<Located> {
        let Some(stored) = self.find_job(name, id).next() else {
            return Some(Located { topic: self.topics.number(name)?, id });
        };
        let first_topic = self.messages.origin(stored.id).map_or(name, |(topic, _)| topic);
        let id = self.messages.first_id(stored.id).unwrap_or(stored.id);
        Some(Located { topic: self.topics.number(first_topic)?, id })
    }

    /// Returns true if a message has failed in another topic, or is in a topic whose name shows
    /// that it holds dead letters.
    pub(crate) fn is_dead_letter(&self, DeliveryKey { group, id }: DeliveryKey) -> bool {
        let topic = self.topics.topic_of(group);
        holds_dead_letters(self.topics.name(topic)) || self.messages.origin(id).is_some()
    }

    /// Returns true if a message with this number of failures becomes a dead letter. A dead letter
    /// stays where it is, and messages of a deleted group are about to be removed.
    pub(crate) fn has_failed(&self, key: DeliveryKey, failures: u32) -> bool {
        !self.topics.group(key.group).is_deleted
            && failures >= self.topics.max_deliver(key.group)
            && !self.is_dead_letter(key)
    }

    /// What the consumer of a message has said about its process.
    pub(crate) fn isolation(&self, key: DeliveryKey) -> Isolation {
        match self.deliveries.get(key).map_or(Isolation::Unknown, Delivery::isolation) {
            Isolation::Shared if self.bug.is(Bug::SharedCrashKills) => Isolation::Alone,
            isolation => isolation,
        }
    }

    /// Returns true if a crash of the present delivery would reach MAXCRASHES.
    pub(crate) fn is_last_crash(&self, key: DeliveryKey) -> bool {
        let chosen = self.topics.max_crashes(key.group);
        let max = match self.isolation(key) {
            Isolation::Unknown => chosen,
            Isolation::Shared => None,
            Isolation::Alone => {
                chosen.or((!self.bug.is(Bug::CrashesUnlimitedByDefault)).then_some(MAX_CRASHES))
            }
        };
        max.is_some_and(|max| self.deliveries.crashes(key) >= max - 1)
            && !self.topics.group(key.group).is_deleted
    }

    /// The field `suspect` of a delivery. With 1, a consumer tries for some time to run the message
    /// alone. With 2, it must.
    #[inline]
    pub(crate) fn suspect_rank(&self, key: DeliveryKey, row: &Delivery) -> Option<u64> {
        let is_last_failure = || row.failures + 1 >= self.topics.max_deliver(key.group);
        match self.deliveries.crashes(key) {
            _ if row.suspicion == Suspicion::Isolated => Some(2),
            0 => None,
            crashes if crashes >= MAX_CRASHES || is_last_failure() => Some(2),
            1 => None,
            _ => Some(1),
        }
    }

    /// See `UNCOUNTED_MAX`.
    pub(crate) fn has_many_uncounted(&self, key: DeliveryKey) -> bool {
        self.deliveries.get(key).is_some_and(|row| {
            self.steps.recent_attempts(job_key(key), row.attempt).saturating_sub(row.failures) > UNCOUNTED_MAX
        })
    }

    /// Returns true if the end of a connection counts against a suspect that is not its first one.
    /// That needs more deliveries than MAXDELIVER. Otherwise a guilty message would never be
    /// blamed if another suspect always lingered before it.
    pub(crate) fn is_blamed_too(&self, ctx: &Ctx, key: DeliveryKey) -> bool {
        let has_run_often = |row: &Delivery| {
            row.suspicion.is_suspect()
                && self.steps.recent_attempts(job_key(key), row.attempt) > self.topics.max_deliver(key.group)
        };
        ctx.level.has(LevelChange::SuspectsLinger)
            && self.deliveries.get(key).is_some_and(has_run_often)
            && !self.bug.is(Bug::SuspectAlwaysExcused)
    }

    /// The shard time at which the TTL of a message ends in a group, if it has started.
    #[inline]
    pub(crate) fn ttl_end(&self, key: DeliveryKey) -> Option<u64> {
        let id = key.id;
        let end = self.messages.ttls().end(id)?;
        Some(if self.has_lost_ttl(key) { NEVER } else { end })
    }

    #[inline]
    pub(crate) fn is_expired(&self, key: DeliveryKey, time: u64) -> bool {
        self.ttl_end(key).is_some_and(|end| is_over(end, time))
    }

    fn has_lost_ttl(&self, key: DeliveryKey) -> bool {
        self.messages.ttls().by_group(key.id).is_some_and(|by_group| by_group.has_progress)
            && self.steps.job(job_key(key)).is_some()
    }

    /// Returns true if a message stays in a group although its TTL is over: a consumer has it, or
    /// the job has made progress there.
    pub(crate) fn keeps_expired(&self, key: DeliveryKey) -> bool {
        self.deliveries.get(key).is_some_and(|row| row.lease().is_some()) || self.has_lost_ttl(key)
    }

    /// What happens to a message in a group if it has a TTL, and that is over.
    pub(crate) fn on_expiry(&self, key: DeliveryKey) -> OnExpiry {
        let DeliveryKey { group, id } = key;
        let can_move = || {
            self.messages.ttls().end(id).is_some()
                && !self.topics.group(group).is_deleted
                && !self.is_dead_letter(key)
        };
        self.topics.settings_of(group).on_expiry.filter(|_| can_move()).unwrap_or_default()
    }

    /// Returns true if a receipt names the newest delivery, and QWAIT has not ended it.
    pub(crate) fn may_answer(&self, key: DeliveryKey, receipt: &Receipt) -> bool {
        self.deliveries.get(key).is_some_and(|row| self.may_answer_row(key, row, receipt))
    }

    /// Like `may_answer`, for a caller that has the row.
    pub(crate) fn may_answer_row(&self, key: DeliveryKey, row: &Delivery, receipt: &Receipt) -> bool {
        row.matches(receipt) && !self.steps.has_waited(job_key(key), row.attempt)
    }

    /// Finds the delivery for which QSTEP, QWAIT or PUB with PARENT acts. Only the newest one may,
    /// until it has waited. As for ACK, its lease may have ended.
    pub(crate) fn running_job(&self, topic: &Bytes, receipt: &Receipt) -> Result<DeliveryKey, Reply> {
        let key = self.topics.find_group(topic, None)?.map(|group| DeliveryKey { group, id: receipt.id });
        let key = key.filter(|key| self.may_answer(*key, receipt)).ok_or(Reply::Int(0))?;
        if self.is_dead_letter(key) {
            return Err(Reply::error(Code::Err, "a dead letter has no steps; publish a job for this work"));
        }
        Ok(key)
    }

    /// The key under which `Steps` has a job, or would have it. `None` unless the job is in the
    /// default group, or has died there.
    pub(crate) fn find_job_key(&self, topic: &Bytes, id: u64) -> Option<JobKey> {
        self.find_job(topic, id).find_map(|message| match self.messages.origin(message.id) {
            Some(_) if self.is_unread_letter(message.id) => None,
            Some((_, group)) => (group == DEFAULT_GROUP).then_some(JobKey { id: message.id, group: DEAD }),
            None => {
                let key = DeliveryKey { group: self.topics.find_group(topic, None).ok()??, id: message.id };
                self.is_unsettled(key).then_some(job_key(key))
            }
        })
    }

    /// Like `find_job_key`, for a user. The entries of a dead letter belong to the topic that holds
    /// it.
    pub(crate) fn find_permitted_job(
        &self,
        topic: &Bytes,
        id: u64,
        rights: &DeadLetterRights,
    ) -> Result<Option<JobKey>, Reply> {
        let job = self.find_job_key(topic, id);
        if let Some(JobKey { id, group: DEAD }) = job
            && let Some(options) = self.messages.options(id)
            && !self.bug.is(Bug::DeadStepsUnprotected)
        {
            self.check_rights(rights, options.topic())?;
        }
        Ok(job)
    }

    /// Finds the job of a QSIGNAL.
    pub(crate) fn find_signalled_job(&self, op: &SetEntry) -> Result<Option<JobKey>, Reply> {
        self.find_writable_job(&op.topic, op.receipt.id, &op.rights)
    }

    /// Finds a job whose entries a user changes. A dead letter takes them back to the topic in
    /// which it has failed, so the user needs the rights to that topic too.
    pub(crate) fn find_writable_job(
        &self,
        topic: &Bytes,
        id: u64,
        rights: &DeadLetterRights,
    ) -> Result<Option<JobKey>, Reply> {
        let job = self.find_permitted_job(topic, id, rights)?;
        if let Some((topic, _)) = job.and_then(|JobKey { id, .. }| self.messages.origin(id))
            && !rights.cover(topic)
        {
            let text = format!("the user has no permissions for the jobs of '{}'", topic.escape_ascii());
            return Err(Reply::error(Code::NoPerm, text));
        }
        Ok(job)
    }

    /// Finds the parent of a child, unless it is gone.
    pub(crate) fn find_parent(&self, parent: &Parent) -> Option<JobKey> {
        self.steps.find_parent(parent, self.messages.ids_of_job(parent.first_id))
    }

    /// Returns true for a message that was published to a topic of dead letters. QWAIT refuses it
    /// there, and it has no topic to return to.
    pub(crate) fn can_never_wait(&self, level: FeatureLevel, job: JobKey) -> bool {
        level.has(LevelChange::MessagesReceivable)
            && job.group != DEAD
            && self.is_dead_letter(job.delivery_key())
    }

    pub(crate) fn waits_for_inbox(&self, job: JobKey) -> bool {
        self.current_wait(job).is_some_and(|wait| wait.kind == WaitKind::Inbox)
    }

    /// The QWAIT in which a job is now.
    pub(crate) fn current_wait(&self, job: JobKey) -> Option<JobWait> {
        self.steps.current_wait(job, self.deliveries.delayed_attempt(job.delivery_key()))
    }
}
