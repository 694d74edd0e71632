//! The effects on queues of the commands that EXEC has checked so far.

use alloc::collections::{BTreeMap, BTreeSet};
use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::FETCH_BYTES_MAX;
use quorate_protocol::op::{JobIds, Op, Pub};

use crate::state::id_hash::IdHash;
use crate::state::queues::parts::steps::JobKey;
use crate::state::queues::types::{DeliveryKey, GroupNumber, Label, Tenant};

#[derive(Debug)]
pub(crate) struct QueuePlan {
    /// The level of the transaction's log entry.
    pub(super) level: FeatureLevel,
    /// True if the transaction has a PUB. No other command needs the room that ACK and NACK free.
    pub(super) publishes: bool,
    /// The deliveries that an ACK, NACK or EXTEND names. A transaction may contain only one such
    /// command for each delivery: a second one could only be checked after the first one was
    /// applied.
    pub(super) settled: BTreeSet<DeliveryKey>,
    /// The deliveries that a QSTEP names.
    pub(super) stepped: BTreeSet<DeliveryKey>,
    /// `None` if no check needs it, and before `LevelChange::TransactionFollowsJobs`.
    pub(super) jobs: Option<JobPlan>,
    /// The steps and signals that get a value, and for each job the new entries and bytes.
    entries: BTreeSet<(JobKey, Label)>,
    entry_sums: BTreeMap<JobKey, (usize, usize)>,
    /// For each job, the new messages in its inbox and their bytes.
    unread_sums: BTreeMap<JobKey, (usize, usize)>,
    /// The deliveries that ACK removes, and those that NACK removes because the message becomes a
    /// dead letter.
    pub(super) removed: BTreeSet<DeliveryKey>,
    /// The publisher IDs that QREMOVE FORGET frees. A PUB with one of them may store a message.
    pub(super) forgotten_ids: BTreeSet<IdHash>,
    /// The number of messages that ACK and NACK remove from the shard.
    pub(super) removed_items: u64,
    /// The number of messages and publisher IDs that PUBs add to the shard, and of the dead letters
    /// that NACKs add.
    pub(super) added_items: u64,
    /// For each topic: the number of messages that ACK and NACK remove.
    freed: BTreeMap<Bytes, usize>,
    /// The tenants of the `removed` deliveries.
    advanced_tenants: BTreeSet<(GroupNumber, Tenant)>,
    added: BTreeMap<Bytes, AddedToTopic>,
    new_topics: usize,
    /// The topics from which the transaction fetches messages. A fetched message does not wait any
    /// more, so a later PUB with the same UNIQUE text may store another one.
    fetched: BTreeSet<Bytes>,
    pub(super) names: NamePlan,
}

/// The tenant of each text of a topic.
type TextTenants = BTreeMap<(Bytes, Bytes), Option<Bytes>>;

/// What the commands before a PUB do to IDs, names and UNIQUE texts (`name_tenants.rs`).
#[derive(Debug)]
pub(super) struct NamePlan {
    ids: TextTenants,
    uniques: TextTenants,
    /// The topics and IDs that a QREMOVE has named, each with true if it had FORGET.
    removed: BTreeMap<(Bytes, u64), bool>,
}

/// Returns false if an earlier PUB of another tenant has the text.
fn claim(tenants: &mut TextTenants, op: &Pub, text: &Bytes) -> bool {
    *tenants.entry((op.topic.clone(), text.clone())).or_insert_with(|| op.tenant.0.clone()) == op.tenant.0
}

impl NamePlan {
    pub(super) fn claim_id(&mut self, op: &Pub, id: &Bytes) -> bool {
        claim(&mut self.ids, op, id)
    }

    pub(super) fn claim_unique(&mut self, op: &Pub, text: &Bytes) -> bool {
        claim(&mut self.uniques, op, text)
    }

    pub(super) fn has_removed(&self, topic: &Bytes, id: u64) -> bool {
        self.removed.contains_key(&(topic.clone(), id))
    }

    pub(super) fn has_forgotten(&self, topic: &Bytes, id: u64) -> bool {
        self.removed.get(&(topic.clone(), id)) == Some(&true)
    }
}

