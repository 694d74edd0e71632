//! The socket of a client connection, with its unwritten output. It knows bytes, not requests.
//!
//! Invariants:
//! - After the TLS handshake, if there is one, no other part of a connection reads or writes the
//!   stream.
//! - The other parts see only plain text. The buffers of TLS count as output of the socket.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use quorate_engine::effect::InputEnd;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::blocks::Blocks;
use super::stream::{READ_BYTES, ReadResult, Stream};
use crate::os::clock;
use crate::os::sockets::read_once;
use crate::tls::TlsSession;

/// An empty write buffer keeps at most this much memory.
const WRITE_BUFFER_BYTES: usize = 16 << 10;
/// One write takes at most this many blocks.
const WRITE_BLOCKS_MAX: usize = 64;
/// `linger` ends when the client has sent nothing for this time.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// `linger` also ends after this time, although the client still sends.
const LINGER_TIME_MAX: Duration = Duration::from_secs(2);
/// The pause before `stalled` looks at the socket.
const STALL_TIME: Duration = Duration::from_millis(100);

thread_local! {
    /// An empty buffer for the next connection that has output. If each connection kept its own, a
    /// crowd of subscribers would hold much memory that nothing counts.
    static SPARE_BUFFER: Cell<Vec<u8>> = Cell::default();
}

pub(super) struct Socket {
    stream: TcpStream,
    tls: Option<Box<TlsSession>>,
    /// The output since the last `flush`.
    write_buffer: Vec<u8>,
    /// Earlier output that the stream, or `tls`, has not accepted. `None` if all was accepted.
    backlog: Option<Box<Blocks>>,
    /// The second in which `input_end` has last asked the kernel.
    peeked_at_s: u64,
}

