//! Internal crate of Quorate: the cluster secret, certificates, TLS settings, and the reading of
//! addresses and other typed values.
//!
//! Any release may change this API. Programs use `quorate-client`.
#![warn(missing_docs)]

mod error;
pub mod input;
mod target;
#[cfg(feature = "tls")]
mod tls;
mod url;
#[cfg(not(feature = "tls"))]
mod without_tls;

pub use error::{DialError, Error};
pub use target::{Flags, Servers, Target};
#[cfg(feature = "tls")]
pub use tls::*;
pub use url::{Login, Preference, SourceUrl, UrlText};
#[cfg(not(feature = "tls"))]
pub use without_tls::{Dialer, Stream};
