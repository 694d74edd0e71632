//! The properties of a command that follow from its description.

use core::slice;
use std::borrow::Cow;

use bytes::Bytes;

use super::commands::{Op, list_bytes};
use super::description::{Change, Description, Names, Place, Wait};
use super::hashes::{HashQuery, HashRead};
use super::keys::Fence;
use super::queues::Receipt;
use super::write_proof::Done;
use crate::limits::{INTEGER_BYTES_MAX, NUMBER_BYTES_MAX, REDRIVE_TIMEOUT, STORE_ROW, VALUE_MAX};
use crate::resources::Demand;

impl Op {
    /// The commands of a transaction, or else the command itself.
    #[must_use]
    pub fn commands(&self) -> &[Self] {
        if let Self::Multi(multi) = self { &multi.commands.0 } else { slice::from_ref(self) }
    }

    /// Returns true if the command only reads. The leader then answers it from the state of the
    /// shard, without a log entry. There is one exception: a read that follows unanswered writes of
    /// the same client connection may be logged, so that it sees these writes.
    #[must_use]
    pub fn is_read(&self) -> bool {
        // The fencing tokens of a transaction are checked when its log entry is applied.
        let needs_entry = matches!(self, Self::Multi(_)) && self.fences().next().is_some();
        !needs_entry && self.commands().iter().all(|op| op.describe().is_read)
    }

    /// Returns true if the command only reads keys, and names all of them. Such a command takes
    /// little time, and every replica can execute it. So it may be logged after the unanswered
    /// writes of its connection.
    #[must_use]
    pub fn reads_named_keys(&self) -> bool {
        let this = self.describe();
        this.is_read && !this.needs_leader && matches!(this.names, Names::Key(_) | Names::Keys(..))
    }

    /// Returns true if the command is a read that searches the keys, locks or topics of a shard.
    #[must_use]
    pub fn is_search(&self) -> bool {
        let this = self.describe();
        this.is_read
            && matches!(
                this.names,
                Names::AllKeys(_)
                    | Names::AllLocks(_)
                    | Names::AllTopics(_)
                    | Names::KeysFrom(_)
                    | Names::LocksFrom(_)
                    | Names::TopicsFrom(_)
            )
    }

