//! The cryptography that rustls uses.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Returns the algorithms of ring. The default of the process is not used, because a program that
/// embeds the client may have set another one, or none.
#[allow(deprecated, reason = "only because ring has no post-quantum key exchange")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
