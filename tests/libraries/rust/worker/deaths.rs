//! What the log says about a job that becomes a dead letter.

use quorate_client::tasks::{Reject, Retry, Submit, Task};
use quorate_client::{JobError, Publish};

use super::fixture::{MOMENT, ORDERS, Shop, assert_like};
use crate::support::{HOUR, soon};

fn errors(shop: &Shop, phrase: &str) -> Vec<String> {
    let text = shop.logs.text();
    text.lines().filter(|line| line.contains(" ERROR ") && line.contains(phrase)).map(Into::into).collect()
}

#[tokio::test]
async fn each_death_but_a_handlers_own_reject_logs_one_error_in_the_span_of_its_job() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, body| {
        match body {
            0 => Err(Reject::new("unwanted"))?,
            1 => Err(Retry::after(MOMENT, "busy"))?,
            2 => job.step("a", async |_| Err(Reject::new("full").into())).await?,
            3 => job.step("a", async |_| Err(Retry::after(MOMENT, "busy").into())).await?,
            4 => job.wait_for("paid", MOMENT).await?,
            _ => job.step("b", async |_| Ok(())).await?,
        }
        Ok(job.step("b", async |_| Ok(String::new())).await?)
    });
    let patterns = [
        None,
        Some("*no retry is left*busy"),
        Some("*is rejected*full"),
        Some("*is rejected*busy"),
        Some("*is rejected*has not come in time"),
        Some("*is rejected*used twice"),
    ];
    for (body, pattern) in (0..).zip(patterns) {
        let job = shop.submit(body).await;
        shop.finish(&worker, &job).await;
        let errors = errors(&shop, &format!("job{{topic={:?} id={} ", ORDERS.topic(), job.id()));
        assert_eq!(errors.len(), usize::from(pattern.is_some()), "{body}: {errors:?}");
        assert_like(&errors.concat(), pattern.unwrap_or_default());
    }
    let ratios = shop.client.task(&Task::<(), f64>::new("ratios", HOUR));
    ratios.submit(&(), Submit::default()).await.unwrap();
    ratios.worker(async |_, ()| anyhow::Ok(f64::NAN)).run_until_empty().await.unwrap();
    assert_eq!(errors(&shop, "cannot store the result").len(), 1);
}

#[tokio::test]
async fn a_plain_worker_logs_only_its_last_retry() {
    let shop = Shop::start().await;
    shop.client.publish(ORDERS.topic(), "", Publish::default()).await.unwrap();
    let is_logged = shop.logs.wait_for("no retry is left");
    let worker = shop.client.worker(ORDERS.topic());
    soon(worker.run_until(is_logged, async |_| Err(JobError::Retry(MOMENT)))).await.unwrap();
    assert_like(&errors(&shop, "")[0], "*attempt 2 of job");
}

#[tokio::test]
async fn a_panic_in_the_text_of_an_error_fails_its_job() {
    #[derive(Debug, thiserror::Error)]
    #[error("{}", .0[0])]
    struct Unprintable(Vec<u8>);

    let shop = Shop::start().await;
    shop.client.publish("jobs", "", Publish::default()).await.unwrap();
    let is_logged = shop.logs.wait_for("has failed cause=\"panic: index out");
    let worker = shop.client.worker("jobs");
    soon(worker.run_until(is_logged, async |_| Err(Unprintable(Vec::new()).into()))).await.unwrap();
}
