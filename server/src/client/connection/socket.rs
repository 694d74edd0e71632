//! Waits for input on the socket of a client connection, reads the input, and closes the socket.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use quorate_protocol::limits::PUSHES_MAX;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep, timeout};

use super::{Connection, READ_BYTES};
use crate::engine_queue::Room;
use crate::shared_state::Shared;

/// After the node has closed its side of a connection, it still reads and discards input, so that
/// the client does not lose the last output. The node stops reading when the client has sent
/// nothing for this time.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// The node also stops reading after this time, although the client still sends.
const LINGER_TIME_MAX: Duration = Duration::from_secs(2);
/// After a protocol error, earlier requests have this time for their replies.
pub(super) const PROTOCOL_ERROR_TIMEOUT: Duration = Duration::from_secs(3);
/// If a connection has stopped reading requests, for example because of a limit, the connection
/// waits for this time, and then checks whether the client has sent more input or has closed its
/// side.
const STALL_TIME: Duration = Duration::from_millis(100);

/// A client that has not read its push messages in time gets the rest of its output and the reason
/// why the connection ends. The node gives up if the client reads nothing for this time. Clients
/// whose connections close for other reasons than a protocol error have this time in all.
pub(super) const SLOW_READER_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadResult {
    /// The read has filled the buffer. There may be more input.
    Part,
    /// All available input was read.
    All,
    /// The client has closed its side.
    End,
}

impl Connection {
    /// Accepts no further requests. The connection ends after its last reply, or after `limit`.
    pub(super) fn close_within(&mut self, limit: Duration) {
        self.closing = true;
        self.close_deadline.get_or_insert_with(|| Box::pin(sleep(limit)));
    }

    /// Ends a closing connection at its deadline. Fails if the client has not read its output.
    pub(super) fn abandon_requests(&mut self) -> io::Result<()> {
        if self.unanswered() > 0 {
            self.close(
                "the connection closes after an error in a later request, before this one was answered",
            );
        }
        self.flush()?;
        if self.unwritten() > 0 { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }

    /// Called when the connection has ended because too many push messages wait. Sends the reason
    /// behind the unread output, unless other clients need this memory or the node stops.
    pub(super) async fn report_push_overflow(&mut self) {
        self.log_unread_output();
        let mib = PUSHES_MAX >> 20;
        self.close(&format!(
            "more than {mib} MiB of messages were waiting for this connection, so it is closed and messages are \
             lost; connect again, and read faster or subscribe to fewer messages"
        ));
        self.shrink_read_buffer();
        while self.flush().is_ok() && self.charge_held_bytes() {
            if self.unwritten() == 0 {
                return self.linger().await;
            }
            let waiting = async {
                tokio::select! {
                    ready = self.stream.writable() => ready.is_ok(),
                    () = self.output_queue.news() => true,
                    () = self.shared.stopping.cancelled() => false,
                }
            };
            match timeout(SLOW_READER_TIMEOUT, waiting).await {
                Ok(true) => {}
                Ok(false) => return,
                // A socket becomes writable only when much of its buffer is free. A write shows
                // whether the client has read at all.
                Err(_) => match rustix::io::write(&self.stream, &self.write_buffer[self.written..]) {
                    Ok(count) => self.written += count,
                    Err(_) => return,
                },
            }
        }
    }

    /// Closes the sending side of the socket. Then reads and discards the last requests of the
    /// client, until it closes the connection or sends nothing more, at most for `LINGER_TIME_MAX`.
    ///
    /// If the node closed the whole socket while there is unread input, the operating system would
    /// reset the connection, and the client would lose the last output.
    pub(super) async fn linger(&mut self) {
        if self.stream.shutdown().await.is_ok() {
            // The result is ignored: the socket is closed in either case.
            let _ = timeout(LINGER_TIME_MAX, self.discard_input()).await;
        }
    }

    async fn discard_input(&mut self) {
        while !self.shared.stopping.is_cancelled()
            && matches!(timeout(LINGER_TIMEOUT, self.stream.readable()).await, Ok(Ok(())))
        {
            // The buffer is freed at once, because thousands of connections may linger.
            let result = self.stream.try_read_buf(&mut Vec::with_capacity(READ_BYTES));
            match result {
                Ok(0) => return,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return,
                // The client may send without a pause.
                _ => yield_now().await,
            }
        }
    }
}

/// Waits until the deadline has passed. If there is none, waits forever.
pub(super) fn passed(deadline: &mut Option<Pin<Box<Sleep>>>) -> impl Future<Output = ()> {
    poll_fn(|context| deadline.as_mut().map_or(Poll::Pending, |deadline| deadline.as_mut().poll(context)))
}

/// Waits until the engine queue has space, and then until the socket has input.
pub(super) async fn readable(stream: &TcpStream, shared: &Shared) -> io::Result<()> {
    if shared.engine_queue.is_full() {
        Box::pin(shared.engine_queue.room(Room::Work)).await;
    }
    // `TcpStream::readable` supports several waiting tasks, but needs more memory. Here only one
    // task waits, so `poll_read_ready` is sufficient.
    poll_fn(|context| stream.poll_read_ready(context)).await
}

/// Called while the connection must not read requests. Waits for `STALL_TIME`, and then until the
/// client has sent more input or has closed its side. Returns true if the client has closed its
/// side.
pub(super) async fn stalled(stream: &TcpStream) -> io::Result<bool> {
    sleep(STALL_TIME).await;
    Ok(stream.ready(Interest::READABLE).await?.is_read_closed())
}

/// Reads once, as much as fits into the free space of `buffer`.
///
/// If the input does not fill the space, the socket has no more input. Then this function marks the
/// stream as not readable. This saves a second system call, which would read nothing.
pub(super) fn read_once(stream: &TcpStream, buffer: &mut BytesMut) -> io::Result<usize> {
    let mut count = 0;
    let result = stream.try_io(Interest::READABLE, || {
        count = stream.try_read_buf(buffer)?;
        // `try_io` marks the stream as not readable if this closure returns `WouldBlock`.
        if count > 0 && buffer.len() < buffer.capacity() {
            Err(io::ErrorKind::WouldBlock.into())
        } else {
            Ok(())
        }
    });
    match result {
        Err(error) if count == 0 => Err(error),
        _ => Ok(count),
    }
}
