//! The load generator. It runs the clients on several threads, starts their operations at the
//! requested rate, and divides a measurement into intervals.
//!
//! Each thread has its own tokio runtime and its own statistics, so the clients need no locks. At
//! the end of every interval, each thread sends its statistics to the main thread, which adds them
//! up.

use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use hdrhistogram::Histogram;
use tokio::runtime::Runtime;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

use crate::client::{Client, LAST_OPERATIONS, Schedule, Shared, UNANSWERED};
use crate::clock::{Timer, nanos, now_ns};
use crate::connection::OwnConnection;
use crate::interrupt::unless_interrupted;
use crate::key_distribution::unique_name;
use crate::library::check_writes_in_flight;
use crate::live;
use crate::preparation::{clean_up, prepare};
use crate::probe::Probe;
use crate::recorder::{Counts, Point, Recorder, Run};
use crate::resource_usage::{Usage, own_cpu_us};
use crate::runtime::new_runtime;
use crate::system_under_test::{Disconnected, Target};
use crate::workload::Workload;

/// A measurement is divided into this number of intervals, and the diagrams show one point for
/// each. The number is different if an interval would be shorter than `INTERVAL_MIN` or longer than
/// `INTERVAL_MAX`.
const INTERVALS: u32 = 50;
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long the operations in progress may still take after Ctrl-C.
const LAST_OPERATIONS_IF_INTERRUPTED: Duration = Duration::from_secs(2);
/// The pause before a client connects again after its connection was lost.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);

/// The settings of the load generator: how much load the clients produce, and for how long.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    pub(crate) clients: usize,
    pub(crate) threads: usize,
    pub(crate) warmup: Duration,
    pub(crate) duration: Duration,
    /// The number of operations that all clients together start in a second. `None`: each client
    /// starts the next operation when it has the reply to the last one.
    pub(crate) rate: Option<f64>,
    /// The server processes whose CPU time and disk writes are measured.
    pub(crate) pids: Vec<u32>,
    /// True if the longest PING is measured too.
    pub(crate) probes: bool,
}

impl Load {
    /// Threads cannot share a connection. If the number is a multiple, then no two threads have
    /// clients of the same connection, because both are assigned by the number of the client.
    pub(crate) fn check_connections(&self, connections: Option<usize>) -> Result<(), String> {
        if connections.is_some_and(|connections| !connections.is_multiple_of(self.threads)) {
            return Err(
                "threads cannot share connections: give a multiple of --threads as --connections".to_owned()
            );
        }
        Ok(())
    }

    /// Checks that the writes of each connection fit into its client session.
    pub(crate) fn check_client_sessions(
        &self,
        workload: &Workload,
        connections: Option<usize>,
    ) -> Result<(), String> {
        let clients = connections.map_or(1, |connections| self.clients.div_ceil(connections));
        check_writes_in_flight(clients.saturating_mul(workload.writes_in_flight()))
    }
}

/// Runs the workload with one client, which connects again if its connection is lost.
async fn run_client<T: Target>(mut client: Client, target: T, workload: Rc<Workload>) {
    loop {
        let Err(Disconnected(reason)) = workload.run(&target, &mut client).await else { break };
        client.recorder.error(&format!("DISCONNECTED {reason}"));
        client.forget_open();
        if client.has_ended() {
            break;
        }
        sleep(RECONNECT_PAUSE).await;
    }
    if client.index < workload.starters(client.shared.clients) {
        client.shared.note_starter_ended();
    }
}

fn new_shared(name: Bytes, workload: &Workload, clients: usize, time_ns: Range<u64>) -> Shared {
    Shared::new(name, clients, workload.starters(clients), workload.backlog_max(clients), time_ns)
}

/// One thread of the load generator.
struct Worker<T> {
    target: T,
    workload: Workload,
    load: Load,
    number: usize,
    shared: Arc<Shared>,
    interval: Duration,
    counts: mpsc::Sender<Counts>,
}