/// What the commands of a transaction do to jobs (`earlier_commands.rs`).
#[derive(Debug, Default)]
pub(super) struct JobPlan {
    /// The shard time of the transaction.
    pub(super) time: u64,
    /// The deliveries whose jobs leave their groups by ACK or NACK.
    pub(super) ended: BTreeSet<DeliveryKey>,
    /// Those that become dead letters, each behind its first ID.
    pub(super) dying: BTreeSet<(u64, DeliveryKey)>,
    /// The messages that a QREMOVE has named so far.
    pub(super) removed: BTreeSet<u64>,
    /// The messages that a QRETRY has named so far.
    pub(super) retried: BTreeSet<u64>,
    /// The groups of the FETCH commands so far.
    pub(super) fetched: BTreeSet<GroupNumber>,
}

impl JobPlan {
    pub(super) fn dying(&self, first_id: u64) -> impl Iterator<Item = DeliveryKey> {
        let from_id = self.dying.range((first_id, DeliveryKey::MIN)..);
        from_id.take_while(move |(id, _)| *id == first_id).map(|(_, key)| *key)
    }
}

/// What the PUBs of a transaction add to a topic.
#[derive(Debug, Default)]
struct AddedToTopic {
    messages: usize,
    of_tenants: BTreeMap<Bytes, usize>,
    /// The publisher IDs. A later PUB with one of them adds nothing.
    ids: BTreeSet<Bytes>,
    /// The UNIQUE texts of the added messages that wait for their first delivery. A later PUB with
    /// one of them adds no message.
    uniques: BTreeSet<Bytes>,
}

impl QueuePlan {
    /// For a command outside of a transaction. To build and drop a plan would slow each PUB down.
    pub(crate) const NONE: &Self = &Self::empty();

    const fn empty() -> Self {
        Self {
            level: FeatureLevel::FIRST,
            publishes: false,
            settled: BTreeSet::new(),
            stepped: BTreeSet::new(),
            jobs: None,
            entries: BTreeSet::new(),
            entry_sums: BTreeMap::new(),
            unread_sums: BTreeMap::new(),
            removed: BTreeSet::new(),
            forgotten_ids: BTreeSet::new(),
            removed_items: 0,
            added_items: 0,
            freed: BTreeMap::new(),
            advanced_tenants: BTreeSet::new(),
            added: BTreeMap::new(),
            new_topics: 0,
            fetched: BTreeSet::new(),
            names: NamePlan { ids: BTreeMap::new(), uniques: BTreeMap::new(), removed: BTreeMap::new() },
        }
    }

    pub(crate) fn new(level: FeatureLevel, commands: &[Op]) -> Self {
        Self { level, publishes: commands.iter().any(|op| matches!(op, Op::Pub(_))), ..Self::empty() }
    }

    /// The numbers of messages and publisher IDs that the transaction adds to a topic, and the
    /// number of messages that it removes.
    pub(super) fn of_topic(&self, topic: &Bytes) -> (usize, usize, usize) {
        let (messages, ids) = self.added.get(topic).map_or((0, 0), |added| (added.messages, added.ids.len()));
        (messages, ids, self.freed.get(topic).copied().unwrap_or(0))
    }

    pub(super) fn added_of_tenant(&self, topic: &Bytes, tenant: &Bytes) -> usize {
        self.added.get(topic).and_then(|added| added.of_tenants.get(tenant)).copied().unwrap_or(0)
    }

    pub(super) fn advances_tenant(&self, group: GroupNumber, tenant: &Tenant) -> bool {
        self.advanced_tenants.contains(&(group, tenant.clone()))
    }

    /// Notes that a command removes a delivery. Returns false if an earlier one does.
    pub(super) fn remove_delivery(&mut self, key: DeliveryKey, tenant: Option<&Tenant>) -> bool {
        self.advanced_tenants.extend(tenant.map(|tenant| (key.group, tenant.clone())));
        self.removed.insert(key)
    }

    /// Returns the job's sums with this entry, or `None` if an earlier command sets it.
    pub(super) fn add_entry(
        &mut self,
        job: JobKey,
        label: Label,
        entries: usize,
        bytes: usize,
    ) -> Option<(usize, usize)> {
        let sums = self.entries.insert((job, label)).then(|| self.entry_sums.entry(job).or_default())?;
        *sums = (sums.0 + entries, sums.1 + bytes);
        Some(*sums)
    }

