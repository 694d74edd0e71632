//! Opens the sockets of a client, and knows the login that may be sent on them.
//!
//! Invariant: root's password is derived only together with the TLS settings that trust nothing
//! but the same secret. So it reaches only nodes that know it already.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::configs::{Trust, trusting};
use super::names::ROOT_NAME;
use super::own_certificate::OwnCertificate;
use super::pinned::Pinned;
use super::provider::provider;
use super::secret::Secret;
use super::stream::Stream;
use crate::error::{DialError, Error};
use crate::target::{Reach, Target, host_of};
use crate::url::Login;

/// What a [`Target`] and its files said at one time. The default uses no TLS and no login.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    tls: Option<Tls>,
    login: Option<Login>,
    database: u8,
    reach: Reach,
}

#[derive(Clone, Debug)]
struct Tls {
    config: Arc<ClientConfig>,
    trusts_secret: bool,
}

impl Dialer {
    /// Reads the files of a target.
    pub fn load(target: &Target) -> Result<Dialer, Error> {
        target.check_login()?;
        let secret = target.secret_file.as_deref().map(Secret::read).transpose()?;
        let trust = match (&secret, &target.ca_file) {
            (Some(secret), _) => Some(Trust::Secret(secret)),
            (None, Some(path)) => Some(Trust::CaFile(path)),
            (None, None) => target.wants_tls.then_some(Trust::System),
        };
        let config = trust.map(trusting).transpose()?;
        let tls = config.map(|config| Tls { config: Arc::new(config), trusts_secret: secret.is_some() });
        let root =
            secret.map(|secret| Login { user: "root".into(), password: secret.root_password().into() });
        Ok(Dialer {
            tls,
            login: target.login.clone().or(root),
            database: target.database,
            reach: target.reach(),
        })
    }

    /// Uses TLS and no login, and trusts only a server that has the certificate in this file.
    pub fn pinning(path: &Path) -> Result<Dialer, Error> {
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Pinned::read(path)?))
            .with_no_client_auth();
        Ok(Dialer { tls: Some(Tls { config: Arc::new(config), trusts_secret: false }), ..Dialer::default() })
    }

    /// Shows this certificate to a server that asks for one. Nodes never do.
    #[must_use]
    pub fn with_certificate(mut self, certificate: OwnCertificate) -> Dialer {
        if let Some(tls) = &mut self.tls {
            Arc::make_mut(&mut tls.config).client_auth_cert_resolver =
                Arc::new(SingleCertAndKey::from(certificate.0));
        }
        self
    }

    /// Returns the database of the target.
    pub fn database(&self) -> u8 {
        self.database
    }

    /// Returns the arguments of the AUTH with which each connection begins.
    pub fn login(&self) -> Option<&Login> {
        self.login.as_ref()
    }

    /// Opens a socket to `host:port`, and verifies the node. The caller limits the time.
    pub async fn dial(&self, address: &str) -> Result<Stream, DialError> {
        // The address may come from the cluster, and not from the target.
        self.reach.check(address).map_err(|error| DialError::Untrusted(error.0))?;
        let socket = TcpStream::connect(address).await.map_err(DialError::Io)?;
        socket.set_nodelay(true).map_err(DialError::Io)?;
        let Some(tls) = &self.tls else { return Ok(Stream::Plain(socket)) };
        let host = if tls.trusts_secret { ROOT_NAME } else { host_of(address) };
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| DialError::Untrusted("no certificate can name this host".to_owned()))?;
        let stream = TlsConnector::from(Arc::clone(&tls.config)).connect(name, socket).await;
        stream.map(|stream| Stream::Tls(Box::new(stream))).map_err(|error| tls.explain(error))
    }
}

impl Tls {
    fn explain(&self, error: io::Error) -> DialError {
        use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, UnknownIssuer};
        let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) else {
            return DialError::Io(io::Error::new(error.kind(), format!("in the TLS handshake: {error}")));
        };
        DialError::Untrusted(match cause {
            rustls::Error::InvalidCertificate(_) if self.trusts_secret => {
                "the node's certificate does not come from this secret file; give the file that the node has"
                    .to_owned()
            }
            rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
                "the node's certificate does not come from a trusted CA; give the cluster's CA file, which \
                 `quorate secret ca` prints"
                    .to_owned()
            }
            rustls::Error::InvalidCertificate(why @ (NotValidForName | NotValidForNameContext { .. })) => {
                format!("{why}; use one of the node's names, or add this one to its --tls-names")
            }
            // rustls has no variant of its own for this error of its verifier.
            rustls::Error::InvalidCertificate(why) if format!("{why:?}").contains("CaUsedAsEndEntity") => {
                "the node's certificate is that of a CA; make its --tls-cert with basicConstraints=CA:FALSE"
                    .to_owned()
            }
            rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure) => {
                "its certificate is not the pinned one".to_owned()
            }
            rustls::Error::InvalidMessage(_) => {
                "the node does not answer with TLS; check the port, and that the node has a secret".to_owned()
            }
            other => format!("the TLS handshake failed: {other}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_must_name_the_host_without_port_and_brackets() {
        let hosts = ["node:7411", "10.0.0.1:1", "[::1]:7411", "[fe80::1%2]:7411"].map(host_of);
        assert_eq!(hosts, ["node", "10.0.0.1", "::1", "fe80::1"]);
    }
}
