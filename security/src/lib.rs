//! Internal crate of Quorate: the cluster secret, certificates and TLS settings.
//!
//! Any release may change this API. Programs use `quorate-client`.
#![warn(missing_docs)]
