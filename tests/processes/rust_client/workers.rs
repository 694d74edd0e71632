//! Tests workers: commits, failures, leases and stops. `tests/libraries/scenarios` adds faults of
//! nodes.

use std::time::Duration;

use quorate_client::{
    Client, Code, Error, Fetch, Job, JobError, JobLock, Options, Publish, Set, Subscribe, TopicSettings,
    Transaction, Worker,
};
use quorate_harness::Cluster;
use rustix::process::Signal;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::support::{MINUTE, connect, in_time, until};

/// Sends the result of a handler. It is closed when the worker has dropped the handler.
type Finish = oneshot::Sender<Result<Transaction, JobError>>;

/// A running worker whose handlers wait until the test finishes them.
struct Steered {
    jobs: mpsc::UnboundedReceiver<(Job, Finish)>,
    stop: Option<oneshot::Sender<()>>,
    run: JoinHandle<Result<(), Error>>,
}

impl Steered {
    fn start(worker: Worker) -> Self {
        let ((begun, jobs), (stop, stopped)) = (mpsc::unbounded_channel(), oneshot::channel());
        let run = tokio::spawn(worker.run_until(stopped, move |job| {
            let (finish, result) = oneshot::channel();
            begun.send((job, finish)).expect("the test runs");
            async move { result.await.expect("a panic that the test asks for") }
        }));
        Self { jobs, stop: Some(stop), run }
    }

    async fn next(&mut self, body: &str, attempt: u32) -> (Job, Finish) {
        let (job, finish) = in_time(self.jobs.recv()).await.expect("the worker runs");
        assert_eq!((&job.body[..], job.attempt), (body.as_bytes(), attempt));
        (job, finish)
    }

    async fn finish(
        &mut self,
        body: &str,
        attempt: u32,
        with: fn(Transaction) -> Result<Transaction, JobError>,
    ) {
        let (job, finish) = self.next(body, attempt).await;
        finish.send(with(job.transaction())).expect("the handler waits");
    }

    async fn stop(mut self) -> Result<(), Error> {
        self.stop = None;
        in_time(self.run).await.expect("the worker does not panic")
    }
}

async fn publish(client: &Client, topic: &'static str, bodies: &[&'static str]) {
    for &body in bodies {
        client.publish(topic, body, Publish::default()).await.expect("an id");
    }
}

/// The numbers of ready, delayed and leased messages.
async fn counts(client: &Client, topic: &'static str) -> [u64; 3] {
    let info = client.topic_info(topic).await.expect("a reply");
    info.map_or([0; 3], |info| [info.groups[0].ready, info.groups[0].delayed, info.groups[0].unacknowledged])
}

#[tokio::test]
async fn failures_are_counted_and_conflicts_are_not() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let settings = TopicSettings::default().max_deliver(4).backoff([Duration::from_millis(1)]);
    client.set_topic("jobs", settings).await.expect("OK");
    let mut worker = Steered::start(client.worker("jobs"));
    publish(&client, "jobs", &["fails"]).await;
    worker.finish("fails", 1, |step| Ok(step.watch("absent", 7).incr("n", 1))).await;
    worker.finish("fails", 2, |_| Err("no disk".into())).await;
    drop(worker.next("fails", 3).await);
    worker.finish("fails", 4, |step| Ok(step.set("n", "1", Set::default().fenced("lock", 7)))).await;
    worker.finish("fails", 5, |_| Err(JobError::Retry(Duration::ZERO))).await;
    until(async || counts(&client, "jobs.dlq").await == [1, 0, 0]).await;
    publish(&client, "jobs", &["rejected", "later"]).await;
    worker.finish("rejected", 1, |_| Err(JobError::Reject("malformed".to_owned()))).await;
    worker.finish("later", 1, |_| Err(JobError::Retry(Duration::MAX))).await;
    assert_eq!(worker.stop().await, Ok(()));
    assert_eq!((counts(&client, "jobs").await, client.get("n").await), ([0, 1, 0], Ok(None)));
    let letters = client.peek("jobs.dlq", 9).await.expect("a reply");
    let letters: Vec<_> =
        letters.into_iter().map(|dead| (dead.body, dead.origin.map(|from| from.failures))).collect();
    assert_eq!(letters, [("fails".into(), Some(4)), ("rejected".into(), Some(1))]);

    // This topic has no backoff, so the worker delays the dead letter that it cannot reject.
    let mut worker = Steered::start(client.worker("jobs.dlq"));
    let (_, finish) = worker.next("fails", 1).await;
    let failed_at = quorate_harness::millis();
    finish.send(Err(JobError::Reject("again".to_owned()))).expect("the handler waits");
    worker.finish("rejected", 1, Ok).await;
    worker.finish("fails", 2, Ok).await;
    assert!(quorate_harness::millis() - failed_at >= 900);
    assert_eq!(worker.stop().await, Ok(()));
}

