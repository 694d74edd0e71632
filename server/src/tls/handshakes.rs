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

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quorate_security::{Secret, client_port_config, provider};
    use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use rustls::{RootCertStore, Tls13CipherSuite};
    use tokio::net::TcpListener;

    use super::*;

    /// Returns settings with which a key may encrypt only 8 records, instead of 2^24.
    fn short_lived_keys() -> (Arc<ServerConfig>, Arc<ClientConfig>) {
        let usual = provider().cipher_suites[0].tls13().unwrap();
        let common = CipherSuiteCommon { confidentiality_limit: 8, ..usual.common };
        let suite: &Tls13CipherSuite = Box::leak(Box::new(Tls13CipherSuite { common, ..*usual }));
        let provider =
            Arc::new(CryptoProvider { cipher_suites: vec![suite.into()], ..(*provider()).clone() });
        let (secret, mut roots) = (Secret::generate(), RootCertStore::empty());
        roots.add(CertificateDer::from_pem_slice(secret.client_ca_pem().as_bytes()).unwrap()).unwrap();
        let certificates = client_port_config(&secret, &[], None).unwrap().cert_resolver;
        let versions = [&rustls::version::TLS13];
        let server =
            ServerConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions);
        let client = ClientConfig::builder_with_provider(provider).with_protocol_versions(&versions);
        (
            Arc::new(server.unwrap().with_no_client_auth().with_cert_resolver(certificates)),
            Arc::new(client.unwrap().with_root_certificates(roots).with_no_client_auth()),
        )
    }

    async fn transfer(from: (&mut TlsSession, &TcpStream), to: (&mut TlsSession, &TcpStream), length: usize) {
        let (text, mut taken, mut received) = (vec![7; length], 0, BytesMut::new());
        from.1.writable().await.unwrap();
        from.0.write(&text, &mut taken, |records| from.1.try_write(records)).unwrap();
        from.0.flush(from.1).await.unwrap();
        while received.len() < length {
            to.1.readable().await.unwrap();
            assert_ne!(to.0.read(to.1, &mut received).unwrap(), ReadResult::End);
        }
        assert!(taken == length && received == text);
        assert_eq!((from.0.held_bytes(), to.0.held_bytes()), (0, 0), "an idle session has no buffer");
    }

    /// A channel between nodes carries frames in one direction, and outlives many keys.
    #[tokio::test]
    async fn used_up_keys_are_replaced_although_the_other_side_never_writes() {
        let (server_config, client_config) = short_lived_keys();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let accepted = listener.accept().await.unwrap().0;
        for stream in [&dialled, &accepted] {
            stream.set_nodelay(true).unwrap();
        }
        let handshakes = Handshakes::start("test", 1);
        let (server, client) = tokio::join!(
            handshakes.accept(&accepted, server_config, Vec::new()),
            handshakes.connect(&dialled, client_config, "localhost".try_into().unwrap()),
        );
        let (mut server, mut client) = (server.unwrap(), client.unwrap().unwrap());
        for length in [1, 20_000, 48 << 10].repeat(100) {
            transfer((&mut client, &dialled), (&mut server, &accepted), length).await;
        }
        for length in [1, 20_000, 48 << 10].repeat(100) {
            transfer((&mut server, &accepted), (&mut client, &dialled), length).await;
        }
    }
}
