//! Starts and stops a node: its ports, its data directory and its tasks.

pub mod event_loop;
mod measurements;
mod new_cluster;
mod ports;
mod progress;
pub(crate) mod refusal_file;

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_engine::effect::{Input, MemberList};
use quorate_engine::engine::{Config as EngineConfig, Engine};
use quorate_engine::journal::{Journal, Meta, Recovered};
use quorate_engine::state::membership::identities;
use quorate_protocol::id::{ClusterId, Identity, NodeId, ShardId};
use quorate_protocol::limits::{ENGINE_QUEUE_BYTES_MAX, STORE_MAX, STORE_MEMORY_UNLIMITED, TRACKED_MAX};
use quorate_protocol::peer::Join;
use tokio_util::task::TaskTracker;

use crate::cache::client_tracking::Tracking;
use crate::cache::read_cache::ReadCache;
use crate::client::io_threads::IoThreads;
use crate::client::listener;
use crate::client::registry::ClientRegistry;
use crate::config::{Config, Eviction, Origin};
use crate::os::clock;
use crate::os::signals::StopRequest;
use crate::os::systemd::Systemd;
use crate::os::{log_keys, open_files, threads};
use crate::security::{self, Allow, Security, marker_file};
use crate::shared_state::Shared;
use crate::statistics::node_description::NodeDescription;
use crate::storage::founding_record::founding_meta;
use crate::storage::{DataDir, Founding, OpenError, StorageThreads, Unreadable, check_place};
use crate::{admin_port, memory, peers};
use event_loop::DiskListener;
use ports::Ports;
use progress::LOADING_STATUS;

/// The time limit for a stopping node to answer the requests that it has already read.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for a stopping node to transfer the leadership of its shards to other nodes. The
/// transfer is the first phase of the stop.
pub const RESIGN_TIMEOUT: Duration = Duration::from_secs(2);
/// The approximate memory of a key that the node remembers for CLIENT TRACKING.
const TRACKED_KEY_BYTES: usize = 512;