#[tokio::test]
async fn a_lease_is_extended_and_the_handler_of_a_lost_job_is_dropped() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let mut worker = Steered::start(client.worker("jobs").lease(Duration::from_secs(3)));
    publish(&client, "jobs", &["long", "stale", "next"]).await;
    let (job, mut finish) = worker.next("long", 1).await;
    // Only an EXTEND of the worker can shorten this lease again.
    assert_eq!(client.extend(&job, 60 * MINUTE).await, Ok(true));
    let lease =
        |reply: String| reply.lines().find_map(|line| line.split_once("ttl: ")?.1.parse::<u64>().ok());
    until(async || lease(cluster.client(1).ask_all("QLEASES jobs")).expect("a lease") <= 3000).await;
    assert_eq!(client.ack(&job).await, Ok(true));
    in_time(finish.closed()).await;

    let (job, finish) = worker.next("stale", 1).await;
    assert_eq!(client.ack(&job).await, Ok(true));
    let _ = finish.send(Ok(job.transaction().incr("n", 1)));
    worker.finish("next", 1, Ok).await;
    assert_eq!(worker.stop().await, Ok(()));
    assert_eq!((counts(&client, "jobs").await, client.get("n").await), ([0; 3], Ok(None)));
}

#[tokio::test]
async fn a_stop_lets_running_jobs_finish_and_returns_the_others_without_a_failure() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    // A single failure would make a dead letter.
    client.set_topic("jobs", TopicSettings::default().max_deliver(1)).await.expect("OK");
    publish(&client, "jobs", &["a", "b", "c"]).await;
    let mut worker = Steered::start(client.worker("jobs").prefetch(2).grace(Duration::MAX));
    let (job, finish) = worker.next("a", 1).await;
    worker.stop = None;
    until(async || counts(&client, "jobs").await == [2, 0, 1]).await;
    finish.send(Ok(job.transaction().incr("n", 1))).expect("the handler waits");
    assert_eq!(worker.stop().await, Ok(()));
    assert_eq!((counts(&client, "jobs").await, client.get("n").await), ([2, 0, 0], Ok(Some("1".into()))));

    let mut worker = Steered::start(client.worker("jobs").grace(Duration::from_millis(1)));
    let (_, mut finish) = worker.next("b", 2).await;
    assert_eq!(worker.stop().await, Ok(()));
    in_time(finish.closed()).await;
    assert_eq!(counts(&client, "jobs").await, [2, 0, 0]);

    let mut worker = Steered::start(client.worker("jobs"));
    let (_, mut finish) = worker.next("b", 3).await;
    worker.run.abort();
    in_time(finish.closed()).await;
    until(async || counts(&client, "jobs").await == [2, 0, 0]).await;
}

#[tokio::test]
async fn a_worker_ends_with_an_error_that_needs_a_person() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let run = async |worker: Worker| {
        in_time(worker.run(|job| async move { Ok(job.transaction()) })).await.expect_err("it cannot run")
    };
    let jobs = || client.worker("jobs");
    for (worker, option) in [
        (jobs().concurrency(0), "concurrency"),
        (jobs().prefetch(u32::MAX), "prefetch"),
        (jobs().lease(Duration::ZERO), "lease"),
    ] {
        assert!(matches!(run(worker).await, Error::Usage(text) if text.contains(option)));
    }
    assert_eq!(run(client.worker("jobs").group("missing")).await.code(), Some(Code::NoGroup));
    let (error, ()) = tokio::join!(run(client.worker("jobs")), client.shutdown());
    assert_eq!(error, Error::Closed);
}

