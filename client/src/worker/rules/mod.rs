//! The rules that the workers of all languages share. They use no I/O, clock or mutex, and
//! `tests/data/worker_rules.json` has their test vectors.

pub(crate) mod decision;
pub(crate) mod outcome;
pub(crate) mod overlap;
pub(crate) mod prefetch;
pub(super) mod room;
pub(crate) mod turns;

#[cfg(all(test, feature = "tasks"))]
mod tests;
