//! A worker that treats suspects as the libraries do (docs/reference/commands/delivery.md).

use quorate_harness::rng::Rng;
use quorate_protocol::reply::Reply;
use quorate_thread_cluster::ThreadCluster;

use super::jobs::{Outcome, STALE_LOCK_MS, Shared};
use super::link::Link;
use crate::fields::field;

/// The longest that a suspect of rank 1, or a job in the lock's line, holds the others up.
const PATIENCE_MS: u64 = 10_000;
/// No lease ends in a run.
const LEASE: &str = "LEASE 3600000";

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    WantsSlot,
    /// It has a slot, and waits for the lock.
    InLine,
    /// It waits for the lock, and has lent its slot.
    Lends,
    Runs,
}

struct Delivery {
    topic: String,
    receipt: String,
    job: usize,
    /// The field `suspect`, or 0.
    rank: i64,
    phase: Phase,
    since_ms: u64,
    is_alone: bool,
    has_lock: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Options {
    pub(super) slots: usize,
    /// False for a consumer that does not know suspects.
    pub(super) isolates: bool,
    pub(super) subscribes: bool,
    pub(super) restart_ms: u64,
}

impl Options {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let restart_ms = rng.pick(&[0, 200, 3000]);
        Self { slots: 1 + rng.index(6), isolates: true, subscribes: rng.chance(300), restart_ms }
    }
}

pub(super) struct Worker {
    options: Options,
    topics: Vec<String>,
    /// `None` while the process is down.
    link: Option<Link>,
    starts_at_ms: u64,
    deliveries: Vec<Delivery>,
}

pub(super) fn now_ms(cluster: &ThreadCluster) -> u64 {
    cluster.now_us() / 1000
}

impl Worker {
    pub(super) fn new(options: Options, topics: Vec<String>) -> Self {
        Self { options, topics, link: None, starts_at_ms: 0, deliveries: Vec::new() }
    }

    pub(super) fn step(&mut self, cluster: &mut ThreadCluster, shared: &mut Shared) {
        if self.link.is_none() && now_ms(cluster) >= self.starts_at_ms {
            self.link = Some(Link::open(cluster));
            self.serve(cluster, self.options.slots);
        }
        if self.link.is_some() {
            self.receive(cluster, shared);
            self.wait_for_lock(cluster, shared);
            self.start_jobs(cluster, shared);
            self.end_jobs(cluster, shared);
        }
    }

    pub(super) fn announce_stop(&mut self, cluster: &mut ThreadCluster) {
        self.serve(cluster, 0);
    }

    pub(super) fn kill(&mut self, cluster: &mut ThreadCluster, shared: &mut Shared) {
        let Some(link) = self.link.take() else { return };
        link.close(cluster);
        self.starts_at_ms = now_ms(cluster) + self.options.restart_ms;
        if self.deliveries.drain(..).any(|delivery| delivery.has_lock) {
            shared.lock_free_at_ms = now_ms(cluster) + STALE_LOCK_MS;
        }
        for job in &mut shared.jobs {
            job.is_cleared = false;
        }
    }

    fn serve(&mut self, cluster: &mut ThreadCluster, slots: usize) {
        let options = self.consumer_options();
        let Some(link) = &mut self.link else { return };
        for topic in &self.topics {
            link.ask(cluster, &format!("QSERVE {topic} worker {slots}"));
            if self.options.subscribes && slots > 0 {
                link.ask(cluster, &format!("SUB {topic} PREFETCH {slots} {options}"));
            }
        }
    }

    fn consumer_options(&self) -> String {
        format!("{LEASE} WORKER worker FULL{}", if self.options.isolates { " ISOLATE" } else { "" })
    }

    fn receive(&mut self, cluster: &mut ThreadCluster, shared: &mut Shared) {
        let options = self.consumer_options();
        let Some(link) = &mut self.link else { return };
        for (topic, map) in link.take_deliveries(cluster) {
            let job: usize = field(&map, "body").parse().expect("the body is a number");
            let rank = if self.options.isolates { rank_of(&map) } else { 0 };
            if rank > 0 && shared.jobs[job].is_cleared {
                shared.violation = Some(format!("job {job} has survived alone, and is still a suspect"));
            }
            let receipt = format!("{}@{}", field(&map, "id"), field(&map, "attempt"));
            let (phase, since_ms) = (Phase::WantsSlot, now_ms(cluster));
            self.deliveries.push(Delivery {
                topic,
                receipt,
                job,
                rank,
                phase,
                since_ms,
                is_alone: false,
                has_lock: false,
            });
        }
        for topic in self.topics.iter().filter(|_| !self.options.subscribes) {
            let held = self.deliveries.iter().filter(|delivery| delivery.topic == *topic).count();
            if let count @ 1.. = self.options.slots.saturating_sub(held) {
                link.fetch(cluster, topic, &format!("COUNT {count} {options}"));
            }
        }
    }

