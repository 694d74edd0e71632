//! Accepts the connections of the admin port, with or without TLS.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::history::History;
use super::node::Node;
use super::routes::respond;
use super::viewer::Origin;
use crate::os::connection_limit::ConnectionLimit;
use crate::os::{sockets, threads};
use crate::tls::HANDSHAKE_RECORD;

/// The time limit for a client to send its first byte, and then the header of its request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for a whole connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the thread that serves up to `max` connections at a time, until the process ends.
///
/// # Errors
/// If the operating system refuses the file descriptors of the thread's event loop.
pub fn start(listener: TcpListener, max: usize, node: Node) -> io::Result<()> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = {
        let _context = runtime.enter();
        TcpListener::from_std(listener.into_std()?)?
    };
    threads::start("admin", move || runtime.block_on(accept_all(listener, max, Arc::new(node))));
    Ok(())
}

async fn accept_all(listener: TcpListener, max: usize, node: Arc<Node>) {
    let history = Arc::new(History::default());
    tokio::spawn(Arc::clone(&history).collect(Arc::clone(&node.shared)));
    let mut limit = ConnectionLimit::new("admin", max);
    loop {
        let (stream, address) = sockets::accept(&listener, "admin").await;
        let Some(permit) = limit.enter() else { continue };
        let (node, history) = (Arc::clone(&node), Arc::clone(&history));
        tokio::spawn(async move {
            let origin = Origin { address, is_tls: false };
            // After an error or a timeout, there is nothing to do but close the connection.
            let _ = timeout(CONNECTION_TIMEOUT, serve(stream, origin, &node, &history)).await;
            drop(permit);
        });
    }
}

async fn serve(stream: TcpStream, origin: Origin, node: &Node, history: &History) -> io::Result<()> {
    let mut first = [0];
    timeout(HEADER_TIMEOUT, stream.peek(&mut first)).await??;
    match node.shared.security.keys().filter(|_| first == [HANDSHAKE_RECORD]) {
        Some(keys) => {
            let stream = TlsAcceptor::from(Arc::clone(&keys.client_port)).accept(stream).await?;
            serve_http(stream, Origin { is_tls: true, ..origin }, node, history).await
        }
        None => serve_http(stream, origin, node, history).await,
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    origin: Origin,
    node: &Node,
    history: &History,
) -> io::Result<()> {
    let service = service_fn(|request: hyper::Request<_>| async move {
        let (request, body) = request.into_parts();
        Ok::<_, Infallible>(respond(&request, body, origin, node, history).await)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).keep_alive(false);
    http.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}
