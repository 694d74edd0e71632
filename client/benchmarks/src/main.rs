//! Measures the Rust worker of tasks beside the Go worker and apalis. The part `rust` of
//! bench-client/benchmarks.sh starts the servers, and runs this program.
//!
//! Each turn fills a new topic, and starts a worker process with the arguments
//! `ADDRESS TOPIC JOBS CONCURRENCY`. The body and the result of a job are its number of steps. When
//! all jobs have ended, the worker prints the seconds since it has connected, and its CPU seconds.

mod compare;
mod quorate;
mod rival;
mod turn;

use anyhow::{Result, bail};

use turn::Turn;

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["compare", node, redis, go_worker] => compare::rates(node, redis, go_worker).await,
        ["memory", node] => compare::memory(node).await,
        ["worker", turn @ ..] => quorate::work(&Turn::parse(turn)?, None).await,
        ["memory-worker", turn @ ..] => quorate::work(&Turn::parse(turn)?, Some(30_000)).await,
        ["apalis-worker", batch_size, turn @ ..] => {
            rival::work(&Turn::parse(turn)?, batch_size.parse()?).await
        }
        _ => bail!("say `compare NODE_ADDRESS REDIS_ADDRESS GO_WORKER` or `memory NODE_ADDRESS`"),
    }
}
