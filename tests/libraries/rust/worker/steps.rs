//! Steps, compensation, and what a worker says about them.

use std::sync::atomic::Ordering;

use quorate_client::tasks::{BoxError, JobContext, Reject, Submit, TaskError};

use super::fixture::{Handled, Job, MOMENT, ORDERS, PARTS, Shop, assert_like, count};
use crate::proxy::Proxy;

async fn attempt(step: JobContext) -> Result<u32, BoxError> {
    Ok(step.attempt())
}

async fn length(text: &str) -> anyhow::Result<usize> {
    tokio::task::yield_now().await;
    Ok(text.len())
}

async fn measure(job: &mut Job, text: &str) -> anyhow::Result<usize> {
    Ok(job.step(text, async |_| Ok(length(text).await?)).await?)
}

#[tokio::test]
async fn steps_in_each_usual_form_run_once() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, body| {
        let words = ["a".to_owned(), "bc".to_owned()];
        let first = job.step("function", attempt).await?;
        let moved = job.step("moved", |_| async move { Ok(body + 1) }).await?;
        let borrowed = job.step("borrowed", |_| async { Ok(words.concat()) }).await?;
        let mut sum = 0;
        let mut runs = 0;
        for word in &words {
            sum += measure(&mut job, word).await?;
            let step = job.step(format!("again {word}"), async |_| {
                runs += 1;
                Ok(length(word).await? + usize::try_from(body)?)
            });
            sum += step.await?;
        }
        let owned = job.step("owned", async move |_| Ok(words)).await?;
        job.sleep("pause", MOMENT).await?;
        Ok(format!("{first} {moved} {borrowed} {sum} {runs} {}", owned[1]))
    });
    assert_eq!(shop.run(&worker, 7).await, "waiting committed: 1 8 abc 20 0 bc");
}

#[tokio::test]
async fn each_step_has_its_own_attempts_and_commits_once() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        job.transaction(|tx| tx.incr("jobs", 1));
        for name in ["a", "b", "c"] {
            job.step(name, async |step| {
                step.transaction(|tx| tx.incr("steps", 1));
                if step.is_last_attempt() { Ok(()) } else { Err("busy".into()) }
            })
            .await?;
        }
        Ok(job.failures().to_string())
    });
    assert_eq!(shop.run(&worker, 0).await, "failed failed failed committed: 0");
    assert_eq!([shop.counter("jobs").await, shop.counter("steps").await], [1, 3]);
}

#[tokio::test]
async fn a_step_never_runs_after_its_compensation() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, body| {
        let booking = job.step("hotel", async |step| {
            step.client().incr("runs", 1).await?;
            step.transaction(|tx| tx.incr("rooms", 1).set_fields("rooms", [("not", "a hash")]));
            match body {
                0 => Err(Reject::new("full").into()),
                1 => Err("down".into()),
                2 => panic!("broken"),
                _ => Ok(()),
            }
        });
        let booked = booking.await;
        if let Err(TaskError::StepFailed { .. }) = booked {
            count(&mut job, "refund", "refunds").await?;
        }
        Ok(booked.map(|()| "booked".into())?)
    });
    let ends = [
        "rejected: *full",
        "failed rejected: *down",
        "failed rejected: *panic: broken",
        "failed rejected: *the commit has failed",
    ];
    for (body, end) in (0..).zip(ends) {
        let job = shop.submit(body).await;
        assert_like(&shop.finish(&worker, &job).await, end);
        job.retry().await.unwrap();
        assert_like(&shop.finish(&worker, &job).await, "*rejected rejected: *this failure is stored");
    }
    assert_eq!(
        [shop.counter("runs").await, shop.counter("refunds").await, shop.counter("rooms").await],
        [7, 4, 0]
    );
}

#[tokio::test]
async fn a_misused_step_rejects_its_job_although_the_handler_catches_the_error() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, body| {
        count(&mut job, "a", "steps").await?;
        let (name, bytes) = [("a", 1), ("", 1), ("b", 1 << 20)][body as usize];
        _ = job.step(name, async |_| Ok("x".repeat(bytes))).await;
        Ok("caught".into())
    });
    for (body, end) in
        (0..).zip(["rejected: *used twice", "rejected: *1 to 256 bytes", "rejected: *too large"])
    {
        assert_like(&shop.run(&worker, body).await, end);
    }
}

#[tokio::test]
async fn a_worker_does_not_read_the_steps_of_a_long_job_in_each_delivery() {
    const STEP_BYTES: usize = 4000;
    let shop = Shop::start().await;
    let (proxy, client) = Proxy::start(&shop.node).await;
    let worker = client.task(&ORDERS).worker(async |mut job, _| -> Handled {
        for round in 0..40 {
            let text = format!("{round:STEP_BYTES$}");
            let stored = job.step(format!("step {round}"), async |step| Ok((step.attempt(), text.clone())));
            assert_eq!(stored.await?, (round + 1, text));
            job.sleep(format!("pause {round}"), MOMENT).await?;
        }
        Ok("done".into())
    });
    assert_eq!(shop.run(&worker, 0).await, "waiting ".repeat(40) + "committed: done");
    let steps_read = proxy.reply_bytes.load(Ordering::Relaxed) / STEP_BYTES;
    assert!((40..200).contains(&steps_read), "{steps_read} of 820");
}

#[tokio::test]
async fn a_replay_writes_only_its_last_progress() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        let handle = job.client().task(&ORDERS).job(job.id());
        let mut seen = Vec::new();
        for round in 0..4 {
            job.set_progress(round).await?;
            seen.extend(handle.progress::<u32>().await?);
            if round < 3 {
                job.sleep(format!("pause {round}"), MOMENT).await?;
            }
        }
        Ok(format!("{seen:?}"))
    });
    assert_eq!(shop.run(&worker, 0).await, "waiting waiting waiting committed: [2, 2, 2, 3]");
}

#[tokio::test]
async fn events_have_the_spans_of_their_job_and_step() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        let step = job.step("charge", async |_| {
            tracing::info!("charging");
            Ok("paid".to_owned())
        });
        Ok(step.await?)
    });
    let job = shop.orders.submit(&0, Submit::named("order:7").tenant("acme")).await.unwrap();
    assert_eq!(shop.finish(&worker, &job).await, "committed: paid");
    let events =
        r#"*attempt=1 name="order:7" tenant="acme"}:step{name="charge"}*charging*outcome="committed"}"#;
    assert_like(&shop.logs.text(), events);
    assert!(!shop.logs.text().contains("WARN"));
}

#[tokio::test]
async fn a_worker_warns_once_of_each_probable_mistake() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, _| {
        job.transaction(|tx| tx.submit(&PARTS, &0, Submit::default()));
        job.sleep("a", MOMENT).await?;
        job.sleep("b", MOMENT).await?;
        let context = job.context();
        tokio::spawn(async move {
            context.over().await;
            context.transaction(|tx| tx.incr("late", 1));
        });
        Ok("done".into())
    });
    assert_eq!(shop.run(&worker, 0).await, "waiting waiting committed: done");
    for phrase in ["is sent only when the job finishes", "have no effect"] {
        assert_eq!(shop.logs.text().matches(phrase).count(), 1, "{phrase}");
    }
    assert_eq!(shop.counter("late").await, 0);
}
