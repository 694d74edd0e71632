//! A connection between nodes, with or without TLS. It knows bytes, not frames.
//!
//! The two halves share the TLS session. They belong to one task, so its mutex is never contended.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use crate::os::sockets::{self, KeepAlive, ReadResult};
use crate::tls::TlsSession;

/// A peer counts as unreachable if it does not acknowledge sent bytes for this time, or if its
/// receive buffer stays full for this time. The value is high, because an overloaded node may stop
/// reading for some time and must not be disconnected for that.
const UNACKNOWLEDGED_TIMEOUT_MS: u32 = 4000;
/// The longest time for a refused peer to read the reason.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// `fill` reads at least this much at a time, if it is there. A usual greeting fits.
const FILL_BYTES_MIN: usize = 512;

type SharedSession = Arc<Mutex<Box<TlsSession>>>;

pub(super) struct PeerStream {
    pub(super) reader: PeerReader,
    pub(super) writer: PeerWriter,
}

pub(super) struct PeerReader {
    half: OwnedReadHalf,
    tls: Option<SharedSession>,
    /// The bytes that were read and not decoded yet.
    pub(super) buffer: BytesMut,
}

pub(super) struct PeerWriter {
    half: OwnedWriteHalf,
    tls: Option<SharedSession>,
}

impl PeerStream {
    /// Configures a socket so that small frames are sent at once, and so that the connection ends
    /// soon when the network or the other machine fails. Without these time limits, TCP would
    /// repeat lost packets at longer and longer intervals, and would notice late that the network
    /// works again.
    pub(super) fn new(stream: TcpStream) -> Self {
        // Keep-alive probes detect a failure on a connection on which this side only receives.
        let (idle, interval) = (Duration::from_secs(2), Duration::from_secs(1));
        sockets::configure(&stream, KeepAlive { idle, interval, silence_max_ms: UNACKNOWLEDGED_TIMEOUT_MS });
        let (reader, writer) = stream.into_split();
        Self {
            reader: PeerReader { half: reader, tls: None, buffer: BytesMut::new() },
            writer: PeerWriter { half: writer, tls: None },
        }
    }

    /// Returns the socket, for the TLS handshake.
    pub(super) fn tcp(&self) -> &TcpStream {
        self.reader.half.as_ref()
    }

    /// Encrypts the connection from now on. The handshake of `session` must be complete.
    pub(super) fn start_tls(&mut self, session: Box<TlsSession>) {
        let session = Arc::new(Mutex::new(session));
        self.reader.tls = Some(Arc::clone(&session));
        self.writer.tls = Some(session);
    }

    /// Returns the verified certificate of the other node. A plain connection has none.
    pub(super) fn certificate(&self) -> Option<CertificateDer<'static>> {
        self.reader.tls.as_ref()?.lock().certificate().cloned()
    }

    pub(super) fn into_split(self) -> (PeerReader, PeerWriter) {
        (self.reader, self.writer)
    }

    /// Closes a connection with unread input. If the socket were closed at once, the operating
    /// system would reset the connection, and the peer could lose the last output.
    pub(super) async fn linger(mut self) {
        drop(self.writer);
        let discard = async { while let Ok(1..) = self.reader.half.read(&mut [0; FILL_BYTES_MIN]).await {} };
        let _ = timeout(LINGER_TIMEOUT, discard).await;
    }
}

impl PeerReader {
    /// Waits for more bytes, and appends them to `buffer`, which should have free space. Returns
    /// false at the end of the stream.
    pub(super) async fn read_more(&mut self) -> io::Result<bool> {
        let Some(tls) = &self.tls else { return Ok(self.half.read_buf(&mut self.buffer).await? > 0) };
        let (stream, before) = (self.half.as_ref(), self.buffer.len());
        while self.buffer.len() == before {
            if !tls.lock().is_readable() {
                // Unlike `TcpStream::readable`, this lets other tasks run while much is arriving.
                poll_fn(|context| stream.poll_read_ready(context)).await?;
            }
            if tls.lock().read(stream, &mut self.buffer)? == ReadResult::End {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads until `buffer` has at least `length` bytes. Returns false if the stream ends before.
    pub(super) async fn fill(&mut self, length: usize) -> io::Result<bool> {
        while self.buffer.len() < length {
            self.buffer.reserve(FILL_BYTES_MIN.max(length - self.buffer.len()));
            if !self.read_more().await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl PeerWriter {
    pub(super) async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &self.tls else { return self.half.write_all(bytes).await };
        let (stream, mut taken) = (self.half.as_ref(), 0);
        while taken < bytes.len() || tls.lock().unsent_bytes() > 0 {
            poll_fn(|context| stream.poll_write_ready(context)).await?;
            match tls.lock().write(&bytes[taken..], &mut taken, |records| stream.try_write(records)) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
