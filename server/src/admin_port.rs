//! The admin port: health checks and metrics over HTTP.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_protocol::id::NodeId;
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::client::registry::ClientRegistry;
use crate::connection_limit::ConnectionLimit;
use crate::metrics;
use crate::os::sockets;
use crate::shared_state::Shared;

/// The time limit for a client to send the header of its HTTP request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for a whole HTTP connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers HTTP requests until the process ends, on up to `max` connections at a time.
///
/// `own` is the id of this node and its life number: how often the node has started again without
/// its earlier data. `/readyz` needs both to find out whether this node was removed from the
/// cluster.
pub async fn serve(
    listener: TcpListener,
    max: usize,
    own: (NodeId, u32),
    shared: Arc<Shared>,
    client_registry: Arc<ClientRegistry>,
) {
    let mut gate = ConnectionLimit::new("admin", max);
    loop {
        let (stream, _) = sockets::accept(&listener, "admin").await;
        let Some(permit) = gate.enter() else { continue };
        let (shared, client_registry) = (Arc::clone(&shared), Arc::clone(&client_registry));
        tokio::spawn(async move {
            let service = service_fn(|request| {
                let response = respond(&request, own, &shared, &client_registry);
                async { Ok::<_, Infallible>(response) }
            });
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).keep_alive(false);
            // The result is ignored: after an error or a timeout, there is nothing to do but close
            // the connection.
            let _ = timeout(CONNECTION_TIMEOUT, http.serve_connection(TokioIo::new(stream), service)).await;
            drop(permit);
        });
    }
}

fn respond(
    request: &Request<Incoming>,
    own: (NodeId, u32),
    shared: &Shared,
    client_registry: &ClientRegistry,
) -> Response<Full<Bytes>> {
    // hyper leaves the body out of the response to HEAD.
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are supported\n");
    }
    let is_verbose = request.uri().query() == Some("verbose");
    match request.uri().path() {
        "/livez" => text(StatusCode::OK, "alive\n"),
        "/readyz" => {
            if let Some(why) = shared.why_not_ready(own) {
                return text(StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"));
            }
            let risk = shared.counts.lock().stop_risk.filter(|_| is_verbose);
            let stop = match risk {
                Some(risk) => format!("must not stop now: {risk}\n"),
                None if is_verbose => "can stop\n".to_owned(),
                None => String::new(),
            };
            // A full node stays ready, because clients must reach it to delete data.
            let shortage = shared.counts.lock().shortage;
            let writes = shortage.map_or_else(String::new, |why| format!("refuses new data: {why}\n"));
            text(StatusCode::OK, format!("ready\n{stop}{writes}"))
        }
        "/metrics" => {
            let mut response = Response::new(Full::new(Bytes::from(metrics::text(shared, client_registry))));
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(metrics::CONTENT_TYPE));
            response
        }
        _ => text(StatusCode::NOT_FOUND, "unknown path; use /livez, /readyz or /metrics\n"),
    }
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
}
