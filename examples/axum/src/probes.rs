//! The liveness and readiness probes. An outage of the cluster fails only the second.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use quorate_client::tasks::App;

pub fn router(app: Arc<App>) -> Router {
    // HAProxy checks with OPTIONS by default.
    Router::new()
        .route("/livez", get(liveness).options(liveness))
        .route("/readyz", get(readiness).options(readiness))
        .with_state(app)
}

async fn liveness(State(app): State<Arc<App>>) -> (StatusCode, String) {
    response(app.why_not_alive())
}

async fn readiness(State(app): State<Arc<App>>) -> (StatusCode, String) {
    response(app.health().await.reason)
}

fn response(reason: Option<String>) -> (StatusCode, String) {
    match reason {
        None => (StatusCode::OK, "ok".into()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}
