//! Internal crate of Quorate: the cluster secret, certificates and TLS settings.
//!
//! Any release may change this API. Programs use `quorate-client`.
//!
//! A [`Secret`] yields root's password and two certificate authorities (CAs): one that nodes trust,
//! and one that clients trust. Each node signs its own certificates with them, in memory.
#![warn(missing_docs)]

mod authority;
mod dialer;
mod error;
mod files;
mod names;
mod own_certificate;
mod provider;
mod random;
mod secret;
mod seed;
mod stream;
mod target;
mod tls_configs;
mod url;

pub use dialer::{DialError, Dialer};
pub use error::Error;
pub use names::{PEER_NAME, ROOT_NAME, certificate_name};
pub use own_certificate::OwnCertificate;
pub use provider::provider;
pub use random::{random_hex, random_password};
pub use secret::Secret;
pub use stream::Stream;
pub use target::{Flags, Servers, Target};
pub use tls_configs::{Trust, client_port_config, peer_configs, peer_verifier, trusting};
pub use url::{Login, UrlText};
