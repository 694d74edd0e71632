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

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::effect::{Effect, Effects, Input, TICK};
use quorate_engine::engine::Engine;
use quorate_engine::journal::{Entry, File, Persist};
use quorate_protocol::id::{Index, ShardId};
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::cache::client_tracking::Invalidations;
use crate::clock;
use crate::engine_queue::TurnInputs;
use crate::log_limit;
use crate::memory::allocator::release_if_requested;
use crate::output_queue::Output;
use crate::shared_state::Shared;
use crate::storage::{Listener, StorageThreads};
use crate::wake_queue::WakeQueue;

/// Passes events of the disk to the engine, for example that a commit is on stable storage.
#[derive(Debug)]
pub struct DiskListener(pub Arc<Shared>);

impl Listener for DiskListener {
    fn durable(&self, seq: u64) {
        self.0.commits.fetch_add(1, Ordering::Relaxed);
        self.0.engine_queue.post_urgent(Input::Persisted(seq), 0);
    }

    fn commit_timed(&self, duration_us: u64) {
        self.0.commit_durations.record(duration_us);
    }

    fn background_done(&self, number: u64) {
        self.0.engine_queue.post_urgent(Input::BackgroundDone(number), 0);
    }

    fn mapped(&self, file: File, bytes: Option<Bytes>) {
        self.0.engine_queue.post_urgent(Input::Mapped { file, bytes }, 0);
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
const CLOSE_REPORT_TIMEOUT_US: u64 = 500_000;

/// Runs the engine until the node stops and has reported its closed client connections to the
/// shards.
///
/// This task shares its thread with the tasks of the connections to other nodes and, by default, to
/// clients. When a request arrives, the runtime first runs the tasks of all connections that are
/// ready to read, and then this task. So one turn of the engine takes the requests of all these
/// connections.
pub async fn run(mut engine: Engine, shared: Arc<Shared>, disk: StorageThreads) {
    let mut fx = Effects::new();
    let mut evicted = Vec::new();
    let mut turn = TurnInputs::default();
    let mut batches = Vec::new();
    let mut wake_queue = WakeQueue::default();
    let mut next_tick = clock::now().mono;
    let mut timer_at_us = next_tick;
    let mut timer = pin!(sleep(Duration::ZERO));
    let mut stopped_at = None;
    let mut resigning = false;
    loop {
        if engine.has_deferred_work() || !wake_queue.is_empty() || shared.engine_queue.has_input() {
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
        shared.engine_queue.take(&mut turn);
        let now = clock::now();
        if !evicted.is_empty() {
            engine.step(now, Input::Evicted(std::mem::take(&mut evicted)), &mut fx);
        }
        for input in turn.inputs.drain(..) {
            resigning |= matches!(input, Input::Resign);
            engine.step(now, input, &mut fx);
        }
        if turn.stopped {
            engine.step(now, Input::Stopped, &mut fx);
        }
        let mut pushes = Invalidations::new();
        if now.mono >= next_tick {
            shared.tracking.tick(now.mono, &mut pushes);
            maintain(now.mono, &engine, &shared, &disk);
            next_tick = (next_tick + TICK).max(now.mono);
            engine.step(now, Input::CacheReads(shared.read_cache.take_read_shards()), &mut fx);
            engine.step(now, Input::Tick, &mut fx);
        }
        engine.step(now, Input::EndOfTurn, &mut fx);
        let sends = perform(&mut fx, &shared, &disk, &mut evicted, &mut batches, &mut wake_queue, pushes);
        shared.turn_durations.record(clock::mono() - now.mono);
        if sends && !batches.is_empty() {
            // During this pause, other tasks send the Raft frames to the followers. Only then does
            // the journal thread begin to write. So the followers write to their disks at the same
            // time as this node.
            yield_now().await;
        }
        batches.drain(..).for_each(|batch| disk.submit(batch));
        let wake_at_us = engine.deadline().map_or(next_tick, |deadline| deadline.min(next_tick));
        if std::mem::replace(&mut timer_at_us, wake_at_us) != wake_at_us || timer.is_elapsed() {
            timer.set(sleep(clock::until(wake_at_us, clock::now())));
        }
        if resigning && engine.is_idle() {
            shared.resigned.notify_one();
        }
        if turn.stopped {
            let since = *stopped_at.get_or_insert(now.mono);
            if engine.is_idle() || now.mono > since + CLOSE_REPORT_TIMEOUT_US {
                return end(disk).await;
            }
        }
    }
}

/// The regular work of the server in a tick.
fn maintain(now: u64, engine: &Engine, shared: &Shared, disk: &StorageThreads) {
    shared.logins.tick(now);
    log_limit::log_counts(now, false);
    shared.read_cache.drop_old_generations();
    release_if_requested();
    let counts = engine.metrics();
    disk.set_message_bytes(counts.message_bytes);
    *shared.counts.lock() = counts;
    *shared.health.lock() = engine.health(now);
}

async fn end(disk: StorageThreads) {
    // `close` blocks this thread. So first, other tasks get the time to send the last frames.
    yield_now().await;
    log_limit::log_counts(clock::mono(), true);
    disk.close();
}

/// Performs the effects of one turn. Returns true if one of them sends a Raft frame.
///
/// Journal writes are only added to `batches`: the caller starts them after the Raft frames were
/// sent. `pushes` tells clients which keys they must remove from their own caches (CLIENT
/// TRACKING). These messages are sent before all other output of the turn.
fn perform(
    fx: &mut Effects,
    shared: &Shared,
    disk: &StorageThreads,
    evicted: &mut Vec<(ShardId, Bytes)>,
    batches: &mut Vec<Persist>,
    wake_queue: &mut WakeQueue,
    mut pushes: Invalidations,
) -> bool {
    let mut sends = false;
    let output_queues = &*shared.output_queues;
    wake_queue.add_invalidations(output_queues, &mut pushes);
    for effect in fx.drain(..) {
        match effect {
            Effect::Persist(batch) => batches.push(batch),
            Effect::Background { number, ios } => disk.submit_background(number, ios),
            Effect::Map(file) => disk.submit_map(file),
            Effect::BypassCache(file) => disk.bypass_cache(file),
            Effect::ReadAhead(parts) => disk.read_ahead(parts),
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
            Effect::Raft { to, frame } => {
                sends = true;
                shared.peers.send_raft(to, frame);
            }
            Effect::Link { peer, side, frame } => shared.peers.send_link(peer, side, frame),
            Effect::Reply { conn, request, reply } => {
                wake_queue.add(output_queues, conn, Output::Reply(request, reply));
            }
            Effect::Push { conn, push } => wake_queue.add(output_queues, conn, Output::Push(push)),
            Effect::Close { conn, reason } => wake_queue.add(output_queues, conn, Output::Close(reason)),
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
            Effect::Log(level, line) => log_limit::write(log_limit::level_of(level), line),
            Effect::LogEvent(level, event) => {
                log_limit::log(log_limit::level_of(level), event.subject(), event)
            }
        }
    }
    shared.tracking.end_turn(&mut pushes);
    wake_queue.add_invalidations(output_queues, &mut pushes);
    shared.read_cache.retain_absent(evicted);
    wake_queue.wake_some();
    sends
}
