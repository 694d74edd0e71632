//! The state that the tasks of a node share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;
use quorate_engine::effect::SentinelView;
use quorate_engine::engine::{Counts, Health};
use quorate_engine::turn_budget::{SOCKET_WORK, TURN_WORK};
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::TRACKED_MAX;
use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;

use crate::access::logins::Logins;
use crate::cache::client_tracking::Tracking;
use crate::cache::read_cache::ReadCache;
use crate::handoff::engine_queue::EngineQueue;
use crate::handoff::output_queue::OutputQueues;
use crate::memory::client_memory::ClientMemory;
use crate::peers::Peers;
use crate::scripts::Scripts;
use crate::security::Security;
use crate::shared_engine::SharedEngine;
use crate::statistics::histogram::Histogram;
use crate::statistics::node_description::NodeDescription;
use crate::statistics::slow_log::SlowLog;
use crate::statistics::traffic::Traffic;

/// The state that all tasks of the node share.
#[derive(Debug)]
pub struct Shared {
    /// The identity and the settings of the node.
    pub description: NodeDescription,
    /// The engine, for the event loop and for direct reads.
    pub engine: Arc<SharedEngine>,
    /// Inputs for the engine.
    pub engine_queue: Arc<EngineQueue>,
    /// Output of the engine for client connections, such as replies.
    pub output_queues: Arc<OutputQueues>,
    /// The permits of `wait_to_close`.
    pub closing: Semaphore,
    /// Connections to other nodes.
    pub peers: Arc<Peers>,
    /// The keys for TLS, and what the node allows.
    pub security: Arc<Security>,
    /// The users, and the connections that have logged in or must still do so.
    pub logins: Arc<Logins>,
    /// Cached keys, which connections read without the engine.
    pub read_cache: ReadCache,
    /// Counts and limits the memory that all client connections use together.
    pub client_memory: Arc<ClientMemory>,
    /// The keys that clients cache themselves (CLIENT TRACKING).
    pub tracking: Tracking,
    /// Counts the commands of clients.
    pub traffic: Traffic,
    /// The latest slow commands.
    pub slow_log: SlowLog,
    /// Runs the Lua scripts of clients.
    pub scripts: Arc<Scripts>,
    /// Cancelled when the node begins to stop. From then on, the node accepts no new clients.
    pub draining: CancellationToken,
    /// Notified when a stopping node has transferred the leadership of its shards to other nodes.
    pub resigned: Notify,
    /// Cancelled after `resigned`, or when the time limit for the transfer has passed. From then
    /// on, the node accepts no new requests.
    pub stopping: CancellationToken,
    /// The counters of the engine, for metrics, INFO and health checks. The event loop updates them
    /// at each tick (every 20 ms).
    pub counts: Arc<Mutex<Counts>>,
    /// What the engine knows about the cluster. The event loop updates it with `counts`.
    pub health: Mutex<Health>,
    /// The answers to SENTINEL. `None` without `--sentinel-master`.
    pub sentinel: Mutex<Option<SentinelView>>,
    /// True on a Sentinel without `--sentinel-fail-fast off`.
    pub sentinel_fails_fast: bool,
    /// True once this Sentinel has been ready, and then cut off.
    pub was_cut_off: AtomicBool,
    /// The number of journal commits that reached stable storage since the start of this node.
    pub commits: AtomicU64,
    /// How long these commits took. Only the journal thread writes it.
    pub commit_durations: Histogram,
    /// How long the turns of the engine took. Only the event loop writes it.
    pub turn_durations: Histogram,
    /// The used and the free space of the disk together; 0 until it is measured.
    pub disk_size_bytes: AtomicU64,
    /// When a client last reported a complete backup to this process; 0 if none has.
    pub last_backup_unix_s: AtomicU64,
}

impl Shared {
    /// Creates the state of a node whose client connections may use `client_memory` bytes.
    #[must_use]
    pub fn new(
        description: NodeDescription,
        read_cache: ReadCache,
        client_memory: usize,
        security: Arc<Security>,
    ) -> Self {
        let (engine_queue, output_queues) = (Arc::<EngineQueue>::default(), Arc::<OutputQueues>::default());
        let logins = Arc::new(Logins::new(Arc::clone(&security), Arc::clone(&output_queues)));
        let engine = Arc::<SharedEngine>::default();
        Self {
            scripts: Scripts::new(&engine, &engine_queue, &output_queues, &logins, read_cache.shards()),
            peers: Arc::new(Peers::new(
                Arc::clone(&engine_queue),
                Arc::clone(&output_queues),
                Arc::clone(&security),
            )),
            logins,
            description,
            security,
            engine,
            engine_queue,
            output_queues,
            closing: Semaphore::new(TURN_WORK / SOCKET_WORK),
            tracking: Tracking::new(read_cache.shards(), TRACKED_MAX),
            read_cache,
            client_memory: Arc::new(ClientMemory::new(client_memory)),
            traffic: Traffic::default(),
            slow_log: SlowLog::default(),
            draining: CancellationToken::new(),
            resigned: Notify::new(),
            stopping: CancellationToken::new(),
            counts: Arc::default(),
            health: Mutex::default(),
            sentinel: Mutex::default(),
            sentinel_fails_fast: false,
            was_cut_off: AtomicBool::new(false),
            commits: AtomicU64::new(0),
            commit_durations: Histogram::default(),
            turn_durations: Histogram::default(),
            disk_size_bytes: AtomicU64::new(0),
            last_backup_unix_s: AtomicU64::new(0),
        }
    }

    /// Waits until a client connection may close its socket. If thousands end together, the other
    /// tasks run whenever the budget of a turn is spent.
    pub(crate) async fn wait_to_close(&self) {
        let _permit = self.closing.acquire().await;
        yield_now().await;
    }

    /// Returns true if the Redis clients of this node should look for another one: it is a
    /// Sentinel that is cut off, or still starts.
    pub(crate) fn is_cut_off_sentinel(&self) -> bool {
        self.sentinel.lock().as_ref().is_some_and(|view| !view.is_ready)
    }

    /// Returns why the node serves no clients, for `/readyz` and READY. `life` counts how often the
    /// node has started again without its earlier data.
    pub(crate) fn why_not_ready(&self, (node, life): (NodeId, u32)) -> Option<&'static str> {
        if self.peers.address_book.is_self_removed(node, life) {
            return Some("this node has been removed from its cluster; stop it");
        }
        if self.draining.is_cancelled() {
            return Some("not ready: this node stops");
        }
        let Counts { session, reaches_leader, .. } = *self.counts.lock();
        if !reaches_leader {
            return Some(
                "not ready: this node reaches no leader of shard 0, which needs a majority; see its log",
            );
        }
        (!session).then_some("not ready: this node has no session in shard 0; see its log")
    }
}
