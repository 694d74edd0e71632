//! Observes each node during the steps: its memory, the reads of its event loop, its disk, and the
//! refusals that a client gets there.
//!
//! The clients of the checked load retry and change their node, which would hide a refusal. So each
//! node also has a *bystander*: a client that does neither.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_harness::{Cluster, main_thread_read_bytes, memory_bytes, millis};

use super::backlog::topic;
use super::plan::{EXTRA_NODE, Plan};
use super::session::{LOAD_DATABASE, Session, field, words};
use crate::soak::faults::wait;
use crate::soak::results::lock;

const INTERVAL_MS: u64 = 10;

/// Errors by their command and code, such as `SET got -OOM`, with their number and the first text.
#[derive(Debug, Default)]
pub(super) struct Refusals(pub(super) BTreeMap<String, (u64, String)>);

impl Refusals {
    /// Counts an error of `Session::ask`.
    pub(super) fn add(&mut self, error: String) {
        let kind = Vec::from_iter(error.split(' ').take(3)).join(" ");
        self.0.entry(kind).or_insert((0, error)).0 += 1;
    }
}

/// What was seen of a node in the present step.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) peak_bytes: u64,
    /// The most that the event loop has read from the disk while one STATUS waited.
    pub(super) turn_read_bytes: u64,
    pub(super) had_full_disk: bool,
    pub(super) refusals: Refusals,
    pub(super) longest_round_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Watched {
    pub(super) pid: Option<u32>,
    /// False while the node is the subject of an operation, or no member.
    pub(super) has_bystander: bool,
    /// The most memory since an operation has reset this field.
    pub(super) recent_peak_bytes: u64,
    pub(super) seen: Seen,
}

#[derive(Debug, Default)]
pub(super) struct Watch {
    has_ended: AtomicBool,
    nodes: [Mutex<Watched>; EXTRA_NODE],
}

impl Watch {
    pub(super) fn start(cluster: &Cluster, plan: &Plan) -> Arc<Self> {
        let this = Arc::new(Self::default());
        let shards = plan.shards;
        for node in 1..=EXTRA_NODE {
            let address = cluster.address(node);
            let [memory, turns, bystander] = [(); 3].map(|()| Arc::clone(&this));
            std::thread::spawn(move || memory.watch_memory(node));
            std::thread::spawn(move || turns.watch_turns(node, address));
            if plan.has_load {
                std::thread::spawn(move || bystander.stand_by(node, address, shards));
            }
        }
        this
    }

    pub(super) fn node(&self, node: usize) -> MutexGuard<'_, Watched> {
        lock(&self.nodes[node - 1])
    }

    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
    }

    /// Pauses, and returns false at the end of the run.
    fn goes_on(&self) -> bool {
        wait(INTERVAL_MS);
        !self.has_ended.load(Ordering::SeqCst)
    }

    fn watch_memory(&self, node: usize) {
        while self.goes_on() {
            let mut watched = self.node(node);
            let bytes = watched.pid.and_then(|pid| memory_bytes(pid, "RssAnon")).unwrap_or(0) as u64;
            watched.seen.peak_bytes = watched.seen.peak_bytes.max(bytes);
            watched.recent_peak_bytes = watched.recent_peak_bytes.max(bytes);
        }
    }

    /// The engine answers STATUS in its next turn. So what the loop reads between the request and
    /// the reply belongs to a few turns, however slow the machine is.
    fn watch_turns(&self, node: usize, address: SocketAddr) {
        let mut session = Session::new(address, LOAD_DATABASE);
        // The reads of a start do not count, so the process must have answered before.
        let mut answering_pid = None;
        while self.goes_on() {
            let Some(pid) = self.node(node).pid else { continue };
            let before = main_thread_read_bytes(pid);
            let Ok(status) = session.ask(words!["STATUS"]) else { continue };
            let after = main_thread_read_bytes(pid);
            let seen = &mut self.node(node).seen;
            if answering_pid.replace(pid) == Some(pid)
                && let Some((before, after)) = before.zip(after)
            {
                seen.turn_read_bytes = seen.turn_read_bytes.max(after - before);
            }
            seen.had_full_disk |= field(&status, "disk").is_some_and(|disk| disk.text() == "full");
        }
    }

    fn stand_by(&self, node: usize, address: SocketAddr, shards: u16) {
        let mut session = Session::new(address, LOAD_DATABASE);
        let names =
            Vec::from_iter((0..shards).map(|shard| topic(&format!("bystander-{node}"), shard, shards)));
        for name in names.iter().cycle().take_while(|_| self.goes_on()) {
            if !self.node(node).has_bystander {
                session.close();
                continue;
            }
            let start = millis();
            let errors = use_everything(&mut session, name);
            let mut watched = self.node(node);
            if watched.has_bystander {
                watched.seen.longest_round_ms = watched.seen.longest_round_ms.max(millis() - start);
                errors.into_iter().for_each(|error| watched.seen.refusals.add(error));
            }
        }
    }
}

/// Uses a key, a lock and a topic with this name. Returns the errors.
pub(super) fn use_everything(session: &mut Session, name: &str) -> Vec<String> {
    let commands = [
        words!["SET", name, "value"],
        words!["GET", name],
        words!["LOCK", name],
        words!["UNLOCK", name],
        words!["PUB", name, "job"],
    ];
    let mut errors = Vec::from_iter(commands.into_iter().filter_map(|command| session.ask(command).err()));
    errors.extend(session.fetch(name, 10).and_then(|jobs| session.acknowledge(name, &jobs)).err());
    // After a failed connection, the old one may still hold the lock.
    errors.retain(|error| !error.starts_with("UNLOCK got -NOTOWNER"));
    errors
}
