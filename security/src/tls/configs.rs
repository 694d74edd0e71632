//! The TLS settings of nodes and clients.
//!
//! No session is resumed. A resumed session skips the certificates, so it could outlive the secret
//! or the CA that admitted it. Connections are long-lived, and a signature with ECDSA is cheap.

use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::authority::Audience;
use super::files;
use super::names::{PEER_NAME, ROOT_NAME, certificate_name};
use super::own_certificate::OwnCertificate;
use super::provider::provider;
use super::secret::Secret;
use crate::error::Error;

/// The CAs by which a client verifies a node.
#[derive(Clone, Copy, Debug)]
pub enum Trust<'a> {
    /// The client CA of each line. The client should ask for [`ROOT_NAME`].
    Secret(&'a Secret),
    /// The certificates in a PEM file.
    CaFile(&'a Path),
    /// The CAs of the operating system.
    System,
}

/// Returns the settings with which a node accepts other nodes, and those with which it dials them
/// under [`PEER_NAME`]. Both sides must show a certificate of the peer CA, in TLS 1.3.
pub fn peer_configs(secret: &Secret) -> Result<(ServerConfig, ClientConfig), Error> {
    let certificate = secret.signer(Audience::Peers).issue(vec![PEER_NAME.to_owned()])?;
    let certificate = Arc::new(SingleCertAndKey::from(certificate));
    let accept = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(peer_verifier(secret)?)
        .with_cert_resolver(certificate.clone());
    let mut dial = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(derived_roots(secret, Audience::Peers)?)
        .with_client_cert_resolver(certificate);
    dial.resumption = Resumption::disabled();
    Ok((without_resumption(accept), dial))
}

/// Returns the verifier of other nodes' certificates. With it, a node also finds the open
/// connections that only a removed line of the secret has admitted.
pub fn peer_verifier(secret: &Secret) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    WebPkiClientVerifier::builder_with_provider(derived_roots(secret, Audience::Peers)?.into(), provider())
        .build()
        .map_err(|error| Error(format!("cannot set up TLS: {error}")))
}

/// Returns the settings of the client port, for TLS 1.2 and 1.3.
///
/// The derived certificate names the loopback addresses, localhost, [`ROOT_NAME`] and `names`.
/// `own` replaces it for every client that does not ask for [`ROOT_NAME`].
pub fn client_port_config(
    secret: &Secret,
    names: &[String],
    own: Option<OwnCertificate>,
) -> Result<ServerConfig, Error> {
    let mut all_names = Vec::new();
    for name in names.iter().map(String::as_str).chain(["localhost", "127.0.0.1", "::1", ROOT_NAME]) {
        let name = certificate_name(name)?;
        if !all_names.contains(&name) {
            all_names.push(name);
        }
    }
    let derived = Arc::new(secret.signer(Audience::Clients).issue(all_names)?);
    let for_others = own.map_or_else(|| derived.clone(), |own| own.0);
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(ByServerName { for_root: derived, for_others }));
    Ok(without_resumption(config))
}

/// Returns the settings of a client.
pub fn trusting(trust: Trust<'_>) -> Result<ClientConfig, Error> {
    let roots = match trust {
        Trust::Secret(secret) => derived_roots(secret, Audience::Clients)?,
        Trust::CaFile(path) => roots_in_file(path)?,
        Trust::System => system_roots()?,
    };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn without_resumption(mut config: ServerConfig) -> ServerConfig {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config
}

fn derived_roots(secret: &Secret, audience: Audience) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for authority in secret.accepted(audience) {
        roots.add(authority.certificate().into())?;
    }
    Ok(roots)
}

fn roots_in_file(path: &Path) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    // Large bundles often hold some old certificates that cannot be parsed.
    roots.add_parsable_certificates(files::read_certificates("CA file", path)?);
    if roots.is_empty() {
        return Err(Error(format!("the CA file {} holds no valid certificate", path.display())));
    }
    Ok(roots)
}

fn system_roots() -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(Error("this system has no CA certificates; name a CA file".into()));
    }
    Ok(roots)
}

#[derive(Debug)]
struct ByServerName {
    for_root: Arc<CertifiedKey>,
    for_others: Arc<CertifiedKey>,
}

impl ResolvesServerCert for ByServerName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_root = hello.server_name().is_some_and(|name| name.eq_ignore_ascii_case(ROOT_NAME));
        Some(if is_root { &self.for_root } else { &self.for_others }.clone())
    }
}

#[cfg(test)]
mod tests;
