//! The task that runs the engine. It passes inputs to `Engine::step` and performs the effects that
//! `step` returns, such as sending a frame or writing to the disk.
//!
//! Invariants:
//! - No other module calls `step`.
//! - The loop works in turns. In each turn, the engine gets the waiting inputs, a tick if one is
//!   due, and `EndOfTurn`. After that, all effects are performed in order. Only the writes to the
//!   journal begin later, when the Raft frames of the turn were sent.
//! - If the engine has more work than fits into one turn, or connections with output were not woken
//!   yet, the next turn begins at once. It does not wait for a new input.
//! - If the event loop is late, it skips the ticks that it has missed.
//! - A disk failure ends the process, because a node must not continue on a disk that may lose
//!   data. A panic also ends the process (`main.rs`).

use std::future::poll_fn;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;
use std::vec::Drain;

use bytes::Bytes;
use quorate_engine::consensus::Role;
use quorate_engine::effect::{Effect, Effects, Input, Now, PageLoad, TICK};
use quorate_engine::engine::Engine;
use quorate_engine::journal::{Entry, File, JournalSize, Persist};
use quorate_protocol::id::{Index, ShardId};
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::cache::client_tracking::Invalidations;
use crate::handoff::engine_queue::TurnInputs;
use crate::handoff::output_queue::{Output, OutputKind};
use crate::handoff::wake_queue::WakeQueue;
use crate::memory::allocator::release_if_requested;
use crate::os::clock;
use crate::os::{log_keys, log_limit};
use crate::shared_engine::SharedEngine;
use crate::shared_state::Shared;
use crate::storage::{Listener, StorageThreads};

/// Passes events of the disk to the engine, for example that a commit is on stable storage.
#[derive(Debug)]
pub struct DiskListener(pub Arc<Shared>);

impl Listener for DiskListener {
    fn durable(&self, seq: u64) {
        self.0.commits.fetch_add(1, Ordering::Relaxed);
        self.0.engine_queue.post_urgent(Input::Persisted(seq), 0);
    }

    fn commit_timed(&self, duration_us: u64) {
        self.0.commit_durations.observe(duration_us);
    }

    fn journal_measured(&self, size: JournalSize) {
        self.0.engine_queue.post_urgent(Input::JournalSize(size), 0);
    }

    fn background_done(&self, number: u64) {
        self.0.engine_queue.post_urgent(Input::BackgroundDone(number), 0);
    }

    fn mapped(&self, file: File, bytes: Option<Bytes>) {
        self.0.engine_queue.post_urgent(Input::Mapped { file, bytes }, 0);
    }

    fn pages_loaded(&self, load: PageLoad) {
        self.0.engine_queue.post_urgent(Input::PagesLoaded(load), 0);
    }

    fn log_read(&self, shard: ShardId, from: Index, entries: Option<Vec<Entry>>) {
        self.0.engine_queue.post_urgent(Input::LogRead { shard, from, entries }, 0);
    }

    fn free_space_changed(&self, free_bytes: u64) {
        self.0.engine_queue.post_urgent(Input::DiskSpace(free_bytes), 0);
    }

    fn size_measured(&self, size_bytes: u64) {
        self.0.disk_size_bytes.store(size_bytes, Ordering::Relaxed);
    }

    fn failed(&self, why: String) {
        stop_at_once(&why);
    }
}

/// Logs the reason and ends the process at once.
fn stop_at_once(why: &str) -> ! {
    tracing::error!("{why}");
    std::process::exit(70);
}

/// The time limit for a stopping node to report its closed client connections to the shards. When a
/// shard gets the report, it releases the locks of these connections at once. Without the report,
/// the shard would release them only after it has heard nothing from the node for some time.
pub const CLOSE_REPORT_TIMEOUT_US: u64 = 500_000;

/// Runs the engine until the node stops and has reported its closed client connections to the
/// shards.
///
/// This task shares its thread with the tasks of the connections to other nodes and, by default, to
/// clients. When a request arrives, the runtime first runs the tasks of all connections that are
/// ready to read, and then this task. So one turn of the engine takes the requests of all these
/// connections.
pub async fn run(engine: Engine, shared: Arc<Shared>, disk: StorageThreads, message_budget_bytes: usize) {
    let mut turns = Turns::new(engine, &shared);
    let mut batches = Vec::new();
    let mut timer_at_us = turns.next_tick_us;
    let mut timer = pin!(sleep(Duration::ZERO));
    let mut stopped_at = None;
    loop {
        if turns.has_work(&shared) {
            // The tasks that read and write sockets share this thread, so they must run between two
            // turns of the engine.
            yield_now().await;
        } else {
            tokio::select! {
                biased;
                () = shared.engine_queue.wait_for_input() => {}
                () = &mut timer => {}
            }
        }
        let (tick_us, mut sends) = (turns.next_tick_us, false);
        let now = turns.run(&shared, |effect| {
            sends |= matches!(effect, Effect::Raft { .. });
            perform_io(effect, &shared, &disk, &mut batches);
        });
        if now.mono >= tick_us {
            log_limit::log_counts(now.mono, false);
            release_if_requested();
            disk.set_message_bytes(shared.counts.lock().message_bytes, message_budget_bytes);
        }
        shared.turn_durations.observe(clock::mono() - now.mono);
        if sends && !batches.is_empty() {
            // During this pause, other tasks send the Raft frames to the followers. Only then does
            // the journal thread begin to write. So the followers write to their disks at the same
            // time as this node.
            run_woken_tasks().await;
        }
        for batch in batches.drain(..) {
            disk.submit(batch);
        }
        let wake_at_us = turns.wake_at_us();
        if std::mem::replace(&mut timer_at_us, wake_at_us) != wake_at_us || timer.is_elapsed() {
            timer.set(sleep(clock::until(wake_at_us, clock::now())));
        }
        if turns.is_resigning && turns.engine().is_idle() {
            shared.resigned.notify_one();
        }
        if turns.turn.stopped {
            let since = *stopped_at.get_or_insert(now.mono);
            if turns.engine().is_idle() || now.mono > since + CLOSE_REPORT_TIMEOUT_US {
                return end(disk).await;
            }
        }
    }
}

