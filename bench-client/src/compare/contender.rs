//! A running system in a comparison: connects the load generator to it, and keeps its results.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quorate_security::{Dialer, Target};

use super::etcd::Etcd;
use super::floor::{Disk, EchoServer};
use super::memcached::Memcached;
use super::nats::Nats;
use super::rabbitmq::RabbitMq;
use super::redis::Redis;
use super::system::System;
use crate::encoding::Protocol;
use crate::failover::Cluster;
use crate::interrupt::unless_interrupted;
use crate::load_generator::Load;
use crate::output::note;
use crate::preparation::for_all_keys;
use crate::progress::measure;
use crate::quorate::Quorate;
use crate::recorder::Run;
use crate::redis_load::{KEYS, VALUE};
use crate::resource_usage::Usage;
use crate::runtime::new_runtime;
use crate::system_launcher::{Running, Setup, Systems};
use crate::system_under_test::Disconnected;
use crate::workload::Workload;

/// Servers are idle if they together use less CPU time than this in a second.
const IDLE_CPU_US: u64 = 50_000;
const IDLE_WAIT_MAX_SECONDS: u32 = 30;

/// How the clients reach a system.
#[derive(Debug, Clone, Copy)]
pub(super) struct Access {
    /// The encoding of requests to Quorate.
    pub(super) protocol: Protocol,
    pub(super) clients: usize,
    /// The number of connections that the clients share. `None`: each client has its own.
    pub(super) connections: Option<usize>,
    pub(super) uses_leader: bool,
    /// True if a Redis load goes to a follower of Quorate, and not to its leader.
    pub(super) uses_follower: bool,
}

impl Access {
    pub(super) fn connection_count(self) -> usize {
        self.connections.unwrap_or(self.clients)
    }
}

pub(super) struct Contender {
    pub(super) system: System,
    pub(super) access: Access,
    pub(super) runs: Vec<Run>,
    running: Running,
    dialer: Dialer,
    /// The directory that `systems.sh` removes when it stops the systems.
    data: PathBuf,
    _echo: Option<EchoServer>,
}

impl Contender {
    pub(super) fn new(
        system: System,
        access: Access,
        started: &Systems,
        setup: &Setup<'_>,
    ) -> Result<Self, String> {
        let (data, uses_tls) = (setup.directory.join("data"), system.uses_tls(setup));
        let secret = uses_tls.then(|| data.join("quorate-secure.secret"));
        let echo = (system == System::Network).then(|| EchoServer::start(secret.as_deref())).transpose()?;
        let running = match system.id() {
            Some(id) => started.get(id)?,
            None => {
                Running { servers: echo.iter().map(|echo| echo.address.clone()).collect(), pids: Vec::new() }
            }
        };
        let target = match system {
            _ if !uses_tls => Target::default(),
            System::QuorateSecure => {
                let path = data.join("quorate-secure.url");
                let url = fs::read_to_string(&path)
                    .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
                let target = Target::from_url(&url).map_err(|error| error.to_string())?;
                Target { ca_file: Some(data.join("quorate-secure.ca.pem")), ..target }
            }
            System::Network => Target { secret_file: secret, ..Target::default() },
            _ => Target { ca_file: Some(data.join("redis.crt")), ..Target::default() },
        };
        let dialer = Dialer::load(&target).map_err(|error| error.to_string())?;
        Ok(Self { system, access, runs: Vec::new(), running, dialer, data, _echo: echo })
    }

    /// Returns the addresses of the servers. The leader comes first, so that no result depends on
    /// which node has won the election.
    fn servers(&self) -> Result<Vec<String>, String> {
        let mut servers = self.running.servers.clone();
        let runtime = new_runtime()?;
        let leader = match self.system {
            System::Etcd => runtime.block_on(Etcd::new(servers.clone(), 1).leader()),
            system if system.is_quorate() => runtime.block_on(
                Quorate::new(servers.clone(), self.dialer.clone(), Protocol::Binary, None).leader(),
            ),
            _ => return Ok(servers),
        };
        let leader = leader.map_err(|Disconnected(reason)| reason)?;
        let leader = leader.filter(|leader| *leader < servers.len());
        servers.rotate_left(leader.ok_or_else(|| format!("{} has no leader", self.system.name()))?);
        if self.access.uses_leader {
            servers.truncate(1);
        }
        Ok(servers)
    }

    /// Writes the keys of the Redis loads. Then it waits until the servers are idle, because their
    /// snapshots would take CPU time from the first round.
    pub(super) fn fill(&self) -> Result<(), String> {
        note(&format!("{}: writing {} keys\n", self.system.name(), KEYS.count()));
        let leader = Redis::new(self.servers()?[0].clone(), self.dialer.clone(), None);
        new_runtime()?.block_on(unless_interrupted(async {
            for_all_keys(&leader, &KEYS, &[], Some(VALUE.clone()))
                .await
                .map_err(|Disconnected(reason)| reason)?;
            for _ in 0..IDLE_WAIT_MAX_SECONDS {
                let before = Usage::of(&self.running.pids)?;
                tokio::time::sleep(Duration::from_secs(1)).await;
                if Usage::of(&self.running.pids)?.since(before).cpu_us < IDLE_CPU_US {
                    break;
                }
            }
            Ok(())
        }))
    }

    /// Measures a workload once.
    pub(super) fn measure(&self, workload: &Workload, load: &Load) -> Result<Run, String> {
        let (servers, access) = (self.servers()?, self.access);
        let load = &Load { clients: access.clients, pids: self.running.pids.clone(), ..load.clone() };
        let (name, dialer, connections) = (self.system.name(), self.dialer.clone(), access.connections);
        let of_library = access.connection_count();
        match self.system {
            System::ValkeyReplicated => {
                let primary = Redis::new(servers[0].clone(), dialer, connections).awaiting_replica();
                measure(name, &primary, workload, load)
            }
            _ if matches!(workload, Workload::Redis(_)) => {
                let node = servers[usize::from(access.uses_follower)].clone();
                measure(name, &Redis::new(node, dialer, connections), workload, load)
            }
            System::Quorate | System::QuorateSecure | System::QuorateSharded | System::QuorateBaseline => {
                measure(name, &Quorate::new(servers, dialer, access.protocol, connections), workload, load)
            }
            System::Etcd => measure(name, &Etcd::new(servers, of_library), workload, load),
            System::Nats => measure(name, &Nats::new(servers, of_library), workload, load),
            System::RabbitMq => measure(name, &RabbitMq { servers }, workload, load),
            System::Redis
            | System::RedisCache
            | System::Valkey
            | System::ValkeyCache
            | System::Replication
            | System::Network => {
                measure(name, &Redis::new(servers[0].clone(), dialer, connections), workload, load)
            }
            System::Memcached => measure(name, &Memcached { server: servers[0].clone() }, workload, load),
            System::Disk => measure(name, &Disk::create(&self.data.join("disk"))?, workload, load),
        }
    }
}
