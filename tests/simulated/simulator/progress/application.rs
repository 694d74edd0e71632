//! The topics and jobs that a seed chooses, and the state that the publisher and the workers share.
//!
//! Invariant: the application has no deadlock of its own. A handler waits only for a job of a later
//! topic, and holds no lock meanwhile.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use super::client::Client;
use super::failures::Failures;
use crate::parts::programs::Host;

/// The body of the jobs whose delay outlasts the run. They must hold back no others.
pub(super) const DISTANT_JOB: &str = "distant";
/// The names of all topics with jobs begin with this text.
pub(super) const TOPIC_PREFIX: &str = "jobs";

/// A history that keeps all events of the run, unless a node is full.
pub(super) const WHOLE_HISTORY: &str = "HISTORY 100000 3600000";

/// A topic gets at most one setting of each row.
const SETTINGS: [&[&str]; 6] = [
    &["BACKOFF 50", "BACKOFF 100 1000"],
    &["KEYLIMIT 2", "KEYLIMIT 5"],
    &["RATE 1 50", "RATE 10 1000"],
    &["MAXLEASED 1", "MAXLEASED 3"],
    &["ONEXPIRY DEAD"],
    &[WHOLE_HISTORY, WHOLE_HISTORY, "HISTORY 5 2000"],
];

/// The options of `QSET topic TENANT`.
pub(super) const TENANT_SETTINGS: [&str; 4] =
    ["* MAXLEASED 1", "* RATE 2 100", "0 RATE 5 1000", "1 MAXLEASED OFF"];

#[derive(Debug)]
pub(super) struct Topic {
    pub name: String,
    pub settings: String,
    pub max_deliver: u32,
    pub groups: &'static [&'static str],
}

/// What a handler does at its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Succeeds,
    /// Sends NACK with these options, in so many attempts.
    Returns(&'static str, u32),
    /// Answers its first delivery only after the lease.
    Hangs,
    /// Crashes the worker in so many attempts. Two make a suspect of the job.
    KillsWorker(u32),
}

/// A job. Its body is its index in `Application::jobs`.
#[derive(Debug)]
pub(super) struct Job {
    pub topic: usize,
    /// The options of PUB.
    pub options: String,
    /// The job that the handler publishes and waits for.
    pub child: Option<usize>,
    pub is_child: bool,
    pub needs_lock: bool,
    pub has_result: bool,
    /// In the default group, the handler stores a step, sleeps, and waits for its child with QWAIT.
    pub has_steps: bool,
    pub ending: Ending,
    /// True if a PUB has been confirmed.
    pub is_stored: Cell<bool>,
    /// The groups in which a handler has succeeded.
    pub handled: RefCell<BTreeSet<&'static str>>,
    pub failures: RefCell<Failures>,
}

pub(super) struct Application {
    pub client: Rc<Client>,
    pub topics: Vec<Topic>,
    pub jobs: Vec<Job>,
    pub has_topics: Cell<bool>,
    /// True while the workers wait until the jobs have filled a node.
    pub awaits_backlog: Cell<bool>,
    pub is_published: Cell<bool>,
    pub is_drained: Cell<bool>,
}

impl Application {
    pub(super) fn new(host: Host) -> Self {
        let client = Rc::new(Client::new(host));
        let tags = client.host.pick(&[1, 1, 8]);
        let topics: Vec<_> =
            (0..client.host.pick(&[1, 2, 2, 3])).map(|at| choose_topic(&client, at, tags)).collect();
        let jobs = choose_jobs(&client, topics.len());
        let (has_topics, awaits_backlog, is_published, is_drained) = Default::default();
        Self { client, topics, jobs, has_topics, awaits_backlog, is_published, is_drained }
    }

    /// Returns the PUB of a job, which may be repeated.
    pub(super) fn publication(&self, index: usize) -> String {
        let job = &self.jobs[index];
        let option = if index.is_multiple_of(2) && !job.options.contains("UNIQUE") { "NAME" } else { "ID" };
        format!("PUB {} {index} {option} {index} {}", self.topics[job.topic].name, job.options)
    }

