//! TLS for the blocking clients of the tests.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use quorate_security::{Trust, trusting};
use rustls::{ClientConfig, ClientConnection};

use crate::secret::SecretFile;

/// Returns the settings of a client that trusts the `ca.pem` of a secret.
///
/// # Panics
/// If the file cannot be read.
#[must_use]
pub fn client_config(secret: &SecretFile) -> Arc<ClientConfig> {
    Arc::new(trusting(Trust::CaFile(&secret.ca_path())).expect("the CA file is valid"))
}

/// The TLS state of a connection. The default is that of a plain connection.
#[derive(Debug, Default)]
pub struct Tls(pub Option<Box<ClientConnection>>);

impl Tls {
    /// Performs a handshake with the server `name`.
    ///
    /// # Errors
    /// If the handshake fails.
    pub fn connect(tcp: &mut TcpStream, config: Arc<ClientConfig>, name: &str) -> io::Result<Self> {
        let name = name.to_owned().try_into().map_err(io::Error::other)?;
        let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(tcp)?;
        }
        Ok(Self(Some(Box::new(session))))
    }

    /// Reads once. With TLS, an end without `close_notify` is the error `UnexpectedEof`.
    pub(super) fn read(&mut self, tcp: &mut TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.0 {
            None => tcp.read(buffer),
            Some(session) => rustls::Stream::new(&mut **session, tcp).read(buffer),
        }
    }

    pub(super) fn write_all(&mut self, tcp: &mut TcpStream, bytes: &[u8]) -> io::Result<()> {
        let Some(session) = &mut self.0 else { return tcp.write_all(bytes) };
        let mut stream = rustls::Stream::new(&mut **session, tcp);
        stream.write_all(bytes)?;
        stream.flush()
    }
}

/// A connection with or without TLS.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) tcp: TcpStream,
    tls: Tls,
}

impl Stream {
    pub(super) fn plain(tcp: TcpStream) -> Self {
        Self { tcp, tls: Tls::default() }
    }

    /// Returns `None` if the handshake fails.
    pub(super) fn encrypted(mut tcp: TcpStream, secret: &SecretFile) -> Option<Self> {
        let tls = Tls::connect(&mut tcp, client_config(secret), "localhost").ok()?;
        Some(Self { tcp, tls })
    }

    pub(super) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tls.write_all(&mut self.tcp, bytes)
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.tls.read(&mut self.tcp, buffer)
    }
}
