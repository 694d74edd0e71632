//! Children, their failures and their limits.

use std::collections::HashSet;

use quorate_client::Set;
use quorate_client::tasks::{Reject, Submit, Task, TaskError};

use super::fixture::{Handled, MOMENT, PARTS, Shop, assert_like, count};
use crate::support::HOUR;

#[tokio::test]
async fn results_have_the_order_of_the_bodies_and_children_the_tenant_of_their_parent() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, count| {
        let children = job.spawn_many("part", &PARTS, &Vec::from_iter(0..count)).await?;
        job.join(&children).await?;
        for (at, child) in children.iter().enumerate() {
            assert_eq!(job.result(child).await?, format!("acme {at}"));
        }
        Ok(children.len().to_string())
    });
    assert_eq!(shop.run(&worker, 0).await, "committed: 0");
    let job = shop.orders.submit(&300, Submit::default().tenant("acme")).await.unwrap();
    worker.run_until_empty().await.unwrap();
    let parts = shop.client.task(&PARTS).worker(async |job, at| -> Handled {
        job.transaction(|tx| tx.incr("parts", 1));
        Ok(format!("{} {at}", job.tenant().unwrap()))
    });
    tokio::spawn(parts.concurrency(32).run());
    assert_eq!(shop.finish(&worker, &job).await, "waiting committed: 300");
    assert_eq!(shop.counter("parts").await, 300);
}

#[tokio::test]
async fn a_parent_compensates_for_a_child_that_fails_or_returns_too_much() {
    let shop = Shop::start().await;
    let parts = shop.client.task(&PARTS).worker(async |_, bytes| match bytes {
        0 => Err(Reject::new("sold out")),
        _ => Ok("x".repeat(bytes as usize)),
    });
    tokio::spawn(parts.run());
    let worker = shop.worker(async |mut job, bytes| {
        let child = job.spawn("part", &PARTS, &bytes).await?;
        match job.result(&child).await {
            Err(TaskError::StepFailed { reason, .. }) => {
                Ok(count(&mut job, "refund", "refunds").await.map(|()| reason)?)
            }
            result => Ok(result?.len().to_string()),
        }
    });
    assert_like(&shop.run(&worker, 0).await, "*committed: sold out");
    assert_like(&shop.run(&worker, 100_000).await, "*committed: 100000");
    assert_like(&shop.run(&worker, 1 << 20).await, "*committed: *only 1 MiB");
    assert_eq!(shop.counter("refunds").await, 2);
}

#[tokio::test]
async fn a_result_that_is_only_in_a_key_outlasts_the_key() {
    let shop = Shop::start().await;
    tokio::spawn(shop.client.worker(PARTS.topic()).run(async |job| {
        let key = format!("{{shop}}parts:result:{}", if job.body == "1" { job.id } else { 0 });
        Ok(job.transaction().set(key, r#"json:"old""#, Set::default()))
    }));
    let worker = shop.worker(async |mut job, body| {
        let child = job.spawn("part", &PARTS, &body).await?;
        let result = job.result(&child).await?;
        job.client().del([format!("{{shop}}parts:result:{}", child.id())]).await?;
        job.sleep("pause", MOMENT).await?;
        Ok(result)
    });
    assert_like(&shop.run(&worker, 1).await, "*waiting committed: old");
    assert_like(&shop.run(&worker, 0).await, "*failed failed: *has stored no result");
}

#[tokio::test]
async fn no_child_is_published_if_one_is_wrong_or_too_many() {
    static NUMBERS: Task<f64> = Task::new("numbers", HOUR);
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, body| {
        let (name_bytes, numbers) = match body {
            0 => (1, vec![1.0; 10_001]),
            1 => (254, vec![1.0; 11]),
            _ => (1, vec![1.0, f64::NAN]),
        };
        job.spawn_many("n".repeat(name_bytes), &NUMBERS, &numbers).await?;
        Ok("spawned".into())
    });
    for (body, end) in
        (0..).zip(["rejected: *at most 10000", "rejected: *not 257", "failed failed: *\"n 1\"*NaN"])
    {
        assert_like(&shop.run(&worker, body).await, end);
        assert!(shop.client.peek("numbers", 1).await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn bodies_whose_json_has_a_random_order_keep_their_children() {
    static SUMS: Task<HashSet<u32>, u32> = Task::new("{shop}sums", HOUR);
    let shop = Shop::start().await;
    tokio::spawn(shop.client.task(&SUMS).worker(async |_, set| anyhow::Ok(set.iter().sum())).run());
    let worker = shop.worker(async |mut job, _| {
        let children = job.spawn_many("sum", &SUMS, &[HashSet::from([1]), HashSet::from_iter(0..20)]).await?;
        job.sleep("pause", MOMENT).await?;
        Ok(format!("{} {}", job.result(&children[0]).await?, job.result(&children[1]).await?))
    });
    assert_like(&shop.run(&worker, 0).await, "*committed: 1 190");
}

#[tokio::test]
async fn redrive_leaves_a_child_for_which_its_parent_has_compensated_at_its_end() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        let child = job.spawn("part", &PARTS, &0).await?;
        job.receive("go", None).await?;
        Ok(job.result(&child).await.unwrap_or("refunded".into()))
    });
    let job = shop.submit(0).await;
    worker.run_until_empty().await.unwrap();
    let parts = shop.client.task(&PARTS).worker(async |_, _| Err(Reject::new("sold out")));
    parts.run_until_empty().await.unwrap();
    job.send(&"go".into()).await.unwrap();
    assert_eq!(shop.finish(&worker, &job).await, "waiting committed: refunded");
    assert_eq!(shop.client.redrive("{shop}parts.dlq").await, Ok(0));
}
