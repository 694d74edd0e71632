//! The comparisons: the load of each, and the systems that get it.

use std::time::Duration;

use clap::ValueEnum;

use super::system::System;
use crate::key_distribution::{Distribution, KeyNames};
use crate::live::Live;
use crate::redis_load::RedisLoad;
use crate::system_launcher::Setup;
use crate::workload::{LockPattern, Workload};

/// The number of keys that the clients read or write. It is so low that every Quorate node has
/// cached all of them at the end of the warm-up.
const KEYS: usize = 1000;
/// So many values of 256 bytes do not fit into the default cache of a node.
const COLD_KEYS: usize = 1_000_000;
/// The time in which reads of these keys fill the caches of three nodes.
const COLD_WARMUP: Duration = Duration::from_secs(10);
const VALUE_BYTES: usize = 128;
/// The default of `--clients`.
pub(super) const MANY_CLIENTS: usize = 64;
const REDIS_LOAD_CLIENTS: usize = 48;
const FOLLOWERS: usize = 1000;
/// The time in which the followers connect and get their first state.
const FOLLOW_WARMUP: Duration = Duration::from_secs(3);
/// In `set-library`, etcd gets so many times the clients of Quorate, because it needs more of them
/// to come near its highest rate.
const ETCD_CLIENTS_FACTOR: usize = 4;

/// A workload that several systems have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Comparison {
    /// Durable writes of 128 B by 1 client: Quorate, etcd, one redis, and the floors
    SetAlone,
    /// Durable writes of 128 B by 64 clients: Quorate, etcd, one redis, and the floors
    Set,
    /// Durable writes of 128 B by 1 client, as the libraries send them: Quorate and etcd
    SetLibraryAlone,
    /// The same by 64 clients with a connection each: Quorate, and etcd with 256 clients
    SetLibrary,
    /// Reads of 64 B, 16 in a pipeline: Quorate and one redis
    Get,
    /// Reads of 1 KiB: Quorate, memcached and one redis
    GetLarge,
    /// 64 clients with a lock each: Quorate, etcd and one redis
    Lock,
    /// 8 clients that want the same lock: Quorate, etcd and one redis
    LockContended,
    /// One message at a time by 1 client: Quorate and RabbitMQ
    PublishAlone,
    /// Pipelines of 64 messages by 4 clients: Quorate, JetStream and RabbitMQ
    Publish,
    /// Producers and consumers with batches of 64: Quorate, JetStream, RabbitMQ and one redis
    QueueFlow,
    /// 64 clients that each publish, fetch and acknowledge: Quorate, JetStream and one redis
    QueueCycle,
    /// Reads of 256 B from a million keys, 64 in a pipeline: Quorate and one redis
    GetCold,
    /// Bursts of 200 live messages to 5,000 subscribers: Quorate and one redis
    Live,
    /// The same to one subscriber, beside 5,000 patterns: Quorate and one redis
    LivePatterns,
    /// 64 clients that run a script on one key: Quorate and one redis
    Script,
    /// Changes of a prefix with 1,000 followers, each with its own connection: Quorate and etcd
    Follow,
    /// Allowed calls by 64 clients: Quorate's RATELIMIT, and a script on Valkey with two replicas
    RateLimit,
    /// Durable writes of 128 B by 64 clients: Quorate with 16 shards and with one
    SetShards,
    /// Time from leader failure to the next write: Quorate and etcd
    Failover,
    /// SET of a million keys of 256 B by 48 clients: Quorate, and Valkey with two replicas
    RedisSet,
    /// Like redis-set, with locks: SET NX, and a script that unlocks
    RedisLock,
    /// Like redis-set, with the script of a rate limiter; Zipf
    RedisLimiter,
    /// Like redis-set, with GET of random keys
    RedisGet,
    /// Like redis-set, with 95 % GET; Zipf
    RedisMix,
    /// Like redis-set, with web sessions: GET, and then EXPIRE
    RedisSession,
}

pub(super) struct Plan {
    pub(super) workload: Workload,
    /// The workload that shows whether a system serves. It is quick to prepare.
    pub(super) trial: Workload,
    pub(super) clients: usize,
    /// Quorate is used as its libraries use it: in client sessions, with a connection for each
    /// client.
    pub(super) is_library: bool,
    etcd_clients_factor: usize,
    pub(super) warmup_min: Duration,
    /// The first one is compared with each of the others.
    pub(super) systems: Vec<System>,
    /// True if the clients share `--connections`, as the libraries of etcd and NATS do.
    shares_connections: bool,
    /// True if all clients connect to the leader. Otherwise they are spread over the nodes.
    pub(super) uses_leader: bool,
    /// True if the longest PING is measured also without `--probe`.
    pub(super) probes: bool,
}

impl Plan {
    pub(super) fn clients_of(&self, system: System) -> usize {
        if system == System::Etcd { self.clients * self.etcd_clients_factor } else { self.clients }
    }

    pub(super) fn shares_connections_to(&self, system: System) -> bool {
        match system {
            System::RabbitMq => false,
            _ if system.is_quorate() && self.is_library => false,
            _ => self.shares_connections,
        }
    }
}

pub(super) fn keys(reads: f64, pipeline: usize, value_bytes: usize, count: usize) -> Workload {
    Workload::Keys {
        fields: Vec::new(),
        reads,
        pipeline,
        value_bytes,
        names: KeyNames::new(count),
        distribution: Distribution::Uniform,
    }
}

impl Comparison {
    /// Returns true if the comparison has clusters of its own, which no option changes.
    pub(super) fn has_fixed_setup(self) -> bool {
        matches!(self, Self::SetShards | Self::Failover)
    }

