//! What the engine passes to the journal.

use alloc::vec::Vec;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::members::MemberList;

use super::files::File;
use crate::persistent_types::{Entry, ReplicaRecord};

/// The changes of one engine turn that the node must write to its disk. The engine holds back the
/// effects that depend on them until `Input::Persisted` confirms that they are durable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Persist {
    /// The number of this batch. It increases by one with each batch.
    pub seq: u64,
    /// The changed replica records. If a record names a snapshot, the snapshot file is already on
    /// stable storage. So the journal may delete the log entries that the snapshot replaces.
    pub records: Vec<(ShardId, ReplicaRecord)>,
    /// For those of `records` that keep replaced entries for other replicas: the index after which
    /// the journal must not delete them.
    pub kept_after: Vec<(ShardId, Index)>,
    /// The new log entries. The entries of each shard are in the order of its log.
    pub entries: Vec<Entry>,
    /// The highest feature level that the node has seen in its cluster. The manifest gets it before
    /// any entry is written.
    pub level: FeatureLevel,
    /// The vote lockout after a restart, if it has changed.
    pub lockout_us: Option<u64>,
    /// The member list, if it has changed.
    pub members: Option<MemberList>,
    /// Files that are not needed any more when `rows` are on stable storage.
    pub unneeded: Vec<File>,
}
