//! All that a node derives from one state of its secret and its own certificate.

use std::fmt;
use std::sync::Arc;

use quorate_security::{Error, OwnCertificate, Secret, client_port_config, peer_configs, peer_verifier};
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, ServerConfig};
use x509_cert::Certificate;
use x509_cert::der::Decode;

/// The TLS settings of a node, and root's passwords.
#[derive(Clone)]
pub struct Keys {
    /// For connections of clients.
    pub client_port: Arc<ServerConfig>,
    /// For connections that other nodes open.
    pub peer_accept: Arc<ServerConfig>,
    /// For connections to other nodes.
    pub peer_dial: Arc<ClientConfig>,
    /// Verifies the certificate of another node, like `peer_accept`.
    pub peer_verifier: Arc<dyn ClientCertVerifier>,
    /// The SHA-256 of root's password by each line of the secret.
    pub root_password_hashes: Vec<[u8; 32]>,
    /// The public fingerprint of each line of the secret. The first line signs.
    pub fingerprints: Vec<String>,
    /// The earliest end of a certificate in the operator's chain; `None` without `--tls-cert`.
    pub certificate_end_unix_s: Option<u64>,
}

impl Keys {
    /// Signs new certificates. `names` are those of the client port.
    ///
    /// # Errors
    /// If a name is not valid.
    pub fn derive(secret: &Secret, names: &[String], own: Option<OwnCertificate>) -> Result<Self, Error> {
        let (peer_accept, peer_dial) = peer_configs(secret)?;
        Ok(Self {
            certificate_end_unix_s: own.as_ref().and_then(earliest_end_unix_s),
            client_port: Arc::new(client_port_config(secret, names, own)?),
            peer_accept: Arc::new(peer_accept),
            peer_dial: Arc::new(peer_dial),
            peer_verifier: peer_verifier(secret)?,
            root_password_hashes: secret.root_password_hashes(),
            fingerprints: secret.fingerprints(),
        })
    }
}

fn earliest_end_unix_s(own: &OwnCertificate) -> Option<u64> {
    let certificates = own.chain().filter_map(|der| Certificate::from_der(der).ok());
    certificates.map(|it| it.tbs_certificate().validity().not_after.to_unix_duration().as_secs()).min()
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("fingerprints", &self.fingerprints).finish_non_exhaustive()
    }
}
