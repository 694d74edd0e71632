//! The client's connection to a node, and reconnects to other nodes.
//!
//! Each client has one background task for its connection. The task reads frames, writes requests
//! in batches, keeps the client sessions open and checks that the node still replies. If the
//! connection breaks, the task connects to the next address, with growing pauses, until the client
//! is closed.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use quorate_protocol::frame::{self, Frame};
use quorate_protocol::peer::Push;
use quorate_protocol::reply::{Code, Reply};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{sleep, timeout};

use super::backoff::Backoff;
use super::connection_state::ConnectionState;
use super::multiplexer::Multiplexer;
use super::request::{Request, RetryPolicy};
use super::subscribers::Subscribers;

/// The free space of the read buffer before each read, in bytes.
const READ_BUFFER_BYTES: usize = 16 << 10;
/// The pause before a reconnect if the node closed the connection because its memory was full. The
/// node frees memory by closing connections that have used too much of it for 10 s. The client
/// sends a request at most 8 times, each time on a new connection. With this pause, the 8 attempts
/// take longer than 10 s, so a later one can succeed.
const FULL_NODE_PAUSE: Duration = Duration::from_secs(2);

/// The background task of a client.
pub(super) struct Connection<'a> {
    multiplexer: &'a Multiplexer,
    subscribers: &'a Subscribers,
    state: &'a ConnectionState,
    silence: Duration,
    /// True if bytes have arrived since `check_alive` last looked.
    has_received: AtomicBool,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        multiplexer: &'a Multiplexer,
        subscribers: &'a Subscribers,
        state: &'a ConnectionState,
        silence: Duration,
    ) -> Self {
        Self { multiplexer, subscribers, state, silence, has_received: AtomicBool::new(false) }
    }

    /// Connects to one address after the other, until the future is dropped.
    pub(super) async fn run(&self, addresses: &[String]) {
        let mut backoff = Backoff::default();
        for address in addresses.iter().cycle() {
            let error = self.run_connection(address).await;
            // First the inboxes, so that a caller whose request fails finds no stale delivery.
            self.subscribers.connection_lost();
            self.multiplexer.connection_lost(&format!("{address}: {error}"));
            if self.state.is_ready() {
                backoff = Backoff::default();
            }
            self.state.note_lost(address, &error);
            let is_full = error.kind() == io::ErrorKind::ResourceBusy;
            sleep(if is_full { FULL_NODE_PAUSE } else { backoff.next() }).await;
        }
    }

    /// Connects to a node and uses the connection until it breaks. Returns the error that ended it.
    async fn run_connection(&self, address: &str) -> io::Error {
        let stream = match timeout(self.silence, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return error,
            Err(_) => return io::Error::other("no connection within the time limit"),
        };
        if let Err(error) = stream.set_nodelay(true) {
            return error;
        }
        self.state.note_connected();
        let (read, write) = stream.into_split();
        tokio::select! {
            error = self.read_frames(read) => error,
            error = self.write_requests(write) => error,
            error = self.multiplexer.keep_sessions(|| self.state.note_ready()) => error,
            error = self.check_alive() => error,
        }
    }

    async fn read_frames(&self, mut read: OwnedReadHalf) -> io::Error {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(READ_BUFFER_BYTES);
            match read.read_buf(&mut buffer).await {
                Ok(0) => return io::Error::other("the node closed the connection"),
                Ok(_) => self.has_received.store(true, Ordering::Relaxed),
                Err(error) => return error,
            }
            loop {
                match frame::decode(&mut buffer) {
                    Ok(None) => break,
                    Ok(Some(frame)) => {
                        if let Err(error) = self.handle_frame(frame) {
                            return error;
                        }
                    }
                    Err(error) => return io::Error::other(error),
                }
            }
        }
    }

    fn handle_frame(&self, frame: Frame) -> io::Result<()> {
        match frame {
            Frame::Reply { correlation, reply } => self.multiplexer.receive_reply(correlation, reply),
            Frame::Push { reply } => {
                if let Reply::Array(values) = reply
                    && let Some(push) = Push::decode(&values)
                {
                    self.subscribers.deliver(push);
                }
            }
            Frame::Goodbye { reply } => {
                let why = reply.failure().map_or("the node closed the connection", |failure| &failure.text);
                // BUSY means that the node closes the connection because its memory is full. `run`
                // then waits longer before it reconnects.
                let busy = reply.failure().is_some_and(|failure| failure.code == Code::Busy);
                let kind = if busy { io::ErrorKind::ResourceBusy } else { io::ErrorKind::Other };
                return Err(io::Error::new(kind, why.to_owned()));
            }
            Frame::Request(_) => {
                return Err(io::Error::other("the server sent a request; it is not a Quorate node"));
            }
        }
        Ok(())
    }

    async fn write_requests(&self, mut write: OwnedWriteHalf) -> io::Error {
        let mut out = Vec::new();
        loop {
            out.clear();
            out.shrink_to(READ_BUFFER_BYTES);
            self.multiplexer.next_frames(&mut out).await;
            if let Err(error) = write.write_all(&out).await {
                return error;
            }
        }
    }

    /// Returns an error when the node has sent nothing for `Options::silence`, not even a reply to
    /// PING.
    async fn check_alive(&self) -> io::Error {
        loop {
            sleep(self.silence / 2).await;
            if self.has_received.swap(false, Ordering::Relaxed) {
                continue;
            }
            let ping = self.multiplexer.send_once(Request::new("PING", Vec::new(), RetryPolicy::Never));
            if timeout(self.silence / 2, ping).await.is_err() {
                return io::Error::other(format!("the node sent nothing for {:?}", self.silence));
            }
        }
    }
}