/// Runs a node until it is stopped.
///
/// # Errors
/// If the node cannot start. The text is one line that says what to do.
pub fn run(config: &Config, stop: &StopRequest) -> Result<(), String> {
    log_keys::set(config.logs_keys);
    let systemd = Systemd::start();
    systemd.set_status(LOADING_STATUS);
    let limits = open_files::connection_limits(config.max_clients, config.client_threads)?;
    let runtime = threads::event_loop().map_err(|error| format!("cannot create the event loop: {error}"))?;
    let security = start_security(config)?;
    new_cluster::check_start(config)?;
    let mut ports = runtime.block_on(Ports::bind(config))?;
    let (founding, joined_members) = runtime.block_on(founding(config, &security, &systemd))?;
    let LoadedNode { dir, journal, meta, identities, members, engine } = load(config, &founding, &systemd)?;
    mark_if_secured(&config.data_dir, &security)?;
    let description = description(config, &meta, ports.client_address.port(), limits.clients);
    let shared = shared_state(config, description, meta.shards, security);
    refusal_file::restore(&config.data_dir, &shared.peers);
    shared.peers.address_book.begin(meta.founders.iter().cloned().chain(joined_members), identities);
    share_stored_cluster(&shared, members, &engine);
    let me = local_node(config, &meta);
    let own = (meta.node, meta.boot.life());
    let client_registry = Arc::<ClientRegistry>::default();
    let client_port = runtime.block_on(async { ports.open_for_clients() })?;
    ports.log_start(&meta, dir.path());
    let data = dir.path().to_owned();
    let disk = StorageThreads::start(dir, journal, DiskListener(Arc::clone(&shared)));
    let message_budget_bytes = config.budgets.message_bytes(meta.shards);
    let engine = runtime.spawn(event_loop::run(engine, Arc::clone(&shared), disk, message_budget_bytes));
    let io_threads = IoThreads::start(config.client_threads, runtime.handle())
        .map_err(|error| format!("cannot start the client threads: {error}"))?;
    let io_threads = Arc::new(io_threads);
    let admin = admin_port::Node {
        own,
        host_names: config.host_names(),
        has_full_access: config.has_full_page,
        event_loop: runtime.handle().clone(),
        shared: Arc::clone(&shared),
        client_registry: Arc::clone(&client_registry),
    };
    admin_port::start(ports.admin, limits.admin, admin)
        .map_err(|error| format!("cannot serve HTTP: {error}"))?;
    runtime.block_on(async {
        tokio::spawn(peers::dial_all(me.clone(), Arc::clone(&shared.peers)));
        tokio::spawn(security::warn_while_open(Arc::clone(&shared.security)));
        tokio::spawn(Arc::clone(&shared.logins).follow_secret());
        tokio::spawn(Arc::clone(&shared.scripts).serve());
        tokio::spawn(refusal_file::save(data.clone(), Arc::clone(&shared.peers)));
        new_cluster::note_growth(config, &shared.peers);
        start_reports(&data, &shared, &client_registry);
        tokio::spawn(peers::read_pieces(data, Arc::clone(&shared.peers)));
        tokio::spawn(peers::log_suppressed_warnings(Arc::clone(&shared.peers)));
        tokio::spawn(peers::accept_all(ports.peer, limits.peers, me, Arc::clone(&shared.peers)));
        let tasks = TaskTracker::new();
        tokio::spawn(listener::accept_all(
            client_port,
            limits,
            Arc::clone(&shared),
            client_registry,
            tasks.clone(),
            Arc::clone(&io_threads),
        ));
        let node = Arc::clone(&shared);
        tokio::spawn(systemd.clone().serve(move || node.why_not_ready(own).unwrap_or("ready").to_owned()));
        stop.wait(config.end_with_stdin).await;
        tracing::info!("node {} stops", config.node.0);
        systemd.stopping();
        drain(&shared, &tasks).await;
    });
    drop(io_threads);
    shared.engine_queue.stop();
    // The result is ignored: the task of the engine cannot have failed here, because a panic would
    // have ended the process.
    let _ = runtime.block_on(engine);
    runtime.shutdown_background();
    Ok(())
}

/// Tells the connections to other nodes what the data directory knows of the cluster.
fn share_stored_cluster(shared: &Shared, members: Option<MemberList>, engine: &Engine) {
    let address_book = &shared.peers.address_book;
    if let Some(members) = members {
        address_book.set_members(members);
    }
    address_book.set_cluster_level(engine.feature_level());
    address_book.set_level_below_floor(engine.level_below_floor());
}

/// Performs `--create-cluster`, and returns what the operator must do next.
///
/// # Errors
/// Returns one line that says what to do.
pub fn create_cluster(config: &Config) -> Result<String, String> {
    let security = start_security(config)?;
    let (dir, next_step) = new_cluster::create(config)?;
    mark_if_secured(dir.path(), &security)?;
    Ok(next_step)
}

fn start_reports(data: &Path, shared: &Arc<Shared>, clients: &Arc<ClientRegistry>) {
    tokio::spawn(measurements::report(data.to_owned(), Arc::clone(shared), Arc::clone(clients)));
    tokio::spawn(progress::log_catch_up(Arc::clone(shared)));
}

fn load(config: &Config, founding: &Founding, systemd: &Systemd) -> Result<LoadedNode, String> {
    let _progress = progress::show_start(systemd.clone());
    open(&config.data_dir, founding, |recovered| engine_config(config, recovered))
}

/// Transfers the leadership of this node, and then lets the `tasks` of its clients end.
async fn drain(shared: &Shared, tasks: &TaskTracker) {
    shared.draining.cancel();
    shared.engine_queue.post_urgent(Input::Resign, 0);
    // Waits until other nodes lead the shards that this node has led. In the meantime, this node
    // still serves its clients, so that few requests find a shard without a leader.
    let _ = tokio::time::timeout(RESIGN_TIMEOUT, shared.resigned.notified()).await;
    shared.stopping.cancel();
    tasks.close();
    // After the timeout, the node closes the remaining client connections. Replies that a client
    // has not read by then are lost.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, tasks.wait()).await;
}

