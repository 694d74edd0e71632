//! The program of the section "Schedules and graceful shutdown".

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::Connector;
use quorate_client::tasks::{App, HandlerOptions, Schedule, Task, TaskJob};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

static CLEANUPS: Task<String> = Task::new("cleanups", Duration::from_secs(3600));

async fn clean(_job: TaskJob, table: String) -> anyhow::Result<()> {
    tracing::info!(table, "cleaning");
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let client = Connector::from_env()?.connect().await?;
    let mut sigterm = signal(SignalKind::terminate())?;
    let stop = async {
        tokio::select! {
            _ = sigterm.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    let nightly = Schedule::cron("nightly", "0 3 * * *").time_zone("Europe/Berlin");
    let app = App::new()
        .handler_with(&CLEANUPS, clean, HandlerOptions::default().time_limit(Duration::from_secs(60)))
        .schedule(&CLEANUPS, Schedule::every("often", Duration::from_secs(1)), &"carts".to_owned())
        .schedule(&CLEANUPS, nightly, &"logs".to_owned());
    app.run_until(&client, stop).await?;
    client.shutdown().await;
    println!("stopped");
    Ok(())
}
