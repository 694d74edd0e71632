//! Finds the keys in a reply that a client with CLIENT TRACKING may cache.
//!
//! Invariants:
//! - A client may cache only the replies to GET, MGET and the reads of hashes, because only these
//!   are compared with the node's cache. That holds in a transaction too. For the keys of all other
//!   reads (EXISTS, STRLEN, TTL, …), the client gets an invalidation directly after the reply.
//! - The exception is TTL in a transaction that also has such a read of the key. Clients ask for it
//!   to limit the life of their copy, which the node also ends when the key expires.
//! - A connection with NOLOOP gets no invalidations for its own writes. So before such a write, the
//!   node removes the connection from the readers of the key. If the write then fails, the client
//!   still has the old value, and would not learn of later writes. So the client gets an
//!   invalidation after the reply, unless the reply proves that the key was written (`Done`).

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_protocol::command::Tracks;
use quorate_protocol::limits::MANY_MAX;
use quorate_protocol::op::{Done, HashQuery, HashRead, Op};
use quorate_protocol::reply::Reply;

use super::super::read_cache::Seen;

/// The keys of a request of a client with CLIENT TRACKING. The reply decides which of them the
/// client may cache.
#[derive(Debug, Default)]
pub struct TrackedReply {
    /// One for each element of the reply to a transaction, or else one for the whole reply.
    commands: Vec<TrackedCommand>,
    /// Keys of other reads, such as STRLEN. The client must not cache them, so it gets an
    /// invalidation for them after the reply.
    other_reads: Vec<Bytes>,
    is_transaction: bool,
    /// The replies to the reads of a script. They are compared instead of the script's own reply.
    script_replies: Option<Vec<Reply>>,
}

#[derive(Debug)]
enum TrackedCommand {
    /// GET or MGET. The reply contains the values of these keys in this order. The client may cache
    /// each value that is still current.
    Values(Vec<Bytes>),
    Hash(HashRead),
    /// The keys that a command writes, and which reply proves that it has written them. Only for
    /// connections with NOLOOP, which get no invalidations for their own writes.
    Write(Vec<Bytes>, Done),
    Other,
}

impl TrackedCommand {
    fn of(op: &Op, tracks_reads: bool, tracks_writes: bool) -> Self {
        match op {
            Op::Get(key) if tracks_reads => Self::Values(vec![key.clone()]),
            Op::MGet(keys) if tracks_reads => Self::Values(keys.clone()),
            Op::HashRead(read) if tracks_reads => Self::Hash(read.clone()),
            op if tracks_writes && !op.writes().is_empty() => {
                Self::Write(op.writes().into_owned(), op.done())
            }
            _ => Self::Other,
        }
    }

    /// The keys whose values are compared with the node's cache.
    fn compared_keys(&self) -> &[Bytes] {
        match self {
            Self::Values(keys) => keys,
            Self::Hash(read) => std::slice::from_ref(&read.key),
            Self::Write(..) | Self::Other => &[],
        }
    }

    /// `reply` is `None` if a transaction was aborted, or its outcome is unknown.
    fn add_stale_keys(
        self,
        reply: Option<&Reply>,
        may_cache: &mut impl FnMut(&Bytes, Seen<'_>) -> bool,
        stale: &mut Vec<Bytes>,
    ) {
        match (self, reply) {
            (Self::Write(keys, done), reply) if !reply.is_some_and(|reply| done.matches(reply)) => {
                stale.extend(keys);
            }
            (Self::Values(keys), Some(reply)) => {
                let values =
                    if let Reply::Array(values) = reply { &values[..] } else { std::slice::from_ref(reply) };
                for (key, value) in keys.into_iter().zip(values) {
                    let value = match value {
                        Reply::Bulk(value) => Some(value),
                        Reply::Nil => None,
                        // An error contains no value that the client could cache.
                        _ => continue,
                    };
                    if !may_cache(&key, Seen::Value(value)) {
                        stale.push(key);
                    }
                }
            }
            (Self::Hash(read), Some(reply))
                if reply.failure().is_none() && !may_cache(&read.key, Seen::Hash(&read.query, reply)) =>
            {
                stale.push(read.key);
            }
            _ => {}
        }
    }
}

impl TrackedReply {
    /// Returns the keys that a command reads or writes, as far as CLIENT TRACKING needs them;
    /// `None` if it needs none. `caching` means that the client has sent CLIENT CACHING for this
    /// command.
    #[must_use]
    pub fn of(op: &Op, tracks: &Tracks, caching: bool) -> Option<Box<Self>> {
        let (tracks_reads, tracks_writes) =
            (Self::tracks_reads(tracks, caching), Self::tracks_writes(tracks));
        let commands = op.commands().iter().map(|op| TrackedCommand::of(op, tracks_reads, tracks_writes));
        let is_transaction = matches!(op, Op::Multi(_));
        let mut tracked = Self { commands: commands.collect(), is_transaction, ..Self::default() };
        if tracks_reads {
            tracked.add_other_reads(op.commands());
        }
        let is_empty = tracked.other_reads.is_empty()
            && tracked.commands.iter().all(|command| matches!(command, TrackedCommand::Other));
        (!is_empty).then(|| Box::new(tracked))
    }