impl Socket {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self { stream, tls: None, write_buffer: Vec::new(), backlog: None, peeked_at_s: 0 }
    }

    /// Returns the stream, for its socket options.
    pub(super) fn tcp(&self) -> &TcpStream {
        &self.stream
    }

    /// Returns true if the connection is encrypted.
    pub(super) fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Encrypts the connection from now on. The handshake of `session` must be complete.
    pub(super) fn start_tls(&mut self, session: Box<TlsSession>) {
        self.tls = Some(session);
    }

    pub(super) fn readable(&self) -> impl Future<Output = io::Result<()>> {
        // `TcpStream::readable` supports several waiting tasks, but needs more memory.
        poll_fn(|context| match &self.tls {
            Some(tls) if tls.is_readable() => Poll::Ready(Ok(())),
            _ => self.stream.poll_read_ready(context),
        })
    }

    pub(super) fn writable(&self) -> impl Future<Output = io::Result<()>> {
        poll_fn(|context| self.stream.poll_write_ready(context))
    }

    /// For a connection that must not read: waits for `STALL_TIME`, and then until the client has
    /// sent more input or has closed its side. Returns true if it has closed its side.
    pub(super) async fn stalled(&self) -> io::Result<bool> {
        sleep(STALL_TIME).await;
        if self.tls.as_ref().is_some_and(|tls| tls.has_input_ended()) {
            return Ok(true);
        }
        Ok(self.stream.ready(Interest::READABLE).await?.is_read_closed())
    }

    /// Writes from the front of `write_buffer`, and adds the accepted length to `taken_bytes`.
    fn write_new_output(&mut self, taken_bytes: &mut usize) -> io::Result<()> {
        let (stream, unwritten) = (&self.stream, &self.write_buffer[*taken_bytes..]);
        match &mut self.tls {
            None => stream.try_write(unwritten).map(|count| *taken_bytes += count),
            Some(tls) => tls.write(unwritten, taken_bytes, |records| stream.try_write(records)),
        }
    }

    /// Writes from the unsent records of TLS, or else from the backlog.
    fn write_backlog(
        &mut self,
        send: impl FnOnce(&TcpStream, &[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<()> {
        let (stream, empty, mut taken_bytes) = (&self.stream, Blocks::default(), 0);
        let backlog = self.backlog.as_deref().unwrap_or(&empty);
        let result = if let Some(tls) = &mut self.tls {
            tls.write(backlog.first(), &mut taken_bytes, |records| send(stream, &[IoSlice::new(records)]))
        } else {
            let slices: Vec<_> = backlog.slices().take(WRITE_BLOCKS_MAX).map(IoSlice::new).collect();
            send(stream, &slices).map(|count| taken_bytes = count)
        };
        if let Some(backlog) = &mut self.backlog {
            backlog.remove(taken_bytes);
        }
        self.backlog.take_if(|backlog| backlog.is_empty());
        result
    }

    /// Moves `write_buffer` to the backlog, except for its first `taken_bytes`.
    fn store_new_output(&mut self, taken_bytes: usize) {
        let mut buffer = std::mem::take(&mut self.write_buffer);
        if taken_bytes < buffer.len() {
            self.backlog.get_or_insert_default().push(&buffer[taken_bytes..]);
        }
        if buffer.capacity() > 0 {
            buffer.clear();
            buffer.shrink_to(WRITE_BUFFER_BYTES);
            SPARE_BUFFER.set(buffer);
        }
    }

    fn unsent_record_bytes(&self) -> usize {
        self.tls.as_ref().map_or(0, |tls| tls.unsent_bytes())
    }

    /// Writes although the stream is not writable, and returns true if the client has read anything
    /// since the last write. A stream becomes writable only when much of its buffer is free.
    pub(super) fn probe_reader(&mut self) -> bool {
        self.write_backlog(|stream, slices| Ok(rustix::io::writev(stream, slices)?)).is_ok()
    }

    /// Closes the sending side. Then discards the input of the client, until it closes the
    /// connection or sends nothing more, at most for `LINGER_TIME_MAX`.
    ///
    /// If the node closed the whole socket while there is unread input, the operating system would
    /// reset the connection, and the client would lose the last output.
    pub(super) async fn linger(&mut self, stopping: &CancellationToken) {
        let close = async {
            if let Some(tls) = &mut self.tls {
                tls.end_output();
                tls.flush(&self.stream).await?;
            }
            self.stream.shutdown().await?;
            self.discard_input(stopping).await;
            io::Result::Ok(())
        };
        // The result is ignored: the socket is closed in either case.
        let _ = timeout(LINGER_TIME_MAX, close).await;
    }

    async fn discard_input(&self, stopping: &CancellationToken) {
        // The input is not decrypted, so only TCP says whether there is any.
        let readable = || timeout(LINGER_TIMEOUT, poll_fn(|context| self.stream.poll_read_ready(context)));
        while !stopping.is_cancelled() && matches!(readable().await, Ok(Ok(()))) {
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

impl Stream for Socket {
    fn unread_bytes(&self) -> u64 {
        let held_bytes = self.tls.as_ref().map_or(0, |tls| tls.unread_bytes());
        rustix::io::ioctl_fionread(&self.stream).unwrap_or(0) + held_bytes as u64
    }

    /// What the runtime knows may be from before a standstill of the node. So the first call in
    /// each second also asks the kernel.
    fn input_end(&mut self) -> Option<InputEnd> {
        let now_s = clock::mono() / 1_000_000;
        let ready = pin!(self.stream.ready(Interest::READABLE | Interest::WRITABLE));
        match ready.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(ready)) if ready.is_write_closed() => Some(InputEnd::Reset),
            Poll::Ready(Ok(ready)) if ready.is_read_closed() => Some(InputEnd::Closed),
            _ if std::mem::replace(&mut self.peeked_at_s, now_s) == now_s => None,
            _ => match recv(&self.stream, &mut [0], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
                Ok((0, _)) => Some(InputEnd::Closed),
                Err(Errno::CONNRESET) => Some(InputEnd::Reset),
                _ => None,
            },
        }
    }

    /// With TLS, input that does not complete a record adds nothing to `buffer`.
    fn read(&mut self, buffer: &mut BytesMut) -> io::Result<ReadResult> {
        let stream = &self.stream;
        match &mut self.tls {
            None => read_once(stream, buffer.capacity() - buffer.len(), || stream.try_read_buf(buffer)),
            Some(tls) => tls.read(stream, buffer),
        }
    }

    fn output(&mut self) -> &mut Vec<u8> {
        if self.write_buffer.capacity() == 0 {
            self.write_buffer = SPARE_BUFFER.take();
        }
        &mut self.write_buffer
    }

    /// The empty backlog keeps TLS from telling the client that the output is complete.
    fn discard_output(&mut self) {
        self.write_buffer = Vec::new();
        self.backlog = Some(Box::default());
    }

    fn probe_client(&mut self) -> bool {
        let has_input = rustix::io::ioctl_fionread(&self.stream).is_ok_and(|bytes| bytes > 0);
        has_input || (self.unwritten_bytes() > 0 && self.probe_reader())
    }

    fn held_bytes(&self) -> usize {
        let backlog_bytes = self.backlog.as_ref().map_or(0, |backlog| backlog.held_bytes());
        self.write_buffer.len() + backlog_bytes + self.tls.as_ref().map_or(0, |tls| tls.held_bytes())
    }

    fn unwritten_bytes(&self) -> usize {
        let backlog_bytes = self.backlog.as_ref().map_or(0, |backlog| backlog.len());
        self.write_buffer.len() + backlog_bytes + self.unsent_record_bytes()
    }

    fn flush(&mut self) -> io::Result<bool> {
        let (mut has_written, mut taken_bytes) = (false, 0);
        let result = loop {
            let result = if self.backlog.is_some() {
                self.write_backlog(TcpStream::try_write_vectored)
            } else if taken_bytes < self.write_buffer.len() || self.unsent_record_bytes() > 0 {
                self.write_new_output(&mut taken_bytes)
            } else {
                break Ok(has_written);
            };
            match result {
                Ok(()) => has_written = true,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break Ok(has_written),
                Err(error) => break Err(error),
            }
        };
        self.store_new_output(taken_bytes);
        result
    }
}

impl Drop for Socket {
    /// Tells a TLS client that it has got all output, or sends the alert of a TLS error, if the
    /// stream accepts that at once. OpenSSL reports an error for an end without either.
    fn drop(&mut self) {
        let is_complete = self.write_buffer.is_empty() && self.backlog.is_none();
        if let Some(tls) = &mut self.tls {
            if is_complete {
                tls.end_output();
            }
            if tls.unsent_bytes() > 0 {
                let _ = self.write_backlog(TcpStream::try_write_vectored);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_end_is_found_before_the_runtime_has_polled_the_socket() -> io::Result<()> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        for (linger, end) in [(None, InputEnd::Closed), (Some(Duration::ZERO), InputEnd::Reset)] {
            let client = std::net::TcpStream::connect(listener.local_addr()?)?;
            let (stream, _) = listener.accept()?;
            stream.set_nonblocking(true)?;
            let mut socket = Socket::new(TcpStream::from_std(stream)?);
            rustix::net::sockopt::set_socket_linger(&client, linger)?;
            drop(client);
            let deadline_us = clock::mono() + 10_000_000;
            let mut tries = std::iter::repeat(()).take_while(|()| clock::mono() < deadline_us);
            assert_eq!(tries.find_map(|()| socket.input_end()), Some(end));
        }
        Ok(())
    }
}
