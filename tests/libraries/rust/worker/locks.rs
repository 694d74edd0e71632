//! The locks of tasks, and names in other shards.

use quorate_client::tasks::{Reject, Task};
use quorate_client::testing::TestNode;

use super::fixture::{Shop, assert_like, count};
use crate::support::HOUR;

#[tokio::test]
async fn a_lock_ends_with_its_step_and_its_loss_is_no_failure() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        let step = job.step("reserve", async |step| {
            let token = step.lock("stock").await?;
            step.transaction(|tx| tx.incr("reserved", 1));
            if step.attempt() == 1 {
                step.client().force_unlock("stock").await?;
            }
            Ok((token, step.failures()))
        });
        let (token, failures) = step.await?;
        Ok(format!("{failures} {}", job.client().is_held("stock", token).await?))
    });
    assert_eq!(shop.run(&worker, 0).await, "lock_lost committed: 0 false");
    assert_eq!(shop.counter("reserved").await, 1);
}

#[tokio::test]
async fn a_compensation_takes_the_lock_of_the_failed_step_anew() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        let mut first = u64::MAX;
        let step = job.step::<(), _>("reserve", async |step| {
            first = step.lock("stock").await?;
            Err(Reject::new("sold out").into())
        });
        step.await.unwrap_err();
        let second = job.step("undo", async |step| Ok(step.lock("stock").await?)).await?;
        Ok((second > first).to_string())
    });
    assert_eq!(shop.run(&worker, 0).await, "committed: true");
}

#[tokio::test]
async fn no_step_may_follow_a_lock_of_the_whole_job() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        job.lock("stock").await?;
        Ok(count(&mut job, "a", "steps").await.is_ok().to_string())
    });
    assert_like(&shop.run(&worker, 0).await, "rejected: the job holds a lock outside of its steps");
}

#[tokio::test]
async fn a_name_in_another_shard_rejects_the_job_and_shows_the_tag() {
    let shop = Shop::on(TestNode::start_with(["--shards=4"])).await;
    let worker = shop.worker(async |mut job, body| {
        let name = if body < 4 { "{shop}a" } else { "a" };
        match body % 4 {
            0 => job.transaction(|tx| tx.incr(name, 1)),
            1 => count(&mut job, "step", name).await?,
            2 => _ = job.lock(name).await?,
            _ => _ = job.spawn("child", &Task::<u32, String, String>::new(name, HOUR), &0).await?,
        }
        Ok("done".into())
    });
    for body in 0..4 {
        assert_eq!(shop.run(&worker, body).await, "committed: done");
        assert_like(&shop.run(&worker, body + 4).await, "rejected: *put {shop} into");
    }
}
