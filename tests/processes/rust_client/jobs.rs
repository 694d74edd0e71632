//! Tests the calls that show and steer jobs, and the reasons that a worker stores.

use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{
    Client, Code, Fetch, Job, JobError, JobInfo, JobState, ListJobs, Nack, Publish, Subscribe, TopicSettings,
    Transaction,
};
use quorate_harness::Cluster;

use super::support::{MINUTE, connect, in_time, until};

/// The bodies for `fail`, and how their reasons begin.
const FAILURES: [(&str, &str); 7] = [
    ("error", "no disk"),
    ("panic", "panic: no index"),
    ("formatted", "panic: attempt 1"),
    ("reject", "ééé"),
    ("retry", "the handler has asked for a retry after 60s"),
    ("commit", "the commit has failed: "),
    ("hang", "the handler has exceeded the worker's time limit of 1ms"),
];

async fn fail(job: Job) -> Result<Transaction, JobError> {
    match &job.body[..] {
        b"error" => Err(std::io::Error::other("no disk").into()),
        b"panic" => panic!("no index"),
        b"formatted" => panic!("attempt {}", job.attempt),
        b"reject" => Err(JobError::Reject("é".repeat(10 << 20))),
        b"retry" => Err(JobError::Retry(MINUTE)),
        b"commit" => Ok(job.transaction().unlock("free", 7)),
        _ => std::future::pending().await,
    }
}

/// Lets a job die in a topic that is named like its body, and returns its id.
async fn let_die(client: &Client, body: &'static str) -> u64 {
    client.set_topic(body, TopicSettings::default().max_deliver(1)).await.expect("OK");
    let id = client.publish(body, body, Publish::default()).await.expect("an id");
    let is_dead = until(async || client.peek(format!("{body}.dlq"), 1).await.expect("a reply").len() == 1);
    let limit = if body == "hang" { Duration::from_millis(1) } else { MINUTE };
    assert_eq!(client.worker(body).time_limit(limit).run_until(is_dead, fail).await, Ok(()));
    id
}

async fn info(client: &Client, topic: &'static str, id: u64) -> JobInfo {
    client.job_info(topic, id).await.expect("a reply").expect("the job exists")
}

#[tokio::test]
async fn a_worker_stores_why_a_job_has_failed() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    for (body, start) in FAILURES {
        let job = info(&client, body, let_die(&client, body).await).await;
        let reason = String::from_utf8(job.reason.expect("a reason").into()).expect("whole characters");
        assert!(reason.starts_with(start) && job.state == JobState::Dead, "{body}: {reason}");
    }
}

#[tokio::test]
async fn a_job_keeps_its_first_id_and_headers_through_death_and_retry() {
    let cluster = Cluster::start_sharded(1);
    let client = connect(&cluster, 1).await;
    let options =
        Publish::default().key("ann").priority(7).header("trace", "old").header("trace", &b"\xff"[..]);
    let id = client.publish("jobs", "body", options).await.expect("an id");
    let first = client.fetch("jobs", Fetch::default().lease(60 * MINUTE)).await.expect("a reply").remove(0);
    assert_eq!((first.id, first.first_id, first.failures, first.max_deliver), (id, id, 0, Some(16)));
    assert_eq!((&first.headers["trace"][..], &first.key), (&b"\xff"[..], &Some("ann".into())));
    let lease = info(&client, "jobs", id).await.groups.remove(0);
    assert_eq!((lease.state, lease.attempt, lease.node), (JobState::Leased, Some(1), Some(1)));
    assert!(lease.ttl > Some(MINUTE), "{lease:?}");
    assert_eq!(client.nack_with(&first, Nack::default().dead().reason("why")).await, Ok(true));

    let mut letters = client.subscribe("jobs.dlq", Subscribe::default()).await.expect("it is the first");
    let letter = in_time(letters.next()).await.expect("a delivery");
    let origin = letter.dead_letter.clone().expect("it is dead");
    assert_eq!((letter.first_id, origin.topic, origin.reason), (id, "jobs".into(), Some("why".into())));
    let dead = info(&client, "jobs", id).await;
    assert_eq!(
        (dead.id, dead.priority, &dead.groups[0].dead_letters),
        (letter.id, 7, &Some("jobs.dlq".into()))
    );
    assert_eq!(letters.close().await, Ok(()));
    client.release(&letter, Duration::ZERO).await.expect("a reply");
    assert_eq!(client.transaction().retry_jobs("jobs", &[id]).exec().await, Ok(Some(vec![Reply::Int(1)])));

    let (sender, mut seen) = tokio::sync::mpsc::unbounded_channel();
    let is_done = until(async || client.job_info("jobs", id).await == Ok(None));
    let run = client.worker("jobs").run_until(is_done, move |job| {
        let sender = sender.clone();
        async move {
            sender.send(job.info().await?)?;
            job.client().remove_jobs("jobs", &[id]).await?;
            Ok(job.transaction().incr("{jobs}commits", 1))
        }
    });
    assert_eq!((run.await, client.get("{jobs}commits").await), (Ok(()), Ok(None)));
    let job = seen.try_recv().expect("the handler has run");
    assert!(job.id > dead.id && job.age.is_some(), "{job:?}");
    assert_eq!((job.first_id, job.key, job.headers, job.body), (id, first.key, first.headers, "body".into()));
}

