//! The cryptography that rustls uses.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};

/// Returns the algorithms of AWS-LC, in the order that rustls prefers. The default of the process
/// is not used, because a program that embeds the client may have set another one, or none.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}
