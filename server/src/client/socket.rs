//! The socket of a client connection, with its unwritten output. It knows bytes, not requests.
//!
//! Invariant: no other part of a connection reads or writes the stream.

use std::future::poll_fn;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use quorate_protocol::limits::VALUE_MAX;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The usual size of one read. A pipeline of 64 short messages fits in it: requests that are read
/// together need fewer log entries.
pub(super) const READ_BYTES: usize = 64 << 10;
/// An empty write buffer keeps at most this much memory.
const WRITE_BUFFER_BYTES: usize = 16 << 10;
const CONGESTION_BYTES: usize = VALUE_MAX;
/// `linger` ends when the client has sent nothing for this time.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// `linger` also ends after this time, although the client still sends.
const LINGER_TIME_MAX: Duration = Duration::from_secs(2);
/// The pause before `stalled` looks at the socket.
const STALL_TIME: Duration = Duration::from_millis(100);

/// The result of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadResult {
    /// The operating system has reported the socket as readable, but it has no input.
    Nothing,
    /// The read has filled the buffer. There may be more input.
    Part,
    /// All available input was read.
    All,
    /// The client has closed its side.
    End,
}

pub(super) struct Socket {
    stream: TcpStream,
    write_buffer: Vec<u8>,
    /// The length of the part of `write_buffer` that the stream has accepted.
    written_bytes: usize,
}

impl Socket {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self { stream, write_buffer: Vec::new(), written_bytes: 0 }
    }

    /// Returns the stream, for its socket options.
    pub(super) fn tcp(&self) -> &TcpStream {
        &self.stream
    }

    /// Returns true if the connection is encrypted.
    pub(super) fn is_tls(&self) -> bool {
        false
    }

    pub(super) fn readable(&self) -> impl Future<Output = io::Result<()>> {
        // `TcpStream::readable` supports several waiting tasks, but needs more memory.
        poll_fn(|context| self.stream.poll_read_ready(context))
    }

    pub(super) fn writable(&self) -> impl Future<Output = io::Result<()>> {
        poll_fn(|context| self.stream.poll_write_ready(context))
    }

    /// For a connection that must not read: waits for `STALL_TIME`, and then until the client has
    /// sent more input or has closed its side. Returns true if it has closed its side.
    pub(super) async fn stalled(&self) -> io::Result<bool> {
        sleep(STALL_TIME).await;
        Ok(self.stream.ready(Interest::READABLE).await?.is_read_closed())
    }

    /// Reads once, as much as fits into the free space of `buffer`.
    pub(super) fn read(&self, buffer: &mut BytesMut) -> io::Result<ReadResult> {
        let mut count = 0;
        let result = self.stream.try_io(Interest::READABLE, || {
            count = self.stream.try_read_buf(buffer)?;
            // Input that does not fill the buffer was the last. `WouldBlock` marks the stream as
            // not readable, which saves a second system call.
            if count > 0 && buffer.len() < buffer.capacity() {
                Err(io::ErrorKind::WouldBlock.into())
            } else {
                Ok(())
            }
        });
        match result {
            Ok(()) if count == 0 => Ok(ReadResult::End),
            Ok(()) => Ok(ReadResult::Part),
            Err(_) if count > 0 => Ok(ReadResult::All),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(ReadResult::Nothing),
            Err(error) => Err(error),
        }
    }

    /// Returns the write buffer. The caller may only append to it.
    pub(super) fn output(&mut self) -> &mut Vec<u8> {
        &mut self.write_buffer
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.write_buffer.len()
    }

    pub(super) fn unwritten_bytes(&self) -> usize {
        self.write_buffer.len() - self.written_bytes
    }

    /// Returns true if so much output is unwritten that no further request may be answered.
    pub(super) fn is_congested(&self) -> bool {
        self.unwritten_bytes() >= CONGESTION_BYTES
    }

    /// Writes as much output as the stream accepts. Returns true if it has accepted any.
    pub(super) fn flush(&mut self) -> io::Result<bool> {
        let before = self.written_bytes;
        while self.unwritten_bytes() > 0 {
            match self.stream.try_write(&self.write_buffer[self.written_bytes..]) {
                Ok(count) => self.written_bytes += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        let (written, length) = (self.written_bytes, self.write_buffer.len());
        if written == length {
            self.write_buffer.clear();
            self.write_buffer.shrink_to(WRITE_BUFFER_BYTES);
            self.written_bytes = 0;
        } else if written > WRITE_BUFFER_BYTES && written >= length / 2 {
            self.write_buffer.drain(..written);
            self.write_buffer.shrink_to(2 * (length - written));
            self.written_bytes = 0;
        }
        Ok(written > before)
    }

    /// Writes although the stream is not writable, and returns true if the client has read anything
    /// since the last write. A stream becomes writable only when much of its buffer is free.
    pub(super) fn probe_reader(&mut self) -> bool {
        let result = rustix::io::write(&self.stream, &self.write_buffer[self.written_bytes..]);
        result.map(|count| self.written_bytes += count).is_ok()
    }

    /// Closes the sending side. Then discards the input of the client, until it closes the
    /// connection or sends nothing more, at most for `LINGER_TIME_MAX`.
    ///
    /// If the node closed the whole socket while there is unread input, the operating system would
    /// reset the connection, and the client would lose the last output.
    pub(super) async fn linger(&mut self, stopping: &CancellationToken) {
        if self.stream.shutdown().await.is_ok() {
            // The result is ignored: the socket is closed in either case.
            let _ = timeout(LINGER_TIME_MAX, self.discard_input(stopping)).await;
        }
    }

    async fn discard_input(&self, stopping: &CancellationToken) {
        while !stopping.is_cancelled() && matches!(timeout(LINGER_TIMEOUT, self.readable()).await, Ok(Ok(())))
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
