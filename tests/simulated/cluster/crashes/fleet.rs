//! A cluster with two topics, their jobs, and the workers of both.

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_harness::rng::Rng;
use quorate_protocol::reply::Reply;
use quorate_thread_cluster::{Setup, ThreadCluster};

use super::jobs::{Job, Shared};
use super::link::Link;
use super::worker::{Options, Worker, now_ms};
use crate::fields::field;

const STEP_US: u64 = 50_000;
/// The time between two looks at the topics.
const LOOK_MS: u64 = 2000;

pub(super) type Verdict = Result<(), String>;

pub(super) struct Fleet {
    pub(super) cluster: ThreadCluster,
    pub(super) rng: Rng,
    /// With several shards, they are in different ones.
    pub(super) topics: [String; 2],
    pub(super) shared: Shared,
    pub(super) workers: Vec<Worker>,
    admin: Link,
    has_spare_nodes: bool,
}

impl Fleet {
    /// Odd seeds have one shard. In a third of the runs, two further nodes restart from snapshots.
    pub(super) fn new(seed: u64, bug: Option<Bug>) -> Self {
        let (shards, has_spare_nodes) = (if seed % 2 == 1 { 1 } else { 4 }, seed.is_multiple_of(3));
        let setup = Setup { seed, ..Setup::new(if has_spare_nodes { 3 } else { 1 }, shards) };
        let mut cluster = ThreadCluster::start_with(setup, |config| config.bug = ActiveBug(bug));
        let topics = [format!("{}a", cluster.tag(0)), format!("{}b", cluster.tag(shards - 1))];
        let (admin, rng) = (Link::open(&mut cluster), Rng::new(seed, 0));
        Self { cluster, rng, topics, shared: Shared::default(), workers: Vec::new(), admin, has_spare_nodes }
    }

    pub(super) fn ask(&mut self, line: &str) -> Reply {
        self.admin.ask(&mut self.cluster, line)
    }

    pub(super) fn publish(&mut self, topic: usize, job: Job, delay_ms: u64) {
        let number = self.shared.jobs.len();
        self.shared.jobs.push(job);
        self.ask(&format!("PUB {} {number} ID {number} DELAY {delay_ms}", self.topics[topic]));
    }

    pub(super) fn add_worker(&mut self, options: Options) {
        let mut topics = self.topics.to_vec();
        topics.rotate_left(self.rng.index(2));
        self.workers.push(Worker::new(options, topics));
    }

    pub(super) fn crashes(&self) -> u64 {
        self.shared.jobs.iter().map(|job| job.crashes).sum()
    }

    pub(super) fn run_for(&mut self, time_ms: u64) -> Verdict {
        let end_ms = now_ms(&self.cluster) + time_ms;
        while now_ms(&self.cluster) < end_ms {
            for worker in &mut self.workers {
                worker.step(&mut self.cluster, &mut self.shared);
            }
            self.cluster.run_for(STEP_US);
        }
        self.shared.violation.take().map_or(Ok(()), Err)
    }

    /// Fails as soon as a healthy job is a dead letter.
    pub(super) fn run_until(
        &mut self,
        what: &str,
        limit_ms: u64,
        holds: impl Fn(&mut Self) -> bool,
    ) -> Verdict {
        let end_ms = now_ms(&self.cluster) + limit_ms;
        loop {
            if let Some(job) = self.dead_jobs().into_iter().find(|job| !job.is_guilty && job.crashes == 0) {
                return Err(format!("a healthy job is dead: {job:?}"));
            }
            if holds(self) {
                return Ok(());
            }
            if now_ms(&self.cluster) > end_ms {
                return Err(format!("not within {limit_ms} ms: {what}"));
            }
            if self.has_spare_nodes && self.rng.chance(50) {
                self.restart_spare_node();
            }
            self.run_for(LOOK_MS)?;
        }
    }

    pub(super) fn is_empty(&mut self) -> bool {
        self.topics.clone().iter().all(|topic| {
            let info = self.ask(&format!("QINFO {topic}"));
            info == Reply::Nil || field(&info, "messages") == "0"
        })
    }

    fn dead_jobs(&mut self) -> Vec<Job> {
        let mut dead = Vec::new();
        for topic in self.topics.clone() {
            let Reply::Array(letters) = self.ask(&format!("PEEK {topic}.dlq COUNT 100")) else { continue };
            let numbers =
                letters.iter().map(|letter| field(letter, "body").parse::<usize>().expect("a number"));
            dead.extend(numbers.map(|number| self.shared.jobs[number]));
        }
        dead
    }

    fn restart_spare_node(&mut self) {
        let node = self.rng.between(2..4);
        let client = self.cluster.connect(node);
        self.cluster.ask(client, "SNAPSHOT");
        self.cluster.crash(node);
    }
}
