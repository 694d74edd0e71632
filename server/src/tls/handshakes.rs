//! Opens TLS sessions.
//!
//! The task of the connection reads and writes the socket, and other threads compute. So a slow
//! client occupies no thread, and a handshake ends when its future is dropped. The caller sets the
//! time limit.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use tokio::net::TcpStream;

use super::session::TlsSession;
use super::workers::{Stage, Workers};
use crate::os::sockets::ReadResult;

/// Performs the handshakes of one port. Each port has its own, so that nodes never wait behind
/// clients.
#[derive(Debug)]
pub(crate) struct Handshakes(Workers);

impl Handshakes {
    /// Starts `threads` threads with this name.
    pub(crate) fn start(name: &str, threads: usize) -> Self {
        Self(Workers::start(name, threads))
    }

    /// Performs the handshake of a server. `input` is what was read from `stream` so far.
    pub(crate) async fn accept(
        &self,
        stream: &TcpStream,
        config: Arc<ServerConfig>,
        input: Vec<u8>,
    ) -> io::Result<Box<TlsSession>> {
        self.complete(stream, TlsSession::server(config, input)?, Stage::New).await
    }

    /// Performs the handshake of a client. Returns `None` if the server closes the connection
    /// without any answer.
    ///
    /// In TLS 1.3, the server checks the client's certificate afterwards: its refusal is the error
    /// of the first read.
    pub(crate) async fn connect(
        &self,
        stream: &TcpStream,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<Option<Box<TlsSession>>> {
        let mut session = self.0.run(Stage::Answered, || TlsSession::client(config, name)).await?;
        if session.flush(stream).await.is_err() || receive(&mut session, stream).await.is_err() {
            return Ok(None);
        }
        self.complete(stream, session, Stage::Answered).await.map(Some)
    }

    async fn complete(
        &self,
        stream: &TcpStream,
        mut session: Box<TlsSession>,
        mut stage: Stage,
    ) -> io::Result<Box<TlsSession>> {
        loop {
            let result;
            (result, session) = self.0.run(stage, move || (session.continue_handshake(), session)).await;
            if session.unsent_bytes() > 0 {
                stage = Stage::Answered;
            }
            // After an error, the output is the alert that explains it.
            result.and(session.flush(stream).await)?;
            if !session.is_handshaking() {
                return Ok(session);
            }
            receive(&mut session, stream).await?;
        }
    }
}

async fn receive(session: &mut TlsSession, stream: &TcpStream) -> io::Result<()> {
    loop {
        stream.readable().await?;
        match session.read_handshake(stream)? {
            ReadResult::Nothing => {}
            ReadResult::Part | ReadResult::All => return Ok(()),
            ReadResult::End => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Returns the error of rustls that has caused `error`. An error of the socket has none.
pub(crate) fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}