#[tokio::test]
async fn a_shutdown_ends_the_work_of_aborted_and_of_running_tasks() {
    let cluster = Cluster::start(1);
    let other = connect(&cluster, 1).await;
    other.set_topic("jobs", TopicSettings::default().max_deliver(1)).await.expect("OK");
    publish(&other, "jobs", &["long"]).await;
    let waiters = async || other.lock_info("leader").await.expect("a reply").waiters.len();
    for (attempt, is_aborted) in [(1, true), (2, false)] {
        let client = connect(&cluster, 1).await;
        let leadership = client.campaign("leader", "first", 60 * MINUTE).await.expect("the lock is free");
        let second = client.clone();
        let candidate = tokio::spawn(async move { second.campaign("leader", "second", 60 * MINUTE).await });
        let mut worker = Steered::start(client.worker("jobs"));
        let _running = worker.next("long", attempt).await;
        until(async || waiters().await == 1).await;
        if is_aborted {
            candidate.abort();
            worker.run.abort();
        }
        client.shutdown().await;
        assert!(leadership.is_lost());
        assert_eq!((other.follow_leader("leader").next().await, waiters().await), (Ok(None), 0));
        assert_eq!(counts(&other, "jobs").await, [1, 0, 0], "a failure would have made it a dead letter");
    }
}

#[tokio::test]
async fn full_memory_is_no_failure_of_a_job() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--store-max-memory", "1m"];
    cluster.spawn_all();
    let client = connect(&cluster, 1).await;
    client.set_topic("jobs", TopicSettings::default().max_deliver(1)).await.expect("OK");
    publish(&client, "jobs", &["large"]).await;
    let mut worker = Steered::start(client.worker("jobs").lease(Duration::from_secs(3)));
    worker.finish("large", 1, |step| Ok(step.set("result", vec![0; 2 << 20], Set::default()))).await;
    worker.finish("large", 2, |step| Ok(step.set("result", "small", Set::default()))).await;
    assert_eq!(worker.stop().await, Ok(()));
    assert_eq!(client.get("result").await, Ok(Some("small".into())));
}

#[tokio::test]
async fn a_fenced_write_is_no_failure_only_if_the_job_has_lost_its_lock() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    client.set_topic("jobs", TopicSettings::default().max_deliver(1)).await.expect("OK");
    publish(&client, "jobs", &["a"]).await;
    let is_dead = until(async || counts(&client, "jobs").await == [0; 3]);
    let run = client.worker("jobs").run_until(is_dead, |job| async move {
        job.client().incr("runs", 1).await?;
        job.lock("l").await?;
        if job.attempt == 1 {
            job.client().force_unlock("l").await?;
        }
        job.client().call(["SET", "k", "v", "FENCE", "other", "1"]).await?;
        Ok(job.transaction())
    });
    assert_eq!((run.await, client.get("runs").await), (Ok(()), Ok(Some("2".into()))));
    assert_eq!(counts(&client, "jobs.dlq").await, [1, 0, 0]);
}

#[tokio::test]
async fn a_handler_that_blocks_commits_after_its_lease_but_not_after_its_time_limit() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let second = Duration::from_secs(1);
    let handler = move |job: Job| async move {
        std::thread::sleep(second * 5 / 2);
        if job.topic == "late" {
            // Meanwhile, the worker learns that the lease has ended.
            for _ in 0..5 {
                job.client().incr("steps", 1).await?;
            }
        }
        Ok(job.transaction().incr(job.topic.clone(), job.attempt.into()))
    };
    for (topic, worker, max_deliver, result) in [
        ("late", client.worker("late").lease(2 * second), 2, Some("1".into())),
        ("limited", client.worker("limited").time_limit(second), 1, None),
    ] {
        client.set_topic(topic, TopicSettings::default().max_deliver(max_deliver)).await.expect("OK");
        publish(&client, topic, &["a"]).await;
        let run = worker.run_until(until(async || counts(&client, topic).await == [0; 3]), handler);
        assert_eq!((run.await, client.get(topic).await), (Ok(()), Ok(result)), "{topic}");
    }
}