impl<T: Target> Worker<T> {
    fn schedule(&self, client: usize) -> Result<Option<Schedule>, String> {
        let starters = self.workload.starters(self.load.clients);
        let Some(rate) = self.load.rate.filter(|_| client < starters) else { return Ok(None) };
        let timer = Timer::new().map_err(|error| {
            format!(
                "cannot create a timer for each client: {error}; raise the limit of open files (ulimit -n)"
            )
        })?;
        #[allow(clippy::cast_precision_loss, reason = "both are small")]
        let seconds = (self.workload.batch() * starters) as f64 / rate;
        let interval_ns = nanos(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)).max(1);
        // The start times of the clients are spread evenly over the interval, so that the clients
        // do not all send at the same moment.
        let offset_ns = interval_ns / starters as u64 * client as u64;
        Ok(Some(Schedule { timer, next_ns: self.shared.start_ns + offset_ns, interval_ns }))
    }

    async fn run(self, subscribers: Vec<OwnConnection>) -> Result<(), String> {
        let target = self.target.for_runtime();
        let recorder = Rc::new(Recorder::new(self.workload.series().len()));
        let workload = Rc::new(self.workload.clone());
        let mut clients = tokio::task::JoinSet::new();
        for index in (self.number..self.load.clients).step_by(self.load.threads) {
            let (recorder, shared) = (Rc::clone(&recorder), Arc::clone(&self.shared));
            let (schedule, batch) = (self.schedule(index)?, self.workload.batch());
            let client = Client::new(index, recorder, shared, schedule, batch);
            clients.spawn_local(run_client(client, target.clone(), Rc::clone(&workload)));
        }
        if !subscribers.is_empty() {
            let shared = Arc::clone(&self.shared);
            clients.spawn_local(async move { shared.drained().await });
        }
        for subscriber in subscribers {
            spawn_local(live::receive(subscriber, Rc::clone(&recorder), Arc::clone(&self.shared)));
        }
        let timer = Timer::new().map_err(|error| error.to_string())?;
        let mut at_ns = self.shared.start_ns + nanos(self.load.warmup);
        while at_ns <= self.shared.end_ns() {
            let interval = async { timer.sleep_until(at_ns).await.map_err(|error| error.to_string()) };
            if let Err(error) = unless_interrupted(interval).await {
                // A write that is on its way could otherwise come after the clean-up.
                self.shared.end_by(now_ns());
                let _ = timeout(LAST_OPERATIONS_IF_INTERRUPTED, clients.join_all()).await;
                return Err(error);
            }
            // Sending fails only if the main thread has stopped the measurement, because another
            // thread has failed.
            if self.counts.send(recorder.take()).is_err() {
                return Ok(());
            }
            at_ns += nanos(self.interval);
        }
        let _ = timeout(LAST_OPERATIONS, async { while clients.join_next().await.is_some() {} }).await;
        clients.shutdown().await;
        let _ = self.counts.send(recorder.take());
        Ok(())
    }
}

/// The current phase of a measurement.
pub(crate) enum Progress<'a> {
    Preparation,
    WarmUp,
    /// The warm-up has ended.
    Start,
    /// An interval has ended.
    Interval {
        point: &'a Point,
        /// The number of errors since the start.
        errors: u64,
        /// The receiver may set this, to end the run after two further intervals.
        is_enough: &'a mut bool,
    },
    CleanUp,
}

