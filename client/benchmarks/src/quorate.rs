//! The sender and the worker with the Rust library.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_client::Client;
use quorate_client::tasks::{App, JobFilter, Submit, Task, TaskClient, TaskJob};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::turn::{Figures, Turn, print_times};

const KEEP: Duration = Duration::from_secs(3600);
const SUBMITS_AT_A_TIME: usize = 1000;

async fn connect(turn: &Turn) -> Result<TaskClient<u32, u32>> {
    Ok(Client::connect([&turn.address]).await?.task(&Task::with_topic(&turn.topic, KEEP)))
}

/// Fills the topic, runs the worker, and checks its work.
pub async fn measure(turn: &Turn, steps: u32, worker: &mut Command) -> Result<Figures> {
    let task = connect(turn).await?;
    let mut submits = JoinSet::new();
    for _ in 1..turn.jobs {
        if submits.len() == SUBMITS_AT_A_TIME {
            submits.join_next().await.expect("the set is full")??;
        }
        let task = task.clone();
        submits.spawn(async move { task.submit(&steps, Submit::default()).await });
    }
    for submitted in submits.join_all().await {
        submitted?;
    }
    let last = task.submit(&steps, Submit::default()).await?;
    let figures = turn.run(worker)?;
    ensure!(task.jobs(JobFilter::default()).next().await?.is_none(), "{worker:?} has left a job");
    ensure!(last.result().await? == steps, "{worker:?} has stored a wrong result");
    Ok(figures)
}

pub async fn work(turn: &Turn, memory_interval_jobs: Option<u32>) -> Result<()> {
    static HANDLED: AtomicU32 = AtomicU32::new(0);
    static STOP: Notify = Notify::const_new();
    let jobs = turn.jobs;
    let client = Client::connect([&turn.address]).await?;
    let task: Task<u32, u32> = Task::with_topic(&turn.topic, KEEP);
    let app = App::new().handler(&task, move |mut job: TaskJob, steps: u32| async move {
        let mut sum = 0;
        for step in 0..steps {
            sum += job.step(format!("step {step}"), async |_| Ok(1_u32)).await?;
        }
        let handled = HANDLED.fetch_add(1, Ordering::Relaxed) + 1;
        if memory_interval_jobs.is_some_and(|interval| handled.is_multiple_of(interval)) {
            eprintln!("after {handled:6} jobs: {} resident", resident_memory()?);
        }
        if handled == jobs {
            STOP.notify_one();
        }
        anyhow::Ok(sum)
    });
    Ok(print_times(app.concurrency(turn.concurrency).run_until(&client, STOP.notified())).await?)
}

fn resident_memory() -> Result<String> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let size = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    Ok(size.context("/proc/self/status has no VmRSS")?.trim().into())
}
