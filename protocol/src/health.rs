//! What nodes tell each other about their health.
//!
//! A follower answers heartbeats even if it cannot store or apply entries. So each node reports
//! what hinders it, and the leader of a shard reports to all nodes what it concludes.

use bytes::Bytes;

use crate::feature_level::FeatureLevel;
use crate::id::{NodeId, ShardId};
use crate::wire::Added;
use crate::{wire_enum, wire_struct};

wire_enum! {
    /// Why a shard cannot rely on the replica of a node. A later variant may be the cause of an
    /// earlier one.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Impairment {
        /// The replica does not answer its leader.
        Silent = 1,
        /// The replica lacks entries that were committed long ago.
        BehindInStoring = 2,
        /// The replica has such entries but has not applied them, or it loads a snapshot.
        BehindInApplying = 3,
        /// The disk has stalled, or is much slower than those of the majority.
        SlowDisk = 4,
        /// The disk has no space for new data.
        FullDisk = 5,
        /// The node was asked to stop.
        Stopping = 6,
        /// The node avoids leadership, and has not said why.
        Unfit = 7,
    }
}

impl Impairment {
    /// The impairment as the rest of a sentence that begins with "node N".
    #[must_use]
    pub fn predicate(self) -> &'static str {
        match self {
            Self::Silent => "does not answer",
            Self::BehindInStoring => "is behind in storing entries",
            Self::BehindInApplying => "is behind in applying entries",
            Self::SlowDisk => "has a slow disk",
            Self::FullDisk => "has a full disk",
            Self::Stopping => "is stopping",
            Self::Unfit => "is stopping, or has a slow or full disk",
        }
    }
}

wire_struct! {
    /// A replica, as the leader of its shard sees it.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct ReplicaHealth {
        /// The node that holds the replica.
        pub node: NodeId,
        /// The number of committed entries that the replica lacks.
        pub lag_entries: u64,
        /// True if the replica answers, and has stored and applied all but the recent entries.
        pub is_caught_up: bool,
        /// A replica that has caught up may still be impaired, for example by a full disk.
        pub impairment: Option<Impairment>,
    }
}

wire_struct! {
    /// What a node reports to all others, on each new link and after each change.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct HealthReport {
        /// What hinders all replicas of the node.
        pub impairment: Option<Impairment>,
        /// The least duration of the recent writes to the disk if they were slow, and otherwise 0.
        pub slow_write_us: u64,
        /// The shards whose replica on the node is behind in applying, or knows no leader.
        pub behind: Vec<ShardId>,
        /// The members from which the node does not hear.
        pub silent: Vec<NodeId>,
        /// The replicas of the shards that the node leads.
        pub led: Vec<(ShardId, Vec<ReplicaHealth>)>,
    }
}

impl HealthReport {
    /// Returns the replicas of a shard, if the sender leads it.
    #[must_use]
    pub fn replicas(&self, shard: ShardId) -> Option<&[ReplicaHealth]> {
        self.led.iter().find(|(led, _)| *led == shard).map(|(_, replicas)| replicas.as_slice())
    }

    /// The approximate memory that the report holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        8 * (self.behind.len() + self.silent.len()) + 128 * self.led.len()
    }
}

wire_enum! {
    /// What a warning of a node is about.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum WarningCause {
        /// A lack of memory or disk space costs data, or is about to.
        Capacity = 1,
        /// The data of a shard does not fit on the node.
        WaitingReplica = 2,
        /// A shard that the node leads refuses new data.
        RefusedWrites = 3,
        /// The node has closed clients for the memory that they held.
        ClosedClients = 4,
        /// The recent writes of the node were all slow.
        SlowDisk = 5,
        /// The node has as many clients as it accepts, and has refused others.
        RefusedClients = 6,
        /// The node has little memory left for new data.
        LowMemory = 7,
    }
}

impl WarningCause {
    /// The lowest level at which all nodes can decode this cause.
    #[must_use]
    pub fn level(self) -> FeatureLevel {
        match self {
            Self::RefusedClients | Self::LowMemory => FeatureLevel(9),
            _ => FeatureLevel(1),
        }
    }

    /// The name in MEMBERS.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Capacity => "capacity",
            Self::WaitingReplica => "waiting_replica",
            Self::RefusedWrites => "refused_writes",
            Self::ClosedClients => "closed_clients",
            Self::SlowDisk => "slow_disk",
            Self::RefusedClients => "refused_clients",
            Self::LowMemory => "low_memory",
        }
    }
}

wire_struct! {
    /// A client that a node has closed for the memory that it held.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ClosedClient {
        /// Its IP address and port.
        pub address: String,
        /// The beginning of its name from CLIENT SETNAME, or nothing.
        pub name: Bytes,
    }
}

wire_struct! {
    /// A machine that has connections to a node.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ClientHost {
        /// Its IP address.
        pub address: String,
        /// The beginning of the name of its newest connection that has one, or nothing.
        pub name: Bytes,
        /// The number of its connections.
        pub connections: u64,
    }
}

wire_struct! {
    /// What a node repeats to all others while it has warnings.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct WarningReport {
        /// The texts are for operators.
        pub warnings: Vec<(WarningCause, String)>,
        /// The last ones, the newest first.
        pub closed_clients: Vec<ClosedClient>,
        /// With `WarningCause::RefusedClients`: the hosts that had the most connections.
        pub busiest_hosts: Added<Vec<ClientHost>>,
    }
}

impl WarningReport {
    /// The approximate memory that the report holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        let texts = self.warnings.iter().map(|(_, text)| text.len());
        let clients = self.closed_clients.iter().map(|client| client.address.len() + client.name.len());
        let hosts = self.busiest_hosts.iter().flatten().map(|host| host.address.len() + host.name.len());
        texts.chain(clients).chain(hosts).sum()
    }
}
