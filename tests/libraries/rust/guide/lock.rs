//! The program of the section "One worker at a time" of locks.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::{Connector, Lock, Set};
use std::time::Duration;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let options = Lock::default().wait(Duration::from_secs(10));
    if let Some(lock) = client.lock("{sales}report", options).await? {
        println!("I hold the lock with token {}", lock.token());
        // This call stands for a second process.
        if client.lock("{sales}report", Lock::default()).await?.is_none() {
            println!("the rival does not get it");
        }
        let fence = Set::default().fenced("{sales}report", lock.token());
        client.set("{sales}summary", "42 pages", fence).await?;
    } // Dropping the guard releases the lock.
    if let Some(rival) = client.lock("{sales}report", Lock::default()).await? {
        println!("the rival holds it with token {}", rival.token());
    }
    client.shutdown().await; // Waits until the locks are released.
    Ok(())
}