    /// The key of a command that always names exactly one key, such as GET.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        if let Names::Key(key) = self.describe().names { Some(key) } else { None }
    }

    /// All keys that the command names. A key that is named twice appears twice.
    #[must_use]
    pub fn keys(&self) -> Vec<&Bytes> {
        if let Self::Multi(multi) = self {
            let watched = multi.watched.iter().map(|(key, _)| key);
            return watched.chain(multi.commands.0.iter().flat_map(Self::keys)).collect();
        }
        match self.describe().names {
            Names::Key(key) | Names::TopicAndKey(_, key) => vec![key],
            Names::TwoKeys(from, to) => vec![from, to],
            Names::Keys(keys, ..) | Names::KeysOfShard(keys) => keys.iter().collect(),
            Names::Pairs(op) => op.pairs.iter().map(|(key, _)| key).collect(),
            _ => Vec::new(),
        }
    }

    /// The keys that the command may change. See also `writes_all`.
    #[must_use]
    pub fn writes(&self) -> Cow<'_, [Bytes]> {
        let this = self.describe();
        match this.names {
            _ if !this.may_write_keys() => Cow::Borrowed(&[]),
            Names::TwoKeys(from, to) if !matches!(this.change, Some(Change::CopyFrom(_))) => {
                Cow::Owned(vec![from.clone(), to.clone()])
            }
            Names::Key(key) | Names::TwoKeys(_, key) => Cow::Borrowed(slice::from_ref(key)),
            Names::Keys(keys, ..) => Cow::Borrowed(keys),
            Names::Pairs(op) => op.pairs.iter().map(|(key, _)| key.clone()).collect(),
            Names::Transaction => self.commands().iter().flat_map(|op| op.writes().into_owned()).collect(),
            _ => Cow::Borrowed(&[]),
        }
    }

    /// Returns true if the command may change every key of a shard, as FLUSHALL does.
    #[must_use]
    pub fn writes_all(&self) -> bool {
        self.describe().writes_all()
    }

    /// Calls `visit` with each named key that the command may change, and with the change.
    pub fn for_each_change(&self, visit: &mut dyn FnMut(&Bytes, Change<'_>)) {
        for op in self.commands() {
            let this = op.describe();
            match (this.names, this.change) {
                (Names::Key(key) | Names::TwoKeys(_, key), Some(change)) => visit(key, change),
                (Names::Keys(keys, ..), Some(change)) => keys.iter().for_each(|key| visit(key, change)),
                (Names::Pairs(op), _) => {
                    op.pairs.iter().for_each(|(key, value)| visit(key, Change::Set(value)))
                }
                _ => {}
            }
        }
    }

    /// The most by which the command increases the memory of the keys, whatever they contain.
    /// `None` if it changes no key.
    #[must_use]
    pub fn growth_bound_bytes(&self) -> Option<u64> {
        let mut bound = self.writes_all().then_some(0);
        self.for_each_change(&mut |key, change| {
            let bound = bound.get_or_insert(0);
            let (offset, bytes) = match change {
                Change::Set(value) | Change::Append(value) => (0, value.len()),
                Change::SetUpTo(bytes) => (0, bytes),
                Change::Overwrite(offset, value) => (offset, value.len()),
                Change::Bit(offset) => (offset / 8, 1),
                Change::Add(_) => (0, INTEGER_BYTES_MAX),
                Change::AddFloat(_) => (0, NUMBER_BYTES_MAX),
                Change::CopyFrom(_) => (0, VALUE_MAX),
                Change::MoveFrom(_) => (0, 0),
                Change::Fields(change) if change.removes() => return,
                Change::Fields(change) => (0, change.growth_bound_bytes()),
                Change::Deadline | Change::Remove => return,
            };
            *bound += STORE_ROW + offset.min(VALUE_MAX as u64) + (key.len() + bytes) as u64;
        });
        bound
    }

    /// How the command changes the need for disk space and memory.
    #[must_use]
    pub fn demand(&self) -> Demand {
        let Self::Multi(multi) = self else { return self.describe().demand };
        // The shard may store the replies to the reads of a transaction.
        let least = if self.may_have_large_reply() { Demand::Little } else { Demand::Frees };
        multi.commands.0.iter().map(Self::demand).fold(least, Demand::max)
    }

    /// Returns true if the command brings a job closer to its end, or is a transaction that does.
    #[must_use]
    pub fn advances_job(&self) -> bool {
        let advances = |op: &Self| {
            matches!(
                op,
                Self::Ack(_)
                    | Self::Step(_)
                    | Self::Signal(_)
                    | Self::AddToInbox(_)
                    | Self::AwaitEntries(_)
                    | Self::Spawn(_)
            )
        };
        self.commands().iter().any(advances)
    }

    /// The reply that proves that the command has written all its keys. For a transaction, call
    /// this function for each of its commands.
    #[must_use]
    pub fn done(&self) -> Done {
        let Self::Del(keys) = self else { return self.describe().done };
        // A lower number of deleted keys does not say which keys did not exist.
        let mut names: Vec<_> = keys.iter().collect();
        names.sort_unstable();
        names.dedup();
        Done::Int(i64::try_from(names.len()).unwrap_or(i64::MAX))
    }

    /// Removes the cursor and the count of each HSCAN. See `LevelChange::HashPages`.
    pub fn remove_hash_pages(&mut self) {
        match self {
            Self::HashRead(HashRead { query: HashQuery::Scan(scan), .. }) => scan.page.0 = None,
            Self::Multi(multi) => multi.commands.0.iter_mut().for_each(Self::remove_hash_pages),
            _ => {}
        }
    }

    /// The key whose value the node may cache when it gets the reply.
    #[must_use]
    pub fn cacheable_key(&self) -> Option<&Bytes> {
        if let Self::Get(key) | Self::HashRead(HashRead { key, .. }) = self { Some(key) } else { None }
    }

    /// Returns true if the command may be part of a transaction.
    #[must_use]
    pub fn may_be_queued(&self) -> bool {
        let this = self.describe();
        this.in_multi && this.wait_ms == 0
    }

    /// For a command of a transaction: returns true if Redis has it, with all its options.
    #[must_use]
    pub fn exists_in_redis(&self) -> bool {
        // What Quorate adds to the commands on keys are versions, locks and jobs, as for scripts.
        self.may_run_in_script()
    }

    /// Returns true if a script may call the command. A script runs on a copy of its keys, which
    /// has no versions, locks or jobs.
    #[must_use]
    pub fn may_run_in_script(&self) -> bool {
        let this = self.describe();
        self.may_be_queued()
            && !self.keys().is_empty()
            && !this.uses_version
            && this.fence.is_none()
            && this.job_topic.is_none()
    }

    /// The fencing tokens that are checked before the command is executed. If one of the locks is
    /// not held with its token, the command has no effect.
    pub fn fences(&self) -> impl Iterator<Item = &Fence> {
        self.commands().iter().filter_map(Self::fence)
    }

    /// Returns true if anything but the keys that the command writes can prevent its effect.
    #[must_use]
    pub fn may_be_aborted(&self) -> bool {
        matches!(self, Self::Multi(_)) || self.fence().is_some()
    }

    fn fence(&self) -> Option<&Fence> {
        self.describe().fence
    }

    /// Returns true if the command is a lock command or a transaction. The node forwards such a
    /// command only when it has the replies to all commands that the same client connection has
    /// sent before and that went to other shards. So a lock is not released before the writes
    /// that it protects have taken effect, unless the client lets an UNLOCK pass a waiting command
    /// (`passes_waiting`).
    #[must_use]
    pub fn is_lock_command(&self) -> bool {
        self.describe().is_lock_command()
    }

    /// Returns true if the command may be executed while an earlier command of the same connection
    /// still waits, for example for a lock. `Place` has the rule.
    #[must_use]
    pub fn passes_waiting(&self) -> bool {
        self.describe().passes_waiting()
    }

    /// The topics and IDs of the jobs for which the command acts, and which must not be answered
    /// before it.
    pub fn continued_jobs(&self) -> impl Iterator<Item = (&Bytes, u64)> {
        self.commands().iter().filter_map(|op| match op.describe().place {
            Place::BeforeAnswer(topic, receipt) => Some((topic, receipt.id)),
            _ => None,
        })
    }

    /// The topic, the group and the deliveries, if the command is an answer that ends them.
    #[must_use]
    pub fn answered_deliveries(&self) -> Option<(&Bytes, Option<&Bytes>, &[Receipt])> {
        let Place::Answers(topic, group, receipts) = self.describe().place else { return None };
        Some((topic, group, receipts))
    }

    /// Returns true if the command extends the leases of locks or of a message.
    #[must_use]
    pub fn renews(&self) -> bool {
        matches!(self.describe().place, Place::Renews { .. })
    }

    /// Returns true if the command only keeps or gives up locks or messages that its client holds.
    #[must_use]
    pub fn keeps_or_gives_up(&self) -> bool {
        !matches!(self.describe().place, Place::InOrder | Place::BeforeAnswer(..))
    }

    /// Returns true if the shard accepts the command only if the node that forwards it has an open
    /// session there. When the session ends, the shard releases everything that the node's
    /// connections own.
    #[must_use]
    pub fn needs_session(&self) -> bool {
        self.commands().iter().any(|op| op.describe().needs_session)
    }

    /// Returns true if the command can give the connection a lock, a message or a subscription. The
    /// shard must then be notified when the connection closes.
    #[must_use]
    pub fn acquires(&self) -> bool {
        self.commands().iter().any(|op| op.describe().acquires)
    }

    /// The longest time that the command may wait in its shard, for example for a lock.
    #[must_use]
    pub fn wait_ms(&self) -> u64 {
        self.describe().wait_ms
    }

    /// Returns true for GETV, HGETV and LOCKINFO with AFTER, QGET with WAIT, and GETPREFIX.
    #[must_use]
    pub fn is_waiting_read(&self) -> bool {
        self.describe().wait == Wait::ForChange
    }

    /// Returns true if CANCEL can withdraw the command.
    #[must_use]
    pub fn is_cancellable(&self) -> bool {
        matches!(self.describe().wait, Wait::ForTurn | Wait::ForChange)
    }

    /// Changes the time of a waiting read.
    pub fn set_wait_of_read(&mut self, wait_ms: u64) {
        match self {
            Self::GetVAfter(read) | Self::HashGetVAfter(read) | Self::LockInfoAfter(read) => {
                read.wait_ms = wait_ms
            }
            Self::AwaitJob(read) => read.wait_ms = wait_ms,
            Self::GetPrefix(read) => read.wait_ms = read.wait_ms.min(wait_ms),
            _ => {}
        }
    }

    /// The time that a client adds to its timeout for this command. Unlike `wait_ms`, this includes
    /// the slices of a REDRIVE or QFORGET.
    #[must_use]
    pub fn reply_delay_ms(&self) -> u64 {
        if let Self::Redrive(_) | Self::ForgetNames(_) = self { REDRIVE_TIMEOUT } else { self.wait_ms() }
    }

    /// The topic, if the command may move or delete any number of its messages, or depends on all
    /// of them. Such commands take effect one after another, and each may need many log entries.
    #[must_use]
    pub fn whole_topic(&self) -> Option<&Bytes> {
        let this = self.describe();
        let (Names::Topic(topic) | Names::TwoTopics(topic, _)) = this.names else { return None };
        this.whole_topic.then_some(topic)
    }

    /// Returns true if the reply may contain values, messages or lists. The node estimates the size
    /// of such replies in advance, and limits their total size for each client connection.
    #[must_use]
    pub fn may_have_large_reply(&self) -> bool {
        self.commands().iter().any(|op| op.describe().large_reply)
    }

    /// The approximate memory that the command holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        if let Self::Multi(multi) = self {
            let watched: usize = multi.watched.iter().map(|(key, _)| 40 + key.len()).sum();
            return 64 + watched + multi.commands.0.iter().map(|op| 64 + op.weight()).sum::<usize>();
        }
        self.describe().weight()
    }
}

