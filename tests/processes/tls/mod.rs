//! Tests TLS on the client port and the peer port.

mod clients;
mod handshake_fuzzing;
pub(crate) mod limits;
mod peers;
