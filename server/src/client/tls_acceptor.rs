//! Answers the clients that begin with a TLS handshake, and logs why a handshake has failed.
//!
//! A connection counts towards the connection limit during its handshake, and holds less memory
//! than `CLIENT_ALLOWANCE`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::{AlertDescription, Error};
use tokio::time::timeout;

use super::socket::Socket;
use super::stream::Stream;
use crate::os::clock;
use crate::peers::log_throttle::{LogThrottle, WarningKind};
use crate::security::Security;
use crate::tls::{Handshakes, tls_error};

/// The time limit from the first byte of a handshake to its end.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Handshakes use half of the cores, so that the event loop keeps one, but at most this many.
const THREADS_MAX: usize = 4;
const NO_SECRET: &str = "this node has no TLS; connect without TLS, or start the node with --secret-file";

pub(super) struct TlsAcceptor {
    security: Arc<Security>,
    /// `None` on a node without a secret.
    handshakes: Option<Handshakes>,
    log_throttle: Mutex<LogThrottle>,
}

impl TlsAcceptor {
    pub(super) fn start(security: Arc<Security>) -> Self {
        let handshakes = security.keys().map(|_| {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            Handshakes::start("tls-clients", (cores / 2).clamp(1, THREADS_MAX))
        });
        Self { security, handshakes, log_throttle: Mutex::default() }
    }

    pub(super) fn has_secret(&self) -> bool {
        self.handshakes.is_some()
    }

    /// Performs the handshake that begins with `input`. Returns true if `socket` is encrypted from
    /// now on. Otherwise the client has got the reason, and the socket must be closed.
    pub(super) async fn accept(&self, socket: &mut Socket, input: Vec<u8>) -> bool {
        let (Some(handshakes), Some(keys)) = (&self.handshakes, self.security.keys()) else {
            self.warn(socket, NO_SECRET);
            // A TLS library fails at once on this line, with its usual error for a plain port.
            socket.output().extend_from_slice(format!("-ERR {NO_SECRET}\r\n").as_bytes());
            let _ = socket.flush();
            return false;
        };
        let handshake = handshakes.accept(socket.tcp(), Arc::clone(&keys.client_port), input);
        match timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(session)) => {
                socket.start_tls(session);
                return true;
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                self.warn(socket, &explain(&error))
            }
            // Health checks and port scanners end so.
            Ok(Err(error)) => {
                tracing::debug!("a client has closed its connection in the TLS handshake: {error}")
            }
            Err(_) => self.warn(socket, &format!("it has not ended within {HANDSHAKE_TIMEOUT:?}")),
        }
        false
    }

    fn warn(&self, socket: &Socket, why: &str) {
        let from =
            socket.tcp().peer_addr().map_or_else(|_| String::new(), |address| format!(" at {address}"));
        let line = format!("the TLS handshake of a client{from} has failed: {why}");
        let line = self.log_throttle.lock().note(clock::mono(), WarningKind::Tls, None, line);
        if let Some(line) = line {
            tracing::warn!("{line}");
        }
    }
}

fn explain(error: &io::Error) -> String {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateUnknown, UnknownCA};
    match tls_error(error) {
        Some(Error::AlertReceived(alert @ (UnknownCA | BadCertificate | CertificateUnknown))) => format!(
            "the client refuses the certificate of this node ({alert:?}); give it the right CA (quorate secret \
             ca), and add the host name that it uses to --tls-names or to the certificate in --tls-cert"
        ),
        Some(Error::AlertReceived(CertificateExpired)) => {
            "the client says that the certificate of this node has expired; renew --tls-cert".to_owned()
        }
        Some(Error::PeerIncompatible(why)) => {
            format!("{why:?}; the client must support TLS 1.2 or 1.3, with ECDHE and AES-GCM or ChaCha20")
        }
        _ => error.to_string(),
    }
}
