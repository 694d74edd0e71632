//! The inbox, signals and sleeps.

use std::time::Duration;

use quorate_client::tasks::TaskError;

use super::fixture::{MOMENT, ORDERS, Shop, assert_like, count};

#[tokio::test]
async fn messages_come_once_and_in_order_and_a_timeout_stays() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        let mut messages = Vec::new();
        for (at, timeout) in
            [None, Some(Duration::ZERO), Some(Duration::MAX), None, None].into_iter().enumerate()
        {
            messages.push(job.receive(at.to_string(), timeout).await?.unwrap_or("-".into()));
        }
        Ok(messages.join(" "))
    });
    let job = shop.submit(0).await;
    job.send(&"early".into()).await.unwrap();
    worker.run_until_empty().await.unwrap();
    for text in ["once", "twice"] {
        job.send_with_id("id", &text.into()).await.unwrap();
    }
    job.time_out_receive().await.unwrap();
    job.send(&"timeout:".into()).await.unwrap();
    assert_eq!(shop.finish(&worker, &job).await, "waiting committed: early - once - timeout:");
}

#[tokio::test]
async fn a_retry_waits_for_a_signal_again_unless_the_handler_went_on() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, goes_on| {
        let answer = job.wait_for("answer", MOMENT).await;
        if goes_on == 1 && matches!(answer, Err(TaskError::WaitTimeout { .. })) {
            count(&mut job, "refund", "refunds").await?;
        }
        Ok(answer?)
    });
    for (goes_on, end) in
        (0..).zip(["waiting rejected committed: yes", "waiting rejected rejected: *is stored"])
    {
        let job = shop.submit(goes_on).await;
        assert_eq!(
            shop.finish(&worker, &job).await,
            "waiting rejected: the signal \"answer\" has not come in time"
        );
        job.retry().await.unwrap();
        job.signal("answer", &"yes").await.unwrap();
        assert_like(&shop.finish(&worker, &job).await, end);
    }
}

#[tokio::test]
async fn a_loop_that_ignores_its_suspension_is_dropped_and_the_job_resumes() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        while job.sleep("pause", MOMENT).await.is_err() {}
        Ok("awake".into())
    });
    assert_eq!(shop.run(&worker, 0).await, "waiting committed: awake");
    assert_like(&shop.logs.text(), "*a loop probably catches every error");
}

#[tokio::test]
async fn a_wait_of_more_than_400_days_is_rejected_with_advice() {
    const LONGEST: Duration = Duration::from_secs(400 * 86_400);
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, case| {
        match case {
            0 => job.sleep("long", Duration::MAX).await?,
            1 => job.wait_for("long", Duration::from_secs(u64::MAX)).await?,
            2 => _ = job.receive("long", LONGEST + Duration::from_nanos(1)).await?,
            _ => job.sleep("long", LONGEST).await?,
        }
        Ok(String::new())
    });
    for case in 0..3 {
        assert_like(&shop.run(&worker, case).await, "rejected: the wait \"long\" *400 days*`None`");
    }
    let job = shop.submit(3).await;
    worker.run_until_empty().await.unwrap();
    assert_eq!(shop.outcomes(&job), "waiting");
}

#[tokio::test]
async fn none_comes_only_with_a_closed_inbox() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        let mut messages = Vec::new();
        for (name, timeout) in [("a", Duration::ZERO), ("b", Duration::MAX), ("c", MOMENT)] {
            messages.push(job.receive_or_close(name, timeout).await?.unwrap_or("-".into()));
        }
        let own = job.client().task(&ORDERS).job(job.id());
        assert!(matches!(own.send(&"late".into()).await, Err(TaskError::JobGone { .. })));
        assert!(!own.send_with_id("id", &"again".into()).await?);
        let id = job.id();
        job.transaction(|commit| commit.send(&ORDERS, id, &"lost".into()));
        Ok(messages.join(" "))
    });
    let job = shop.submit(0).await;
    job.send_with_id("id", &"first".into()).await.unwrap();
    job.time_out_receive().await.unwrap();
    job.send(&"second".into()).await.unwrap();
    assert_eq!(shop.finish(&worker, &job).await, "waiting committed: first second -");
    assert_eq!(shop.client.peek("{shop}orders.dlq", 9).await.unwrap().len(), 1);
}
