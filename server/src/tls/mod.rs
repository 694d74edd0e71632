//! TLS on the connections of clients and of other nodes.
//!
//! | part | job |
//! |---|---|
//! | `TlsSession` | encrypts and decrypts the bytes of one connection |
//! | `Handshakes` | opens sessions, and computes their handshakes on threads of its own |
//!
//! The settings and certificates come from `crate::security`.

mod handshakes;
mod session;
mod workers;

pub(crate) use handshakes::{Handshakes, tls_error};
pub(crate) use session::TlsSession;

/// The first byte that a TLS client sends: the type of a record of the handshake.
pub(crate) const HANDSHAKE_RECORD: u8 = 0x16;
