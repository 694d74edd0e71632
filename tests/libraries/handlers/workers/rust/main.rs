//! Runs generated handlers with the Rust library. The first argument is a directory with the
//! programs. ../../README.md describes the other arguments and the events.

mod calls;
mod events;
mod interpreter;
mod program;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use quorate_client::tasks::{App, HandlerOptions, Submit};
use quorate_client::{Client, Connector, JobError, Transaction};
use serde::Deserialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tracing_subscriber::layer::SubscriberExt;

use crate::calls::{Job, task_of};
use crate::events::{Event, Reporter, report};
use crate::program::Block;

const GRACE: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct Plan {
    handler: String,
    topic: String,
    concurrency: u32,
    time_limit_ms: u64,
    in_app: bool,
}

fn main() -> Result<()> {
    let [_, directory, clock, plans] = &std::env::args().collect::<Vec<_>>()[..] else {
        bail!("start this program with tests/libraries/handlers/run.py");
    };
    // Otherwise tokio would hide a panic in a task of the library.
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        std::process::abort();
    }));
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Reporter))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let result = runtime.block_on(work(directory, clock, serde_json::from_str(plans)?));
    // The thread of a program may still loop, and its timers would panic in a runtime that ends.
    std::mem::forget(runtime);
    result
}

async fn work(directory: &str, clock: &str, plans: Vec<Plan>) -> Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let mut workers = JoinSet::new();
    let mut app = App::new().grace(GRACE);
    let mut app_slots = 0;
    for plan in plans {
        let json = std::fs::read_to_string(format!("{directory}/{}.json", plan.handler))?;
        let program: &Block = Box::leak(serde_json::from_str(&json)?);
        let handler = move |job, body| handle(job, body, program);
        if plan.in_app {
            let mut options = HandlerOptions::default().concurrency(plan.concurrency);
            if plan.time_limit_ms > 0 {
                options = options.time_limit(Duration::from_millis(plan.time_limit_ms));
            }
            app = app.handler_with(&task_of(&plan.topic), handler, options);
            app_slots += plan.concurrency;
            continue;
        }
        let worker = client.task(&task_of(&plan.topic)).worker(handler);
        let mut worker = worker.concurrency(plan.concurrency).grace(GRACE);
        if plan.time_limit_ms > 0 {
            worker = worker.time_limit(Duration::from_millis(plan.time_limit_ms));
        }
        workers.spawn(worker.run_until(sigterm()?));
    }
    if app_slots > 0 {
        let client = client.clone();
        let stop = sigterm()?;
        workers.spawn(async move { app.concurrency(app_slots).run_until(&client, stop).await });
    }
    let ticks = client.worker(clock.to_owned()).run_until(sigterm()?, tick_or_steer);
    workers.spawn(async { Ok(ticks.await?) });
    while let Some(ended) = workers.join_next().await {
        ended??;
    }
    // It waits for the release of locks, which would otherwise hold up the next process.
    client.shutdown().await;
    Ok(())
}

fn sigterm() -> Result<impl Future<Output = Option<()>>> {
    let mut signals = signal(SignalKind::terminate())?;
    Ok(async move { signals.recv().await })
}

async fn handle(job: Job, body: String, program: &'static Block) -> Result<String> {
    if body == "next" {
        job.lock(job.topic()).await?;
    } else {
        report("began", &job, &format!("{} {}", job.name().unwrap_or(""), job.idempotency_key("began")));
        interpreter::run(job, program).await?;
    }
    Ok("done".into())
}

async fn tick_or_steer(job: quorate_client::Job) -> Result<Transaction, JobError> {
    match str::from_utf8(&job.body)?.split_once(' ') {
        Some((verb, topic)) => steer(job.client(), verb, topic).await.with_context(|| topic.to_owned())?,
        None => Event { event: "tick", ..Event::default() }.report(),
    }
    Ok(job.transaction())
}

async fn steer(client: &Client, verb: &str, topic: &str) -> Result<()> {
    let task = client.task(&task_of(topic));
    let Some(handle) = task.find_job("program").await? else { return Ok(()) };
    let mut found = format!("{} {:?}", handle.id(), handle.state().await?);
    found.extend(handle.history().collect().await?.iter().map(|event| format!(" {:?}", event.outcome)));
    Event { event: "found", text: &found.to_lowercase(), topic, ..Event::default() }.report();
    if verb == "look" {
        return Ok(());
    }
    let again = task.submit(&"program".to_owned(), Submit::named("program")).await?;
    if again.is_duplicate() {
        Event { event: "duplicate", text: &again.id().to_string(), topic, ..Event::default() }.report();
    }
    if verb == "retry" {
        handle.retry().await?;
    } else {
        handle.cancel().await?;
    }
    Ok(())
}
