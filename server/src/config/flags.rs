//! The flags of a node. They also define its variables and the names in its settings file.
//!
//! Addresses stay text here, because the parser would quote a wrong one with its password.

use std::path::PathBuf;

use clap::Args;
use quorate_protocol::database::DatabaseSet;
use quorate_security::input;

use super::sentinel::check_master_name;
use super::values::{Eviction, LogFormat, PageAccess, Quorum, Switch, choice, path};

/// The settings of a node as given on the command line or in a file. All are optional.
#[derive(Debug, Clone, Default, Args)]
pub struct NodeFlags {
    /// TOML file with these settings; the names have no leading dashes.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE", value_parser = path())]
    pub(super) config: Option<PathBuf>,
    /// Id of this node, unique in the cluster [default: 1].
    #[arg(long, env = "QUORATE_NODE_ID", value_name = "N", value_parser = input::number::<u64>)]
    pub(super) node_id: Option<u64>,
    /// Address for clients [default: 127.0.0.1:7411].
    #[arg(long, env = "QUORATE_LISTEN", value_name = "ADDR")]
    pub(super) listen: Option<String>,
    /// Address for other nodes [default: 127.0.0.1:7412].
    #[arg(long, env = "QUORATE_PEER_LISTEN", value_name = "ADDR")]
    pub(super) peer_listen: Option<String>,
    /// Address for health checks, metrics and the status page [default: 127.0.0.1:7413].
    #[arg(long, env = "QUORATE_ADMIN_LISTEN", value_name = "ADDR")]
    pub(super) admin_listen: Option<String>,
    /// Client address that this node announces to clients and other nodes, if it differs from
    /// --listen.
    #[arg(long, env = "QUORATE_ADVERTISE", value_name = "HOST:PORT")]
    pub(super) advertise: Option<String>,
    /// Peer address that this node announces to other nodes, if it differs from --peer-listen; only
    /// needed with --join.
    #[arg(long, env = "QUORATE_PEER_ADVERTISE", value_name = "HOST:PORT")]
    pub(super) peer_advertise: Option<String>,
    /// Answer as a Redis Sentinel for a master with this name, so that Redis clients fail over; the
    /// same on all nodes.
    #[arg(long, env = "QUORATE_SENTINEL_MASTER", value_name = "NAME", value_parser = check_master_name)]
    pub(super) sentinel_master: Option<String>,
    /// Address of this node that Sentinels give to Redis clients, if it differs from --advertise.
    #[arg(long, env = "QUORATE_SENTINEL_ADVERTISE", value_name = "HOST:PORT")]
    pub(super) sentinel_advertise: Option<String>,
    /// Make Redis clients ask the next Sentinel: refuse connections while this node loads its data,
    /// and close those that ask for the master while it names none [default: on].
    #[arg(long, env = "QUORATE_SENTINEL_FAIL_FAST", value_parser = choice::<Switch>())]
    pub(super) sentinel_fail_fast: Option<Switch>,
    /// Zone of this node, such as eu-west-1a; when all nodes have one, the replicas of each shard
    /// spread over the zones.
    #[arg(long, env = "QUORATE_ZONE", value_name = "NAME")]
    pub(super) zone: Option<String>,
    /// Data directory [default: quorate-data].
    #[arg(long, env = "QUORATE_DATA_DIR", value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// First nodes of a new cluster, as ID=HOST:PEERPORT,...; the same on all of these nodes, and
    /// at every start.
    #[arg(long, env = "QUORATE_INITIAL_CLUSTER", value_name = "SPEC")]
    pub(super) initial_cluster: Option<String>,
    /// How many nodes of --initial-cluster must run before this node, with an empty data directory,
    /// votes. With `majority`, nodes that have lost their directories can found a second cluster,
    /// and a single node needs no --create-cluster [default: all].
    #[arg(long, env = "QUORATE_INITIAL_QUORUM", value_parser = choice::<Quorum>())]
    pub(super) initial_quorum: Option<Quorum>,
    /// Number of shards of a new cluster; the same on all nodes, and cannot be changed later
    /// [default: 1].
    #[arg(long, env = "QUORATE_SHARDS", value_name = "N", value_parser = input::number::<u16>)]
    pub(super) shards: Option<u16>,
    /// Join an existing cluster: the peer addresses of some of its nodes, as HOST:PEERPORT,...
    #[arg(long, env = "QUORATE_JOIN", value_name = "ADDRS")]
    pub(super) join: Option<String>,
    /// File with the cluster's secret, the same on all nodes; enables TLS and authentication.
    #[arg(long, env = "QUORATE_SECRET_FILE", value_name = "FILE")]
    pub(super) secret_file: Option<PathBuf>,
    /// Host names and IP addresses under which clients reach this node with TLS, besides localhost
    /// and the advertised hosts, as NAME,...
    #[arg(long, env = "QUORATE_TLS_NAMES", value_name = "NAMES")]
    pub(super) tls_names: Option<String>,
    /// Certificate chain for clients in PEM format, instead of the one derived from the secret.
    #[arg(long, env = "QUORATE_TLS_CERT", value_name = "FILE")]
    pub(super) tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert in PEM format.
    #[arg(long, env = "QUORATE_TLS_KEY", value_name = "FILE")]
    pub(super) tls_key: Option<PathBuf>,
    /// What this node accepts although it has a secret, while a running cluster is being secured:
    /// some of plain-peers,plain-clients,anonymous. Without a secret, anonymous lets the node
    /// listen beyond loopback, open to everyone.
    #[arg(long, env = "QUORATE_ALLOW", value_name = "LIST")]
    pub(super) allow: Option<String>,
    /// Memory for the whole node, in bytes or as in 512m or 1.5GiB [default: the limit of its
    /// cgroup, or the memory of the machine].
    #[arg(long, env = "QUORATE_MAX_MEMORY", value_name = "SIZE", value_parser = input::size)]
    pub(super) max_memory: Option<u64>,
    /// Memory for the cache of this node; less by default if the node has less than 4g [default:
    /// 256m].
    #[arg(long, env = "QUORATE_CACHE_MAX_MEMORY", value_name = "SIZE", value_parser = input::size)]
    pub(super) cache_max_memory: Option<u64>,
    /// Memory for all client connections together, at least 64m; less by default if the node has
    /// less than 8g [default: 1g].
    #[arg(long, env = "QUORATE_CLIENT_MAX_MEMORY", value_name = "SIZE", value_parser = input::size)]
    pub(super) client_max_memory: Option<u64>,
    /// Number of client connections that this node accepts, up to 100000 [default: 10000].
    #[arg(long, env = "QUORATE_MAX_CLIENTS", value_name = "N", value_parser = input::number::<usize>)]
    pub(super) max_clients: Option<usize>,
    /// Number of threads for client connections; with 1, they share the event loop of the engine
    /// [default: 1].
    #[arg(long, env = "QUORATE_CLIENT_THREADS", value_name = "N", value_parser = input::number::<usize>)]
    pub(super) client_threads: Option<usize>,
    /// Memory for the keys of all shards, in equal shares; the same on all nodes [default: no
    /// limit; with lru, 16g].
    #[arg(long, env = "QUORATE_STORE_MAX_MEMORY", value_name = "SIZE", value_parser = input::size)]
    pub(super) store_max_memory: Option<u64>,
    /// What a shard does when its keys have filled their share: none (refuse writes) or lru (evict
    /// keys) [default: none].
    #[arg(long, env = "QUORATE_STORE_EVICTION", value_parser = choice::<Eviction>())]
    pub(super) store_eviction: Option<Eviction>,
    /// The databases from which lru may evict, as in 1,4-7; the same on all nodes [default: all].
    #[arg(long, env = "QUORATE_STORE_EVICT_DATABASES", value_name = "LIST", value_parser = |text: &str| input::trim(text).parse::<DatabaseSet>())]
    pub(super) store_evict_databases: Option<DatabaseSet>,
    /// Answer reads from leases and the cache, or let a majority confirm each one, which needs no
    /// clock; the same on all nodes [default: on].
    #[arg(long, env = "QUORATE_LEASE_READS", value_parser = choice::<Switch>())]
    pub(super) lease_reads: Option<Switch>,
    /// Minimum election timeout, which adapts to the round-trip time between nodes; up to 3s
    /// [default: 240ms].
    #[arg(long, env = "QUORATE_MIN_ELECTION_TIMEOUT", value_name = "TIME", value_parser = input::milliseconds)]
    pub(super) min_election_timeout: Option<u64>,
    /// Run Lua scripts (EVAL, EVALSHA, SCRIPT LOAD), or refuse them [default: on].
    #[arg(long, env = "QUORATE_SCRIPTS", value_parser = choice::<Switch>())]
    pub(super) scripts: Option<Switch>,
    /// With full, the status page shows the bodies of jobs and why they failed, and can retry,
    /// remove, signal, pause and resume [default: limited].
    #[arg(long, env = "QUORATE_PAGE_ACCESS", value_parser = choice::<PageAccess>())]
    pub(super) page_access: Option<PageAccess>,
    /// Highest feature level that this node allows the cluster to reach, so that a rollback stays
    /// possible [default: the level in --version].
    #[arg(long, env = "QUORATE_MAX_FEATURE_LEVEL", value_name = "N", value_parser = input::number::<u16>)]
    pub(super) max_feature_level: Option<u16>,
    /// Format of log lines [default: text].
    #[arg(long, env = "QUORATE_LOG_FORMAT", value_parser = choice::<LogFormat>())]
    pub(super) log_format: Option<LogFormat>,
    /// Log level: error, warn, info, debug or trace [default: info].
    #[arg(long, env = "QUORATE_LOG_LEVEL", value_name = "LEVEL")]
    pub(super) log_level: Option<String>,
    /// Write the names of keys to the log, although they can be secrets such as session cookies
    /// [default: off].
    #[arg(long, env = "QUORATE_LOG_KEYS", value_parser = choice::<Switch>())]
    pub(super) log_keys: Option<Switch>,
    /// Create the data directory of a new cluster and exit. A single node with a secret needs this
    /// once, before its first start.
    #[arg(long, conflicts_with = "print_config")]
    pub(super) create_cluster: bool,
    /// Print the effective settings and exit.
    #[arg(long)]
    pub(super) print_config: bool,
    /// Stop when standard input ends, so that the node does not outlive its parent process.
    #[arg(long, hide = true)]
    pub(super) end_with_stdin: bool,
}
