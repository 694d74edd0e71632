//! One node: its process, and what outlasts the process.

use std::sync::Arc;

use quorate_engine::effect::{Input, Level};
use quorate_engine::engine::{Config, Engine};
use quorate_engine::journal::Meta;
use quorate_protocol::id::{Boot, NodeId};
use quorate_security::Secret;
use quorate_server::cache::read_cache::ReadCache;
use quorate_server::client::registry::ClientRegistry;
use quorate_server::node::event_loop::Turns;
use quorate_server::os::clock;
use quorate_server::security::{Keys, Security};
use quorate_server::shared_state::Shared;
use quorate_server::statistics::node_description::NodeDescription;

use crate::engine_tests::disk::{Disk, meta};
use crate::engine_tests::effects::{self, Outcome};
use crate::network::Network;
use crate::setup::Setup;

const CLIENT_MEMORY_BYTES: usize = 256 << 20;

/// What a node loses when it is killed.
pub(crate) struct Process {
    pub(crate) turns: Turns,
    pub(crate) shared: Arc<Shared>,
    pub(crate) registry: Arc<ClientRegistry>,
    /// The settings with which the process has started.
    pub(crate) config: Config,
    pub(crate) is_frozen: bool,
}

impl Process {
    /// Adds an input to the channel that the server uses for it.
    pub(crate) fn post(&self, input: Input) {
        match input {
            Input::Link { .. } | Input::LinkUp { .. } | Input::LinkDown { .. } | Input::Snapshot { .. } => {
                self.shared.engine_queue.post(input, 0);
            }
            _ => self.shared.engine_queue.post_urgent(input, 0),
        }
    }
}

pub(crate) struct Node {
    id: u64,
    boots: u64,
    /// The settings for the next start.
    pub(crate) config: Config,
    pub(crate) disk: Disk,
    pub(crate) log: String,
    pub(crate) process: Option<Process>,
}

impl Node {
    pub(crate) fn new(id: u64, seed: u64) -> Self {
        let config = Config::new(seed, format!("client{id}"));
        Self { id, boots: 0, config, disk: Disk::default(), log: String::new(), process: None }
    }

    pub(crate) fn start(&mut self, setup: Setup, secret: Option<&Secret>) {
        assert!(self.process.is_none(), "node {} runs already", self.id);
        self.boots += 1;
        let founders: Vec<_> = (1..=setup.nodes).map(|id| (NodeId(id), format!("peer{id}"))).collect();
        let meta = Meta { boot: Boot(self.boots), shards: setup.shards, ..meta(self.id, &founders) };
        let description = NodeDescription {
            cluster: meta.cluster,
            node: meta.node,
            life: meta.boot.life(),
            port: 1,
            clients_max: 10_000,
            settings: Vec::new(),
            started: clock::now(),
        };
        let security = secret.map_or_else(Security::default, |secret| {
            let keys = Keys::derive(secret, &["localhost".to_owned()], None).expect("the name is valid");
            Security::new(keys, &[])
        });
        let cache = ReadCache::new(setup.shards, setup.cache_bytes);
        let mut shared = Shared::new(description, cache, CLIENT_MEMORY_BYTES, Arc::new(security));
        shared.sentinel_fails_fast = setup.sentinel_fails_fast;
        let shared = Arc::new(shared);
        let engine = Engine::new(clock::now(), self.config.clone(), self.disk.recover(meta));
        assert!(engine.directory_refusal().is_none(), "node {} refuses its disk", self.id);
        assert!(engine.unreadable().is_empty(), "node {} cannot read its disk", self.id);
        if let Some(members) = self.disk.members.clone() {
            shared.peers.address_book.set_members(members);
        }
        shared.peers.address_book.set_cluster_level(engine.feature_level());
        let (turns, config) = (Turns::new(engine, &shared), self.config.clone());
        self.process = Some(Process { turns, shared, registry: Arc::default(), config, is_frozen: false });
    }

    /// Returns the process if it runs and is not frozen.
    pub(crate) fn active(&self) -> Option<&Process> {
        self.process.as_ref().filter(|process| !process.is_frozen)
    }

    /// Runs a turn if one is due. Returns true then.
    pub(crate) fn run_turn(&mut self, network: &mut Network) -> bool {
        let Some(Process { turns, shared, is_frozen: false, .. }) = &mut self.process else { return false };
        if !turns.has_work(shared) && clock::mono() < turns.wake_at_us() {
            return false;
        }
        turns.run(shared, |effect| match effects::perform(NodeId(self.id), &mut self.disk, effect) {
            Outcome::DiskDone(input) => shared.engine_queue.post_urgent(input, 0),
            Outcome::Sent(to, input) => network.send((self.id, to.0), input),
            Outcome::Logged(Level::Debug, _) | Outcome::Nothing => {}
            Outcome::Logged(_, line) => self.log.extend([&line, "\n"]),
            Outcome::ForServer(effect) => unreachable!("`Turns` performs {effect:?}"),
        });
        true
    }
}