#[tokio::test]
async fn jobs_are_listed_in_pages_and_changed_by_id() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    let mut ids = Vec::new();
    for _ in 0..5 {
        ids.push(client.publish("jobs", "body", Publish::default().delay(60 * MINUTE)).await.expect("an id"));
    }
    assert_eq!(client.retry_jobs("jobs", &[ids.remove(1), 1 << 50]).await, Ok(1));
    let options = ListJobs::default().state(JobState::Delayed).group("default").count(3).max_body(2);
    let first = client.jobs("jobs", options.clone()).await.expect("a page");
    let last = client.jobs("jobs", options.cursor(first.cursor.expect("more"))).await.expect("a page");
    assert_eq!(first.jobs.iter().chain(&last.jobs).map(|job| job.id).collect::<Vec<_>>(), ids);
    let job = &last.jobs[0];
    assert_eq!((last.cursor, job.size, &job.body[..]), (None, 4, &b"bo"[..]));
    assert!(job.groups[0].due_in > Some(MINUTE), "{job:?}");
    assert_eq!(
        client.transaction().remove_jobs("jobs", &ids[..1]).exec().await,
        Ok(Some(vec![Reply::Int(1)]))
    );
    assert_eq!(client.remove_jobs("jobs", &[]).await, Ok(0));
    assert_eq!(client.remove_jobs("jobs", &[vec![1 << 50; 1022], ids].concat()).await, Ok(3));
}

#[tokio::test]
async fn pauses_and_limits_hold_deliveries_back() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1).await;
    for _ in 0..6 {
        client.publish("jobs", "m", Publish::default()).await.expect("an id");
    }
    let options = Fetch::default().count(9).lease(60 * MINUTE);
    let fetched = async || client.fetch("jobs", options.clone()).await.expect("a reply").len();
    let flow = async || client.topic_flow("jobs").await.expect("a reply").expect("a topic");
    let set = async |settings| client.set_topic("jobs", settings).await.expect("OK");
    set(TopicSettings::default().rate(3, 60 * MINUTE).max_leased(1)).await;
    assert_eq!((flow().await.rate, flow().await.max_leased), (Some((3, 60 * MINUTE)), Some(1)));
    assert_eq!((client.pause_topic("jobs").await, fetched().await), (Ok(()), 0));
    assert!(flow().await.groups[0].is_paused);
    assert_eq!((client.resume_group("jobs", "default").await, fetched().await), (Ok(()), 1));
    assert_eq!(flow().await.groups[0].consumers, 1);
    set(TopicSettings::default().max_leased_off()).await;
    assert_eq!(fetched().await, 2);
    set(TopicSettings::default().rate_off()).await;
    assert_eq!(fetched().await, 3);
    assert_eq!(
        client.pause_group("jobs", "none").await.map_err(|error| error.code()),
        Err(Some(Code::NoGroup))
    );
}