    fn wait_for_lock(&mut self, cluster: &mut ThreadCluster, shared: &mut Shared) {
        for at in 0..self.deliveries.len() {
            let (delivery, now_ms) = (&mut self.deliveries[at], now_ms(cluster));
            if matches!(delivery.phase, Phase::InLine | Phase::Lends) && now_ms >= shared.lock_free_at_ms {
                (shared.lock_free_at_ms, delivery.has_lock, delivery.since_ms) = (u64::MAX, true, now_ms);
                delivery.phase = if delivery.phase == Phase::Lends { Phase::WantsSlot } else { Phase::Runs };
            } else if delivery.phase == Phase::InLine && now_ms >= delivery.since_ms + PATIENCE_MS {
                delivery.phase = Phase::Lends;
                self.declare(cluster, at, false);
            }
        }
    }

    fn start_jobs(&mut self, cluster: &mut ThreadCluster, shared: &Shared) {
        let now_ms = now_ms(cluster);
        let is_patience_over = |it: &Delivery| it.rank == 1 && now_ms >= it.since_ms + PATIENCE_MS;
        if let Some(at) = self.deliveries.iter().position(|it| it.is_alone) {
            if !is_patience_over(&self.deliveries[at]) {
                return;
            }
            self.declare(cluster, at, false);
        }
        // Suspects come first, and then the job that has got the lock.
        while let Some(at) = (0..self.deliveries.len())
            .filter(|at| self.deliveries[*at].phase == Phase::WantsSlot)
            .min_by_key(|at| (self.deliveries[*at].rank == 0, !self.deliveries[*at].has_lock))
        {
            let running =
                self.deliveries.iter().filter(|it| matches!(it.phase, Phase::InLine | Phase::Runs)).count();
            let delivery = &mut self.deliveries[at];
            let is_alone = delivery.rank > 0 && running == 0;
            if running >= self.options.slots
                || (delivery.rank > 0 && !is_alone && !is_patience_over(delivery))
            {
                return;
            }
            let needs_lock = shared.jobs[delivery.job].locks && !delivery.has_lock;
            (delivery.phase, delivery.since_ms) =
                (if needs_lock { Phase::InLine } else { Phase::Runs }, now_ms);
            if is_alone {
                return self.declare(cluster, at, true);
            }
        }
    }

    fn declare(&mut self, cluster: &mut ThreadCluster, at: usize, is_alone: bool) {
        let Delivery { topic, receipt, is_alone: was_alone, .. } = &mut self.deliveries[at];
        if std::mem::replace(was_alone, is_alone) != is_alone
            && let Some(link) = &mut self.link
        {
            let word = if is_alone { "ALONE" } else { "SHARED" };
            link.ask(cluster, &format!("EXTEND {topic} {receipt} {LEASE} {word}"));
        }
    }

    fn end_jobs(&mut self, cluster: &mut ThreadCluster, shared: &mut Shared) {
        let now_ms = now_ms(cluster);
        while let Some(at) = self
            .deliveries
            .iter()
            .position(|it| it.phase == Phase::Runs && now_ms >= it.since_ms + shared.jobs[it.job].time_ms)
        {
            let Delivery { topic, receipt, job, is_alone, has_lock, .. } = &self.deliveries[at];
            let job = &mut shared.jobs[*job];
            let answer = match job.end_run() {
                Outcome::Crash => return self.kill(cluster, shared),
                Outcome::Done => format!("ACK {topic} {receipt}"),
                Outcome::Postponed => format!("NACK {topic} {receipt} KEEP DELAY 500"),
            };
            job.is_cleared |= *is_alone && !job.has_survived_alone;
            job.has_survived_alone |= *is_alone;
            if *has_lock {
                shared.lock_free_at_ms = 0;
            }
            self.deliveries.remove(at);
            self.link.as_mut().expect("the process runs").ask(cluster, &answer);
        }
    }
}

fn rank_of(delivery: &Reply) -> i64 {
    let Reply::Map(fields) = delivery else { panic!("{delivery:?}") };
    match fields.iter().find(|(name, _)| *name == Reply::text("suspect")) {
        Some((_, Reply::Int(rank))) => *rank,
        _ => 0,
    }
}
