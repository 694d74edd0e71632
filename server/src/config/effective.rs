//! The effective settings of a node, and how the node shows them.

use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_engine::engine::InitialQuorum;
use quorate_engine::sentinel::SentinelConfig;
use quorate_protocol::database::DatabaseSet;
use quorate_protocol::feature_level::{FeatureLevel, NodeLevels};
use quorate_protocol::id::{ClusterId, NodeId};
use quorate_protocol::limits::SHARDS;
use quorate_protocol::placement::Zone;
use quorate_security::certificate_name;
use xxhash_rust::xxh3::xxh3_64;

use super::founders::founders_spec;
use super::values::{Eviction, LogFormat};
use crate::memory::Budgets;
use crate::security::{Allow, SecuritySettings};
use crate::storage::Founding;

/// The complete and checked settings of a node.
#[derive(Debug, Clone)]
pub struct Config {
    /// The id of this node.
    pub node: NodeId,
    /// The address for clients.
    pub listen: SocketAddr,
    /// The address for other nodes.
    pub peer_listen: SocketAddr,
    /// The address for health checks, metrics and the status page.
    pub admin_listen: SocketAddr,
    /// The client address that this node announces.
    pub advertise: String,
    /// If set, the node answers as a Redis Sentinel.
    pub sentinel: Option<SentinelConfig>,
    /// The value of `--sentinel-advertise`, if it is given.
    pub sentinel_advertise: Option<String>,
    /// True if the node is a Sentinel without `--sentinel-fail-fast off`.
    pub sentinel_fails_fast: bool,
    /// The zone of this node.
    pub zone: Option<Zone>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Another directory that the settings may mean, if neither holds data.
    pub data_dir_alternative: Option<PathBuf>,
    /// The peer address that this node announces.
    pub peer_advertise: String,
    /// What the node does if its data directory is empty: found a cluster, or join one.
    pub origin: Origin,
    /// The number of shards, if this node founds a new cluster; `None` means the default.
    pub shards: Option<u16>,
    /// The settings of TLS and logins; `None` without a secret.
    pub security: Option<SecuritySettings>,
    /// The values of `--allow`.
    pub allowed: Vec<Allow>,
    /// The value of `--max-memory`, if it is given.
    pub max_memory: Option<u64>,
    /// The memory limit of the process at its start.
    pub budgets: Budgets,
    /// Memory for the cache of this node, in bytes.
    pub cache_memory: usize,
    /// Memory for all client connections together, in bytes.
    pub client_memory: usize,
    /// The number of client connections, if the limit of open files allows it.
    pub max_clients: usize,
    /// The number of threads for client connections.
    pub client_threads: usize,
    /// Memory for the keys of all shards, in bytes.
    pub store_memory: u64,
    /// What a shard does when its keys have reached their memory limit.
    pub store_eviction: Eviction,
    /// The databases from which it may evict.
    pub store_evict_databases: DatabaseSet,
    /// The founders that must answer before a new data directory votes.
    pub initial_quorum: InitialQuorum,
    /// True if reads may rely on leases. Otherwise `cache_memory` is 0.
    pub lease_reads: bool,
    /// The lower bound of the election timeout.
    pub election_timeout_min_ms: u64,
    /// True if the node runs Lua scripts.
    pub runs_scripts: bool,
    /// True with `--page-access full`.
    pub has_full_page: bool,
    /// The value of `--max-feature-level`, if it is given.
    pub max_feature_level: Option<FeatureLevel>,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// The lowest level of log lines.
    pub log_level: String,
    /// True if the log may show the names of keys.
    pub logs_keys: bool,
    /// True if the process must create the data directory instead of starting the node.
    pub create_cluster: bool,
    /// True if the process must print the settings instead of starting the node.
    pub print_config: bool,
    /// True if the node stops when standard input ends.
    pub end_with_stdin: bool,
    /// What is doubtful about the settings. The node logs it when it starts.
    pub warnings: Vec<String>,
}

/// How a node with an empty data directory becomes a member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The node founds a cluster together with these nodes, itself included.
    Founded(Vec<(NodeId, String)>),
    /// The node joins a cluster through one of these members.
    Joined(Vec<String>),
}

impl Config {
    /// Returns the founding record: the identity that an empty data directory gets when the node
    /// founds a new cluster.
    #[must_use]
    pub fn founding(&self, founders: &[(NodeId, String)]) -> Founding {
        let shards = self.shards.unwrap_or(SHARDS);
        // The cluster id depends on the number of shards. So nodes that were started with different
        // numbers belong to different clusters and reject each other.
        let name = format!("{} shards {shards}", founders_spec(founders));
        Founding {
            cluster: ClusterId(xxh3_64(name.as_bytes())),
            node: self.node,
            shards,
            founders: founders.to_vec(),
            life: 0,
        }
    }