#[tokio::test]
async fn the_wait_for_a_lock_does_not_count_toward_the_time_limit() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    client.set_topic("jobs", TopicSettings::default().max_deliver(1)).await.expect("OK");
    publish(&client, "jobs", &["a"]).await;
    client.call(["LOCK", "l", "OWNER", "dead", "TTL", "2500"]).await.expect("a token");
    let is_done = until(async || counts(&client, "jobs").await == [0; 3]);
    let run = client.worker("jobs").time_limit(Duration::from_secs(1)).run_until(is_done, |job| async move {
        job.lock("l").await?;
        Ok(job.transaction().incr("done", 1))
    });
    assert_eq!((run.await, client.get("done").await), (Ok(()), Ok(Some("1".into()))));
}

#[tokio::test]
async fn a_deadlock_between_jobs_is_no_failure() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    client.set_topic("jobs", TopicSettings::default().max_deliver(1)).await.expect("OK");
    publish(&client, "jobs", &["ab", "ba"]).await;
    let is_done = until(async || counts(&client, "jobs").await == [0; 3]);
    let run = client.worker("jobs").concurrency(2).run_until(is_done, |job| async move {
        job.lock(job.body.slice(..1)).await?;
        job.client().incr("begun", 1).await?;
        while job.client().incr("begun", 0).await? < 2 {}
        job.lock(job.body.slice(1..)).await?;
        Ok(job.transaction().incr("done", 1))
    });
    assert_eq!((run.await, client.get("done").await), (Ok(()), Ok(Some("2".into()))));
}

#[tokio::test]
async fn a_loop_that_ignores_the_errors_of_a_lock_can_be_ended() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let mut worker = Steered::start(client.worker("jobs"));
    publish(&client, "jobs", &["a"]).await;
    let (job, finish) = worker.next("a", 1).await;
    let _ = finish.send(Ok(job.transaction()));
    assert_eq!(worker.stop().await, Ok(()));
    let ignoring = async {
        for _ in 0..1_000_000 {
            assert!(job.lock("l").await.is_err(), "the job is over");
        }
    };
    assert!(tokio::time::timeout(Duration::from_millis(1), ignoring).await.is_err());
}

#[tokio::test]
async fn an_empty_backoff_removes_the_delays() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let delays = async || client.topic_info("jobs").await.expect("a reply").expect("a topic").backoff;
    let settings = TopicSettings::default().max_deliver(3);
    client.set_topic("jobs", settings.backoff([MINUTE])).await.expect("OK");
    assert_eq!(delays().await, [MINUTE]);
    client.set_topic("jobs", TopicSettings::default().backoff([])).await.expect("OK");
    assert!(delays().await.iter().all(Duration::is_zero));
}

mod safety {
    use super::*;

    #[tokio::test]
    async fn the_transaction_of_each_job_commits_once() {
        let cluster = Cluster::start(1);
        let client = connect(&cluster, 1).await;
        client.add_group("jobs", "g", false).await.expect("OK");
        let batch = (0..200)
            .fold(client.transaction(), |all, n| all.publish("jobs", format!("{n}"), Publish::default()));
        batch.exec().await.expect("the ids");
        let is_done = async || {
            client.topic_info("jobs").await.expect("a reply").is_some_and(|info| {
                info.groups.iter().any(|group| group.name == "g" && group.ready + group.unacknowledged == 0)
            })
        };
        let worker = client.worker("jobs").group("g").concurrency(4).prefetch(50);
        let run = worker.run_until(until(is_done), |job| async move {
            let number: i64 = str::from_utf8(&job.body)?.parse()?;
            Ok(if number % 2 == 0 { job.transaction() } else { job.transaction().incr("sum", number) })
        });
        assert_eq!(run.await, Ok(()));
        assert_eq!(client.get("sum").await, Ok(Some("10000".into())));
        assert_eq!(client.fetch("jobs", Fetch::default().count(500)).await.map(|jobs| jobs.len()), Ok(200));
    }