fn start_security(config: &Config) -> Result<Arc<Security>, String> {
    let listens = [config.listen, config.peer_listen];
    security::start(config.security.as_ref(), &config.allowed, &config.data_dir, listens, config.host_names())
}

/// Makes later starts need a secret. With `--allow plain-peers`, the way back stays open.
fn mark_if_secured(dir: &Path, security: &Security) -> Result<(), String> {
    if security.allows(Allow::PlainPeers) {
        return Ok(());
    }
    marker_file::write(dir).map_err(|error| OpenError::Io(dir.to_owned(), error).to_string())
}

/// An open data directory and the state that was loaded from it.
pub(crate) struct LoadedNode {
    pub(crate) dir: DataDir,
    journal: Journal,
    meta: Meta,
    /// The directories and lives of the nodes in the log of shard 0, which `members` may lack.
    identities: BTreeMap<NodeId, (Identity, u32)>,
    /// The member list of the cluster, as this node has last written it to the directory.
    members: Option<MemberList>,
    pub(crate) engine: Engine,
}

/// Opens the data directory and loads the shards.
///
/// Damage of a message file is detected only when its shard is loaded. Then this function opens
/// the directory again, and this time it treats the snapshot as damaged from the beginning. That is
/// safe, because the first attempt has not changed any file of the node yet.
pub(crate) fn open(
    path: &Path,
    founding: &Founding,
    settings: impl Fn(&Recovered) -> Result<EngineConfig, String>,
) -> Result<LoadedNode, String> {
    let mut unreadable = Unreadable::new();
    loop {
        let (mut dir, recovered, start) =
            DataDir::load(path, founding, &unreadable).map_err(|error| error.to_string())?;
        let meta = recovered.meta.clone();
        let identities =
            recovered.entries.get(&ShardId::FIRST).map(|log| identities(log)).unwrap_or_default();
        let members = recovered.members.clone();
        let lost: Vec<_> = recovered.lost().collect();
        let shards = recovered.records.len();
        let engine = Engine::new(clock::now(), settings(&recovered)?, recovered);
        if let Some(refusal) = engine.directory_refusal() {
            return Err(OpenError::Refused(path.to_owned(), refusal.clone()).to_string());
        }
        if engine.unreadable().is_empty() {
            let journal = dir.begin(start).map_err(|error| error.to_string())?;
            warn_of_lost_shards(&lost, shards);
            return Ok(LoadedNode { dir, journal, meta, identities, members, engine });
        }
        unreadable.extend(engine.unreadable().clone());
    }
}

/// Warns of shards whose replicas on this node have lost acknowledged data. The warning appears at
/// every start until other nodes have replaced these replicas.
fn warn_of_lost_shards(lost: &[ShardId], shards: usize) {
    let lost: Vec<_> = lost.iter().map(|shard| shard.0.to_string()).collect();
    if !lost.is_empty() {
        tracing::warn!(
            "{} of {shards} shards have lost data that this node had acknowledged ({}); the other nodes \
             replace these replicas as soon as they have majorities without this node. STATUS shows the \
             remaining ones as `lost`; quorate-server check shows what the data directory holds",
            lost.len(),
            lost.join(", ")
        );
    }
}

fn local_node(config: &Config, meta: &Meta) -> peers::LocalNode {
    peers::LocalNode {
        meta: meta.clone(),
        client_address: config.advertise.clone(),
        peer_address: config.peer_advertise.clone(),
        levels: config.levels(),
    }
}

