//! The liveness and readiness probes. An outage of the cluster fails only the second.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use quorate_client::tasks::{App, Health};

pub fn router(app: Arc<App>) -> Router {
    // HAProxy checks with OPTIONS by default.
    Router::new()
        .route("/livez", get(liveness).options(liveness))
        .route("/readyz", get(readiness).options(readiness))
        .with_state(app)
}

async fn liveness(State(app): State<Arc<App>>) -> (StatusCode, String) {
    let health = app.health().await;
    response(health.alive, health)
}

async fn readiness(State(app): State<Arc<App>>) -> (StatusCode, String) {
    let health = app.health().await;
    response(health.ready, health)
}

fn response(is_ok: bool, health: Health) -> (StatusCode, String) {
    if is_ok {
        (StatusCode::OK, "ok".into())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, health.reason.unwrap_or_default())
    }
}
