//! The TLS state of one connection: turns records into plain text, and plain text into records.
//!
//! It uses the unbuffered API of rustls. The buffered one reads 4 KiB with each system call, and
//! keeps a buffer of that size while the connection is idle. Here, all connections of a thread
//! share one large buffer.
//!
//! Invariants:
//! - An idle session has no buffer.
//! - A read decrypts every complete record. So nothing waits here while TCP is not readable, except
//!   what `is_readable` reports.
//! - Nothing is encrypted while earlier records are unsent. So a session holds at most
//!   `WRITE_BYTES` of output and `INCOMPLETE_BYTES_MAX` of input, whatever the other side does.
//!   This includes key updates: rustls answers any number of them once, with the next write.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, UnbufferedStatus};
use rustls::{ClientConfig, CommonState, ServerConfig};
use tokio::net::TcpStream;

use crate::os::sockets::{ReadResult, read_once};

/// The limit of input that cannot be processed yet. The largest record fits (18 KiB). rustls alone
/// would collect a handshake message of 64 KiB, from records of one byte each.
const INCOMPLETE_BYTES_MAX: usize = 20 << 10;
/// A read has space for at least this many new bytes.
const READ_BYTES_MIN: usize = 4 << 10;
/// One system call writes this much plain text: three full records. What the socket does not take
/// is charged without a reservation, so it must be less than `CLIENT_ALLOWANCE`.
const WRITE_BYTES: usize = 48 << 10;
/// It takes a usual read of a client. The records of a write fit with their headers and tags.
const SCRATCH_BYTES: usize = 64 << 10;

thread_local! {
    /// The records of the present read or write.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; SCRATCH_BYTES].into());
}

/// One side of a TLS connection. It does not own the socket.
pub(crate) struct TlsSession {
    side: Side,
    /// Input that rustls needs again: the beginning of a record or of a handshake message.
    incomplete: Vec<u8>,
    /// Plain text that has arrived together with the end of the handshake.
    early_input: BytesMut,
    /// Records that the socket has not taken yet.
    unsent: Vec<u8>,
    /// True after the other side's `close_notify`, and after an error.
    has_input_ended: bool,
    /// True after this side's `close_notify`, and after an error.
    has_output_ended: bool,
}

enum Side {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

impl TlsSession {
    /// Begins as the server. `input` is what was read from the socket so far.
    pub(super) fn server(config: Arc<ServerConfig>, input: Vec<u8>) -> io::Result<Box<Self>> {
        Ok(Self::new(Side::Server(UnbufferedServerConnection::new(config).map_err(invalid)?), input))
    }

    /// Begins as the client: generates a key, and adds the first message to the output.
    pub(super) fn client(config: Arc<ClientConfig>, name: ServerName<'static>) -> io::Result<Box<Self>> {
        let side = Side::Client(UnbufferedClientConnection::new(config, name).map_err(invalid)?);
        let mut session = Self::new(side, Vec::new());
        session.continue_handshake()?;
        Ok(session)
    }

    fn new(side: Side, incomplete: Vec<u8>) -> Box<Self> {
        let (early_input, unsent) = (BytesMut::new(), Vec::new());
        Box::new(Self {
            side,
            incomplete,
            early_input,
            unsent,
            has_input_ended: false,
            has_output_ended: false,
        })
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.side.state().is_handshaking()
    }

    /// Stores what the socket has for `continue_handshake`. Computes nothing.
    pub(super) fn read_handshake(&mut self, stream: &TcpStream) -> io::Result<ReadResult> {
        SCRATCH.with_borrow_mut(|scratch| {
            let (result, count) = read_into(stream, &mut scratch[..READ_BYTES_MIN])?;
            self.incomplete.extend_from_slice(&scratch[..count]);
            Ok(result)
        })
    }

    /// Processes the stored input. This is the expensive part of a handshake.
    pub(super) fn continue_handshake(&mut self) -> io::Result<()> {
        let (mut input, mut plain) = (std::mem::take(&mut self.incomplete), BytesMut::new());
        self.process(&mut input, &mut plain)?;
        self.early_input = plain;
        Ok(())
    }

    /// Returns the certificate that the other side has shown.
    pub(crate) fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.side.state().peer_certificates()?.first()
    }

    /// Returns true if `read` has a result although the socket may not be readable.
    pub(crate) fn is_readable(&self) -> bool {
        self.has_input_ended || !self.early_input.is_empty()
    }

