//! The sorted names of one prefix, and its recent changes.
//!
//! The revision of a prefix is the sum of the digests of its keys. So it depends only on their
//! names and values. It means the same to every leader, also after a restore, and a follower that
//! is up to date gets nothing again after a failover.
//!
//! Invariant: undoing the changes from any one on gives a state with that change's `revision`.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::{PREFIX_KEYS_MAX, VALUES_MAX};
use quorate_protocol::op::{GetPrefix, PrefixReply};

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::keys::prefixes::LiveString;

/// The memory of a key or a change, without its name.
const ROW_BYTES: usize = 112;
/// A prefix keeps as many changes as it has keys, because the whole state is cheaper than more. But
/// it keeps at least this many.
const CHANGES_MIN: usize = 256;

#[derive(Clone, Copy)]
struct Member {
    digest: u64,
    /// The length of the name and the value.
    bytes: usize,
}

/// What was before a change.
struct Change {
    revision: u64,
    name: Bytes,
    digest: Option<u64>,
}

pub(super) struct Index {
    members: BTreeMap<Bytes, Member>,
    digests: u64,
    data_bytes: usize,
    changes: VecDeque<Change>,
    memory_bytes: usize,
    /// No key expires before this shard time.
    pub lives_until: u64,
}

impl Default for Index {
    fn default() -> Self {
        Self {
            members: BTreeMap::new(),
            digests: 0,
            data_bytes: 0,
            changes: VecDeque::new(),
            memory_bytes: 0,
            lives_until: u64::MAX,
        }
    }
}

impl Index {
    pub(super) fn revision(&self) -> u64 {
        self.digests & GetPrefix::REVISION_MAX
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(super) fn is_too_big(&self) -> bool {
        self.members.len() > PREFIX_KEYS_MAX || self.data_bytes > VALUES_MAX
    }

    /// Sets the present state of a key. Returns true if it differs from the former one.
    pub(super) fn set(&mut self, name: &[u8], key: Option<LiveString<'_>>, keeps_change: bool) -> bool {
        self.lives_until = self.lives_until.min(key.map_or(u64::MAX, LiveString::lives_until));
        let new = key.map(|key| Member { digest: key.digest(), bytes: key.bytes() });
        let known = self.members.get_key_value(name);
        let digest = known.map(|(_, old)| old.digest);
        if digest == new.map(|new| new.digest) {
            return false;
        }
        let name = known.map_or_else(|| Bytes::copy_from_slice(name), |(name, _)| name.clone());
        let row_bytes = ROW_BYTES + name.len();
        if keeps_change {
            self.keep(Change { revision: self.revision(), name: name.clone(), digest });
        }
        let old = match new {
            Some(new) => self.members.insert(name, new),
            None => self.members.remove(&name),
        };
        if let Some(old) = old {
            self.digests = self.digests.wrapping_sub(old.digest);
            self.data_bytes -= old.bytes;
            self.memory_bytes -= row_bytes;
        }
        if let Some(new) = new {
            self.digests = self.digests.wrapping_add(new.digest);
            self.data_bytes += new.bytes;
            self.memory_bytes += row_bytes;
        }
        true
    }

    fn keep(&mut self, change: Change) {
        self.memory_bytes += ROW_BYTES + change.name.len();
        self.changes.push_back(change);
        while self.changes.len() > self.members.len().max(CHANGES_MIN)
            && let Some(oldest) = self.changes.pop_front()
        {
            self.memory_bytes -= ROW_BYTES + oldest.name.len();
        }
    }

    /// Removes the keys that no longer exist.
    pub(super) fn remove_missing<'a>(&mut self, find: impl Fn(&[u8]) -> Option<LiveString<'a>>) {
        let (mut missing, mut lives_until) = (Vec::new(), u64::MAX);
        for name in self.members.keys() {
            match find(name) {
                Some(key) => lives_until = lives_until.min(key.lives_until()),
                None => missing.push(name.clone()),
            }
        }
        self.lives_until = lives_until;
        for name in missing {
            self.set(&name, None, true);
        }
    }

    /// The changes since a revision, the newest first. `None` if the revision is unknown.
    fn changes_since(&self, revision: u64) -> Option<impl Iterator<Item = &Change>> {
        let first = if revision == self.revision() {
            self.changes.len()
        } else {
            self.changes.iter().rposition(|change| change.revision == revision)?
        };
        Some(self.changes.range(first..).rev())
    }

    /// Estimates the size of `reply` without creating it.
    pub(super) fn reply_bytes(&self, after: u64) -> usize {
        let bytes = |change: &Change| self.members.get(&change.name).map_or(change.name.len(), |it| it.bytes);
        self.changes_since(after).map_or(self.data_bytes, |changes| changes.map(bytes).sum())
    }

    /// The reply for a client that knows the revision `after`.
    pub(super) fn reply(&self, after: u64, value_of: impl Fn(&[u8]) -> Bytes) -> PrefixReply {
        let pair = |name: &Bytes| (name.clone(), value_of(name));
        let Some(changes) = self.changes_since(after) else {
            let values = self.members.keys().map(pair).collect();
            return PrefixReply { values, ..PrefixReply::new(self.revision(), true) };
        };
        // The oldest change of a key comes last, and has what the client knows.
        let mut known = BTreeMap::new();
        known.extend(changes.map(|change| (&change.name, change.digest)));
        let mut reply = PrefixReply::new(self.revision(), false);
        for (name, digest) in known {
            match self.members.get(name).map(|member| member.digest) {
                same if same == digest => {}
                Some(_) => reply.values.push(pair(name)),
                None => reply.deleted.push(name.clone()),
            }
        }
        reply
    }

    pub(super) fn discard(self, deferred: &mut DeferredDrop) {
        let changed = self.changes.into_iter().map(|change| change.name);
        deferred.push(self.members.into_keys().chain(changed).map(|name| name.len()));
    }
}
