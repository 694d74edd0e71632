//! The reads of a script whose client uses CLIENT TRACKING. They are tracked like a transaction
//! with the same reads: each reply is compared with the node's cache when the script has ended.
//!
//! Invariants:
//! - The comparison is valid however the script has ended. A value that the script has written and
//!   then read agrees with the cache only if the write has taken effect.
//! - Without NOLOOP, a key that the script reads and then writes is invalidated, as in Redis.
//! - The reply of a script does not show which keys it has written. So a client with NOLOOP gets an
//!   invalidation for each of them. The exception is a string that the script has read with GET,
//!   and of which it has changed only the deadline. Otherwise a client that renews its lock after
//!   each invalidation would never stop.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_protocol::command::Tracks;
use quorate_protocol::op::{Commands, Multi, Op};
use quorate_protocol::reply::Reply;

use super::client_tracking::TrackedReply;

/// The keys of further reads are invalidated.
const COMPARED_BYTES_MAX: usize = 1 << 20;
/// The memory of a read, without its keys and values.
const READ_BYTES: usize = size_of::<Op>() + size_of::<Reply>();

/// What a script has read and written.
#[derive(Debug, Default)]
pub struct ScriptReads {
    /// The reads that are compared with the cache, and their replies.
    compared: Vec<(Op, Reply)>,
    compared_bytes: usize,
    /// The keys of all reads so far.
    read: BTreeSet<Bytes>,
    /// Those of them whose value a GET has returned.
    strings: BTreeSet<Bytes>,
    /// Those of them with a read that is not in `compared`.
    uncompared: BTreeSet<Bytes>,
    /// Those of them that were written after a read.
    overwritten: BTreeSet<Bytes>,
    /// The written keys, except for changes of the deadlines of `strings`.
    changed: BTreeSet<Bytes>,
}

impl ScriptReads {
    pub(crate) fn add_read(&mut self, op: Op, reply: &Reply) {
        let keys = op.keys().into_iter().cloned();
        self.read.extend(keys.clone());
        let bytes = self.compared_bytes + READ_BYTES + op.weight() + reply.weight();
        // A script can catch an error, and return a value that depends on it.
        if bytes > COMPARED_BYTES_MAX || reply.failure().is_some() {
            return self.uncompared.extend(keys);
        }
        if let (Op::Get(key), Reply::Bulk(_)) = (&op, reply) {
            self.strings.insert(key.clone());
        }
        self.compared_bytes = bytes;
        self.compared.push((op, reply.clone()));
    }

    pub(crate) fn has_read(&self, key: &Bytes) -> bool {
        self.read.contains(key)
    }

    pub(crate) fn add_write(&mut self, op: &Op) {
        let keeps_value = matches!(op, Op::Expire(_) | Op::ExpireAt(_) | Op::Persist(_));
        for key in op.writes().iter() {
            if self.read.contains(key) {
                self.overwritten.insert(key.clone());
            }
            if !keeps_value || !self.strings.contains(key) {
                self.changed.insert(key.clone());
            }
        }
    }

    /// Makes the client drop all keys that the script has read.
    pub(crate) fn forget_values(&mut self) {
        self.uncompared.clone_from(&self.read);
        (self.compared, self.compared_bytes) = (Vec::new(), 0);
    }

    /// The approximate memory of the replies, in bytes.
    pub(crate) fn weight(&self) -> usize {
        self.compared_bytes
    }

    /// `caching` is as in `TrackedReply::of`.
    pub(crate) fn into_tracked_reply(self, tracks: &Tracks, caching: bool) -> Box<TrackedReply> {
        let (reads, replies) = self.compared.into_iter().unzip();
        let transaction = Op::Multi(Multi { watched: Vec::new(), commands: Commands(reads) }.into());
        let mut tracked = TrackedReply::of(&transaction, tracks, caching).unwrap_or_default();
        tracked.set_script_replies(replies);
        if TrackedReply::tracks_reads(tracks, caching) {
            tracked.add_stale_keys(self.uncompared);
            if !tracks.no_loop {
                tracked.add_stale_keys(self.overwritten);
            }
        } else if TrackedReply::tracks_writes(tracks) {
            // No read adds the client to the readers of a renewed key again.
            tracked.add_stale_keys(self.overwritten);
        }
        if TrackedReply::tracks_writes(tracks) {
            tracked.add_stale_keys(self.changed);
        }
        tracked
    }
}
