//! The client port: accepts client connections, up to a limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_engine::effect::{ClientRefusal, Input};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::io_threads::IoThreads;
use super::login::Login;
use super::new_connection::NewConnection;
use super::node_handle::NodeHandle;
use super::registry::{ClientRegistry, RegisteredClient};
use super::socket::Socket;
use super::stream::Stream;
use super::tls_acceptor::TlsAcceptor;
use crate::memory::is_critical;
use crate::os::log_limit::OnceAMinute;
use crate::os::open_files::ConnectionLimits;
use crate::os::sockets::{self, KeepAlive};
use crate::shared_state::Shared;
use crate::tls::HANDSHAKE_RECORD;

/// A node that is about to reach its memory limit accepts only this many further clients.
const CRITICAL_CONNECTIONS: usize = 128;
/// A client connection ends if the client's machine has not acknowledged data or keep-alive probes
/// for this time.
///
/// A vanished client must be noticed within a minute, but this time can pass twice: when the node
/// sends new data, TCP measures the time from that moment. For example, if the node grants a lock
/// to a client that vanished 24 s ago, it notices the failure only 25 s later. So the time is less
/// than half a minute.
const CLIENT_SILENCE_MAX_MS: u32 = 25_000;
/// If the client's machine or network fails, then the connection ends within a minute, and other
/// clients can get its locks.
///
/// A client whose process only pauses stays connected, because its operating system still answers
/// the keep-alive probes. But if its receive buffer is full of unread output, and the client
/// neither sends nor reads for `CLIENT_SILENCE_MAX_MS`, then its connection ends, too. For
/// subscribers, `subscriber_check.rs` replaces this limit.
const KEEP_ALIVE: KeepAlive = KeepAlive {
    idle: Duration::from_secs(10),
    interval: Duration::from_secs(5),
    silence_max_ms: CLIENT_SILENCE_MAX_MS,
};
/// The longest time for a refused client to read the error message.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The report of a refusal names this many hosts.
const NAMED_HOSTS: usize = 3;

/// Counts one connection towards the limit of client connections, until this value is dropped.
struct ConnectionCount(Arc<AtomicUsize>);

impl Drop for ConnectionCount {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Accepts client connections until the node begins to stop, and spawns a task in `tasks` for each.
pub async fn accept_all(
    listener: TcpListener,
    limits: ConnectionLimits,
    shared: Arc<Shared>,
    client_registry: Arc<ClientRegistry>,
    tasks: TaskTracker,
    io_threads: Arc<IoThreads>,
) {
    let count = Arc::new(AtomicUsize::new(0));
    let (mut critical_max, refusal_reports) = (None, OnceAMinute::new());
    let tls_acceptor = Arc::new(TlsAcceptor::start(Arc::clone(&shared.security)));
    loop {
        let (stream, address) = tokio::select! {
            accepted = sockets::accept(&listener, "client") => accepted,
            () = shared.draining.cancelled() => return,
        };
        let conn = shared.output_queues.next_conn();
        let counted = ConnectionCount(Arc::clone(&count));
        let before = count.fetch_add(1, Ordering::Relaxed);
        critical_max = is_critical().then(|| critical_max.unwrap_or(before + CRITICAL_CONNECTIONS));
        let max = critical_max.map_or(limits.clients, |max| limits.clients.min(max));
        let tls_acceptor = Arc::clone(&tls_acceptor);
        // A connection that makes room needs a moment to end. Until then, both are counted.
        let has_descriptor = before < max + limits.refused;
        let is_accepted = before < max || has_descriptor && shared.logins.make_room();
        shared.traffic.count_connection(is_accepted);
        if !is_accepted {
            if refusal_reports.is_due() {
                report_refusal(max, limits, &client_registry, &shared);
            }
            if has_descriptor {
                tokio::spawn(async move {
                    refuse(stream, refusal_text(max, limits), &tls_acceptor).await;
                    drop(counted);
                });
            }
            continue;
        }
        sockets::configure(&stream, KEEP_ALIVE);
        let client = RegisteredClient::new(conn, address, Arc::clone(&client_registry));
        let shared = Arc::clone(&shared);
        io_threads.spawn(stream, &tasks, |stream, slot| {
            let node = NodeHandle::new(conn, shared, client);
            let login = Login::new(conn, address, &node.shared);
            let connection = NewConnection::new(node, Socket::new(stream), login, tls_acceptor);
            async move {
                connection.serve().await;
                drop((counted, slot));
            }
        });
    }
}

/// Returns the limit that the operator can raise if the node accepts only `max` clients.
fn limit_name(max: usize, limits: ConnectionLimits) -> &'static str {
    if max < limits.clients {
        "memory"
    } else if limits.lacks_files {
        "limit of open files (ulimit -n)"
    } else {
        "--max-clients"
    }
}

fn refusal_text(max: usize, limits: ConnectionLimits) -> String {
    format!(
        "-BUSY {max} clients are connected, the maximum; close connections or use another node, or raise \
         this node's {}\r\n",
        limit_name(max, limits)
    )
}

/// Tells the log and the list of problems that clients are refused, and who has the connections.
fn report_refusal(max: usize, limits: ConnectionLimits, clients: &ClientRegistry, shared: &Shared) {
    let reason = format!("it had {max} clients, the most that its {} allows", limit_name(max, limits));
    let busiest_hosts = clients.busiest_hosts(NAMED_HOSTS);
    let hosts = busiest_hosts.iter().map(|host| format!("{} has {}", host.address, host.connections));
    tracing::warn!(
        "this node has refused a connection: {reason}; of them, {}; close connections, or raise that limit",
        Vec::from_iter(hosts).join(", ")
    );
    shared.engine_queue.post(Input::ClientsRefused(ClientRefusal { reason, busiest_hosts }.into()), 1024);
}

/// Sends an error message, with TLS if the client begins a handshake, and waits until the client
/// closes the connection.
async fn refuse(stream: TcpStream, text: String, tls_acceptor: &TlsAcceptor) {
    let mut first = [0];
    if tls_acceptor.has_secret() {
        // A client that sends nothing gets plain text.
        let _ = timeout(REFUSAL_TIMEOUT, stream.peek(&mut first)).await;
    }
    let mut socket = Socket::new(stream);
    let send = async {
        if first == [HANDSHAKE_RECORD] && !tls_acceptor.accept(&mut socket, Vec::new()).await {
            return Ok(());
        }
        socket.output().extend_from_slice(text.as_bytes());
        socket.writable().await?;
        socket.flush()?;
        socket.linger(&CancellationToken::new()).await;
        Ok::<_, std::io::Error>(())
    };
    // The result is ignored: after an error or a timeout, there is nothing to do but close the
    // socket.
    let _ = timeout(REFUSAL_TIMEOUT, send).await;
}
