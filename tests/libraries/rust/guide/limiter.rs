//! The program of the section "Limit HTTP callers" of rate-limits.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{StatusCode, header::RETRY_AFTER};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Router, routing::get};
use quorate_client::{Client, Connector, Rate};
use std::{net::SocketAddr, time::Duration};

async fn limit(
    client: State<Client>,
    peer: ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    match client.rate_limit(format!("api:{}", peer.ip()), Rate::new(3, Duration::from_secs(60))).await {
        Ok(turn) if turn.allowed => next.run(request).await,
        Ok(turn) => {
            let seconds = turn.retry_after.as_secs_f64().ceil().to_string();
            (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, seconds)]).into_response()
        }
        Err(_) => StatusCode::SERVICE_UNAVAILABLE.into_response(), // After an outage of 5 s.
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let app = Router::new().route("/", get("hello\n")).layer(from_fn_with_state(client, limit));
    let address = std::env::var("ADDRESS").unwrap_or("127.0.0.1:8080".into());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("listening on {}", listener.local_addr()?);
    Ok(axum::serve(listener, app.into_make_service_with_connect_info::<SocketAddr>()).await?)
}
