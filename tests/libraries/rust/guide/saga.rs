//! The program of the section "Steps and compensation".

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::Connector;
use quorate_client::tasks::{App, Reject, Submit, Task, TaskError, TaskJob};
use std::time::Duration;

static TRIPS: Task<Vec<String>, bool> = Task::new("trips", Duration::from_secs(86_400));

async fn book_trip(mut job: TaskJob, parts: Vec<String>) -> Result<bool, TaskError> {
    let mut tried = Vec::new();
    for (index, part) in parts.iter().enumerate() {
        let name = format!("{part} {index}");
        let key = job.idempotency_key(&name);
        let booked = job.step(&name, async |_| Ok(agency("book", part, &key).await?)).await;
        tried.push((name, part, key)); // A failed step may still have booked, so cancel it too.
        if let Err(TaskError::StepFailed { .. }) = booked {
            for (name, part, key) in tried.iter().rev() {
                job.step(format!("cancel {name}"), async |_| Ok(agency("cancel", part, key).await?)).await?;
            }
            return Ok(false);
        }
        booked?;
    }
    Ok(true)
}

// Stands for another service, which identifies a booking by its idempotency key.
async fn agency(action: &str, part: &str, _key: &str) -> anyhow::Result<()> {
    println!("{action} {part}");
    anyhow::ensure!((action, part) != ("book", "hotel"), Reject::new("the hotel is full"));
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let parts = vec!["flight".into(), "hotel".into()];
    let trip = client.task(&TRIPS).submit(&parts, Submit::named("trip:7")).await?;
    App::new().handler(&TRIPS, book_trip).run_until(&client, trip.result()).await?;
    println!("booked: {}", trip.result().await?);
    Ok(())
}