    pub(super) fn is_redis_load(self) -> bool {
        matches!(
            self,
            Self::RedisSet
                | Self::RedisLock
                | Self::RedisLimiter
                | Self::RedisGet
                | Self::RedisMix
                | Self::RedisSession
        )
    }

    /// Returns the workload, the number of clients, and the systems beside Quorate.
    fn load(self) -> (Workload, usize, &'static [System]) {
        use System::{
            Disk, Etcd, Memcached, Nats, Network, RabbitMq, Redis, RedisCache, Replication, Valkey,
            ValkeyCache,
        };
        let (set, value_bytes) = (keys(0.0, 1, VALUE_BYTES, KEYS), VALUE_BYTES);
        let lock = |pattern| Workload::Lock { pattern };
        let live = |subscribers, patterns| {
            Workload::Live(Live { subscribers, patterns, pipeline: 200, value_bytes: 16 })
        };
        let redis = |load| (Workload::Redis(load), REDIS_LOAD_CLIENTS, &[System::ValkeyReplicated][..]);
        match self {
            Self::SetAlone => (set, 1, &[Etcd, Redis, Valkey, Replication, Disk, Network]),
            Self::Set => (set, MANY_CLIENTS, &[Etcd, Redis, Valkey, Replication, Network]),
            Self::SetLibraryAlone => (set, 1, &[Etcd]),
            Self::SetLibrary => (set, MANY_CLIENTS, &[Etcd]),
            Self::Get => (keys(1.0, 16, 64, KEYS), MANY_CLIENTS, &[RedisCache, ValkeyCache]),
            Self::GetLarge => (keys(1.0, 1, 1024, KEYS), MANY_CLIENTS, &[Memcached, RedisCache, ValkeyCache]),
            Self::Lock => (lock(LockPattern::Distinct), MANY_CLIENTS, &[Etcd, Redis, Valkey]),
            Self::LockContended => (lock(LockPattern::Waiting), 8, &[Etcd, Redis, Valkey]),
            Self::PublishAlone => (Workload::Publish { pipeline: 1, value_bytes }, 1, &[RabbitMq]),
            Self::Publish => (Workload::Publish { pipeline: 64, value_bytes }, 4, &[Nats, RabbitMq]),
            Self::QueueFlow => {
                let flow = Workload::Flow { producers: 4, consumers: 4, batch: 64, value_bytes, backlog: 0 };
                (flow, 8, &[Nats, RabbitMq, Redis, Valkey])
            }
            Self::QueueCycle => {
                (Workload::Cycle { value_bytes, backlog: 0 }, MANY_CLIENTS, &[Nats, Redis, Valkey])
            }
            Self::GetCold => (keys(1.0, 64, 256, COLD_KEYS), 4, &[RedisCache, ValkeyCache]),
            Self::Live => (live(5000, 0), 1, &[RedisCache, ValkeyCache]),
            Self::LivePatterns => (live(1, 5000), 1, &[RedisCache, ValkeyCache]),
            Self::Script => (Workload::Script { names: KeyNames::new(1) }, MANY_CLIENTS, &[Redis, Valkey]),
            Self::Follow => {
                (Workload::Follow { names: KeyNames::new(1), followers: FOLLOWERS }, FOLLOWERS + 1, &[Etcd])
            }
            Self::RateLimit => {
                let limiters = Workload::RateLimit { names: KeyNames::new(10_000), burst: 100_000 };
                (limiters, MANY_CLIENTS, &[System::ValkeyReplicated])
            }
            Self::SetShards | Self::Failover => (set, MANY_CLIENTS, &[]),
            Self::RedisSet => redis(RedisLoad::Set),
            Self::RedisLock => redis(RedisLoad::Lock),
            Self::RedisLimiter => redis(RedisLoad::Limiter),
            Self::RedisGet => redis(RedisLoad::Get),
            Self::RedisMix => redis(RedisLoad::Mix),
            Self::RedisSession => redis(RedisLoad::Session),
        }
    }

    /// The setup and the values of `--peers` select the systems. They change neither the load nor
    /// the connections, so the figures of different setups can stand side by side.
    pub(super) fn plan(self, setup: &Setup<'_>, peer_names: &[String]) -> Plan {
        let (workload, clients, peers) = self.load();
        let mut systems = match self {
            Self::SetShards => vec![System::QuorateSharded, System::Quorate],
            _ if setup.baseline.is_some() => vec![System::Quorate, System::QuorateBaseline],
            _ if setup.has_tls => vec![System::QuorateSecure, System::Quorate],
            _ => vec![System::Quorate],
        };
        let is_wanted = |peer: System| {
            if peer_names.is_empty() { setup.baseline.is_none() } else { peer.is_among(peer_names) }
        };
        systems.extend(peers.iter().filter(|peer| is_wanted(**peer) && peer.is_peer_in(setup)));
        let is_large = matches!(self, Self::GetCold | Self::Live | Self::LivePatterns);
        Plan {
            trial: if is_large { keys(0.0, 1, VALUE_BYTES, KEYS) } else { workload.clone() },
            workload,
            clients,
            is_library: matches!(self, Self::SetLibraryAlone | Self::SetLibrary),
            etcd_clients_factor: if self == Self::SetLibrary { ETCD_CLIENTS_FACTOR } else { 1 },
            warmup_min: match self {
                Self::GetCold => COLD_WARMUP,
                Self::Follow => FOLLOW_WARMUP,
                _ => Duration::ZERO,
            },
            systems,
            shares_connections: self != Self::Follow
                && peers.iter().any(|peer| matches!(peer, System::Etcd | System::Nats)),
            uses_leader: peers.contains(&System::Etcd) || self == Self::RateLimit,
            probes: is_large || self == Self::Script,
        }
    }
}