    /// The size of the input that was taken from the socket, and that `read` has not returned.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.incomplete.len() + self.early_input.len()
    }

    /// Returns true if the other side has said that it sends nothing more.
    pub(crate) fn has_input_ended(&self) -> bool {
        self.has_input_ended
    }

    /// Reads once, and appends the plain text to `buffer`. A read of less than a record appends
    /// nothing.
    ///
    /// The end of the stream without `close_notify` is no error. Many clients end so, and a request
    /// or a frame that was cut off never counts as complete.
    pub(crate) fn read(&mut self, stream: &TcpStream, buffer: &mut BytesMut) -> io::Result<ReadResult> {
        if !self.early_input.is_empty() {
            buffer.extend_from_slice(&std::mem::take(&mut self.early_input));
            return Ok(ReadResult::Part);
        }
        if self.has_input_ended {
            return Ok(ReadResult::End);
        }
        SCRATCH.with_borrow_mut(|scratch| {
            let start = self.incomplete.len();
            // Plain text is shorter than its records, so `buffer` seldom has to grow.
            let end = (buffer.capacity() - buffer.len()).clamp(start + READ_BYTES_MIN, SCRATCH_BYTES);
            let (result, count) = read_into(stream, &mut scratch[start..end])?;
            if count > 0 {
                scratch[..start].copy_from_slice(&self.incomplete);
                self.process(&mut scratch[..start + count], buffer)?;
            }
            Ok(result)
        })
    }

    /// Processes the complete records of `input`, and stores the rest.
    fn process(&mut self, mut input: &mut [u8], plain: &mut BytesMut) -> io::Result<()> {
        loop {
            let (used, next) = self.side.receive(input, plain, &mut self.unsent);
            input = &mut input[used..];
            match next {
                Ok(Next::Continue) => {}
                Ok(Next::InputEnded) => self.has_input_ended = true,
                Ok(Next::NeedsInput) => break,
                Err(error) => return Err(self.fail(error)),
            }
        }
        if self.has_input_ended {
            input = &mut [];
        }
        if input.len() > INCOMPLETE_BYTES_MAX {
            return Err(self.fail(invalid("a message of the handshake is too long")));
        }
        self.incomplete = input.to_vec();
        Ok(())
    }

    /// Ends the session, and adds the alert that explains `error` to the output.
    fn fail(&mut self, error: io::Error) -> io::Error {
        self.has_input_ended = true;
        self.has_output_ended = true;
        // While rustls has output, it does not look at the input.
        while self.side.state().wants_write() {
            let _ = self.side.receive(&mut [], &mut BytesMut::new(), &mut self.unsent);
        }
        error
    }

    /// Calls `send` once: with the unsent records, or else with the encrypted beginning of `plain`.
    /// Adds the length of the plain text that it has taken to `taken`, also if `send` fails.
    pub(crate) fn write(
        &mut self,
        plain: &[u8],
        taken: &mut usize,
        send: impl FnOnce(&[u8]) -> io::Result<usize>,
    ) -> io::Result<()> {
        if !self.unsent.is_empty() {
            let count = send(&self.unsent)?;
            self.unsent = self.unsent[count..].to_vec();
            return Ok(());
        }
        if self.has_output_ended {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let plain = &plain[..plain.len().min(WRITE_BYTES)];
        SCRATCH.with_borrow_mut(|scratch| {
            let length = self.side.encrypt(&mut self.incomplete, Outgoing::Data(plain), scratch);
            let length = length.inspect_err(|_| self.has_output_ended = true)?;
            *taken += plain.len();
            let sent = send(&scratch[..length]);
            self.unsent = scratch[*sent.as_ref().unwrap_or(&0)..length].to_vec();
            sent.map(drop)
        })
    }

    /// Adds `close_notify` to the output, unless the output has ended.
    pub(crate) fn end_output(&mut self) {
        if !std::mem::replace(&mut self.has_output_ended, true) {
            SCRATCH.with_borrow_mut(|scratch| {
                // Without this record, the other side still sees the end of the stream.
                let length = self.side.encrypt(&mut self.incomplete, Outgoing::CloseNotify, scratch);
                self.unsent.extend_from_slice(&scratch[..length.unwrap_or(0)]);
            });
        }
    }

    /// Writes the unsent records, and waits for the socket if necessary.
    pub(crate) async fn flush(&mut self, stream: &TcpStream) -> io::Result<()> {
        while !self.unsent.is_empty() {
            stream.writable().await?;
            match self.write(&[], &mut 0, |records| stream.try_write(records)) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    /// Returns the size of all buffers.
    pub(crate) fn held_bytes(&self) -> usize {
        self.incomplete.len() + self.early_input.len() + self.unsent.len()
    }
}

/// What follows a call of rustls.
enum Next {
    Continue,
    InputEnded,
    NeedsInput,
}

#[derive(Clone, Copy)]
enum Outgoing<'a> {
    Data(&'a [u8]),
    CloseNotify,
}

impl Side {
    fn state(&self) -> &CommonState {
        match self {
            Self::Server(side) => side,
            Self::Client(side) => side,
        }
    }

    /// Calls rustls once. Returns the number of bytes of `input` that are no longer needed.
    fn receive(
        &mut self,
        input: &mut [u8],
        plain: &mut BytesMut,
        output: &mut Vec<u8>,
    ) -> (usize, io::Result<Next>) {
        match self {
            Self::Server(side) => receive(side.process_tls_records(input), plain, output),
            Self::Client(side) => receive(side.process_tls_records(input), plain, output),
        }
    }

    /// Returns the length of the records. rustls must see its incomplete input in every call.
    fn encrypt(
        &mut self,
        incomplete: &mut [u8],
        what: Outgoing<'_>,
        records: &mut [u8],
    ) -> io::Result<usize> {
        match self {
            Self::Server(side) => encrypt(side.process_tls_records(incomplete), what, records),
            Self::Client(side) => encrypt(side.process_tls_records(incomplete), what, records),
        }
    }
}

fn receive<Data>(
    UnbufferedStatus { mut discard, state }: UnbufferedStatus<'_, '_, Data>,
    plain: &mut BytesMut,
    output: &mut Vec<u8>,
) -> (usize, io::Result<Next>) {
    let next = state.map_err(invalid).and_then(|state| {
        match state {
            ConnectionState::ReadTraffic(mut traffic) => {
                while let Some(record) = traffic.next_record() {
                    let record = record.map_err(invalid)?;
                    discard += record.discard;
                    plain.extend_from_slice(record.payload);
                }
            }
            ConnectionState::EncodeTlsData(data) => encode(data, output)?,
            ConnectionState::TransmitTlsData(data) => data.done(),
            ConnectionState::PeerClosed => return Ok(Next::InputEnded),
            ConnectionState::WriteTraffic(_)
            | ConnectionState::BlockedHandshake
            | ConnectionState::Closed => {
                return Ok(Next::NeedsInput);
            }
            other => return Err(unexpected(&other)),
        }
        Ok(Next::Continue)
    });
    (discard, next)
}

/// Appends a record of the handshake, or an alert, to `output`.
fn encode<Data>(mut data: EncodeTlsData<'_, Data>, output: &mut Vec<u8>) -> io::Result<()> {
    let start = output.len();
    // rustls reports the size only in this error.
    if let Err(EncodeError::InsufficientSize(error)) = data.encode(&mut []) {
        output.resize(start + error.required_size, 0);
    }
    data.encode(&mut output[start..]).map(drop).map_err(invalid)
}

fn encrypt<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    what: Outgoing<'_>,
    records: &mut [u8],
) -> io::Result<usize> {
    match (status.state.map_err(invalid)?, what) {
        (ConnectionState::WriteTraffic(mut traffic), Outgoing::Data(plain)) => {
            traffic.encrypt(plain, records).map_err(invalid)
        }
        (ConnectionState::WriteTraffic(mut traffic), Outgoing::CloseNotify) => {
            traffic.queue_close_notify(records).map_err(invalid)
        }
        (other, _) => Err(unexpected(&other)),
    }
}

/// Reads once. Also returns the number of bytes.
fn read_into(stream: &TcpStream, space: &mut [u8]) -> io::Result<(ReadResult, usize)> {
    let mut count = 0;
    let result = read_once(stream, space.len(), || stream.try_read(space).inspect(|read| count = *read))?;
    Ok((result, count))
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn unexpected<Data>(state: &ConnectionState<'_, '_, Data>) -> io::Error {
    invalid(format!("unexpected state of TLS: {state:?}"))
}
