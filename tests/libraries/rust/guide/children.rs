//! The program of the section "Child jobs and the inbox".

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::Connector;
use quorate_client::tasks::{App, Submit, Task, TaskError, TaskJob};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);
static QUOTES: Task<Vec<String>, String, bool> = Task::new("{shop}quotes", DAY);
static PRICES: Task<String, u64> = Task::new("{shop}prices", DAY);

async fn quote(mut job: TaskJob<bool>, items: Vec<String>) -> Result<String, TaskError> {
    let children = job.spawn_many("price", &PRICES, &items).await?;
    job.join(&children).await?;
    let mut total = 0;
    for child in &children {
        total += job.result(child).await?;
    }
    Ok(match job.receive("approval", DAY).await? {
        Some(true) => format!("approved: {total}"),
        Some(false) => "declined".into(),
        None => "timed out".into(),
    })
}

async fn price(_job: TaskJob, item: String) -> Result<u64, TaskError> {
    Ok(if item == "tea" { 4 } else { 8 })
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let app = App::new().handler(&QUOTES, quote).handler(&PRICES, price).concurrency(8);
    let items = vec!["tea".into(), "cup".into()];
    let handle = client.task(&QUOTES).submit(&items, Submit::default()).await?;
    handle.send_with_id("request:1", &true).await?; // Deduplicated by its id.
    app.run_until(&client, handle.result()).await?;
    println!("{}", handle.result().await?);
    Ok(())
}