fn description(config: &Config, meta: &Meta, port: u16, clients_max: usize) -> NodeDescription {
    NodeDescription {
        cluster: meta.cluster,
        node: meta.node,
        life: meta.boot.life(),
        port,
        clients_max,
        settings: config.redis_settings(),
        started: clock::now(),
    }
}

/// Creates the state that the tasks of the node share, and begins to measure the node's memory.
fn shared_state(
    config: &Config,
    description: NodeDescription,
    shards: u16,
    security: Arc<Security>,
) -> Arc<Shared> {
    let budgets = config.budgets;
    match budgets.source {
        Some(source) => {
            tracing::info!(
                "this node may use {} MiB of memory, the limit of {source}",
                budgets.limit_bytes >> 20
            );
        }
        None => tracing::info!("this node knows no limit of its memory; --max-memory sets one"),
    }
    let tracked_max = budgets.part(8, TRACKED_MAX * TRACKED_KEY_BYTES) / TRACKED_KEY_BYTES;
    let shared =
        Shared::new(description, ReadCache::new(shards, config.cache_memory), config.client_memory, security);
    let shared = Arc::new(Shared {
        tracking: Tracking::new(shards, tracked_max),
        sentinel_fails_fast: config.sentinel_fails_fast,
        ..shared
    });
    shared.engine_queue.set_bytes_max(budgets.part(32, ENGINE_QUEUE_BYTES_MAX));
    if !config.runs_scripts {
        shared.scripts.switch_off();
    }
    let node = Arc::clone(&shared);
    let report = move |memory| node.engine_queue.post_urgent(Input::Memory(memory), 0);
    memory::watch(config.max_memory, Arc::clone(&shared.client_memory), report);
    shared
}

fn warn_of_unusable_key_memory(config: &Config, shards: u16) {
    if config.store_memory != STORE_MEMORY_UNLIMITED
        && config.store_memory / u64::from(shards.max(1)) > STORE_MAX
    {
        tracing::warn!(
            "--store-max-memory does not take full effect: a shard holds at most {} GiB of keys",
            STORE_MAX >> 30
        );
    }
}

fn engine_config(config: &Config, recovered: &Recovered) -> Result<EngineConfig, String> {
    warn_of_unusable_key_memory(config, recovered.meta.shards);
    let defaults = EngineConfig::new(recovered.meta.cluster.0, config.advertise.clone());
    let parts = 32 * u64::from(recovered.meta.shards);
    Ok(EngineConfig {
        log_memory: config.budgets.part(parts, defaults.log_memory),
        message_memory: config.budgets.part(parts, defaults.message_memory),
        store_memory: config.store_memory,
        store_evicts: config.store_eviction == Eviction::Lru,
        store_evictable: config.store_evict_databases,
        quorum_reads: !config.lease_reads,
        election_timeout_min_us: config.election_timeout_min_ms * 1000,
        initial_quorum: config.initial_quorum,
        new_peer_address: new_peer_address(config, recovered)?,
        zone: config.zone.clone(),
        sentinel: config.sentinel.clone(),
        max_level: config.levels().allowed,
        load_counter: progress::begin_load(recovered),
        ..defaults
    })
}

/// Returns the peer address of this node if it is the only member and has moved.
///
/// # Errors
/// If the node has moved, although other members know it at its old address.
fn new_peer_address(config: &Config, recovered: &Recovered) -> Result<Option<String>, String> {
    let (meta, new) = (&recovered.meta, &config.peer_advertise);
    let members: Vec<(NodeId, &String)> = match &recovered.members {
        Some(list) => list.members.iter().map(|member| (member.node, &member.peer_address)).collect(),
        None => meta.founders.iter().map(|(node, address)| (*node, address)).collect(),
    };
    let Some((_, old)) = members.iter().find(|(node, old)| *node == meta.node && *old != new) else {
        return Ok(None);
    };
    if members.len() == 1 {
        tracing::info!("this node moves from the peer address {old} to {new}");
        return Ok(Some(new.clone()));
    }
    // A node of a larger founding may announce another address than the listed one, without effect.
    if matches!(&config.origin, Origin::Founded(founders) if founders.len() == 1 && founders[0].1 != **old) {
        return Err(format!(
            "the other members know node {} at {old}, not at {new}; start it with that address (--peer-listen or \
             --peer-advertise), or remove it from the cluster and let it join again",
            meta.node.0
        ));
    }
    Ok(None)
}

