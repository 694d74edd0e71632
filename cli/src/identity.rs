//! What tells one cluster, and one process, from another.
//!
//! The id of a cluster follows from the addresses of its founders. So two containers of one image
//! have the same cluster id and node id. The ids of their data directories are random, and differ.

use quorate_client::reply::Reply;
use quorate_client::{Error, Node, ShardStatus, Status};

use crate::fields::info_field;

/// What a node says about itself.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub(crate) status: Status,
    /// The reply to `INFO server`. `None` if the user may not run INFO.
    pub(crate) info: Option<String>,
}

/// Whether two nodes belong to one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    /// They do, unless one runs on a copy of a data directory.
    SameDirectories,
    /// The cluster ids are equal, but a node does not show the ids of the directories.
    Unknown,
    OtherCluster,
}

impl Identity {
    pub(crate) async fn read(node: &mut Node) -> Result<Self, Error> {
        let status = node.status().await?;
        let info = match node.call(["INFO", "server"]).await {
            Ok(Reply::Bulk(text)) => Some(String::from_utf8_lossy(&text).into_owned()),
            Ok(_) | Err(Error::Refused(_)) => None,
            Err(error) => return Err(error),
        };
        Ok(Self { status, info })
    }

    fn field(&self, name: &str) -> Option<&str> {
        info_field(self.info.as_deref()?, name)
    }

    /// Returns `None` without INFO. The list is empty until the cluster has formed.
    pub(crate) fn directory_ids(&self) -> Option<Vec<&str>> {
        Some(self.field("quorate_directory_ids")?.split_terminator(',').collect())
    }

    pub(crate) fn relation_to(&self, other: &Self) -> Relation {
        let own_ids = self.directory_ids().unwrap_or_default();
        let other_ids = other.directory_ids().unwrap_or_default();
        if self.status.cluster != other.status.cluster {
            Relation::OtherCluster
        } else if own_ids.is_empty() || other_ids.is_empty() {
            Relation::Unknown
        } else if own_ids.iter().any(|id| other_ids.contains(id)) {
            Relation::SameDirectories
        } else {
            Relation::OtherCluster
        }
    }

    /// `self` was read from `node`, and `later` after it, from a node with the same ids.
    ///
    /// Without a `run_id`, this asks `node` again. The replies of one process form one history.
    pub(crate) async fn is_same_process(&self, node: &mut Node, later: &Self) -> bool {
        if let Some((own, other)) = self.field("run_id").zip(later.field("run_id")) {
            return own == other;
        }
        can_follow(&self.status, &later.status)
            && node.status().await.is_ok_and(|last| can_follow(&later.status, &last))
    }
}

/// Returns whether one process can have given both replies, in this order.
fn can_follow(earlier: &Status, later: &Status) -> bool {
    let has_gone_on = |old: &ShardStatus| match later.shards.iter().find(|new| new.shard == old.shard) {
        Some(new) if new.applied == old.applied => new.digest == old.digest,
        Some(new) => new.applied > old.applied,
        None => false,
    };
    earlier.boot == later.boot && earlier.shards.iter().all(has_gone_on)
}
