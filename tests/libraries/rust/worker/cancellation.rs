//! Calls that are dropped, that race with other futures, or that run in another tokio task.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;

use quorate_client::tasks::{Submit, TaskError};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::fixture::{Handled, Job, MOMENT, PARTS, Shop, assert_like, count};

/// Returns `None` if the future is not ready after so many polls.
async fn poll_at_most<F: Future>(mut polls: u32, mut future: Pin<&mut F>) -> Option<F::Output> {
    poll_fn(|cx| {
        polls -= 1;
        match future.as_mut().poll(cx) {
            Poll::Pending if polls == 0 => Poll::Ready(None),
            poll => poll.map(Some),
        }
    })
    .await
}

async fn hang(job: &mut Job) -> Result<(), TaskError> {
    job.step("hotel", async |step| {
        step.transaction(|tx| tx.incr("rooms", 1));
        pending().await
    })
    .await
}

#[tokio::test]
async fn a_dropped_step_is_retried_and_compensated_only_in_the_last_attempt() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, body| {
        match body {
            0 => timeout(MOMENT, hang(&mut job)).await??,
            1 => timeout(MOMENT, hang(&mut job)).await.unwrap_or(Ok(()))?,
            _ => tokio::select! {
                biased;
                result = hang(&mut job) => result?,
                () = tokio::task::yield_now() => {}
            },
        }
        count(&mut job, "refund", "refunds").await?;
        Ok("refunded".into())
    });
    assert_eq!(shop.run(&worker, 0).await, "failed failed: deadline has elapsed");
    for body in [1, 2] {
        assert_eq!(shop.run(&worker, body).await, "failed committed: refunded");
    }
    assert_eq!([shop.counter("rooms").await, shop.counter("refunds").await], [0, 2]);
}

#[tokio::test]
async fn a_step_that_commits_after_its_drop_is_not_compensated() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, body| {
        if job.attempt() <= body % 2 {
            return Err("the next attempt is the last".into());
        }
        let has_run = Notify::new();
        let step = job.step("hotel", async |step| {
            step.transaction(|tx| tx.incr("rooms", 1));
            has_run.notify_one();
            Ok("booked".to_owned())
        });
        tokio::select! {
            biased;
            result = step => return Ok(result?),
            () = has_run.notified() => {}
        }
        if body < 2 {
            count(&mut job, "refund", "refunds").await?;
        }
        Ok("not booked".into())
    });
    for body in [0, 2] {
        assert_eq!(shop.run(&worker, body).await, "returned committed: booked");
        assert_eq!(shop.run(&worker, body + 1).await, "failed returned committed: booked");
    }
    assert_eq!([shop.counter("rooms").await, shop.counter("refunds").await], [4, 0]);
}

#[tokio::test]
async fn a_step_that_is_dropped_while_the_entries_load_is_not_compensated() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        if job.attempt() == 1 {
            count(&mut job, "hotel", "rooms").await?;
            return Err("the next attempt is the last".into());
        }
        poll_at_most(1, pin!(count(&mut job, "hotel", "rooms"))).await;
        count(&mut job, "refund", "refunds").await?;
        Ok("refunded".into())
    });
    assert_like(&shop.run(&worker, 0).await, "failed failed: the step \"hotel\" was cancelled");
    assert_eq!(shop.counter("refunds").await, 0);
}

#[tokio::test]
async fn each_other_call_can_be_dropped_after_any_poll_and_repeated() {
    let shop = Shop::start().await;
    let parts = shop.client.task(&PARTS).worker(async |job, body| -> Handled {
        job.transaction(|tx| tx.incr("parts", 1));
        Ok(body.to_string())
    });
    tokio::spawn(parts.run());
    let worker = shop.worker(async |mut job, polls| {
        macro_rules! twice {
            ($call:expr) => {{
                let first = poll_at_most(polls, pin!($call)).await;
                if let Some(result) = first { result? } else { $call.await? }
            }};
        }
        twice!(job.sleep("pause", MOMENT));
        twice!(job.set_progress(1));
        let message = twice!(job.receive("message", None)).unwrap();
        let signal: String = twice!(job.wait_for("signal", None));
        let child = twice!(job.spawn("one", &PARTS, &7));
        let result = twice!(job.result(&child));
        let children = twice!(job.spawn_many("many", &PARTS, &[1, 2]));
        twice!(job.join(&children));
        twice!(job.lock("stock"));
        Ok(format!("{message} {signal} {result}"))
    });
    for polls in 1..=4 {
        let job = shop.submit(polls).await;
        for text in ["first", "second"] {
            job.send(&text.into()).await.unwrap();
        }
        job.signal("signal", &"go").await.unwrap();
        assert_eq!(shop.finish(&worker, &job).await.trim_start_matches("waiting "), "committed: first go 7");
        assert_eq!(shop.counter("parts").await, i64::from(polls) * 3);
    }
    assert_like(&shop.logs.text(), "*although its handler has dropped the wait");
}

#[tokio::test]
async fn a_wait_loses_a_race_only_before_its_request() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, polls| {
        poll_at_most(polls, pin!(job.sleep("pause", MOMENT))).await;
        Ok(job.attempt().to_string())
    });
    assert_eq!(shop.run(&worker, 1).await, "committed: 1");
    assert_eq!(shop.run(&worker, 2).await, "waiting committed: 2");
}

/// That is the state in a loop of `select!` over a pinned call and a timer.
#[tokio::test]
async fn a_call_that_is_not_polled_blocks_neither_progress_nor_senders() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        let context = job.context();
        {
            let mut step = pin!(count(&mut job, "hotel", "rooms"));
            assert_eq!(poll_at_most(1, step.as_mut()).await, None);
            context.set_progress(1).await?;
            step.await?;
        }
        job.sleep("pause", MOMENT).await?;
        let mut spawn = pin!(job.spawn("part", &PARTS, &0));
        assert!(poll_at_most(2, spawn.as_mut()).await.is_none());
        context.client().task(&PARTS).submit(&0, Submit::default()).await?;
        spawn.await?;
        Ok("done".into())
    });
    assert_eq!(shop.run(&worker, 0).await, "waiting committed: done");
}

#[tokio::test]
async fn a_job_works_in_another_task_only_until_its_handler_returns() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, body| {
        let task = tokio::spawn(async move {
            match body {
                0 => job.sleep("pause", MOMENT).await?,
                1 => hang(&mut job).await?,
                _ => job.over().await,
            }
            let result = count(&mut job, "a", "steps").await;
            tracing::info!("the step has returned {result:?}");
            result
        });
        if body == 0 {
            task.await??;
        }
        tokio::task::yield_now().await;
        Ok("done".into())
    });
    assert_eq!(shop.run(&worker, 0).await, "waiting committed: done");
    assert_like(&shop.run(&worker, 1).await, "failed failed: *while a step still runs");
    assert_eq!(shop.run(&worker, 2).await, "committed: done");
    shop.logs.wait_for("the step has returned Err(Suspended)").await;
    assert_eq!(shop.counter("steps").await, 1);
}

#[tokio::test]
async fn the_time_limit_is_the_reason_for_the_step_that_it_drops() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| Ok(hang(&mut job).await.is_ok().to_string()));
    assert_like(&shop.run(&worker.time_limit(MOMENT * 20), 0).await, "failed failed: *time limit of 20ms");
}
