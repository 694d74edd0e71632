//! The rules that the workers of all languages share. They use no I/O, clock or mutex, and
//! `tests/data/worker_rules.json` has their test vectors.

pub(super) mod outcome;
pub(super) mod room;

#[cfg(all(test, feature = "cli"))]
mod tests;
