//! The operator's own certificate for the client port.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;

use super::files;
use super::provider::provider;
use crate::error::Error;

/// A chain of certificates, and the private key that is known to belong to the first one.
#[derive(Clone)]
pub struct OwnCertificate(pub(crate) Arc<CertifiedKey>);

impl OwnCertificate {
    /// Reads a chain and its key in PEM format. Both may be in one file.
    pub fn read(chain_path: &Path, key_path: &Path) -> Result<OwnCertificate, Error> {
        let chain = files::read_certificates("certificate file", chain_path)?;
        let key_text = files::read("key file", key_path)?;
        let (chain_path, key_path) = (chain_path.display(), key_path.display());
        // The parser's error is left out: it may quote the key.
        let key = PrivateKeyDer::from_pem_slice(key_text.as_bytes()).map_err(|_| {
            Error(format!(
                "the key file {key_path} must hold a private key in PEM format, without a passphrase"
            ))
        })?;
        let key = provider().key_provider.load_private_key(key).map_err(|_| {
            Error(format!("the key in {key_path} must be RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519"))
        })?;
        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Ok(()) => Ok(OwnCertificate(Arc::new(certified))),
            Err(rustls::Error::InconsistentKeys(_)) => Err(Error(format!(
                "the key in {key_path} does not belong to the first certificate in {chain_path}"
            ))),
            Err(error) => Err(Error(format!(
                "the first certificate in {chain_path} is not a valid X.509 v3 certificate: {error}"
            ))),
        }
    }

    /// Returns the certificates in DER format.
    pub fn chain(&self) -> impl Iterator<Item = &[u8]> {
        self.0.cert.iter().map(AsRef::as_ref)
    }
}

/// Equal chains have equal keys.
impl PartialEq for OwnCertificate {
    fn eq(&self, other: &OwnCertificate) -> bool {
        self.0.cert == other.0.cert
    }
}

impl fmt::Debug for OwnCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnCertificate").finish_non_exhaustive()
    }
}
