//! Tests strict transactions, duplicates, long delays and expired jobs.

use std::fs::{File, read_to_string};
use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{
    Client, Error, Job, JobError, JobState, OnExpiry, Publish, RemoveJobs, Set, TopicSettings, Transaction,
};
use quorate_harness::{Cluster, Scratch};
use tracing::subscriber::{DefaultGuard, set_default};

use super::support::{MINUTE, connect, until};

const HOUR: Duration = Duration::from_secs(3600);
const FAILED_COMMAND: &str = "nothing was done: command 2 (INCRBY): ERR ";

/// What the library logs on this thread, which runs all tasks of a test.
struct Log {
    directory: Scratch,
    _subscriber: DefaultGuard,
    /// With only one subscriber, `tracing` disables a log line for all threads if a thread without
    /// a subscriber reaches it first.
    _second: tracing::Dispatch,
}

impl Log {
    fn capture() -> Self {
        let (directory, second) = (Scratch::new(), tracing::Dispatch::new(tracing_subscriber::registry()));
        let file = File::create(directory.path().join("log")).expect("a file");
        Self {
            directory,
            _subscriber: set_default(tracing_subscriber::fmt().with_writer(file).finish()),
            _second: second,
        }
    }

    fn count(&self, text: &str) -> usize {
        read_to_string(self.directory.path().join("log")).expect("text").matches(text).count()
    }
}

fn add_payment(transaction: Transaction) -> Transaction {
    transaction.publish("receipts", "paid", Publish::default()).incr("balance", 1)
}

async fn pay(job: Job) -> Result<Transaction, JobError> {
    Ok(add_payment(job.transaction()).set(
        format!("result:{}", job.first_id().await?),
        "paid",
        Set::default(),
    ))
}

async fn reaches(client: &Client, topic: &'static str, id: u64, state: Option<JobState>) {
    until(async || client.job_info(topic, id).await.expect("a reply").map(|job| job.state) == state).await;
}

#[tokio::test]
async fn a_strict_transaction_commits_whole() -> Result<(), Error> {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    client.set("balance", "10.50", Set::default()).await?;
    let error = add_payment(client.transaction()).exec().await.expect_err("it is aborted");
    assert!(error.to_string().contains(FAILED_COMMAND), "{error}");
    assert_eq!(client.peek("receipts", 9).await?, []);

    let of_redis = client.transaction().incr("n", 5).incr("balance", 1).exec().await;
    assert!(of_redis.is_err_and(|error| error.to_string().contains(FAILED_COMMAND)));

    let step = client.transaction().command(["SET", "balance", "1", "NX"]).incr("n", 2);
    assert_eq!(step.exec().await?, Some(vec![Reply::Nil, Reply::Int(2)]));
    assert_eq!(step.watch("n", 0).exec().await?, None);
    assert_eq!(client.transaction().exec().await?, Some(Vec::new()));
    Ok(())
}

