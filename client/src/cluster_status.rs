//! Status of the cluster: nodes, shards and snapshots, as one node sees them.

use quorate_protocol::reply::Reply;

use crate::client::Client;
use crate::decode::{Fields, list, number, optional, text, unexpected};
use crate::error::Error;
use crate::transport::RetryPolicy;

/// The status of a node, from STATUS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The id of the node.
    pub node: u64,
    /// The id of the cluster, in hexadecimal.
    pub cluster: String,
    /// How often the node has started.
    pub boot: u64,
    /// The role of the node in shard 0, such as `leader` or `follower`.
    pub role: String,
    /// True if the node has an open session in each shard, which proves to the shard that the node
    /// is alive. Without it the node cannot acquire locks or deliver messages for its clients.
    pub has_session: bool,
    /// Why service would be interrupted if the node stopped now. `None` if the node can stop
    /// safely.
    pub stop_risk: Option<String>,
    /// Shards whose replica on this node has lost acknowledged data, for example because of a
    /// damaged file. The cluster replaces these replicas with copies from other nodes.
    pub lost: Vec<u64>,
    /// The shards with a replica on this node.
    pub shards: Vec<ShardStatus>,
}

/// The state of a shard's replica on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardStatus {
    /// The shard; 0 is the first.
    pub shard: u64,
    /// The role of the replica, such as `leader` or `follower`.
    pub role: String,
    /// The Raft term of the replica.
    pub term: u64,
    /// The leader, if the replica knows one.
    pub leader: Option<u64>,
    /// The commit index.
    pub commit: u64,
    /// The applied index.
    pub applied: u64,
    /// A hash of the replica's state at the applied index. Replicas with the same applied index
    /// must have the same hash.
    pub digest: String,
    /// The last log index that the newest snapshot of the replica covers. `None` if there is no
    /// snapshot.
    pub snapshot: Option<u64>,
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The id of the node.
    pub node: u64,
    /// The address for clients; empty until the node has first started.
    pub client: String,
    /// The address for other nodes.
    pub peer: String,
    /// The state of the membership: `active`, `draining` (the node's replicas move to other nodes),
    /// `leaving` or `closing` (the node is being removed), `gone` (it is removed) or `unknown` (the
    /// node that replied does not know the present members yet).
    pub standing: String,
    /// The number of shards that the node leads.
    pub leads: u64,
}

/// The nodes of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardInfo {
    /// The number of the shard; 0 is the first.
    pub shard: u64,
    /// The leader, if known.
    pub leader: Option<u64>,
    /// The nodes with a replica; empty if the node that replied does not know them.
    pub replicas: Vec<u64>,
    /// The nodes that should have a replica, according to the current members.
    pub target: Vec<u64>,
}

/// Describes the newest snapshot of a shard on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The shard; 0 is the first.
    pub shard: u64,
    /// The index of the last log entry in the snapshot.
    pub index: u64,
    /// The Raft term of the last log entry in the snapshot.
    pub term: u64,
    /// The shard's own clock when the snapshot was made, in milliseconds.
    pub time: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
}

impl Client {
    /// STATUS: returns the status of the connected node.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self) -> Result<Status, Error> {
        status(self.send("STATUS", Vec::new(), RetryPolicy::Read).await?)
    }

    /// LEADER: returns the id and the client address of the leader of shard 0, if the connected
    /// node knows it.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn leader(&self) -> Result<Option<(u64, String)>, Error> {
        let reply = self.send("LEADER", Vec::new(), RetryPolicy::Read).await?;
        optional(reply, |reply| {
            let Reply::Array(values) = reply else { return Err(unexpected(reply)) };
            let Ok([id, address]) = <[Reply; 2]>::try_from(values) else {
                return Err(unexpected(Reply::Nil));
            };
            Ok((number(id)?, text(address)?))
        })
    }

    /// MEMBERS: returns the nodes of the cluster.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        members(self.send("MEMBERS", Vec::new(), RetryPolicy::Read).await?)
    }

    /// SHARDS: returns the leader and the replicas of each shard.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn shards(&self) -> Result<Vec<ShardInfo>, Error> {
        shards(self.send("SHARDS", Vec::new(), RetryPolicy::Read).await?)
    }
}

/// Decodes the reply of STATUS.
pub(crate) fn status(reply: Reply) -> Result<Status, Error> {
    let mut fields = Fields::of(reply)?;
    Ok(Status {
        node: number(fields.take("node"))?,
        cluster: text(fields.take("cluster"))?,
        boot: number(fields.take("boot"))?,
        role: text(fields.take("role"))?,
        has_session: text(fields.take("session"))? == "open",
        stop_risk: text(fields.take("stop"))?.strip_prefix("no: ").map(str::to_owned),
        lost: list(fields.take("lost"), number)?,
        shards: list(fields.take("shards"), shard)?,
    })
}

/// Decodes the reply of MEMBERS.
pub(crate) fn members(reply: Reply) -> Result<Vec<Member>, Error> {
    list(reply, |row| {
        let mut fields = Fields::of(row)?;
        Ok(Member {
            node: number(fields.take("node"))?,
            client: text(fields.take("client"))?,
            peer: text(fields.take("peer"))?,
            standing: text(fields.take("standing"))?,
            leads: number(fields.take("leads"))?,
        })
    })
}

/// Decodes the reply of SHARDS.
pub(crate) fn shards(reply: Reply) -> Result<Vec<ShardInfo>, Error> {
    list(reply, |row| {
        let mut fields = Fields::of(row)?;
        Ok(ShardInfo {
            shard: number(fields.take("shard"))?,
            leader: optional(fields.take("leader"), number)?,
            replicas: list(fields.take("replicas"), number)?,
            target: list(fields.take("target"), number)?,
        })
    })
}

/// Decodes the reply of SNAPSHOT LIST.
pub(crate) fn snapshots(reply: Reply) -> Result<Vec<SnapshotInfo>, Error> {
    list(reply, |row| {
        let fields = list(row, Ok)?;
        let Ok([shard, index, term, time, bytes]) = <[Reply; 5]>::try_from(fields) else {
            return Err(unexpected(Reply::Nil));
        };
        let [shard, index, term, time, bytes] = [shard, index, term, time, bytes].map(number);
        Ok(SnapshotInfo { shard: shard?, index: index?, term: term?, time: time?, bytes: bytes? })
    })
}

fn shard(row: Reply) -> Result<ShardStatus, Error> {
    let mut fields = Fields::of(row)?;
    Ok(ShardStatus {
        shard: number(fields.take("shard"))?,
        role: text(fields.take("role"))?,
        term: number(fields.take("term"))?,
        leader: optional(fields.take("leader"), number)?,
        commit: number(fields.take("commit"))?,
        applied: number(fields.take("applied"))?,
        digest: text(fields.take("digest"))?,
        snapshot: optional(fields.take("snapshot"), number)?.filter(|&index| index > 0),
    })
}