    /// Returns the feature levels that this node announces to other nodes.
    #[must_use]
    pub fn levels(&self) -> NodeLevels {
        let allowed = self.max_feature_level.unwrap_or(FeatureLevel::NEWEST).min(FeatureLevel::NEWEST);
        NodeLevels { allowed, ..NodeLevels::NEWEST }
    }

    /// Returns the names of this node: its advertised hosts, and `--tls-names`. They are in lower
    /// case, without brackets or a final dot, and may begin with `*.`.
    #[must_use]
    pub fn host_names(&self) -> Vec<String> {
        // The advertised address of an old data directory may be any text.
        let addresses = [&self.advertise, &self.peer_advertise].into_iter().chain(&self.sentinel_advertise);
        let hosts = addresses.map(|address| address.rsplit_once(':').map_or(&address[..], |(host, _)| host));
        let listed = self.security.iter().flat_map(SecuritySettings::tls_names).cloned();
        hosts.filter_map(|host| certificate_name(host).ok()).chain(listed).collect()
    }

    /// Returns the effective settings as names and values.
    #[must_use]
    pub fn settings(&self) -> Vec<(String, String)> {
        let origin = match &self.origin {
            Origin::Founded(founders) => {
                let founders: Vec<String> =
                    founders.iter().map(|(id, address)| format!("{}={address}", id.0)).collect();
                ("initial-cluster", founders.join(","))
            }
            Origin::Joined(members) => ("join", members.join(",")),
        };
        let format = if self.log_format == LogFormat::Json { "json" } else { "text" };
        let eviction = if self.store_eviction == Eviction::Lru { "lru" } else { "none" };
        let quorum = if self.initial_quorum == InitialQuorum::All { "all" } else { "majority" };
        let switch = |is_on: bool| if is_on { "on" } else { "off" }.to_owned();
        let settings = [
            ("node-id", self.node.0.to_string()),
            ("listen", self.listen.to_string()),
            ("peer-listen", self.peer_listen.to_string()),
            ("admin-listen", self.admin_listen.to_string()),
            ("advertise", self.advertise.clone()),
            ("peer-advertise", self.peer_advertise.clone()),
            ("data-dir", self.data_dir.display().to_string()),
            origin,
            ("initial-quorum", quorum.to_owned()),
            ("cache-max-memory", self.cache_memory.to_string()),
            ("client-max-memory", self.client_memory.to_string()),
            ("max-clients", self.max_clients.to_string()),
            ("client-threads", self.client_threads.to_string()),
            ("store-max-memory", self.store_memory.to_string()),
            ("store-eviction", eviction.to_owned()),
            ("store-evict-databases", self.store_evict_databases.to_string()),
            ("lease-reads", switch(self.lease_reads)),
            ("min-election-timeout", format!("{}ms", self.election_timeout_min_ms)),
            ("scripts", switch(self.runs_scripts)),
            ("page-access", if self.has_full_page { "full" } else { "limited" }.to_owned()),
            ("log-format", format.to_owned()),
            ("log-level", self.log_level.clone()),
            ("log-keys", switch(self.logs_keys)),
        ];
        let shards = self.shards.map(|shards| ("shards", shards.to_string()));
        let level = self.max_feature_level.map(|level| ("max-feature-level", level.to_string()));
        settings
            .into_iter()
            .chain(shards)
            .chain(level)
            .chain(self.zone.iter().map(|zone| ("zone", zone.to_string())))
            .chain(self.sentinel.iter().map(|own| ("sentinel-master", own.master_name.clone())))
            .chain(self.sentinel_advertise.clone().map(|address| ("sentinel-advertise", address)))
            .chain(self.sentinel.iter().map(|_| ("sentinel-fail-fast", switch(self.sentinel_fails_fast))))
            .chain(self.max_memory.map(|bytes| ("max-memory", bytes.to_string())))
            .chain(self.security.iter().flat_map(SecuritySettings::settings))
            .chain((!self.allowed.is_empty()).then(|| ("allow", Allow::list(&self.allowed))))
            .map(|(name, value)| (name.to_owned(), value))
            .collect()
    }

    /// Returns the settings for CONFIG GET. They include some settings of Redis, because client
    /// libraries request them.
    #[must_use]
    pub fn redis_settings(&self) -> Vec<(String, String)> {
        let mut settings = self.settings();
        let policy = if self.store_eviction == Eviction::Lru { "allkeys-lru" } else { "noeviction" };
        settings.push(("maxmemory".to_owned(), self.store_memory.to_string()));
        settings.push(("maxmemory-clients".to_owned(), self.client_memory.to_string()));
        for (name, value) in [
            // These values tell clients that every write is on stable storage before its reply, and
            // that there are no periodic snapshots.
            ("save", ""),
            ("appendonly", "yes"),
            ("appendfsync", "always"),
            ("databases", "16"),
            ("maxmemory-policy", policy),
        ] {
            settings.push((name.to_owned(), value.to_owned()));
        }
        settings
    }
}
