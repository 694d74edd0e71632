//! The program of the section "Register an instance" of configuration.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::{Connector, Set};
use std::time::Duration;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    // In a service, run this loop in a task.
    loop {
        let expiry = Set::default().expires_in(Duration::from_secs(10));
        if let Err(error) = client.set("services/api/10.0.0.7:8080", "zone=a", expiry).await {
            eprintln!("will register again: {error}");
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
}
