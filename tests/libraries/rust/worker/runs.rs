//! How the worker of a task gets its jobs, keeps them, and stops.

use std::future::pending;
use std::time::Duration;

use quorate_client::tasks::Submit;
use quorate_client::{Fetch, Message};
use tokio::sync::Semaphore;

use super::fixture::{Handled, Job, MOMENT, ORDERS, PARTS, Shop, count, work_during};
use crate::proxy::Proxy;
use crate::support::{HOUR, wait_until};

async fn hang_once(job: Job, _: u32) -> Handled {
    if job.attempt() == 1 {
        job.client().incr("begun", 1).await?;
        pending::<()>().await;
    }
    Ok(job.failures().to_string())
}

#[tokio::test]
async fn a_worker_that_stops_returns_a_job_between_two_steps() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        let steps = if job.attempt() == 1 { 10_000 } else { job.client().incr("steps", 0).await? };
        for at in 0..steps {
            count(&mut job, &at.to_string(), "steps").await?;
        }
        Ok(format!("{} repeated", job.client().incr("steps", 0).await? - steps))
    });
    let worker = worker.grace(HOUR).concurrency(2);
    let job = shop.submit(0).await;
    work_during(&worker, Box::pin(shop.wait_for_count("steps", 2))).await;
    assert_eq!(shop.outcomes(&job), "returned");
    assert_eq!(shop.finish(&worker, &job).await, "returned committed: 0 repeated");
}

#[tokio::test]
async fn a_job_returns_without_a_failure_after_the_grace_or_the_drop_of_its_worker() {
    let shop = Shop::start().await;
    let worker = shop.worker(hang_once).concurrency(2);
    let job = shop.submit(0).await;
    work_during(&worker.clone().grace(MOMENT), Box::pin(shop.wait_for_count("begun", 1))).await;
    assert_eq!(shop.finish(&worker, &job).await, "returned committed: 0");
    let job = shop.submit(0).await;
    let running = tokio::spawn(worker.clone().grace(HOUR).run());
    shop.wait_for_count("begun", 2).await;
    running.abort();
    assert_eq!(shop.finish(&worker, &job).await, "returned committed: 0");
}

#[tokio::test]
async fn a_cancelled_job_frees_its_slot_at_once() {
    let shop = Shop::start().await;
    tokio::spawn(shop.worker(hang_once).lease(HOUR).run());
    let job = shop.submit(0).await;
    shop.submit(0).await;
    shop.wait_for_count("begun", 1).await;
    job.cancel().await.unwrap();
    shop.wait_for_count("begun", 2).await;
    assert_eq!(shop.outcomes(&job), "lost");
}

#[tokio::test]
async fn only_a_detached_job_outlasts_its_connection() {
    static MAY_END: Semaphore = Semaphore::const_new(0);
    let shop = Shop::start().await;
    let (proxy, client) = Proxy::start(&shop.node).await;
    let parts = client.task(&PARTS);
    let attached = parts.submit(&0, Submit::default()).await.unwrap();
    tokio::spawn(parts.worker(hang_once).concurrency(2).lease(Duration::from_secs(10)).run());
    let worker = client.task(&ORDERS).worker(async |mut job, _| -> Handled {
        job.client().incr("begun", 1).await?;
        drop(MAY_END.acquire().await?);
        count(&mut job, "a", "steps").await?;
        Ok(job.attempt().to_string())
    });
    let worker = worker.detached();
    let (end, ()) = tokio::join!(shop.run(&worker, 0), async {
        shop.wait_for_count("begun", 2).await;
        proxy.cut.notify_waiters();
        attached.result().await.unwrap();
        MAY_END.add_permits(1);
    });
    assert_eq!(end, "committed: 1");
}

#[tokio::test]
async fn jobs_that_were_fetched_ahead_do_not_wait_behind_the_slow_job_of_a_tenant() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |job, is_slow| {
        if is_slow == 1 {
            job.client().incr("begun", 1).await?;
            pending::<()>().await;
        }
        Ok(String::new())
    });
    // A pause of the machine switches prefetching off, so this repeats until it was on.
    wait_until(async || {
        let mut transaction = shop.client.transaction().del(["begun"]);
        for (tenant, priority, is_slow) in [("quick", 9, 0), ("slow", 0, 1)] {
            for _ in 0..40 {
                transaction = transaction.submit(
                    &ORDERS,
                    &is_slow,
                    Submit::default().tenant(tenant).priority(priority),
                );
            }
        }
        transaction.exec().await.unwrap();
        let mut others = Vec::new();
        let take_others = async {
            shop.wait_for_count("begun", 1).await;
            while others.iter().filter(|job: &&Message| job.body == "1").count() < 39 {
                let options = Fetch::default().count(80).block(HOUR);
                others.extend(shop.client.fetch(ORDERS.topic(), options).await.unwrap());
            }
        };
        work_during(&worker.clone().lease(HOUR).grace(MOMENT), Box::pin(take_others)).await;
        shop.client.delete_topic(ORDERS.topic()).await.unwrap();
        others.iter().any(|job| job.attempt > 1)
    })
    .await;
}
