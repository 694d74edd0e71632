//! The HTTP API. It has no table of orders: each order is a job with a name.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{post, put};
use axum::{Json, Router};
use quorate_client::Client;
use quorate_client::tasks::{JobState, Submit, TaskClient, TaskError, TaskHandle};
use serde::Serialize;

use crate::orders::{Approval, ORDERS, Order, Outcome};

type Orders = TaskClient<Order, Outcome, Approval>;

pub fn router(client: &Client) -> Router {
    Router::new()
        .route("/orders/{number}", put(create).get(show))
        .route("/orders/{number}/approval", post(decide))
        .with_state(client.task(&ORDERS))
}

async fn create(
    State(orders): State<Orders>,
    Path(number): Path<u64>,
    Json(order): Json<Order>,
) -> Result<StatusCode, ApiError> {
    // The name deduplicates a repeated request.
    orders.submit(&order, Submit::named(job_name(number))).await?;
    Ok(StatusCode::ACCEPTED)
}

async fn decide(
    State(orders): State<Orders>,
    Path(number): Path<u64>,
    Json(approval): Json<Approval>,
) -> Result<StatusCode, ApiError> {
    // All decisions have one id, so only the first counts.
    match find(&orders, number).await?.send_with_id("decision", &approval).await {
        // A repeated request can arrive after the job has finished.
        Ok(_) | Err(TaskError::JobGone { .. }) => Ok(StatusCode::ACCEPTED),
        Err(error) => Err(error.into()),
    }
}

#[derive(Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
enum Status {
    Open,
    Failed,
    Gone,
    #[serde(untagged)]
    Finished(Outcome),
}

async fn show(State(orders): State<Orders>, Path(number): Path<u64>) -> Result<Json<Status>, ApiError> {
    let job = find(&orders, number).await?;
    Ok(Json(match job.state().await? {
        JobState::Done => Status::Finished(job.result().await?),
        JobState::Dead => Status::Failed,
        JobState::Gone => Status::Gone,
        _ => Status::Open,
    }))
}

fn job_name(number: u64) -> String {
    format!("order:{number}")
}

async fn find(orders: &Orders, number: u64) -> Result<TaskHandle<Outcome, Approval>, ApiError> {
    orders.find_job(job_name(number)).await?.ok_or(ApiError(StatusCode::NOT_FOUND, "no such order"))
}

struct ApiError(StatusCode, &'static str);

impl From<TaskError> for ApiError {
    fn from(error: TaskError) -> Self {
        tracing::error!(%error, "a request has failed");
        match error {
            // The write may have taken effect, but each request of this API is safe to repeat.
            TaskError::Client(_) => Self(StatusCode::SERVICE_UNAVAILABLE, "repeat the request later"),
            _ => Self(StatusCode::INTERNAL_SERVER_ERROR, "see the log of the service"),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}
