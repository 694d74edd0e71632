//! Names of the first release (`04eefe0`) that programs may still use. They are deprecated, and the
//! documentation does not show them.
#![allow(deprecated, reason = "this module defines the deprecated names")]

use std::time::Duration;

use crate::client::Client;
use crate::cluster_status::{ShardInfo, ShardStatus};
use crate::error::Error;
use crate::keys::Set;
use crate::locks::HeldLock;
use crate::single_node::Node;

/// The former name of [`HeldLock`].
#[deprecated(note = "use `HeldLock`")]
pub type Held = HeldLock;

/// The former name of [`ShardStatus`].
#[deprecated(note = "use `ShardStatus`")]
pub type GroupStatus = ShardStatus;

/// The former form of [`ShardInfo`].
#[deprecated(note = "use `ShardInfo`")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionInfo {
    /// See [`ShardInfo::shard`].
    pub partition: u64,
    /// See [`ShardInfo::leader`].
    pub leader: Option<u64>,
    /// See [`ShardInfo::replicas`].
    pub replicas: Vec<u64>,
    /// See [`ShardInfo::target`].
    pub target: Option<Vec<u64>>,
}

fn partition(ShardInfo { shard, leader, replicas, target }: ShardInfo) -> PartitionInfo {
    PartitionInfo { partition: shard, leader, replicas, target }
}

impl Client {
    /// The former form of [`Client::shards`].
    #[deprecated(note = "use `shards`")]
    #[doc(hidden)]
    pub async fn partitions(&self) -> Result<Vec<PartitionInfo>, Error> {
        Ok(self.shards().await?.into_iter().map(partition).collect())
    }
}

impl Node {
    /// The former form of [`Node::shards`].
    #[deprecated(note = "use `shards`")]
    #[doc(hidden)]
    pub async fn partitions(&mut self) -> Result<Vec<PartitionInfo>, Error> {
        Ok(self.shards().await?.into_iter().map(partition).collect())
    }

    /// The former name of [`Node::set_reply_timeout`].
    #[deprecated(note = "use `set_reply_timeout`")]
    #[doc(hidden)]
    pub fn set_patience(&mut self, patience: Duration) {
        self.set_reply_timeout(patience);
    }
}

impl Error {
    /// The former name of [`Error::is_retryable`].
    #[deprecated(note = "use `is_retryable`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_passing(&self) -> bool {
        self.is_retryable()
    }
}

impl Set {
    /// Changes nothing: every write is on a majority of disks before its reply.
    #[deprecated(note = "it has no effect; remove the call")]
    #[doc(hidden)]
    #[must_use]
    pub fn write_back(self) -> Self {
        self
    }
}
