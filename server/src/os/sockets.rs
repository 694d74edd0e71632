//! Listens on ports, accepts connections, sets the options of their sockets, and reads them.

use std::io;
use std::net::SocketAddr;
use std::sync::Once;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::platform;

/// The number of new connections that may wait for `accept`. The kernel ignores further ones, and
/// their clients try again after a second. Linux reduces this number to `net.core.somaxconn`.
const BACKLOG: u32 = 65_535;
/// The pause after a failed `accept`. The usual reason is a lack of file descriptors.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Listens on an address.
///
/// # Errors
/// If the operating system returns an error.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Without this option, the closed connections of the previous process would block the port.
    warn_if_refused("SO_REUSEADDR", socket.set_reuseaddr(true));
    // Telnet's "synch" has an urgent byte. Without it, the rest would spoil the next command.
    // Connections inherit this option, and all other clients work without it.
    let _ = sockopt::set_socket_oobinline(&socket, true);
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Waits for the next connection. Logs the first failure, and tries again. `port` is the name of
/// the port in the log.
pub async fn accept(listener: &TcpListener, port: &str) -> (TcpStream, SocketAddr) {
    let mut has_warned = false;
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if !has_warned => crate::os::log_limit::warn(
                "cannot accept",
                format_args!("cannot accept {port} connections: {error}"),
            ),
            Err(_) => {}
        }
        has_warned = true;
        tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
    }
}

/// When TCP ends a connection because the other machine does not answer.
#[derive(Debug, Clone, Copy)]
pub struct KeepAlive {
    /// If the connection carries no data for this time, TCP sends the first keep-alive probe.
    pub idle: Duration,
    /// The time between two probes.
    pub interval: Duration,
    /// The connection ends if data or probes are not acknowledged for this time.
    pub silence_max_ms: u32,
}

/// Makes a socket send small writes at once, and notice a failure of the network or of the other
/// machine. If a sandbox refuses an option, the connection works without it.
pub fn configure(stream: &TcpStream, keep_alive: KeepAlive) {
    warn_if_refused("TCP_NODELAY", sockopt::set_tcp_nodelay(stream, true));
    warn_if_refused("SO_KEEPALIVE", sockopt::set_socket_keepalive(stream, true));
    warn_if_refused("TCP_KEEPIDLE", sockopt::set_tcp_keepidle(stream, keep_alive.idle));
    warn_if_refused("TCP_KEEPINTVL", sockopt::set_tcp_keepintvl(stream, keep_alive.interval));
    warn_if_refused("TCP_USER_TIMEOUT", platform::limit_silence(stream, keep_alive.silence_max_ms));
}

/// Makes a socket accept no more data while this much is unsent. The kernel would take megabytes,
/// which nothing can overtake.
pub fn limit_unsent(stream: &TcpStream, bytes: u32) {
    warn_if_refused("TCP_NOTSENT_LOWAT", platform::limit_unsent(stream, bytes));
}

/// The result of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadResult {
    /// The operating system has reported the socket as readable, but it has no input.
    Nothing,
    /// The read has filled the buffer. There may be more input.
    Part,
    /// All available input was read.
    All,
    /// The other side has ended its output.
    End,
}

/// Calls `read` if the stream is readable. `read` must read once, into `space` free bytes.
///
/// # Errors
/// Any error of `read` except `WouldBlock`.
#[inline]
pub fn read_once(
    stream: &TcpStream,
    space: usize,
    read: impl FnOnce() -> io::Result<usize>,
) -> io::Result<ReadResult> {
    let mut count = 0;
    let result = stream.try_io(Interest::READABLE, || {
        count = read()?;
        // Input that does not fill the buffer was the last. `WouldBlock` marks the stream as not
        // readable, which saves a second system call.
        if count > 0 && count < space { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
    });
    match result {
        Ok(()) if count == 0 => Ok(ReadResult::End),
        Ok(()) => Ok(ReadResult::Part),
        Err(_) if count > 0 => Ok(ReadResult::All),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(ReadResult::Nothing),
        Err(error) => Err(error),
    }
}

/// Logs the first refusal of a socket option. It would be the same for every connection.
pub fn warn_if_refused<T>(option: &str, result: Result<T, impl Into<io::Error>>) -> Option<T> {
    static WARNING: Once = Once::new();
    let warn = |error: io::Error| {
        tracing::warn!(
            "the system refuses the socket option {option}: {error}; this node serves without it, but may \
             reply more slowly, or notice vanished clients and nodes late"
        );
    };
    result.map_err(|error| WARNING.call_once(|| warn(error.into()))).ok()
}
