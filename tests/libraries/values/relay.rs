//! The relay in Rust. `languages.test.mjs` describes it. It runs as `scenario-driver relay`.

use std::time::Duration;

use quorate_client::Client;
use quorate_client::tasks::{Task, TaskError, TaskJob};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Parcel<T> {
    value: T,
    route: Vec<String>,
}

fn task<T>(topic: &str) -> Task<Parcel<T>, Vec<T>> {
    Task::with_topic(topic, Duration::from_secs(3600))
}

async fn relay<T>(mut job: TaskJob, Parcel { value, route }: Parcel<T>) -> Result<Vec<T>, TaskError>
where
    T: Clone + Serialize + DeserializeOwned + Sync,
{
    let stored = job.step("keep", async |_| Ok(value.clone())).await?;
    let signal: T = job.wait_for("value", None).await?;
    let mut seen = vec![value.clone(), stored, signal.clone()];
    if let [topic, rest @ ..] = &route[..] {
        let next = task(topic);
        let child = job.spawn("next", &next, &Parcel { value, route: rest.to_vec() }).await?;
        job.step("signal", async |step| {
            step.transaction(|tx| tx.signal(&next, child.id(), "value", &signal));
            Ok(())
        })
        .await?;
        seen.extend(job.result(&child).await?);
    }
    Ok(seen)
}

pub(crate) async fn run(client: &Client) -> Result<(), TaskError> {
    let any = client.task(&task("{relay}rust")).worker(relay::<serde_json::Value>);
    let wide = client.task(&task("{relay}rust-i128")).worker(relay::<i128>);
    tokio::try_join!(any.concurrency(16).run(), wide.concurrency(16).run()).map(drop)
}
