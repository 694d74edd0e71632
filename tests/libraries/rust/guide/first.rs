//! The program of the section "A first program".

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::tasks::{App, Submit, Task, TaskJob};
use quorate_client::{Connector, Set};
use std::time::Duration;

// The body type, the topic and the retention. Senders and workers share this declaration.
static ORDERS: Task<u64> = Task::new("{shop}orders", Duration::from_secs(86_400));

async fn book(job: TaskJob, amount: u64) -> anyhow::Result<()> {
    job.lock("{shop}revenue").await?; // Held until the job commits.
    let stored = job.client().get("{shop}revenue").await?.unwrap_or("0".into());
    let revenue = str::from_utf8(&stored)?.parse::<u64>()? + amount;
    // Commits with the job, exactly once.
    job.transaction(|tx| tx.set("{shop}revenue", revenue.to_string(), Set::default()));
    println!("revenue: {revenue}");
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    client.task(&ORDERS).submit(&12, Submit::named("order:8")).await?; // Deduplicated: a rerun adds no job.
    App::new().handler(&ORDERS, book).run_until(&client, tokio::signal::ctrl_c()).await?;
    client.shutdown().await;
    Ok(())
}