/// Rejects `--shards` if the data directory belongs to a cluster with another number of shards.
fn check_shards(config: &Config) -> Result<(), String> {
    if let (Some(wanted), Ok(Some(meta))) = (config.shards, founding_meta(&config.data_dir))
        && wanted != meta.shards
    {
        let (path, has) = (config.data_dir.display(), meta.shards);
        return Err(format!(
            "data directory {path} belongs to a cluster with --shards {has}, not {wanted}; the number cannot \
             be changed. Leave the flag out; or, if this node was founded with the wrong number and has \
             never joined the others, start it with an empty --data-dir"
        ));
    }
    Ok(())
}

/// Returns the founding record (the expected identity of the data directory), and the members of
/// the cluster that are known in addition to its founders. If the data directory is empty and
/// `--join` is given, this function first asks the members in `--join` to add this node to their
/// cluster.
async fn founding(
    config: &Config,
    security: &Arc<Security>,
    systemd: &Systemd,
) -> Result<(Founding, Vec<(NodeId, String)>), String> {
    let members = match &config.origin {
        Origin::Founded(founders) => {
            check_shards(config)?;
            return Ok((config.founding(founders), Vec::new()));
        }
        Origin::Joined(members) => members,
    };
    match founding_meta(&config.data_dir) {
        Ok(None) => {}
        Ok(Some(meta)) => {
            tracing::info!(
                "the data directory already belongs to a cluster, so this node asks no member in --join"
            );
            let founding = Founding {
                cluster: meta.cluster,
                node: config.node,
                shards: meta.shards,
                founders: meta.founders,
                life: 0,
            };
            return Ok((founding, Vec::new()));
        }
        // The directory is damaged, or it is not a data directory. `open` will find the same
        // problem and report it. So the values of this founding record do not matter.
        Err(_) => {
            let founders = Vec::new();
            let founding =
                Founding { cluster: ClusterId(0), node: config.node, shards: 0, founders, life: 0 };
            return Ok((founding, Vec::new()));
        }
    }
    // An unsuitable directory must be rejected before this node asks to join. Otherwise the cluster
    // would add a member that cannot start.
    check_place(&config.data_dir).map_err(|error| error.to_string())?;
    let inner = config.data_dir.join("journal");
    let created: Vec<_> = inner.ancestors().take_while(|path| !path.exists()).map(Path::to_owned).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(inner).map_err(|error| {
        let path = config.data_dir.display();
        format!("data directory {path}: {error}; check the path and its permissions (--data-dir)")
    })?;
    systemd.set_status("joining the cluster");
    let join = Join { node: config.node, peer_address: config.peer_advertise.clone() };
    let joined = peers::join::join_cluster(members, &join, config.levels(), Arc::clone(security));
    let joined = joined.await.inspect_err(|_| {
        // The node has not joined, so the directories that were just created are removed again.
        // `remove_dir` removes only empty ones, so files that another process has added stay.
        for path in &created {
            _ = std::fs::remove_dir(path);
        }
    })?;
    systemd.set_status(LOADING_STATUS);
    tracing::info!("this node has joined the cluster of nodes {}", node_list(&joined.members));
    let founding = Founding {
        cluster: joined.cluster,
        node: config.node,
        shards: joined.shards,
        founders: joined.founders,
        life: joined.life,
    };
    Ok((founding, joined.members))
}

fn node_list(nodes: &[(NodeId, String)]) -> String {
    nodes.iter().map(|(node, _)| node.0.to_string()).collect::<Vec<_>>().join(", ")
}
