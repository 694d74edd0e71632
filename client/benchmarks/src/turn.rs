//! One run of a worker process: its arguments and its output.

use std::hash::{BuildHasher, RandomState};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use cpu_time::ProcessTime;

const CONCURRENCY: u32 = 64;

pub struct Turn {
    pub address: String,
    pub topic: String,
    pub jobs: u32,
    pub concurrency: u32,
}

pub struct Figures {
    pub jobs_per_second: f64,
    pub job_cpu_micros: f64,
}

impl Turn {
    pub fn new(address: &str, jobs: u32) -> Self {
        let topic = format!("jobs-{:016x}", RandomState::new().hash_one(()));
        Self { address: address.into(), topic, jobs, concurrency: CONCURRENCY }
    }

    pub fn parse(args: &[&str]) -> Result<Self> {
        let &[address, topic, jobs, concurrency] = args else {
            bail!("a worker needs ADDRESS TOPIC JOBS CONCURRENCY");
        };
        Ok(Self {
            address: address.into(),
            topic: topic.into(),
            jobs: jobs.parse()?,
            concurrency: concurrency.parse()?,
        })
    }

    pub fn run(&self, worker: &mut Command) -> Result<Figures> {
        worker.args([&self.address, &self.topic, &self.jobs.to_string(), &self.concurrency.to_string()]);
        let output =
            worker.stderr(Stdio::inherit()).output().with_context(|| format!("cannot run {worker:?}"))?;
        ensure!(output.status.success(), "{worker:?} has failed");
        let line = String::from_utf8(output.stdout)?;
        let (seconds, cpu_seconds) =
            line.trim().split_once(' ').context("a worker must print two numbers")?;
        Ok(Figures {
            jobs_per_second: f64::from(self.jobs) / seconds.parse::<f64>()?,
            job_cpu_micros: 1e6 * cpu_seconds.parse::<f64>()? / f64::from(self.jobs),
        })
    }
}

/// Prints the line that [`Turn::run`] reads.
#[expect(clippy::disallowed_methods, reason = "this time is no deadline")]
pub async fn print_times<T>(work: impl Future<Output = T>) -> T {
    let begun_at = Instant::now();
    let cpu = ProcessTime::now();
    let result = work.await;
    println!("{} {}", begun_at.elapsed().as_secs_f64(), cpu.elapsed().as_secs_f64());
    result
}