/// Runs a workload once. Its keys and messages are removed afterwards, even if the run fails.
///
/// # Errors
/// When the system cannot be reached, the processes cannot be read, or the user interrupts the run.
/// The error says what to do.
pub(crate) fn measure<T: Target>(
    target: &T,
    workload: &Workload,
    load: &Load,
    mut progress: impl FnMut(Progress<'_>),
) -> Result<Run, String> {
    // This call only checks the process ids, so that a wrong one is reported before any key is
    // written.
    Usage::of(&load.pids)?;
    let (runtime, local_target) = (new_runtime()?, target.for_runtime());
    let name = Bytes::from(unique_name());
    let plan = new_shared(name.clone(), workload, load.clients, 0..0);
    progress(Progress::Preparation);
    let prepared =
        async { prepare(workload, &local_target, &plan).await.map_err(|Disconnected(reason)| reason) };
    let run = runtime
        .block_on(unless_interrupted(prepared))
        .and_then(|()| run_clients(target, workload, load, name, &mut progress));
    progress(Progress::CleanUp);
    let cleaned_up = runtime.block_on(clean_up(workload, &local_target, &plan));
    let run = run?;
    cleaned_up.map_err(|Disconnected(reason)| format!("cannot remove the keys and messages: {reason}"))?;
    Ok(run)
}

/// Creates the runtime of each thread, with its share of the subscribers. They subscribe before the
/// warm-up, because thousands of them may take longer than it.
fn new_threads(
    target: &impl Target,
    workload: &Workload,
    threads: usize,
    channel: &str,
) -> Result<Vec<(Runtime, Vec<OwnConnection>)>, String> {
    let mut threads: Vec<_> =
        (0..threads).map(|_| Ok((new_runtime()?, Vec::new()))).collect::<Result<_, String>>()?;
    if let Workload::Live(live) = workload {
        let servers = target.resp_servers().ok_or("this system has no live messages")?;
        for (number, thread) in (0..live.connections()).zip((0..threads.len()).cycle()) {
            let (runtime, subscribers) = &mut threads[thread];
            let subscribe = async {
                let subscribed = live.subscribe(&servers, channel, number).await;
                subscribed.map_err(|Disconnected(reason)| format!("subscriber {}: {reason}", number + 1))
            };
            subscribers.push(runtime.block_on(unless_interrupted(subscribe))?);
        }
    }
    Ok(threads)
}

/// Runs all clients, from the start of the warm-up until their last operations have ended.
fn run_clients<T: Target>(
    target: &T,
    workload: &Workload,
    load: &Load,
    name: Bytes,
    progress: &mut impl FnMut(Progress<'_>),
) -> Result<Run, String> {
    let longest = (load.duration / INTERVALS).clamp(INTERVAL_MIN, INTERVAL_MAX);
    let intervals = load.duration.as_nanos().div_ceil(longest.as_nanos()).max(1);
    let intervals = u32::try_from(intervals).map_err(|_| "the measurement is too long".to_owned())?;
    let interval = load.duration / intervals;
    let threads = new_threads(target, workload, load.threads, &String::from_utf8_lossy(&name))?;
    let probe = target.resp_servers().filter(|_| load.probes).as_ref().map(Probe::connect).transpose()?;
    progress(Progress::WarmUp);
    let start_ns = now_ns();
    // The length of an interval was rounded down. So the end is computed from the intervals, not
    // from the requested duration.
    let end_ns = start_ns + nanos(load.warmup) + nanos(interval) * u64::from(intervals);
    let shared = Arc::new(new_shared(name, workload, load.clients, start_ns..end_ns));
    let (sender, counts) = mpsc::channel();
    let probe = probe.map(|probe| probe.start(start_ns + nanos(load.warmup)..end_ns));
    let workers: Vec<_> = threads
        .into_iter()
        .enumerate()
        .map(|(number, (runtime, subscribers))| {
            let worker = Worker {
                target: target.clone(),
                workload: workload.clone(),
                load: load.clone(),
                number,
                shared: Arc::clone(&shared),
                interval,
                counts: sender.clone(),
            };
            thread::spawn(move || LocalSet::new().block_on(&runtime, worker.run(subscribers)))
        })
        .collect();
    drop(sender);
    let run = collect(workload, load, &shared, interval, &counts, progress);
    drop(counts);
    for ended in Vec::from_iter(workers.into_iter().map(thread::JoinHandle::join)) {
        ended.map_err(|_| "a thread of the load generator has failed".to_owned())??;
    }
    let mut run = run?;
    if let Some(probe) = probe {
        probe.finish(&mut run)?;
    }
    Ok(run)
}

/// Receives the statistics of all threads after each interval and adds them up.
fn collect(
    workload: &Workload,
    load: &Load,
    shared: &Shared,
    interval: Duration,
    counts: &mpsc::Receiver<Counts>,
    progress: &mut impl FnMut(Progress<'_>),
) -> Result<Run, String> {
    let series = workload.series();
    let usage = || if load.pids.is_empty() { Ok(None) } else { Usage::of(&load.pids).map(Some) };
    let next = || {
        let mut sum = counts.recv().ok()?;
        for _ in 1..load.threads {
            sum.add(&counts.recv().ok()?);
        }
        Some(sum)
    };
    let ended = || "the load generator has stopped early".to_owned();
    // The first statistics that the threads send are those of the warm-up. They are ignored.
    next().ok_or_else(ended)?;
    let (start_ns, servers, own_before_us) = (now_ns(), usage()?, own_cpu_us());
    let (mut total, mut points) = (Counts::new(series.len()), Vec::new());
    progress(Progress::Start);
    let mut collected_ns = shared.start_ns + nanos(load.warmup);
    while collected_ns < shared.end_ns() {
        collected_ns += nanos(interval);
        let counts = next().ok_or_else(ended)?;
        total.add(&counts);
        let mut operations = Counts::new(1);
        for (part, series) in counts.latencies.iter().zip(series) {
            if series.is_operation {
                operations.add_latencies(part);
            }
        }
        let latencies = &operations.latencies[0];
        #[allow(clippy::cast_precision_loss, reason = "there are fewer than 2^52 operations")]
        let point = Point {
            at: interval.as_secs_f64() * (points.len() + 1) as f64,
            ops_per_second: latencies.len() as f64 / interval.as_secs_f64(),
            operations: latencies.len(),
            p50_ns: latencies.value_at_quantile(0.5),
            p99_ns: latencies.value_at_quantile(0.99),
            max_ns: latencies.max(),
        };
        let mut is_enough = false;
        progress(Progress::Interval {
            point: &point,
            errors: total.error_count(),
            is_enough: &mut is_enough,
        });
        if is_enough {
            // The threads may be ahead of this one. The new end must be one that none has passed.
            let passed = now_ns().saturating_sub(collected_ns) / nanos(interval);
            shared.end_by(collected_ns + (passed + 2) * nanos(interval));
        }
        points.push(point);
    }
    let seconds = Duration::from_nanos(now_ns() - start_ns).as_secs_f64();
    let servers = usage()?.zip(servers).map(|(now, before)| now.since(before));
    let own_cpu_us = own_cpu_us() - own_before_us;
    let completed = total.latencies.iter().map(Histogram::len).collect();
    // The last statistics contain the operations that ended only after the end of the run. They are
    // also added to the total. Otherwise the longest latencies would be missing.
    total.add(&next().ok_or_else(ended)?);
    total.add_errors(UNANSWERED, shared.backlog() as u64);
    Ok(Run { seconds, completed, counts: total, points, servers, own_cpu_us, longest_ping_ns: None })
}