/// Like `yield_now`, but without the system call that looks for ready sockets.
async fn run_woken_tasks() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The engine of a node, and the part of its turns that needs no disk and no network.
pub struct Turns {
    engine: Arc<SharedEngine>,
    fx: Effects,
    evicted: Vec<(ShardId, Bytes)>,
    turn: TurnInputs,
    wake_queue: WakeQueue,
    next_tick_us: u64,
    is_resigning: bool,
}

impl Turns {
    /// The first tick is due at once.
    #[must_use]
    pub fn new(engine: Engine, shared: &Shared) -> Self {
        *shared.sentinel.lock() = engine.sentinel_view().cloned();
        shared.engine.set(Some(engine));
        let engine = Arc::clone(&shared.engine);
        let (fx, evicted, turn, wake_queue) = Default::default();
        Self { engine, fx, evicted, turn, wake_queue, next_tick_us: clock::mono(), is_resigning: false }
    }

    /// Returns the engine.
    #[must_use]
    pub fn engine(&self) -> impl Deref<Target = Engine> {
        self.engine.lock()
    }

    /// Returns true if the next turn must begin at once.
    #[must_use]
    pub fn has_work(&self, shared: &Shared) -> bool {
        self.engine().has_deferred_work() || !self.wake_queue.is_empty() || shared.engine_queue.has_input()
    }

    /// Returns the time of the next turn if no input comes.
    #[must_use]
    pub fn wake_at_us(&self) -> u64 {
        self.engine().deadline().map_or(self.next_tick_us, |deadline| deadline.min(self.next_tick_us))
    }

    /// Runs a turn, and returns its time. `io` gets the effects on the disk, the network, the log
    /// and the process.
    pub fn run(&mut self, shared: &Shared, io: impl FnMut(Effect)) -> Now {
        let Self { engine, fx, evicted, turn, wake_queue, next_tick_us, is_resigning } = self;
        let engine = &mut *engine.lock();
        shared.engine_queue.take(turn);
        let now = clock::now();
        if !evicted.is_empty() {
            engine.step(now, Input::Evicted(std::mem::take(evicted)), fx);
        }
        for input in turn.inputs.drain(..) {
            *is_resigning |= matches!(input, Input::Resign);
            engine.step(now, input, fx);
        }
        if turn.stopped {
            engine.step(now, Input::Stopped, fx);
        }
        let mut pushes = Invalidations::new();
        if now.mono >= *next_tick_us {
            shared.tracking.tick(now.mono, &mut pushes);
            maintain(now.mono, engine, shared);
            *next_tick_us = (*next_tick_us + TICK).max(now.mono);
            engine.step(now, Input::CacheReads(shared.read_cache.take_read_shards()), fx);
            engine.step(now, Input::Tick, fx);
        }
        engine.step(now, Input::EndOfTurn, fx);
        perform(fx, shared, evicted, wake_queue, pushes, io);
        now
    }
}

impl Drop for Turns {
    fn drop(&mut self) {
        self.engine.set(None);
    }
}

/// The regular work of the server in a tick.
fn maintain(now: u64, engine: &Engine, shared: &Shared) {
    shared.logins.tick(now);
    shared.read_cache.drop_old_generations();
    let counts = engine.metrics();
    let leadership = (counts.leads, counts.led);
    let earlier = std::mem::replace(&mut *shared.counts.lock(), counts);
    if leadership != (earlier.leads, earlier.led) {
        let led = engine.report().into_iter().filter(|report| report.role == Role::Leader);
        shared.read_cache.set_led_shards(&Vec::from_iter(led.map(|report| report.shard)));
    }
    *shared.health.lock() = engine.health(now);
}

async fn end(disk: StorageThreads) {
    // `close` blocks this thread. So first, other tasks get the time to send the last frames.
    yield_now().await;
    log_limit::log_counts(clock::mono(), true);
    disk.close();
}