impl Description<'_, Op> {
    #[inline(always)]
    pub(super) fn is_lock_command(&self) -> bool {
        matches!(self.names, Names::Lock(_) | Names::AllLocks(_) | Names::LocksFrom(_) | Names::Transaction)
    }

    #[inline(always)]
    pub(super) fn passes_waiting(&self) -> bool {
        match self.place {
            Place::InOrder | Place::BeforeAnswer(..) => false,
            Place::Renews { passes } | Place::Releases { passes } => passes,
            Place::Answers(_, _, receipts) => receipts.iter().all(|receipt| receipt.attempt.is_some()),
        }
    }

    #[inline(always)]
    pub(super) fn writes_all(&self) -> bool {
        !self.is_read && matches!(self.names, Names::AllKeys(_) | Names::KeysFrom(_))
    }

    #[inline(always)]
    pub(super) fn may_write_keys(&self) -> bool {
        use Names::{Key, Keys, Pairs, Transaction, TwoKeys};
        !self.is_read && matches!(self.names, Key(_) | TwoKeys(..) | Keys(..) | Pairs(_) | Transaction)
    }

    #[inline(always)]
    pub(super) fn weight(&self) -> usize {
        let named_bytes = match (&self.names, self.change) {
            (
                Names::Key(key),
                Some(Change::Set(value) | Change::Append(value) | Change::Overwrite(_, value)),
            ) => key.len() + value.len(),
            (Names::Key(key), Some(Change::Fields(change))) => {
                key.len() + change.bytes() + 64 * change.count()
            }
            (Names::Key(key), _) => 32 + key.len(),
            (Names::TwoKeys(from, to), _) => 64 + from.len() + to.len(),
            (Names::Keys(keys, ..) | Names::KeysOfShard(keys), _) => list_bytes(keys),
            (Names::Pairs(op), _) => op.pairs.iter().map(|(key, value)| 64 + key.len() + value.len()).sum(),
            (Names::Topic(topic), _) => topic.len(),
            (
                Names::TwoTopics(topic, other)
                | Names::ParentAndChild(topic, other)
                | Names::TopicAndKey(topic, other),
                _,
            ) => topic.len() + other.len(),
            _ => 0,
        };
        64 + named_bytes + self.extra_bytes
    }
}
