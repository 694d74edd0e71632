//! A load on three nodes that notices every lost or repeated write.

mod inbox_jobs;
mod limited_jobs;
mod named_jobs;
mod waiting_jobs;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_client::{Client, Connector, Error, Fetch, JobState, Lock, Nack, Publish, Set};
use quorate_harness::{Cluster, poll};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::inbox_jobs::InboxJobs;
use crate::limited_jobs::LimitedJobs;
use crate::named_jobs::NamedJobs;
use crate::waiting_jobs::WaitingJobs;

/// The number of rounds that a client has completed, and its task.
type Worker = (Arc<AtomicU64>, JoinHandle<Result<(), Error>>);

/// The time between the rounds of all clients but the first, which always has a request in flight.
/// Without it, a load takes all processors from the other tests.
const PACE: Duration = Duration::from_millis(100);
const LEASE: Duration = Duration::from_secs(600);

/// Clients that use keys, locks, queues and transactions. Each of them checks its own data in every
/// round, and ends at the first error.
pub struct Load {
    runtime: Runtime,
    workers: Vec<Worker>,
    stopping: Arc<AtomicBool>,
}

impl Load {
    /// Starts clients whose names begin with `prefix`. `secure` adds their TLS and their login.
    pub fn start(cluster: &Cluster, prefix: &str, secure: impl Fn(Connector) -> Connector) -> Self {
        Self::start_clients(cluster, false, prefix, secure)
    }

    /// Like `start`. The clients also use databases, hashes, dead letters that expire, tenants,
    /// steps, names, a history with results, and inboxes, and they announce workers.
    pub fn start_with_all_commands(
        cluster: &Cluster,
        prefix: &str,
        secure: impl Fn(Connector) -> Connector,
    ) -> Self {
        Self::start_clients(cluster, true, prefix, secure)
    }

    fn start_clients(
        cluster: &Cluster,
        uses_all: bool,
        prefix: &str,
        secure: impl Fn(Connector) -> Connector,
    ) -> Self {
        let (runtime, stopping) = (Runtime::new().expect("a runtime"), Arc::default());
        let worker = |number: usize| {
            let addresses = (0..3).map(|n| cluster.address(1 + (number + n) % 3).to_string());
            let database = if uses_all { [0, 1, 15][number % 3] } else { 0 };
            // Each node must have clients.
            let connector = Connector::new(addresses).prefer_leader(false);
            let client = runtime
                .block_on(secure(connector.database(database).allow_previous_level()).connect())
                .expect("the client connects");
            let (rounds, prefix) = (Arc::default(), format!("{prefix}{{worker{number}}}"));
            let pace = (number > 0).then_some(PACE);
            (
                Arc::clone(&rounds),
                runtime.spawn(work(client, uses_all, prefix, pace, rounds, Arc::clone(&stopping))),
            )
        };
        Self { workers: (0..6).map(worker).collect(), runtime, stopping }
    }

    /// Waits until every client has completed some more rounds. The timeout applies to each round,
    /// because a round can have many commands.
    pub fn wait_for_progress(&mut self) {
        let counts: Vec<u64> =
            self.workers.iter().map(|(rounds, _)| rounds.load(Ordering::Relaxed)).collect();
        for ((rounds, task), count) in self.workers.iter_mut().zip(counts) {
            for goal in count + 1..=count + 5 {
                poll("progress", || {
                    (task.is_finished() || rounds.load(Ordering::Relaxed) >= goal).then_some(())
                });
            }
            assert!(!task.is_finished(), "a client has failed: {:?}", self.runtime.block_on(task));
        }
    }

    pub fn finish(mut self) {
        self.wait_for_progress();
        self.stopping.store(true, Ordering::Relaxed);
        for (_, task) in self.workers {
            assert_eq!(self.runtime.block_on(task).expect("no check has failed"), Ok(()));
        }
    }
}

