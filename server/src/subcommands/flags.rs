//! The flags of the subcommands.

use std::path::PathBuf;

use clap::builder::RangedI64ValueParser;
use clap::{Args, ValueEnum};
use quorate_protocol::id::{Index, NodeId};
use quorate_protocol::limits::SHARDS_MAX;
use quorate_security::input;

use crate::config::values::{Switch, choice, path};
use crate::config::{self, Origin, check_node_id, parse_cluster};

/// The flags of `quorate-server dev`.
#[derive(Debug, Clone, Args)]
pub struct DevFlags {
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Number of shards of a new cluster; it cannot be changed later [default: 1].
    #[arg(long, value_name = "N", value_parser = shard_count())]
    pub shards: Option<u16>,
    /// Let the nodes answer as Redis Sentinels for a master with this name.
    #[arg(long, value_name = "NAME", value_parser = config::sentinel::check_master_name)]
    pub sentinel_master: Option<String>,
    /// Make Redis clients ask the next Sentinel while a node cannot name a master [default: on].
    #[arg(long, requires = "sentinel_master", value_parser = choice::<Switch>())]
    pub(crate) sentinel_fail_fast: Option<Switch>,
    /// Client port of the first node. Node i uses BASE_PORT + 10 * (i - 1) for clients, the next
    /// port for peers and the one after that for admin.
    #[arg(long, default_value_t = 7411, value_parser = clap::value_parser!(u16).range(1..=65_400))]
    pub base_port: u16,
    /// Directory for the data and the logs of all nodes.
    #[arg(long, default_value = "quorate-data", value_parser = path())]
    pub data_dir: PathBuf,
}

/// The flags of `quorate-server init`.
#[derive(Debug, Clone, Args)]
pub struct InitFlags {
    /// The directory for the new files; it is created if it does not exist.
    #[arg(value_name = "DIR", value_parser = path())]
    pub dir: PathBuf,
    /// The nodes, as a comma-separated list of HOST or HOST:PORT. A node uses PORT (7411) for
    /// clients, the next port for peers and the one after that for admin.
    #[arg(long, value_name = "HOSTS")]
    pub nodes: String,
    /// Comma-separated zones, in the order of --nodes.
    #[arg(long, value_name = "NAMES")]
    pub zones: Option<String>,
    /// Number of shards of a new cluster; it cannot be changed later [default: 1].
    #[arg(long, value_name = "N", value_parser = shard_count())]
    pub shards: Option<u16>,
}

fn shard_count() -> RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=i64::from(SHARDS_MAX))
}

/// The flags of `quorate-server check`.
#[derive(Debug, Clone, Args)]
pub struct CheckFlags {
    /// The data directory, or a backup file.
    #[arg(value_name = "DIR|FILE", value_parser = path(), required_unless_present = "config")]
    pub dir: Option<PathBuf>,
    /// The settings file of the node whose data directory is checked, if no DIR or FILE is given.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Show the content of all journal entries with this index.
    #[arg(long, value_name = "INDEX")]
    pub explain: Option<Index>,
    /// Show only entries of this shard.
    #[arg(long, value_name = "N", requires = "explain")]
    pub shard: Option<u16>,
}

impl CheckFlags {
    /// Returns the directory or the file to check.
    pub(super) fn path(&self) -> Result<PathBuf, String> {
        match &self.dir {
            Some(dir) => Ok(dir.clone()),
            None => Ok(config::of_node(&[("config", self.config.clone().map(Into::into))])?.data_dir),
        }
    }
}

/// The flags of `quorate-server salvage`.
#[derive(Debug, Clone, Args)]
pub struct SalvageFlags {
    /// The data directories of stopped nodes of one cluster. They are not changed. Each shard is
    /// taken from the directory with its newest state.
    #[arg(value_name = "DIR", required = true, value_parser = path())]
    pub dirs: Vec<PathBuf>,
    /// The new backup file; it must not exist.
    #[arg(value_name = "FILE", value_parser = path())]
    pub file: PathBuf,
}

