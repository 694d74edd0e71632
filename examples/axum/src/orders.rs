//! The workflow of an order.

use std::num::NonZeroU32;
use std::time::Duration;

use quorate_client::tasks::{App, HandlerOptions, Task, TaskError, TaskJob};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::bank::Bank;

const DAY: Duration = Duration::from_secs(86_400);
const BANK_TIMEOUT: Duration = Duration::from_secs(10);

// The tag {store} keeps the topic and the key in one shard, so that they can commit together.
pub static ORDERS: Task<Order, Outcome, Approval> = Task::new("{store}orders", DAY.saturating_mul(30));
pub const REVENUE: &str = "{store}revenue";

#[derive(Serialize, Deserialize)]
pub struct Order {
    pub cents: NonZeroU32,
}

#[derive(Serialize, Deserialize)]
pub struct Approval {
    pub approved: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Outcome {
    Paid { payment: String },
    Declined,
    Expired,
}

pub fn app(bank: Bank) -> App {
    // With these limits, a handler that hangs or waits for a lock gives its slot back.
    let limits =
        HandlerOptions::default().time_limit(Duration::from_secs(60)).lock_wait(Duration::from_secs(5));
    App::new()
        .handler_defaults(limits)
        .handler(&ORDERS, move |job, order| fulfil(job, order, bank.clone()))
        .concurrency(8)
}

async fn fulfil(mut job: TaskJob<Approval>, order: Order, bank: Bank) -> Result<Outcome, TaskError> {
    match job.receive("approval", DAY).await? {
        Some(Approval { approved: true }) => {}
        Some(Approval { approved: false }) => return Ok(Outcome::Declined),
        None => return Ok(Outcome::Expired),
    }
    let cents = order.cents.get();
    let payment = job
        .step("charge", async |step| {
            // A retry calls the bank again, with the same key.
            let key = step.idempotency_key("charge");
            let payment = timeout(BANK_TIMEOUT, bank.charge(&key, cents)).await??;
            // Commits with the step, exactly once.
            step.transaction(|tx| tx.incr(REVENUE, cents.into()));
            Ok(payment)
        })
        .await?;
    Ok(Outcome::Paid { payment })
}
