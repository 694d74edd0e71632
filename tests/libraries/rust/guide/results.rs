//! The program of the section "Results and errors".

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::Connector;
use quorate_client::tasks::{App, Reject, Submit, Task, TaskError, TaskJob};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Serialize, Deserialize)]
struct Report {
    words: usize,
}

static REPORTS: Task<String, Report> = Task::new("reports", Duration::from_secs(86_400));

async fn count(_job: TaskJob, text: String) -> anyhow::Result<Report> {
    anyhow::ensure!(!text.is_empty(), Reject::new("the text is empty"));
    Ok(Report { words: text.split_whitespace().count() })
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let reports = client.task(&REPORTS);
    tokio::spawn(async move { App::new().handler(&REPORTS, count).run(&client).await });
    for text in ["one two", ""] {
        let handle = reports.submit(&text.to_owned(), Submit::default()).await?;
        match handle.result().await {
            Ok(report) => println!("{} words", report.words),
            Err(TaskError::JobFailed { reason, .. }) => println!("dead letter: {reason}"),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