    /// Returns the job's sums with one more message.
    pub(super) fn add_unread(&mut self, job: JobKey, added_bytes: usize) -> (usize, usize) {
        let (messages, bytes) = self.unread_sums.entry(job).or_default();
        *messages += 1;
        *bytes += added_bytes;
        (*messages, *bytes)
    }

    pub(super) fn entry_sums_mut(&mut self, job: JobKey) -> &mut (usize, usize) {
        self.entry_sums.entry(job).or_default()
    }

    pub(crate) fn frees_id_of(&self, op: &Pub) -> bool {
        !self.forgotten_ids.is_empty()
            && op.id.as_ref().is_some_and(|id| self.forgotten_ids.contains(&IdHash::of(id)))
    }

    pub(super) fn has_id_of(&self, op: &Pub) -> bool {
        self.added.get(&op.topic).zip(op.id.as_ref()).is_some_and(|(added, id)| added.ids.contains(id))
    }

    pub(super) fn has_unique_of(&self, op: &Pub) -> bool {
        self.added
            .get(&op.topic)
            .zip(op.unique.as_ref())
            .is_some_and(|(added, text)| added.uniques.contains(text))
    }

    pub(super) fn fetches(&self, topic: &Bytes) -> bool {
        self.fetched.contains(topic)
    }

    /// The number of topics that the transaction creates, if it also publishes to this one.
    pub(super) fn new_topics_with(&self, topic: &Bytes, exists: bool) -> usize {
        self.new_topics + usize::from(!exists && !self.added.contains_key(topic))
    }

    /// Notes a FETCH or QREMOVE. After it, a message with a UNIQUE text may wait no more.
    pub(crate) fn add_fetch(&mut self, topic: &Bytes) {
        self.fetched.insert(topic.clone());
        if let Some(added) = self.added.get_mut(topic) {
            added.uniques.clear();
        }
    }

    /// Notes a QREMOVE, for the PUBs behind it.
    pub(crate) fn add_removal(&mut self, op: &JobIds) {
        self.add_fetch(&op.topic);
        for id in op.ids.iter().filter(|_| self.publishes) {
            *self.names.removed.entry((op.topic.clone(), *id)).or_default() |= op.forget.is_some();
        }
    }

    /// Notes a PUB that stores its publisher ID, if it has one.
    pub(super) fn add_id(&mut self, op: &Pub) {
        let added = self.added.entry(op.topic.clone()).or_default();
        added.ids.extend(op.id.clone());
        self.added_items += u64::from(op.id.is_some());
    }

    pub(super) fn add_message(&mut self, op: &Pub, topic_exists: bool) {
        self.new_topics = self.new_topics_with(&op.topic, topic_exists);
        self.add_id(op);
        let added = self.added.entry(op.topic.clone()).or_default();
        added.messages += 1;
        if let Some(tenant) = &*op.tenant {
            *added.of_tenants.entry(tenant.clone()).or_default() += 1;
        }
        added.uniques.extend(op.unique.clone());
        self.added_items += 1;
    }

    /// Notes a dead letter that a QSIGNAL adds to this topic.
    pub(super) fn add_unread_letter(&mut self, topic: Bytes, topic_exists: bool) {
        self.new_topics = self.new_topics_with(&topic, topic_exists);
        self.added.entry(topic).or_default();
        self.added_items += 1;
    }

    pub(super) fn remove_message(&mut self, topic: &Bytes) {
        *self.freed.entry(topic.clone()).or_default() += 1;
        self.removed_items += 1;
    }
}

/// What FETCH commands may still return.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FetchBudget {
    /// The total size of the messages.
    pub bytes: usize,
    /// When this is used up, each FETCH returns one message at most. `None` is no limit.
    pub work: Option<usize>,
}

impl Default for FetchBudget {
    /// The budget of a FETCH outside of a transaction.
    fn default() -> Self {
        Self { bytes: FETCH_BYTES_MAX, work: None }
    }
}
