//! The program of the section "Write safely" of locks.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Router, routing::post};
use quorate_client::{Client, Connector, Lock};
use std::time::Duration;

// If the caller disconnects, axum drops this future. That ends the wait, or releases the lock.
async fn deliver(State(client): State<Client>) -> Result<StatusCode, StatusCode> {
    let unavailable = |_| StatusCode::SERVICE_UNAVAILABLE;
    let options = Lock::default().wait(Duration::from_secs(10));
    let lock = client.lock("{shop}stock", options).await.map_err(unavailable)?.ok_or(StatusCode::CONFLICT)?;
    let writes = client.transaction().incr("{shop}apples", 1).incr("{shop}deliveries", 1);
    // The transaction fails if the lock is lost.
    writes.fence("{shop}stock", lock.token()).exec().await.map_err(unavailable)?;
    Ok(StatusCode::NO_CONTENT)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let address = std::env::var("ADDRESS").unwrap_or("127.0.0.1:8080".into());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("listening on {}", listener.local_addr()?);
    Ok(axum::serve(listener, Router::new().route("/deliveries", post(deliver)).with_state(client)).await?)
}
