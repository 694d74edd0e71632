//! The program of the section "Nested locks" of locks.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use anyhow::Context;
use quorate_client::{Connector, Lock};
use std::time::Duration;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let options = Lock::default().wait(Duration::from_secs(10));
    let first = client.lock("{bank}account:1", options.clone()).await?.context("account 1 is busy")?;
    // A lock that is requested through a guard fails with DEADLOCK instead of hanging.
    let second = first.lock("{bank}account:2", options).await?.context("account 2 is busy")?;
    println!("transferring");
    second.unlock().await?;
    first.unlock().await?;
    Ok(())
}
