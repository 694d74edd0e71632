//! Lets the workers take turns, and prints their figures.

use std::env::current_exe;
use std::process::Command;

use anyhow::Result;

use crate::turn::{Figures, Turn};
use crate::{quorate, rival};

const ROUNDS: usize = 5;
/// With 10,000, apalis-redis 1.0.0 fails: its script passes all due jobs to `unpack` of Lua.
const EMPTY_JOBS: u32 = 7000;
const JOBS_WITH_STEPS: u32 = 1000;
const MEMORY_JOBS: u32 = 300_000;

#[derive(Debug)]
enum Worker {
    Rust,
    Go,
    Apalis { batch_size: usize },
}

pub async fn rates(node: &str, redis: &str, go_worker: &str) -> Result<()> {
    let measure = async |worker: &Worker, jobs, steps| {
        let mut this = Command::new(current_exe()?);
        match worker {
            Worker::Rust => quorate::measure(&Turn::new(node, jobs), steps, this.arg("worker")).await,
            Worker::Go => quorate::measure(&Turn::new(node, jobs), steps, &mut Command::new(go_worker)).await,
            Worker::Apalis { batch_size } => {
                this.args(["apalis-worker", &batch_size.to_string()]);
                rival::measure(&Turn::new(redis, jobs), &mut this).await
            }
        }
    };
    let mut all = vec![Worker::Rust, Worker::Go];
    // The first size is the default of apalis.
    all.extend([10, 100, 1000].map(|batch_size| Worker::Apalis { batch_size }));
    println!("Empty jobs: median (range)");
    take_turns(&all, async |worker| measure(worker, EMPTY_JOBS, 0).await).await?;
    println!("Jobs of ten steps: median (range)");
    take_turns(&[Worker::Rust, Worker::Go], async |worker| measure(worker, JOBS_WITH_STEPS, 10).await).await
}

pub async fn memory(node: &str) -> Result<()> {
    quorate::measure(&Turn::new(node, MEMORY_JOBS), 0, Command::new(current_exe()?).arg("memory-worker"))
        .await?;
    Ok(())
}

/// A ratio is the figure of the first worker, divided by that of another in the same round.
async fn take_turns(workers: &[Worker], measure: impl AsyncFn(&Worker) -> Result<Figures>) -> Result<()> {
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let mut round = Vec::new();
        for worker in workers {
            round.push(measure(worker).await?);
        }
        rounds.push(round);
    }
    for (index, worker) in workers.iter().enumerate() {
        let print = |title: &str, figure: fn(&Figures) -> f64| {
            let values = rounds.iter().map(|round| figure(&round[index])).collect();
            let ratios = rounds.iter().map(|round| figure(&round[0]) / figure(&round[index])).collect();
            println!("    {title:18} {:28} ratio {}", summary(values, 0), summary(ratios, 2));
        };
        println!("  {worker:?}");
        print("jobs per second", |figures| figures.jobs_per_second);
        print("CPU for a job, µs", |figures| figures.job_cpu_micros);
    }
    Ok(())
}

fn summary(mut values: Vec<f64>, digits: usize) -> String {
    values.sort_by(f64::total_cmp);
    format!("{:.digits$} ({:.digits$} to {:.digits$})", values[ROUNDS / 2], values[0], values[ROUNDS - 1])
}
