//! The cryptography that rustls uses.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, X25519};

/// Returns the algorithms of ring. The default of the process is not used, because a program that
/// embeds the client may have set another one, or none.
#[allow(deprecated, reason = "only because ring has no post-quantum key exchange")]
pub fn provider() -> Arc<CryptoProvider> {
    // Without P-384, for which ring has no fast code. A server of rustls would choose it whenever a
    // client offers it, at the cost of a millisecond on each side and often of a round trip.
    let kx_groups = vec![X25519, SECP256R1];
    Arc::new(CryptoProvider { kx_groups, ..rustls::crypto::ring::default_provider() })
}