async fn work(
    client: Client,
    uses_all: bool,
    prefix: String,
    pace: Option<Duration>,
    rounds: Arc<AtomicU64>,
    stopping: Arc<AtomicBool>,
) -> Result<(), Error> {
    let name = |kind: &str| format!("{prefix}{kind}");
    let (mut round, mut last_token, mut last_id) = (0_u64, 0, 0);
    let mut dead_jobs = Vec::new();
    let mut waiting = if uses_all { Some(WaitingJobs::start(client.clone(), &prefix).await?) } else { None };
    let mut named = if uses_all { Some(NamedJobs::start(client.clone(), &prefix).await?) } else { None };
    let mut inboxes = if uses_all { Some(InboxJobs::start(client.clone(), &prefix).await?) } else { None };
    let mut limited = if uses_all { Some(LimitedJobs::start(client.clone(), &prefix).await?) } else { None };
    while !stopping.load(Ordering::Relaxed) {
        round += 1;
        let lock = client
            .lock(name("lock"), Lock::owned_by(name("owner")).ttl(LEASE))
            .await?
            .expect("the lock is free");
        let id = client.publish(name("jobs"), round.to_string(), Publish::default()).await?;
        assert!(lock.token() > std::mem::replace(&mut last_token, lock.token()) && id > last_id);
        last_id = id;
        let jobs = client.fetch(name("jobs"), Fetch::default().count(10).detached(LEASE)).await?;
        assert_eq!(jobs.iter().map(|job| (job.id, job.attempt)).collect::<Vec<_>>(), [(id, 1)]);
        let step =
            client.transaction().as_in_redis().ack(&jobs[0]).command(["INCR".to_owned(), name("count")]);
        let step = step.set(name(&format!("key{round}")), "v", Set::default());
        step.publish(name("done"), round.to_string(), Publish::default())
            .exec()
            .await?
            .expect("nothing is watched");
        assert_eq!(client.get(name("count")).await?, Some(round.to_string().into()));
        if uses_all {
            dead_jobs.push(write_hash_and_dead_letter(&client, &prefix, round).await?);
        }
        if let Some(waiting) = &mut waiting {
            waiting.play_round().await?;
        }
        if let Some(named) = &mut named {
            named.play_round().await?;
        }
        if let Some(inboxes) = &mut inboxes {
            inboxes.play_round().await?;
        }
        if let Some(limited) = &mut limited {
            limited.play_round().await?;
        }
        assert!(lock.unlock().await?, "the lock was held all the time");
        rounds.store(round, Ordering::Relaxed);
        if let Some(pace) = pace {
            tokio::time::sleep(pace).await;
        }
    }
    check_rounds(&client, &prefix, round).await?;
    if uses_all {
        check_hashes_and_dead_letters(&client, &prefix, &dead_jobs).await?;
    }
    if let Some(waiting) = waiting {
        waiting.finish().await?;
    }
    if let Some(named) = named {
        named.finish().await?;
    }
    if let Some(inboxes) = inboxes {
        inboxes.finish().await?;
    }
    if let Some(limited) = limited {
        limited.finish().await?;
    }
    Ok(())
}

/// Each round must have left its key and its message.
async fn check_rounds(client: &Client, prefix: &str, rounds: u64) -> Result<(), Error> {
    for first in (1..=rounds).step_by(1000) {
        let keys: Vec<String> =
            (first..=rounds).take(1000).map(|round| format!("{prefix}key{round}")).collect();
        let count = keys.len() as u64;
        assert_eq!(client.exists(keys).await?, count);
        let done =
            client.fetch(format!("{prefix}done"), Fetch::default().count(1000).detached(LEASE)).await?;
        assert!(
            done.iter()
                .map(|message| &message.body[..])
                .eq((first..first + count).map(|n| n.to_string().into_bytes()))
        );
    }
    Ok(())
}

/// Lets a job with a header die with a reason, and counts it in a hash. Returns its id.
async fn write_hash_and_dead_letter(client: &Client, prefix: &str, round: u64) -> Result<u64, Error> {
    let topic = format!("{prefix}failing");
    let options = Publish::default().id(round.to_string()).ttl(LEASE).header("round", round.to_string());
    let id = client.publish(topic.clone(), "job", options).await?;
    let jobs = client.fetch(topic, Fetch::default().count(10).detached(LEASE)).await?;
    assert_eq!(jobs.iter().map(|job| job.first_id).collect::<Vec<_>>(), [id]);
    let step = client
        .transaction()
        .as_in_redis()
        .nack_with(&jobs[0], Nack::default().dead().reason(round.to_string()));
    step.incr_field(format!("{prefix}hash"), id.to_string(), 1).exec().await?.expect("nothing is watched");
    Ok(id)
}

async fn check_hashes_and_dead_letters(
    client: &Client,
    prefix: &str,
    dead_jobs: &[u64],
) -> Result<(), Error> {
    let (topic, hash) = (format!("{prefix}failing"), client.get_hash(format!("{prefix}hash")).await?);
    assert_eq!(hash.len(), dead_jobs.len());
    for (round, &id) in (1_u64..).zip(dead_jobs) {
        assert_eq!(hash[id.to_string().as_bytes()], "1");
        let job = client.job_info(topic.clone(), id).await?.expect("the dead letter exists");
        assert_eq!((job.state, job.reason), (JobState::Dead, Some(round.to_string().into())));
        assert_eq!(job.headers["round"], round.to_string());
    }
    assert_eq!(client.retry_jobs(topic.clone(), &dead_jobs[..1]).await?, 1);
    let jobs = client.fetch(topic, Fetch::default().count(10).detached(LEASE)).await?;
    assert_eq!(jobs.iter().map(|job| job.first_id).collect::<Vec<_>>(), dead_jobs[..1]);
    Ok(())
}
