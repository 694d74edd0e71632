//! The simulated backup client, and the backup that it takes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_harness::rng::Rng;
use quorate_protocol::id::{Index, ShardId};

/// The number of the backup client's first connection. All other clients have lower connection
/// numbers, so the simulator recognizes the replies to the backup client.
pub const FIRST_CONN: u64 = 1 << 35;

/// A request of the backup client.
#[derive(Debug, Clone)]
pub enum BackupRequest {
    /// SNAPSHOT, which makes a node take a snapshot of every shard. For each shard, the map
    /// contains the last log entry that the snapshot must include, and the incarnation, a number
    /// that changes when the node replaces its replica of the shard. The flag is true if a backup
    /// copies the snapshots.
    Snapshot(BTreeMap<ShardId, (Index, u32)>, bool),
    /// SNAPSHOT READ, which returns a piece of a snapshot file.
    Read,
}

/// The backup client and its pending requests.
pub struct BackupClient {
    pub next: u64,
    /// The requests without a reply. Each key consists of the node, the value of `Node::life` when
    /// the request was sent, and the connection.
    pub pending: BTreeMap<(usize, u64, u64), BackupRequest>,
    /// The source of the backup client's random decisions.
    pub rng: Rng,
    /// The number of successful SNAPSHOT requests.
    pub done: u64,
}

impl BackupClient {
    /// Returns a client that has sent no requests.
    #[must_use]
    pub fn new(rng: Rng) -> Self {
        Self { next: FIRST_CONN, pending: BTreeMap::new(), rng, done: 0 }
    }
}

/// The files that a backup has copied. For each shard: the log index of its snapshot, the bytes of
/// the snapshot file, and the files with its queue messages, by their numbers.
pub type Parts = BTreeMap<ShardId, (Index, Bytes, BTreeMap<u64, Bytes>)>;

/// A backup of the simulated cluster, in progress or complete.
#[derive(Debug)]
pub struct Backup {
    pub began: u64,
    /// The shards whose snapshots have not been copied yet.
    pub missing: BTreeSet<ShardId>,
    pub parts: Parts,
    pub ended: Option<u64>,
}
