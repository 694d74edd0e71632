//! What the router keeps about each pair of a connection and a shard: which requests are
//! unanswered, and whether the shard may hold locks or messages for the connection.

use alloc::vec::Vec;

use quorate_protocol::id::{SessionId, ShardId, Term};

#[derive(Debug, Default, Clone)]
pub(super) struct ShardUsage {
    /// How many reads and how many writes are unanswered. On an ordered connection, one of the two
    /// numbers is 0. A read that is written to the log counts as a write. A command that may wait
    /// in the shard for long, such as LOCK WAIT, is not counted.
    pub(super) reads: u32,
    pub(super) writes: u32,
    /// On an ordered connection: when the shard last replied to a request. Replies that pass a
    /// waiting command do not count.
    pub(super) replied_at_us: u64,
    /// The term of the leader to which the last request was sent. An ordered connection sends
    /// nothing to a leader of another term until all requests to this one are answered.
    pub(super) term: Term,
    /// The number of refusals that the connection has got from the shard. Every request is sent
    /// with this number. After a refusal, the leader also refuses the requests with the old number,
    /// which were already on their way.
    pub(super) rejection_epoch: u64,
    /// After a refusal, the requests to this shard that the client had already sent are refused
    /// too, because the commands of a connection must take effect in order. This is the number of
    /// the last such request.
    pub(super) refused_upto: u64,
    /// The last request that was refused for a reason of its own. `refused_upto` grows until the
    /// client can know of this. If the refusals that follow from it counted too, they would never
    /// end for a client that always has unanswered requests.
    pub(super) refused_request: u64,
    /// The session of this node in the shard when the connection last sent a command that needs
    /// one, such as LOCK. If this session has ended since, the shard has released the locks of the
    /// connection.
    pub(super) session: SessionId,
    /// True if the shard may hold locks, messages or subscriptions for the connection.
    pub(super) may_hold: bool,
    /// True if the connection has sent GETV FILL to the shard. Then the shard may wait for a value
    /// from this client, or this client may wait for a value from another client.
    pub(super) may_fill: bool,
    /// The last request that the shard has accepted, and when it was sent.
    pub(super) last_accepted: (u64, u64),
    /// The attempts of GETV and LOCKINFO with AFTER that have got no response. The leader may still
    /// hold them.
    pub(super) waiting_reads: u32,
}

impl ShardUsage {
    pub(super) fn is_idle(&self) -> bool {
        self.reads + self.writes == 0
    }

    pub(super) fn note_accepted(&mut self, id: u64, sent: Sent) {
        self.last_accepted = self.last_accepted.max((id, sent.at_us));
    }

    /// Returns true if the shard has accepted a request that was sent behind this one.
    pub(super) fn is_passed(&self, id: u64, sent: Sent) -> bool {
        id < self.last_accepted.0 && sent.at_us <= self.last_accepted.1
    }

    pub(super) fn unanswered_mut(&mut self, is_logged: bool) -> &mut u32 {
        if is_logged { &mut self.writes } else { &mut self.reads }
    }
}

use super::pending_request::Sent;

/// The shards to which a connection has sent requests, sorted by shard. To save memory, the list
/// has no spare capacity: there can be many idle connections, and most of them use only one or two
/// shards.
#[derive(Debug, Default)]
pub(super) struct ConnectionShards(Vec<(ShardId, ShardUsage)>);

impl ConnectionShards {
    fn position(&self, shard: ShardId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&shard, |(shard, _)| *shard)
    }

    pub(super) fn get(&self, shard: ShardId) -> Option<&ShardUsage> {
        self.position(shard).ok().map(|at| &self.0[at].1)
    }

    pub(super) fn get_mut(&mut self, shard: ShardId) -> Option<&mut ShardUsage> {
        self.position(shard).ok().map(|at| &mut self.0[at].1)
    }

    pub(super) fn get_or_insert(&mut self, shard: ShardId) -> &mut ShardUsage {
        let at = self.position(shard).unwrap_or_else(|at| {
            self.0.reserve_exact(1);
            self.0.insert(at, (shard, ShardUsage::default()));
            at
        });
        &mut self.0[at].1
    }

    /// Refuses request `id` in each shard that has refused a request after `known`.
    pub(super) fn extend_refusals(&mut self, known: u64, id: u64) {
        for (_, usage) in self.0.iter_mut().filter(|(_, usage)| known < usage.refused_request) {
            usage.refused_upto = id;
        }
    }

    /// Applies the refusals in each of these shards to all of them.
    pub(super) fn share_refusals(&mut self, shards: impl Iterator<Item = ShardId> + Clone) {
        let usages = || shards.clone().filter_map(|shard| self.get(shard));
        let upto = usages().map(|usage| usage.refused_upto).max().unwrap_or(0);
        let request = usages().map(|usage| usage.refused_request).max().unwrap_or(0);
        for shard in shards {
            let usage = self.get_or_insert(shard);
            usage.refused_upto = upto;
            usage.refused_request = request;
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(ShardId, ShardUsage)> {
        self.0.iter()
    }
}