    /// Returns true if the client may cache what its next command reads.
    #[must_use]
    pub fn tracks_reads(tracks: &Tracks, caching: bool) -> bool {
        (!tracks.opt_in && !tracks.opt_out) || tracks.opt_in == caching
    }

    /// Returns true if the client stops being a reader of a key before it writes the key.
    #[must_use]
    pub fn tracks_writes(tracks: &Tracks) -> bool {
        tracks.no_loop && !tracks.broadcast
    }

    fn add_other_reads(&mut self, ops: &[Op]) {
        let mut compared = None;
        let compared_keys = || self.commands.iter().flat_map(TrackedCommand::compared_keys).collect();
        for op in ops.iter().filter(|op| op.is_read()) {
            match op {
                Op::Get(_) | Op::MGet(_) | Op::HashRead(_) => {}
                // These requests return no values that a client could cache. `Versions` is the
                // request that a WATCH sends to the shard.
                Op::Versions(_) | Op::CacheInfo(_) => {}
                Op::Ttl(ttl) if BTreeSet::contains(compared.get_or_insert_with(compared_keys), &&ttl.key) => {
                }
                op => self.other_reads.extend(op.keys().into_iter().cloned()),
            }
        }
    }

    /// Returns the reads that must precede a transaction, so that the node caches its keys. Only
    /// the reply to a plain read fills the cache. `is_missing` selects the keys.
    #[must_use]
    pub fn cache_fills(&self, is_missing: impl Fn(&Bytes) -> bool) -> Vec<Op> {
        let (mut fills, mut strings, mut keys) = (Vec::new(), Vec::new(), BTreeSet::new());
        for command in self.commands.iter().filter(|_| self.is_transaction) {
            for key in command.compared_keys() {
                if keys.len() == MANY_MAX || !is_missing(key) || !keys.insert(key) {
                    continue;
                }
                if let TrackedCommand::Hash(read) = command {
                    // A shard sends a very large hash to a cache only for HGETALL.
                    let query = if read.query == HashQuery::All { HashQuery::All } else { HashQuery::Count };
                    fills.push(Op::HashRead(HashRead { key: key.clone(), query }));
                } else {
                    strings.push(key.clone());
                }
            }
        }
        fills.extend((!strings.is_empty()).then_some(Op::Gets(strings)));
        fills
    }

    /// Notes that the reply to a transaction gets further elements at these ascending positions,
    /// for commands such as PUBLISH and PING.
    pub fn insert_replies(&mut self, positions: impl Iterator<Item = usize>) {
        for at in positions {
            if at < self.commands.len() {
                self.commands.insert(at, TrackedCommand::Other);
            }
        }
    }

    /// Notes that the transaction stands for the reads of a script, which have had these replies.
    pub fn set_script_replies(&mut self, replies: Vec<Reply>) {
        self.script_replies = Some(replies);
    }

    /// Adds keys that the client must drop, whatever the reply is.
    pub fn add_stale_keys(&mut self, keys: impl IntoIterator<Item = Bytes>) {
        self.other_reads.extend(keys);
    }

    /// Returns the keys that the client must not cache after `reply`. `may_cache` decides for each
    /// key whose value is in the reply.
    pub(crate) fn stale_keys(
        self,
        reply: &Reply,
        mut may_cache: impl FnMut(&Bytes, Seen<'_>) -> bool,
    ) -> Vec<Bytes> {
        let replies = match (&self.script_replies, reply) {
            (Some(replies), _) => &replies[..],
            (None, Reply::Array(replies)) if self.is_transaction => &replies[..],
            (None, _) if self.is_transaction => &[],
            (None, reply) => std::slice::from_ref(reply),
        };
        let mut stale = self.other_reads;
        for (at, command) in self.commands.into_iter().enumerate() {
            command.add_stale_keys(replies.get(at), &mut may_cache, &mut stale);
        }
        stale.sort_unstable();
        stale.dedup();
        stale
    }
}