/// The flags of `quorate-server restore`.
#[derive(Debug, Clone, Args)]
pub struct RestoreFlags {
    /// The backup file, as written by `quorate snapshot save`.
    #[arg(value_name = "FILE", value_parser = path())]
    pub file: PathBuf,
    /// The new node's settings file, which supplies defaults for --data-dir, --node-id and
    /// --initial-cluster.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The new data directory of the node. It must be empty, or must not exist.
    #[arg(long, env = "QUORATE_DATA_DIR", value_name = "DIR", value_parser = path())]
    #[arg(required_unless_present = "config")]
    pub data_dir: Option<PathBuf>,
    /// The id of the node in the new cluster.
    #[arg(long, env = "QUORATE_NODE_ID", value_name = "N", value_parser = input::number::<u64>)]
    #[arg(required_unless_present = "config")]
    pub node_id: Option<u64>,
    /// All nodes of the new cluster, as ID=HOST:PEERPORT,...; the same on all of them.
    #[arg(long, env = "QUORATE_INITIAL_CLUSTER", value_name = "SPEC")]
    #[arg(required_unless_present = "config")]
    pub initial_cluster: Option<String>,
    /// A word that makes the new cluster's id unique if one file is restored several times for the
    /// same nodes; the same on all of them.
    #[arg(long, env = "QUORATE_INITIAL_CLUSTER_TOKEN", value_name = "WORD", default_value = "")]
    pub initial_cluster_token: String,
    /// Skip N times as many fencing tokens and IDs, in addition to those that the first leader
    /// skips for the time that has passed; the same on all nodes.
    // From 256 on, every message ID would exceed 2^53.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=255))]
    pub generation: u16,
    /// Whether the time since the backup counts for TTLs, delays and histories; the same on all
    /// nodes [default: count].
    #[arg(long, value_parser = choice::<ElapsedTime>())]
    pub elapsed_time: Option<ElapsedTime>,
}

/// What a restore does with the time since the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ElapsedTime {
    /// TTLs and delays expire when they would have in the old cluster.
    Count,
    /// TTLs and delays have as much time left as in the backup.
    Ignore,
}

/// The node whose data directory a restore creates.
pub(super) struct NewNode {
    pub(super) id: NodeId,
    pub(super) data_dir: PathBuf,
    pub(super) founders: Vec<(NodeId, String)>,
    /// The number of shards, if the settings of the node demand one.
    pub(super) shards: Option<u16>,
}

impl RestoreFlags {
    /// An error is one line that says what to correct.
    pub(super) fn new_node(&self) -> Result<NewNode, String> {
        let (Some(data_dir), Some(id), Some(spec)) = (&self.data_dir, self.node_id, &self.initial_cluster)
        else {
            return self.configured_node();
        };
        let node = check_node_id(id)?;
        let founders = parse_cluster(spec, input::PEER_PORT)?;
        if !founders.iter().any(|(founder, _)| *founder == node) {
            return Err(format!("--initial-cluster does not name node {id}; add it, or correct --node-id"));
        }
        Ok(NewNode { id: node, data_dir: data_dir.clone(), founders, shards: None })
    }

    fn configured_node(&self) -> Result<NewNode, String> {
        let config = config::of_node(&[
            ("config", self.config.clone().map(Into::into)),
            ("data-dir", self.data_dir.clone().map(Into::into)),
            ("node-id", self.node_id.map(|id| id.to_string().into())),
            ("initial-cluster", self.initial_cluster.clone().map(Into::into)),
        ])?;
        let Origin::Founded(founders) = config.origin else {
            return Err("a restore founds a cluster, but these settings have `join`; replace it by `initial-cluster`, or \
                        let this node join with an empty directory when the restored nodes run"
                .to_owned());
        };
        // Beside the settings file, the node finds its data from any working directory.
        let data_dir = config.data_dir_alternative.unwrap_or(config.data_dir);
        Ok(NewNode { id: config.node, data_dir, founders, shards: config.shards })
    }
}
