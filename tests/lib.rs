//! The support code of the tests. README.md says what lies where.

pub mod support;

/// Compiles the Rust example of the manual.
#[cfg(doctest)]
#[doc = include_str!("../docs/coding/clients.md")]
struct ManualExample;
