//! The sender and the worker with apalis on redis, for empty jobs.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, ensure};
use apalis::prelude::*;
use apalis_redis::{Config, RedisStorage};
use redis::AsyncCommands;
use redis::aio::ConnectionManagerConfig;

use crate::turn::{Figures, Turn, print_times};

const JOBS_IN_A_PUSH: usize = 500;

async fn connect(turn: &Turn, config: Config) -> Result<RedisStorage<u32>> {
    // On a busy machine, a large batch can take longer than the default timeout.
    let options = ConnectionManagerConfig::new().set_response_timeout(None);
    let client = redis::Client::open(format!("redis://{}", turn.address))?;
    let connection = client.get_connection_manager_with_config(options).await?;
    Ok(RedisStorage::new(connection).with_config(config.queue(&turn.topic)))
}

/// Fills the queue, runs the worker, and checks its work.
pub async fn measure(turn: &Turn, worker: &mut Command) -> Result<Figures> {
    let mut storage = connect(turn, Config::default()).await?;
    for bodies in vec![0; turn.jobs as usize].chunks(JOBS_IN_A_PUSH) {
        storage.push_bulk(bodies.to_vec()).await?;
    }
    let figures = turn.run(worker)?;
    let done_key = storage.get_config().done_jobs_set();
    let done: u32 = storage.get_connection().scard(done_key).await?;
    ensure!(done == turn.jobs, "{worker:?} has finished only {done} jobs");
    Ok(figures)
}

/// The worker needs no poll interval: it fetches without a pause while the queue has jobs.
pub async fn work(turn: &Turn, batch_size: usize) -> Result<()> {
    static HANDLED: AtomicU32 = AtomicU32::new(0);
    let jobs = turn.jobs;
    let worker = WorkerBuilder::new(turn.topic.as_str())
        .backend(connect(turn, Config::default().batch_size(batch_size)).await?)
        .concurrency(turn.concurrency as usize)
        .build(move |steps: u32, worker: WorkerContext| async move {
            if HANDLED.fetch_add(1, Ordering::Relaxed) + 1 == jobs {
                worker.stop()?;
            }
            Ok::<_, BoxDynError>(steps)
        });
    Ok(print_times(worker.run()).await?)
}
