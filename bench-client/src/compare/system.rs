//! The systems that take part in comparisons, and what each of them promises.

use crate::system_launcher::Setup;

/// The values of `--peers`.
pub(super) const PEER_NAMES: [&str; 7] =
    ["etcd", "nats", "rabbitmq", "redis", "valkey", "memcached", "replication"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum System {
    Quorate,
    QuorateSecure,
    QuorateSharded,
    /// Another build of quorate-server.
    QuorateBaseline,
    Etcd,
    Nats,
    RabbitMq,
    Redis,
    RedisCache,
    Valkey,
    ValkeyCache,
    ValkeyReplicated,
    Memcached,
    /// The floor of a replicated write.
    Replication,
    /// The floor of a durable write.
    Disk,
    /// The floor of a request.
    Network,
}

impl System {
    /// The name of the system in `systems.sh`, the script that starts it. `None` if it runs in this
    /// process.
    pub(super) fn id(self) -> Option<&'static str> {
        Some(match self {
            Self::Quorate => "quorate",
            Self::QuorateSecure => "quorate-secure",
            Self::QuorateSharded => "quorate-sharded",
            Self::QuorateBaseline => "quorate-baseline",
            Self::Etcd => "etcd",
            Self::Nats => "nats",
            Self::RabbitMq => "rabbitmq",
            Self::Redis => "redis",
            Self::RedisCache => "redis-cache",
            Self::Valkey => "valkey",
            Self::ValkeyCache => "valkey-cache",
            Self::ValkeyReplicated => "valkey-replicated",
            Self::Memcached => "memcached",
            Self::Replication => "replication",
            Self::Disk | Self::Network => return None,
        })
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate",
            Self::QuorateSecure => "Quorate with TLS",
            Self::QuorateSharded => "Quorate with 16 shards",
            Self::QuorateBaseline => "baseline",
            Self::Etcd => "etcd",
            Self::Nats => "JetStream",
            Self::RabbitMq => "RabbitMQ",
            Self::Redis | Self::RedisCache => "redis",
            Self::Valkey | Self::ValkeyCache | Self::ValkeyReplicated => "Valkey",
            Self::Memcached => "memcached",
            Self::Replication => "replication",
            Self::Disk => "disk",
            Self::Network => "network",
        }
    }

    pub(super) fn is_quorate(self) -> bool {
        matches!(self, Self::Quorate | Self::QuorateSecure | Self::QuorateSharded | Self::QuorateBaseline)
    }

    /// Returns true if `names`, the values of `--peers`, include this system.
    pub(super) fn is_among(self, names: &[String]) -> bool {
        let program = self.id().and_then(|id| id.split('-').next());
        names.iter().any(|name| Some(name.as_str()) == program)
    }

    /// Returns true if `systems.sh` goes on without this system when it is not installed.
    pub(super) fn is_optional(self) -> bool {
        matches!(self, Self::RabbitMq | Self::Valkey | Self::ValkeyCache | Self::ValkeyReplicated)
    }

    /// Returns true if it is fair to measure this system beside a Quorate with this setup.
    pub(super) fn is_peer_in(self, setup: &Setup<'_>) -> bool {
        match self {
            Self::Etcd | Self::Nats | Self::RabbitMq | Self::Replication | Self::ValkeyReplicated => {
                setup.nodes > 1 && !setup.has_tls
            }
            Self::Memcached => !setup.has_tls,
            _ => true,
        }
    }

    pub(super) fn uses_tls(self, setup: &Setup<'_>) -> bool {
        setup.has_tls && !matches!(self, Self::Quorate | Self::Disk)
    }

    /// Says what the system guarantees when it confirms a write. The report shows this, because
    /// systems with weaker guarantees are faster.
    pub(super) fn promise(self, setup: &Setup<'_>) -> &'static str {
        const ONE_DISK: &str =
            "1 process; a write is synced before its answer; nothing survives the loss of the disk";
        match self {
            _ if self.is_quorate() && setup.nodes == 1 => ONE_DISK,
            Self::Quorate
            | Self::QuorateSecure
            | Self::QuorateSharded
            | Self::QuorateBaseline
            | Self::Etcd => "3 nodes; a write is synced on 2 of them before its answer",
            Self::Nats => {
                "3 nodes; a message is synced on each node that confirms it, and 2 of them do before the answer"
            }
            Self::RabbitMq => {
                "3 nodes; a message is synced on 2 of them before its confirmation; an ACK gets no answer"
            }
            Self::Redis | Self::Valkey => ONE_DISK,
            Self::ValkeyReplicated => {
                "a primary, which gets all requests, and 2 replicas; all sync, and WAITAOF 1 1 follows each write"
            }
            Self::RedisCache | Self::ValkeyCache => "1 process; everything is lost when it ends",
            Self::Memcached => "1 process with one thread, like redis; everything is lost when it ends",
            Self::Replication => {
                "the floor: 3 processes without state or consensus; a request is synced on 2 of them before its answer"
            }
            Self::Disk => "the floor: no server; a direct, synced write of 4 KiB into an existing file",
            Self::Network => {
                "the floor: a thread of the load generator sends each request back; its CPU time is the client's"
            }
        }
    }
}