/// Performs the effects of one turn.
///
/// `pushes` tells clients which keys they must remove from their own caches (CLIENT TRACKING).
/// These messages are sent before all other output of the turn.
fn perform(
    fx: &mut Effects,
    shared: &Shared,
    evicted: &mut Vec<(ShardId, Bytes)>,
    wake_queue: &mut WakeQueue,
    mut pushes: Invalidations,
    mut io: impl FnMut(Effect),
) {
    let output_queues = &*shared.output_queues;
    wake_queue.add_invalidations(output_queues, &mut pushes);
    let mut effects = fx.drain(..);
    while let Some(effect) = effects.next() {
        match effect {
            Effect::Reply { conn, request, reply } => {
                let later = std::iter::from_fn(|| next_reply(&mut effects, conn));
                let replies = std::iter::once(Output::Reply(request, reply)).chain(later);
                wake_queue.add_run(output_queues, conn, OutputKind::Reply, replies);
            }
            Effect::Push { conn, push } => wake_queue.add(output_queues, conn, Output::Push(push)),
            Effect::Close { conn, reason } => wake_queue.add(output_queues, conn, Output::Close(reason)),
            Effect::Sentinel(view) => {
                let is_newly_cut_off = !view.is_ready && !shared.is_cut_off_sentinel();
                *shared.sentinel.lock() = Some(*view);
                if is_newly_cut_off {
                    shared.was_cut_off.store(true, Ordering::Relaxed);
                    wake_queue.send_away(output_queues, output_queues.connections());
                }
            }
            Effect::MessagesMissed(conns) => wake_queue.send_away(output_queues, conns),
            Effect::Members(members) => shared.peers.address_book.set_members(members),
            Effect::FeatureLevel(level) => shared.peers.address_book.set_cluster_level(level),
            Effect::Users(users) => shared.logins.set_users(users),
            Effect::UsersValidUntil(until_us) => shared.logins.set_valid_until(until_us),
            Effect::Cache(effect) => {
                shared.tracking.apply(&shared.read_cache, effect, evicted, &mut pushes);
                wake_queue.add_invalidations(output_queues, &mut pushes);
            }
            Effect::Track(effect) => {
                shared.tracking.apply_track_effect(effect, &mut pushes);
                wake_queue.add_invalidations(output_queues, &mut pushes);
            }
            effect => io(effect),
        }
    }
    shared.tracking.end_turn(&mut pushes);
    wake_queue.add_invalidations(output_queues, &mut pushes);
    shared.read_cache.retain_absent(evicted);
    wake_queue.wake_some();
}

/// Takes the next effect if it is a reply to this connection.
fn next_reply(effects: &mut Drain<'_, Effect>, to: u64) -> Option<Output> {
    effects.as_slice().first().filter(|next| matches!(next, Effect::Reply { conn, .. } if *conn == to))?;
    let Effect::Reply { request, reply, .. } = effects.next()? else { return None };
    Some(Output::Reply(request, reply))
}

/// Journal writes are only added to `batches`: the caller starts them after the Raft frames were
/// sent.
fn perform_io(effect: Effect, shared: &Shared, disk: &StorageThreads, batches: &mut Vec<Persist>) {
    match effect {
        Effect::Persist(batch) => batches.push(batch),
        Effect::Background { number, ios } => disk.submit_background(number, ios),
        Effect::Map(file) => disk.submit_map(file),
        Effect::BypassCache(file) => disk.bypass_cache(file),
        Effect::LoadPages(load) => disk.submit_page_load(load),
        Effect::ReadLog { shard, from } => disk.submit_log_read(shard, from),
        Effect::Stop(why) => stop_at_once(&why),
        Effect::Snapshot { to, frame } => shared.peers.send_snapshot(to, frame),
        Effect::SendPiece { to, at, parts } => shared.peers.send_piece(to, at, parts),
        Effect::ReadPiece { conn, request, parts } => {
            if !shared.peers.read_piece(conn, request, parts) {
                let bytes = Err("too many snapshot reads are in progress".to_owned());
                shared.engine_queue.post_urgent(Input::PieceRead { conn, request, bytes }, 0);
            }
        }
        Effect::Raft { to, frame } => shared.peers.send_raft(to, frame),
        Effect::Link { peer, side, frame } => shared.peers.send_link(peer, side, frame),
        Effect::Log(level, line) => log_limit::write(log_limit::level_of(level), line),
        Effect::LogEvent(level, event) => log_keys::log_event(level, &event),
        Effect::Reply { .. }
        | Effect::Push { .. }
        | Effect::Close { .. }
        | Effect::Sentinel(_)
        | Effect::MessagesMissed(_)
        | Effect::Members(_)
        | Effect::FeatureLevel(_)
        | Effect::Users(_)
        | Effect::UsersValidUntil(_)
        | Effect::Cache(_)
        | Effect::Track(_) => unreachable!("`perform` has handled it"),
    }
}
