//! The shop of `README.md`. It runs as `scenario-driver shop`.

use std::time::Duration;

use quorate_client::Client;
use quorate_client::tasks::{BoxError, Reject, Schedule, Submit, Task, TaskError, TaskJob};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const KEEP: Duration = Duration::from_secs(24 * 3600);
static ORDERS: Task<Order, Receipt, Approval> = Task::new("{shop}orders", KEEP);
static PAYMENTS: Task<Order, Order> = Task::new("{shop}payments", KEEP);
static FEES: Task<u64> = Task::new("{shop}fees", KEEP);
static REPORTS: Task<String> = Task::new("{shop}reports", KEEP);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    number: u64,
    note: String,
    due: String,
}

#[derive(Serialize, Deserialize)]
struct Approval {
    by: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Receipt {
    order: Order,
    by: String,
}

async fn pay<M>(job: &mut TaskJob<M>, what: &str) -> Result<(), TaskError> {
    job.step(what, async |step| call_bank(what, &step.idempotency_key(what)).await).await
}

async fn call_bank(what: &str, key: &str) -> Result<(), BoxError> {
    let mut bank = TcpStream::connect(std::env::var("BANK_URL")?.trim_start_matches("http://")).await?;
    bank.write_all(format!("POST /{what}/{key} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut reply = String::new();
    bank.read_to_string(&mut reply).await?;
    if reply.starts_with("HTTP/1.0 200") { Ok(()) } else { Err(Reject::new("the bank has failed").into()) }
}

async fn fulfil(mut job: TaskJob<Approval>, order: Order) -> Result<Receipt, TaskError> {
    pay(&mut job, "deposit").await?;
    let approval = job.receive("approval", None).await?.expect("no timeout");
    let payment = job.spawn("payment", &PAYMENTS, &order).await?;
    Ok(Receipt { order: job.result(&payment).await?, by: approval.by })
}

async fn charge(mut job: TaskJob, order: Order) -> Result<Order, TaskError> {
    job.spawn("fee", &FEES, &1).await?;
    pay(&mut job, "charge").await?;
    Ok(order)
}

async fn report(job: TaskJob, kind: String) -> Result<(), TaskError> {
    job.transaction(|tx| tx.incr(format!("{{shop}}reported:{kind}"), 1));
    Ok(())
}

pub(crate) async fn work(client: &Client, task: &str) -> Result<(), TaskError> {
    match task {
        "orders" => client.task(&ORDERS).worker(fulfil).run().await,
        "payments" => client.task(&PAYMENTS).worker(charge).run().await,
        "fees" => client.task(&FEES).worker(async |mut job, _| pay(&mut job, "fee").await).run().await,
        "reports" => {
            let often = Schedule::every("often", Duration::from_millis(200));
            let rare = Schedule::cron("rare", "30 3 29 FEB *").time_zone("Asia/Kathmandu");
            let worker = client.task(&REPORTS).worker(report);
            worker.schedule(often, &"often".into()).schedule(rare, &"rare".into()).run().await
        }
        _ => panic!("unknown task: {task}"),
    }
}

pub(crate) async fn answer(client: &Client, command: &str, name: &str) -> Result<bool, TaskError> {
    let order =
        Order { number: (1 << 62) + 1, note: "<grüß 😀>".into(), due: "2027-05-01T08:30:00Z".into() };
    let orders = client.task(&ORDERS);
    if command == "submit" {
        return Ok(orders.submit(&order, Submit::named(name)).await?.is_duplicate());
    }
    let handle = orders.find_job(name).await?.expect("an order with this name");
    match command {
        "approve" => handle.send_with_id("request", &Approval { by: "Zoë".into() }).await,
        "retry" => handle.retry().await,
        "check" => {
            assert_eq!(handle.result().await?, Receipt { order, by: "Zoë".into() });
            Ok(true)
        }
        _ => panic!("unknown command: {command}"),
    }
}
