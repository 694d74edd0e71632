//! What the errors of tasks mean after `?` has converted them to each usual error type.

use std::error::Error;

use anyhow::Context;
use quorate_client::tasks::{BoxError, Postpone, Reject, Retry, TaskError};

use super::fixture::{Job, MOMENT, Shop};

#[derive(Debug, thiserror::Error)]
enum Wrapping {
    #[error("no order")]
    Task(#[from] TaskError),
    #[error("no order: {0}")]
    Reject(#[from] Reject),
    #[error("no order")]
    Retry(#[from] Retry),
    #[error("no order")]
    Postpone(#[from] Postpone),
}

#[derive(Debug, thiserror::Error)]
enum Transparent {
    #[error(transparent)]
    Task(#[from] TaskError),
    #[error(transparent)]
    Reject(#[from] Reject),
    #[error(transparent)]
    Retry(#[from] Retry),
    #[error(transparent)]
    Postpone(#[from] Postpone),
    #[error(transparent)]
    Other(#[from] anyhow::Error),
}

/// The body chooses the error of the first delivery.
async fn fail<E>(mut job: Job, body: u32) -> Result<String, E>
where
    E: From<TaskError> + From<Reject> + From<Retry> + From<Postpone>,
{
    match body {
        _ if job.attempt() > 1 => {}
        0 => job.sleep("pause", MOMENT).await?,
        1 => reject_step(&mut job).await?,
        2 => Err(Reject::new("full"))?,
        3 => Err(Retry::after(MOMENT, "busy"))?,
        _ => Err(Postpone::by(MOMENT))?,
    }
    Ok(job.failures().to_string())
}

async fn reject_step(job: &mut Job) -> Result<(), TaskError> {
    job.step("hotel", async |_| Err(Reject::new("full").into())).await
}

#[tokio::test]
async fn each_choice_survives_each_error_type() {
    let shop = Shop::start().await;
    let orders = &shop.orders;
    let with_context = async |job, body| fail::<anyhow::Error>(job, body).await.context("no order");
    let workers = [
        ("", orders.worker(fail::<TaskError>)),
        ("", orders.worker(fail::<BoxError>)),
        ("", orders.worker(fail::<Box<dyn Error>>)),
        ("", orders.worker(fail::<anyhow::Error>)),
        ("", orders.worker(fail::<Transparent>)),
        ("", orders.worker(async |job, body| fail(job, body).await.map_err(Transparent::Other))),
        ("no order: ", orders.worker(fail::<Wrapping>)),
        ("no order: ", orders.worker(with_context)),
    ];
    for (at, (context, worker)) in workers.iter().enumerate() {
        let ends = [
            "waiting committed: 0",
            &format!("rejected: {context}\"hotel\" has failed: full"),
            &format!("rejected: {context}full"),
            "retry committed: 1",
            "postponed committed: 0",
        ];
        for (body, end) in (0..).zip(ends) {
            assert_eq!(shop.run(worker, body).await, end, "worker {at}");
        }
    }
}

#[tokio::test]
async fn a_string_keeps_a_suspension_and_makes_each_choice_a_failure() {
    let shop = Shop::start().await;
    let worker = shop
        .orders
        .worker(async |job, body| fail::<TaskError>(job, body).await.map_err(|error| error.to_string()));
    assert_eq!(shop.run(&worker, 0).await, "waiting committed: 0");
    for body in 1..5 {
        assert_eq!(shop.run(&worker, body).await, "failed committed: 1");
    }
}

#[tokio::test]
async fn the_choice_of_a_step_survives_anyhow_and_a_handler_that_ignores_it() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, body| {
        let step = job.step("a", async |step| match body {
            _ if step.attempt() > 1 => Ok(()),
            0 => Ok(Err(Retry::after(MOMENT, "busy")).context("bank")?),
            _ => Ok(Err(Postpone::by(MOMENT)).context("bank")?),
        });
        Ok(step.await.is_ok().to_string())
    });
    assert_eq!(shop.run(&worker, 0).await, "retry committed: true");
    assert_eq!(shop.run(&worker, 1).await, "postponed committed: true");
}

#[tokio::test]
async fn a_panic_fails_its_job_unless_the_job_waits_already() {
    let shop = Shop::start().await;
    let worker = shop.worker(|mut job, body| {
        assert!(body != 0, "before the future");
        async move {
            job.sleep("pause", MOMENT).await.unwrap();
            panic!("order {body}")
        }
    });
    assert_eq!(shop.run(&worker, 0).await, "failed failed: panic: before the future");
    assert_eq!(shop.run(&worker, 1).await, "waiting failed failed: panic: order 1");
}

#[tokio::test]
async fn a_choice_counts_as_a_context_and_the_outermost_one_wins() {
    let shop = Shop::start().await;
    let worker = shop.orders.worker(async |job: Job, body| match body {
        _ if job.attempt() > 1 => Ok(job.failures().to_string()),
        0 => None.context(Reject::new("no room")),
        1 => Err(std::io::Error::other("full")).context(Reject::new("no room")),
        2 => Err(Reject::new("full")).context(Postpone::by(MOMENT)),
        _ => Err(TaskError::from(quorate_client::Error::Usage("wrong".into())))
            .context("no order")
            .map_err(|error| Reject::new(error).into()),
    });
    let ends = [
        "rejected: no room",
        "rejected: no room: full",
        "postponed committed: 0",
        "rejected: no order: wrong",
    ];
    for (body, end) in (0..).zip(ends) {
        assert_eq!(shop.run(&worker, body).await, end);
    }
}
