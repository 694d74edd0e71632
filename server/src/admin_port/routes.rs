//! The routes of the admin port.

use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use tokio::time::timeout;

use super::history::History;
use super::node::Node;
use super::parameters::{parameter, pattern_parameter};
use super::query::Query;
use super::response::{Response, ok, text};
use super::viewer::{self, Origin};
use super::{actions, cluster_search, jobs, page_data, topic_metrics};
use crate::metrics;

/// An event loop that runs no task for this time counts as dead.
const EVENT_LOOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The path, the type and the content of each file of the status page.
const PAGE_FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/page/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/page/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/page/main.js", JAVASCRIPT, include_str!("page/main.js")),
    ("/page/cluster.js", JAVASCRIPT, include_str!("page/cluster.js")),
    ("/page/usage.js", JAVASCRIPT, include_str!("page/usage.js")),
    ("/page/work.js", JAVASCRIPT, include_str!("page/work.js")),
    ("/page/workers.js", JAVASCRIPT, include_str!("page/workers.js")),
    ("/page/attention.js", JAVASCRIPT, include_str!("page/attention.js")),
    ("/page/order.js", JAVASCRIPT, include_str!("page/order.js")),
    ("/page/topic.js", JAVASCRIPT, include_str!("page/topic.js")),
    ("/page/job.js", JAVASCRIPT, include_str!("page/job.js")),
    ("/page/steps.js", JAVASCRIPT, include_str!("page/steps.js")),
    ("/page/history.js", JAVASCRIPT, include_str!("page/history.js")),
    ("/page/timeline.js", JAVASCRIPT, include_str!("page/timeline.js")),
    ("/page/values.js", JAVASCRIPT, include_str!("page/values.js")),
    ("/page/finished.js", JAVASCRIPT, include_str!("page/finished.js")),
    ("/page/times.js", JAVASCRIPT, include_str!("page/times.js")),
    ("/page/finder.js", JAVASCRIPT, include_str!("page/finder.js")),
    ("/page/tenants.js", JAVASCRIPT, include_str!("page/tenants.js")),
    ("/page/search.js", JAVASCRIPT, include_str!("page/search.js")),
    ("/page/actions.js", JAVASCRIPT, include_str!("page/actions.js")),
    ("/page/change.js", JAVASCRIPT, include_str!("page/change.js")),
    ("/page/scope.js", JAVASCRIPT, include_str!("page/scope.js")),
    ("/page/outcome.js", JAVASCRIPT, include_str!("page/outcome.js")),
    ("/page/routes.js", JAVASCRIPT, include_str!("page/routes.js")),
    ("/page/patch.js", JAVASCRIPT, include_str!("page/patch.js")),
    ("/page/way_back.js", JAVASCRIPT, include_str!("page/way_back.js")),
    ("/page/view.js", JAVASCRIPT, include_str!("page/view.js")),
];
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

pub(super) async fn respond(
    request: &Parts,
    body: Incoming,
    origin: Origin,
    node: &Node,
    history: &History,
) -> Response {
    if request.method == Method::POST && request.uri.path() == "/page/action" {
        return match viewer::admit_action(request, origin, node).await {
            Ok(caller) => actions::respond(request, body, origin, &Query::new(&node.shared, caller)).await,
            Err(refusal) => *refusal,
        };
    }
    // hyper leaves the body out of the response to HEAD.
    if ![Method::GET, Method::HEAD].contains(&request.method) {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are supported");
    }
    // Without this check, the port would report the last figures of a node that hangs.
    if !matches!(timeout(EVENT_LOOP_TIMEOUT, node.event_loop.spawn(async {})).await, Ok(Ok(()))) {
        return text(StatusCode::SERVICE_UNAVAILABLE, "the event loop of this node does not run");
    }
    let path = request.uri.path();
    let file = PAGE_FILES.iter().find(|(file_path, ..)| *file_path == path);
    match path {
        "/livez" => return text(StatusCode::OK, "alive"),
        "/login" => return viewer::log_in(request, origin, node).await,
        "/readyz" => return readiness(request, node),
        "/metrics" => return ok(metrics::CONTENT_TYPE, metrics::text(&node.shared, &node.client_registry)),
        "/metrics/topics" | "/page/data" | "/page/job" | "/page/jobs" | "/page/job-ids" | "/page/search" => {}
        _ if file.is_some() => {}
        _ => {
            let help = "unknown path; use /, /livez, /readyz, /metrics or /metrics/topics";
            return text(StatusCode::NOT_FOUND, help);
        }
    }
    let caller = match viewer::admit(request, origin, node).await {
        Ok(caller) => caller,
        Err(refusal) => return *refusal,
    };
    if let Some(&(_, content_type, content)) = file {
        return ok(content_type, content);
    }
    let query = Query::new(&node.shared, caller);
    let read = if path == "/page/data" { pattern_parameter } else { parameter };
    let pattern = read(request, "match").filter(|pattern| !pattern.is_empty());
    let pattern = pattern.unwrap_or(Bytes::from_static(b"*"));
    match path {
        "/page/data" => ok("application/json", page_data::json(&query, &pattern, node, history).await),
        "/page/job" | "/page/jobs" | "/page/job-ids" => jobs::respond(request, &query, node).await,
        "/page/search" => cluster_search::respond(request, &query, node).await,
        _ => topic_metrics::respond(&query, &pattern, &node.shared).await,
    }
}

fn readiness(request: &Parts, node: &Node) -> Response {
    if let Some(why) = node.shared.why_not_ready(node.own) {
        return text(StatusCode::SERVICE_UNAVAILABLE, why);
    }
    let counts = *node.shared.counts.lock();
    if parameter(request, "caught-up").is_some() && !counts.is_caught_up {
        return text(
            StatusCode::SERVICE_UNAVAILABLE,
            "ready, but not confirmed as caught up and in contact with all running nodes; see quorate status",
        );
    }
    let mut lines = vec!["ready".to_owned()];
    if parameter(request, "verbose").is_some() {
        let risk = counts.stop_risk.map(|risk| format!("must not stop now: {risk}"));
        lines.push(risk.unwrap_or_else(|| "can stop".to_owned()));
    }
    // A full node stays ready, because clients must reach it to delete data.
    lines.extend(counts.shortage.map(|why| format!("refuses new data: {why}")));
    text(StatusCode::OK, lines.join("\n"))
}