    #[tokio::test]
    async fn the_lock_of_a_job_fences_its_commit_and_ends_with_it() {
        let cluster = Cluster::start(1);
        let client = connect(&cluster, 1).await;
        let settings = TopicSettings::default().max_deliver(2).backoff([Duration::from_millis(1)]);
        client.set_topic("jobs", settings).await.expect("OK");
        publish(&client, "jobs", &["a"]).await;
        let mut worker = Steered::start(client.worker("jobs").lease(60 * MINUTE));
        for (attempt, failures) in [(1, 0), (2, 0), (3, 1), (4, 1)] {
            let (job, finish) = worker.next("a", attempt).await;
            assert_eq!((job.failures().await, job.is_last_attempt().await), (Ok(failures), Ok(attempt >= 3)));
            let (token, again) = in_time(async { tokio::join!(job.lock("l"), job.lock("l")) }).await;
            assert!(token.is_ok() && token == again, "{token:?} {again:?}");
            if attempt == 3 {
                assert_eq!(client.force_unlock("l").await, Ok(1));
            }
            let result = match attempt {
                1 => Err(JobError::Postpone(Duration::ZERO)),
                2 => Err("no disk".into()),
                _ => Ok(job.transaction().incr("n", attempt.into())),
            };
            finish.send(result).expect("the handler waits");
            in_time(job.over()).await;
            assert!(matches!(job.lock("late").await, Err(Error::Usage(_))));
        }
        assert_eq!(worker.stop().await, Ok(()));
        assert_eq!(client.get("n").await, Ok(Some("4".into())));
        assert_eq!(client.lock_info("l").await.expect("a reply").holders, []);
    }
}

#[tokio::test]
async fn the_withdrawal_of_a_request_without_a_reply_spares_the_next_lock_of_the_job() {
    let mut cluster = Cluster::start(1);
    let observer = connect(&cluster, 1).await;
    let options = Options { timeout: Some(Duration::from_secs(3)), silence: MINUTE, ..Options::default() };
    let client = Client::connect_with([cluster.address(1).to_string()], options).await.expect("a client");
    let mut worker = Steered::start(client.worker("jobs").lease(10 * MINUTE));
    publish(&observer, "jobs", &["locks"]).await;
    let (job, finish) = worker.next("locks", 1).await;
    cluster.signal(1, Signal::STOP);
    let unanswered = job.lock_with("l", JobLock::default().wait(Duration::ZERO)).await;
    cluster.signal(1, Signal::CONT);
    assert!(matches!(unanswered, Err(Error::InDoubt(_))), "{unanswered:?}");
    let second = job.lock_with("l", JobLock::default().wait(Duration::ZERO)).await;
    let token = second.expect("a reply").expect("no other owner holds it");
    // This write follows all that the client has sent.
    publish(&client, "other", &["later"]).await;
    assert_eq!(observer.is_held("l", token).await, Ok(true));
    finish.send(Ok(job.transaction())).expect("the handler waits");
    assert_eq!(worker.stop().await, Ok(()));
}

#[tokio::test]
async fn a_dropped_subscription_returns_the_messages_that_it_has_not_handed_out() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    publish(&client, "jobs", &["read", "unread", "unread"]).await;
    let options = Subscribe::default().lease(10 * MINUTE);
    let mut subscription = client.subscribe("jobs", options).await.expect("a subscription");
    in_time(subscription.next()).await.expect("a message");
    until(async || counts(&client, "jobs").await == [0, 0, 3]).await;
    drop(subscription);
    until(async || counts(&client, "jobs").await == [2, 0, 1]).await;
}
