//! Everything that needs cryptography: the feature `tls`.
//!
//! A [`Secret`] yields root's password and two certificate authorities (CAs): one that nodes trust,
//! and one that clients trust. Each node signs its own certificates with them, in memory.

mod algorithm;
mod authority;
mod configs;
mod dialer;
mod files;
mod names;
mod own_certificate;
mod pinned;
mod provider;
mod random;
mod secret;
mod seed;
mod stream;

pub use algorithm::Algorithm;
pub use configs::{Trust, client_port_config, peer_configs, peer_verifier, trusting};
pub use dialer::Dialer;
pub use names::{PEER_NAME, ROOT_NAME, certificate_name};
pub use own_certificate::OwnCertificate;
pub use provider::provider;
pub use random::{random_hex, random_password};
pub use secret::Secret;
pub use stream::Stream;
