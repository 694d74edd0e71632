//! TLS between nodes: who must use it, and what the log says if a handshake fails.
//!
//! Invariants:
//! - A node with a secret reads no greeting and no response before it has verified the other side,
//!   unless it allows `plain-peers`.
//! - Such a node tries TLS first. It falls back to plain text only if the other side closes the
//!   connection without any answer, as a node without a secret does.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_security::PEER_NAME;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{AlertDescription, Error};
use tokio::time::timeout;

use super::log_throttle::WarningKind;
use super::resolver::Resolver;
use super::stream::PeerStream;
use crate::os::clock;
use crate::security::{Allow, Security};
use crate::tls::{HANDSHAKE_RECORD, Handshakes, tls_error};

/// Time limit for the handshake on an open connection: for that of TLS, and for the greeting.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why no connection to a node was opened.
pub(super) enum DialError {
    /// A certificate was refused. Another attempt would fail too.
    Refused(String),
    Other(String),
}

/// Why a connection to the peer port is closed before its greeting is read.
pub(super) enum AcceptError {
    /// The other side has gone.
    Closed,
    /// The other side does not use TLS, but must.
    PlainText,
    Handshake(WarningKind, String),
}

#[derive(Debug)]
pub(super) struct PeerTls {
    security: Arc<Security>,
    /// `None` on a node without a secret.
    handshakes: Option<Handshakes>,
}

impl PeerTls {
    pub(super) fn start(security: Arc<Security>) -> Self {
        Self { handshakes: security.keys().map(|_| Handshakes::start("tls-peers", 1)), security }
    }

    pub(super) fn has_secret(&self) -> bool {
        self.handshakes.is_some()
    }

    /// Opens a connection to the peer port at `address`.
    pub(super) async fn dial(&self, resolver: &Resolver, address: &str) -> Result<PeerStream, DialError> {
        let connect = async || resolver.connect(address).await.map(PeerStream::new).map_err(DialError::Other);
        let mut stream = connect().await?;
        let (Some(handshakes), Some(keys)) = (&self.handshakes, self.security.keys()) else {
            return Ok(stream);
        };
        let name = ServerName::try_from(PEER_NAME).expect("the name is fixed, and valid");
        let handshake = handshakes.connect(stream.tcp(), Arc::clone(&keys.peer_dial), name);
        let failed = |why: &str| Err(DialError::Other(why.to_owned()));
        match timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(Some(session))) => {
                stream.start_tls(session);
                Ok(stream)
            }
            Ok(Ok(None)) if self.security.allows(Allow::PlainPeers) => connect().await,
            Ok(Ok(None)) => failed(
                "it does not answer TLS; if it runs without a secret, give it the same --secret-file, and until \
                 then start this node with --allow plain-peers",
            ),
            Ok(Err(error)) => {
                Err(tls_error(&error).map_or_else(|| DialError::Other(other_failure(&error)), dial_error))
            }
            Err(_) => failed("no response to the TLS handshake"),
        }
    }

    /// Performs the TLS handshake of an accepted connection, if the other side begins one.
    pub(super) async fn accept(&self, stream: &mut PeerStream) -> Result<(), AcceptError> {
        // A failure shows again when the greeting is read.
        let _ = stream.reader.fill(3).await;
        match stream.reader.buffer[..] {
            [] => return Err(AcceptError::Closed),
            // A greeting begins with its length, in four bytes of which the last two are 0.
            [HANDSHAKE_RECORD, 3, 1..=u8::MAX, ..] => {}
            _ if self.security.allows(Allow::PlainPeers) => return Ok(()),
            _ => return Err(AcceptError::PlainText),
        }
        let (Some(handshakes), Some(keys)) = (&self.handshakes, self.security.keys()) else {
            let why = "it uses TLS, but this node has no secret; give this node the same --secret-file. Until \
                       then, the other node needs --allow plain-peers";
            return Err(AcceptError::Handshake(WarningKind::Tls, why.to_owned()));
        };
        let input = std::mem::take(&mut stream.reader.buffer).into();
        match handshakes.accept(stream.tcp(), Arc::clone(&keys.peer_accept), input).await {
            Ok(session) => {
                stream.start_tls(session);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let (kind, why) =
                    tls_error(&error).map_or_else(|| (WarningKind::Tls, other_failure(&error)), explain);
                Err(AcceptError::Handshake(kind, why))
            }
            Err(_) => Err(AcceptError::Closed),
        }
    }

    /// Waits until the secret no longer verifies the certificate of an open connection. Returns the
    /// reason to close it.
    pub(super) async fn until_distrusted(&self, certificate: Option<&CertificateDer<'_>>) -> String {
        let Some(certificate) = certificate else { return pending().await };
        let mut changes = self.security.changes();
        // The first check covers a change during the handshake.
        while self.trusts(certificate) {
            if changes.changed().await.is_err() {
                return pending().await;
            }
        }
        "its certificate belongs to a secret that was removed from --secret-file".to_owned()
    }

    fn trusts(&self, certificate: &CertificateDer<'_>) -> bool {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(clock::wall().0));
        self.security
            .keys()
            .is_some_and(|keys| keys.peer_verifier.verify_client_cert(certificate, &[], now).is_ok())
    }
}

/// Interprets an error of TLS on a connection that this node has opened.
pub(super) fn dial_error(error: &Error) -> DialError {
    match explain(error) {
        (WarningKind::Tls, why) => DialError::Other(why),
        (_, why) => DialError::Refused(why),
    }
}

fn explain(error: &Error) -> (WarningKind, String) {
    use AlertDescription::{BadCertificate, DecryptError, UnknownCA};
    let (kind, why) = match error {
        Error::NoCertificatesPresented => (
            WarningKind::NoCertificate,
            "it shows no certificate, so it is not a node of this cluster; clients must use the client port",
        ),
        Error::InvalidCertificate(_) => (
            WarningKind::ForeignCertificate,
            "its certificate is not from the peer CA of this node's secret, but from another secret or from a \
             client port; give all nodes the same --secret-file, and check the peer addresses",
        ),
        Error::AlertReceived(UnknownCA | BadCertificate | DecryptError) => (
            WarningKind::OwnCertificateRefused,
            "it refuses the certificate of this node, so it has another secret or is a client; give all nodes \
             the same --secret-file. A new secret must be in every file before it becomes the first line of one",
        ),
        error => return (WarningKind::Tls, other_failure(error)),
    };
    (kind, why.to_owned())
}

fn other_failure(error: &dyn std::fmt::Display) -> String {
    format!(
        "the TLS handshake has failed ({error}); check that the other side is a node, and uses peer addresses"
    )
}
