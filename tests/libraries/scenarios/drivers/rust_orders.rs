//! The workers of `examples/shop/shop/orders.py` in Rust. `orders.py` runs both on the same jobs.

use std::time::Duration;

use quorate_client::Client;
use quorate_client::tasks::{BoxError, Reject, Task, TaskError, TaskJob};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

const DAY: Duration = Duration::from_secs(24 * 3600);
static ORDERS: Task<Order, String> = Task::new("{shop}orders", DAY);
static PRICES: Task<String, i64> = Task::new("{shop}prices", DAY);
static MAILS: Task<String> = Task::new("{shop}mails", DAY);

#[derive(Serialize, Deserialize)]
struct Order {
    number: u64,
    items: Vec<String>,
}

/// The new version has a further step.
pub(crate) async fn run(client: &Client, is_new: bool) -> Result<(), BoxError> {
    let mut stop = signal(SignalKind::terminate())?;
    let orders = client.task(&ORDERS).worker(move |job, order| fulfil(job, order, is_new));
    let prices = client.task(&PRICES).worker(price);
    tokio::select! {
        result = orders.concurrency(16).run_until(stop.recv()) => Ok(result?),
        result = prices.concurrency(16).run() => Ok(result?),
    }
}

async fn fulfil(mut job: TaskJob, order: Order, is_new: bool) -> Result<String, TaskError> {
    let payment = job
        .step("charge", async |step| {
            step.transaction(|tx| tx.incr_field(order.totals(), "charges", 1));
            Ok(step.idempotency_key("charge"))
        })
        .await?;
    match ship(&mut job, &order, is_new).await {
        Ok(true) => return Ok("shipped".into()),
        Ok(false) | Err(TaskError::StepFailed { .. } | TaskError::WaitTimeout { .. }) => {}
        Err(error) => return Err(error),
    }
    order.book(&mut job, "refund", "refunds", 1).await?;
    job.spawn("refund mail", &MAILS, &format!("We have refunded {payment}.")).await?;
    Ok("refunded".into())
}

/// Returns false if the order is declined.
async fn ship(job: &mut TaskJob, order: &Order, is_new: bool) -> Result<bool, TaskError> {
    let items = job.spawn_many("item", &PRICES, &order.items).await?;
    job.join(&items).await?;
    let mut cents = 0;
    for item in &items {
        cents += job.result(item).await?;
    }
    if is_new {
        order.book(job, "screen", "screens", 1).await?;
    }
    let is_approved = job.wait_for("approval", DAY).await?;
    if is_approved {
        order.book(job, "ship", "shipped_cents", cents).await?;
        job.spawn("mail", &MAILS, &format!("Order {} is on its way.", order.number)).await?;
    }
    Ok(is_approved)
}

impl Order {
    fn totals(&self) -> String {
        format!("{{shop}}order:{}", self.number)
    }

    async fn book(&self, job: &mut TaskJob, step: &str, total: &str, amount: i64) -> Result<(), TaskError> {
        job.step(step, async |step| {
            step.transaction(|tx| tx.incr_field(self.totals(), total.to_owned(), amount));
            Ok(())
        })
        .await
    }
}

async fn price(_: TaskJob, item: String) -> Result<i64, Reject> {
    match item.as_str() {
        "tea" => Ok(450),
        "cup" => Ok(1200),
        _ => Err(Reject::new(format!("we do not sell {item}"))),
    }
}
