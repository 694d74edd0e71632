//! Compiles the Rust example of the manual.

#[cfg(doctest)]
#[doc = include_str!("../../docs/coding/clients.md")]
struct ManualExample;
