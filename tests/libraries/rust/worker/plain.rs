//! The locks and the stop of a worker without a task.

use std::time::Duration;

use quorate_client::testing::TestNode;
use quorate_client::{Client, Fetch, Job, JobLock, Lock, Publish, Set};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{sleep, timeout};

use crate::proxy::Proxy;
use crate::support::{HOUR, soon, start, wait_until};

/// Returns a job whose handler never ends.
async fn running_job(client: &Client, topic: &'static str) -> Job {
    let (sender, mut jobs) = unbounded_channel();
    let worker = tokio::spawn(client.worker(topic).run(move |job| {
        _ = sender.send(job);
        std::future::pending()
    }));
    let Some(job) = soon(jobs.recv()).await else { panic!("{:?}", worker.await) };
    job
}

/// Returns whether the job gets a lock while it waits for the lock "awaited".
async fn gets_second_lock(name: &'static str) -> [bool; 2] {
    let (_node, client) = start().await;
    let awaited = client.lock("awaited", Lock::owned_by("other").ttl(HOUR)).await.expect("LOCK");
    let _held = client.lock("held", Lock::owned_by("other").ttl(HOUR)).await.expect("LOCK");
    client.publish("jobs", "", Publish::default()).await.expect("PUB");
    let job = running_job(&client, "jobs").await;
    let gets = async |wait_ms| {
        let options = JobLock::default().wait(Duration::from_millis(wait_ms));
        soon(job.lock_with(name, options)).await.expect("LOCK").is_some()
    };
    let (first, second) = tokio::join!(job.lock("awaited"), async {
        wait_until(async || !client.lock_info("awaited").await.expect("a reply").waiters.is_empty()).await;
        let second = [gets(20).await, gets(0).await];
        awaited.expect("a free lock").unlock().await.expect("UNLOCK");
        second
    });
    assert_eq!(client.is_held("awaited", first.expect("the first call goes on")).await, Ok(true));
    second
}

#[tokio::test]
async fn a_second_call_for_the_same_lock_obeys_its_own_wait() {
    assert_eq!(gets_second_lock("awaited").await, [false; 2]);
}

#[tokio::test]
async fn a_second_call_for_a_held_lock_obeys_its_own_wait() {
    assert_eq!(gets_second_lock("held").await, [false; 2]);
}

#[tokio::test]
async fn a_second_call_gets_a_free_lock_while_the_first_waits() {
    assert_eq!(gets_second_lock("free").await, [true; 2]);
}

#[tokio::test]
async fn two_calls_for_a_free_lock_both_get_it_on_a_slow_network() {
    let node = TestNode::start();
    let (proxy, client) = Proxy::start(&node).await;
    client.publish("jobs", "", Publish::default()).await.unwrap();
    let job = running_job(&client, "jobs").await;
    let held_replies = proxy.replies.lock().await;
    let latency = async {
        sleep(Duration::from_millis(20)).await;
        drop(held_replies);
    };
    let (first, second, ()) =
        tokio::join!(job.lock("a"), job.lock_with("a", JobLock::default().wait(Duration::ZERO)), latency);
    assert_eq!(second, Ok(Some(first.unwrap())));
}

#[tokio::test]
async fn a_worker_stops_during_its_first_fetch_and_the_next_one_works() {
    let node = TestNode::start();
    let (proxy, client) = Proxy::start(&node).await;
    client.publish("jobs", "a", Publish::default()).await.unwrap();
    let held_replies = proxy.replies.lock().await;
    let worker = client.worker("jobs").run_until(tokio::task::yield_now(), async |job| Ok(job.transaction()));
    assert_eq!(timeout(Duration::from_secs(3), worker).await, Ok(Ok(())));
    drop(held_replies);
    assert_eq!(running_job(&client, "jobs").await.body, "a");
}

#[tokio::test]
async fn the_handler_of_a_dead_letter_locks_in_the_shard_of_its_topic() {
    let node = TestNode::start_with(["--shards=4"]);
    let client = node.client().await;
    for (topic, dead_letters) in [("jobs", "jobs.dlq"), ("mails", "mails.dlq")] {
        client.publish(topic, "", Publish::default()).await.unwrap();
        client.reject(&client.fetch(topic, Fetch::default()).await.unwrap()[0]).await.unwrap();
        let token = running_job(&client, dead_letters).await.lock(topic).await.unwrap();
        assert_eq!(client.is_held(topic, token).await, Ok(true));
    }
}

#[tokio::test]
async fn a_key_that_was_read_under_a_released_lock_is_written_only_if_it_is_watched() {
    let (_node, client) = start().await;
    for body in ["blind", "watched", "other key"] {
        client.publish("jobs", body, Publish::default()).await.unwrap();
    }
    let is_empty = wait_until(async || client.peek("jobs", 1).await.unwrap().is_empty());
    let deposit = async |job: Job| {
        let lock = job.client().lock("account", Lock::owned_by("me")).await?.ok_or("a free lock")?;
        let version = job.client().get_versioned("balance").await?.map_or(0, |(_, version)| version);
        lock.unlock().await?;
        let transaction = if job.body == "watched" {
            job.transaction().watch("balance", version)
        } else {
            job.transaction()
        };
        let key = if job.body == "other key" { "note" } else { "balance" };
        Ok(transaction.set(key, job.body.clone(), Set::default()))
    };
    client.worker("jobs").run_until(is_empty, deposit).await.unwrap();
    let [dead] = &client.fetch("jobs.dlq", Fetch::default().count(9)).await.unwrap()[..] else { panic!() };
    assert_eq!(dead.body, "blind");
    assert!(dead.dead_letter.clone().unwrap().reason.unwrap().ends_with(b"job.lock"));
    assert_eq!(client.get("balance").await, Ok(Some("watched".into())));
}

#[tokio::test]
async fn a_suspect_waits_for_the_jobs_of_another_worker_in_its_process() {
    let (node, client) = start().await;
    let id = client.publish("crashes", "", Publish::default()).await.unwrap();
    for _ in 0..2 {
        let crashing = node.client().await;
        crashing.fetch("crashes", Fetch::default().block(HOUR)).await.unwrap();
        crashing.shutdown().await;
    }
    client.publish("jobs", "", Publish::default()).await.unwrap();
    let other = running_job(&client, "jobs").await;
    let end_other = async {
        wait_until(async || {
            client.job_info("crashes", id).await.unwrap().unwrap().groups[0].attempt == Some(3)
        })
        .await;
        client.remove_jobs("jobs", &[other.id]).await.unwrap();
    };
    let (other_was_over, ()) = tokio::join!(
        async {
            running_job(&client, "crashes").await;
            other.is_over()
        },
        end_other
    );
    assert!(other_was_over);
}