#[tokio::test]
async fn a_strict_job_fails_with_its_command_and_later_commits_under_its_first_id() -> Result<(), Error> {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    client.set_topic("jobs", TopicSettings::default().max_deliver(2)).await?;
    client.set("balance", "10.50", Set::default()).await?;
    let id = client.publish("jobs", "a", Publish::default()).await?;
    client.worker("jobs").run_until(reaches(&client, "jobs", id, Some(JobState::Dead)), pay).await?;
    let job = client.job_info("jobs", id).await?.expect("a dead letter");
    assert!(job.failures == 2 && format!("{:?}", job.reason).contains(FAILED_COMMAND), "{job:?}");
    assert_eq!(client.peek("receipts", 9).await?, []);

    client.set("balance", "10", Set::default()).await?;
    client.retry_jobs("jobs", &[id]).await?;
    client.worker("jobs").run_until(reaches(&client, "jobs", id, None), pay).await?;
    assert_eq!(client.get(format!("result:{id}")).await?, Some("paid".into()));
    assert_eq!(client.peek("receipts", 9).await?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn a_duplicate_is_reported_until_its_id_is_forgotten() -> Result<(), Error> {
    let cluster = Cluster::start_sharded(1);
    let client = connect(&cluster, 1).await;
    for (name, removal, stays) in
        [("a", RemoveJobs::default(), true), ("b", RemoveJobs::default().forget_id(), false)]
    {
        let publish = || client.publish_full("jobs", "m", Publish::default().id(name));
        let first = publish().await?;
        assert_eq!(client.remove_jobs_with("jobs", &[first.id], removal.clone()).await?, 1);
        let second = publish().await?;
        assert_eq!((first.is_duplicate, second.is_duplicate, second.id == first.id), (false, stays, stays));
        client.transaction().remove_jobs_with("jobs", &[second.id], removal).exec().await?;
        assert_eq!(publish().await?.is_duplicate, stays);
    }
    for expected in [false, true] {
        assert_eq!(
            client.publish_full("jobs", "m", Publish::default().unique("u")).await?.is_duplicate,
            expected
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_worker_warns_only_of_jobs_that_their_ttl_drops() -> Result<(), Error> {
    let (cluster, log) = (Cluster::start(1), Log::capture());
    let client = connect(&cluster, 1).await;
    let late = || TopicSettings::default().backoff([2 * HOUR]);
    for (topic, settings, state, warnings) in [
        ("postponed", late(), JobState::Delayed, 1),
        ("retried", late(), JobState::Delayed, 1),
        ("long-backoff", late(), JobState::Delayed, 1),
        ("in-time", late().backoff([MINUTE, 2 * HOUR]), JobState::Delayed, 0),
        ("last-failure", late().max_deliver(1), JobState::Dead, 0),
        ("kept", late().on_expiry(OnExpiry::Dead), JobState::Delayed, 0),
    ] {
        client.set_topic(topic, settings).await?;
        let id = client.publish(topic, "a", Publish::default().ttl(HOUR)).await?;
        let fail = move |_| async move {
            Err(match topic {
                "postponed" => JobError::Postpone(2 * HOUR),
                "retried" => JobError::Retry(2 * HOUR),
                _ => "no disk".into(),
            })
        };
        client.worker(topic).run_until(reaches(&client, topic, id, Some(state)), fail).await?;
        assert_eq!(log.count(&format!("\"{topic}\" will be dropped")), warnings, "{topic}");
    }
    Ok(())
}

#[tokio::test]
async fn running_and_prefetched_jobs_that_return_after_their_ttl_are_logged_or_kept() -> Result<(), Error> {
    const TTL: Duration = Duration::from_secs(2);
    let (cluster, log) = (Cluster::start(1), Log::capture());
    let client = connect(&cluster, 1).await;
    for (topic, action, state, warnings) in
        [("kept", OnExpiry::Dead, Some(JobState::Dead), 0), ("dropped", OnExpiry::Drop, None, 2)]
    {
        // An empty topic exists only if it has a setting that is not the default.
        client.set_topic(topic, TopicSettings::default().lease(HOUR).on_expiry(action)).await?;
        assert_eq!(client.topic_flow(topic).await?.map(|flow| flow.on_expiry), Some(action));
        let mut ids = Vec::new();
        let ttl_is_over = async {
            for body in ["running", "prefetched"] {
                let id = client.publish(topic, body, Publish::default().ttl(TTL)).await.expect("an id");
                reaches(&client, topic, id, Some(JobState::Leased)).await;
                ids.push(id);
            }
            tokio::time::sleep(TTL + TTL / 4).await;
        };
        client
            .worker(topic)
            .prefetch(1)
            .grace(Duration::ZERO)
            .run_until(ttl_is_over, |_| std::future::pending())
            .await?;
        for id in ids {
            reaches(&client, topic, id, state).await;
        }
        assert_eq!(log.count("TopicSettings::on_expiry"), warnings);
    }
    Ok(())
}

#[tokio::test]
async fn a_handler_delays_its_job_by_at_most_400_days() -> Result<(), Error> {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    for (verdict, days) in [(JobError::Postpone as fn(Duration) -> JobError, 400), (JobError::Retry, 500)] {
        let id = client.publish("jobs", "a", Publish::default()).await?;
        let is_delayed = reaches(&client, "jobs", id, Some(JobState::Delayed));
        let delay = move |_| async move { Err(verdict(days * 24 * HOUR)) };
        client.worker("jobs").run_until(is_delayed, delay).await?;
        let due_in = client.job_info("jobs", id).await?.and_then(|job| job.groups[0].due_in);
        assert_eq!(due_in.map(|time| time.as_secs().div_ceil(86_400)), Some(400));
    }
    Ok(())
}