    /// Returns the PUB of a job's child without the option PARENT, if it can have that.
    pub(super) fn publication_with_parent(&self, job: &Job) -> Option<String> {
        let (index, tag) = (job.child?, |job: &Job| self.topics[job.topic].name.split('{').nth(1));
        let child = &self.jobs[index];
        let is_allowed =
            tag(job) == tag(child) && !["KEY", "UNIQUE"].iter().any(|it| child.options.contains(it));
        is_allowed.then(|| format!("PUB {} {index} {}", self.topics[child.topic].name, child.options))
    }

    pub(super) fn result_key(&self, index: usize, group: &str) -> String {
        format!("result:{}:{group}:{index}", self.topics[self.jobs[index].topic].name)
    }
}

fn choose_topic(client: &Client, at: usize, tags: u64) -> Topic {
    let host = &client.host;
    let chosen: Vec<_> = SETTINGS.iter().filter(|_| client.chance(35)).map(|row| host.pick(row)).collect();
    let max_deliver = host.pick(&[1, 2, 3, 3, 3, 4, 5, 5]);
    Topic {
        name: format!("{TOPIC_PREFIX}{at}{{{}}}", host.random_below(tags)),
        settings: format!("DEDUP 600000 MAXDELIVER {max_deliver} {}", chosen.join(" ")),
        max_deliver,
        groups: if client.chance(35) { &["default", "second"] } else { &["default"] },
    }
}

fn choose_jobs(client: &Client, topics: usize) -> Vec<Job> {
    let host = &client.host;
    // Each feature is absent from half of the runs, so that it cannot always hide a fault.
    let [delayed, scheduled, expiring, keyed, ranked, unique, locking, failing, shared, durable] =
        std::array::from_fn(|_| host.pick(&[0, 0, 15, 60]));
    let (results, mut killers) = (host.pick(&[0, 50, 100, 100]), host.pick(&[0, 1, 2, 3]));
    let parents = host.pick(&[0, 30, 60]);
    let mut jobs: Vec<Job> = Vec::new();
    let count = host.pick(&[10, 30, 60]);
    loop {
        let parent_topic = jobs.last().filter(|job| job.child.is_some()).map(|job| job.topic);
        if jobs.len() >= count && parent_topic.is_none() {
            return jobs;
        }
        let topic = parent_topic.map_or_else(|| host.0.borrow_mut().rng.index(topics), |at| at + 1);
        let option = |percent, name: &str, least: u64, choices| {
            client.chance(percent).then(|| format!("{name} {} ", least + host.random_below(choices)))
        };
        let mut options = [
            option(delayed, "DELAY", 1, 2000).or_else(|| option(scheduled, "AT", client.unix_ms(), 15_000)),
            option(expiring, "TTL", 100, 8000),
            option(keyed, "KEY", 0, 3),
            option(ranked, "PRIORITY", 0, 10),
            option(unique, "UNIQUE", 0, 4),
            option(shared, "TENANT", 0, 3),
        ];
        // The UNIQUE text of another tenant would be an error.
        if let [.., Some(unique), Some(tenant)] = &mut options {
            *unique = format!("{}{}", unique.trim_end(), tenant.replace("TENANT ", ":"));
        }
        let ending = if killers > 0 && client.chance(if parent_topic.is_some() { 70 } else { 5 }) {
            killers -= 1;
            Ending::KillsWorker(host.pick(&[2, 2, u32::MAX]))
        } else if client.chance(failing) {
            let (options, attempts) =
                host.pick(&[("", 2), ("DELAY 0", u32::MAX), ("DELAY 300", 2), ("KEEP", 2), ("DEAD", 1)]);
            if client.chance(20) { Ending::Hangs } else { Ending::Returns(options, attempts) }
        } else {
            Ending::Succeeds
        };
        jobs.push(Job {
            topic,
            options: options.into_iter().flatten().collect(),
            child: (topic + 1 < topics && client.chance(parents)).then_some(jobs.len() + 1),
            is_child: parent_topic.is_some(),
            needs_lock: client.chance(locking),
            has_result: client.chance(results),
            has_steps: client.chance(durable),
            ending,
            is_stored: Cell::new(false),
            handled: RefCell::default(),
            failures: RefCell::default(),
        });
    }
}
