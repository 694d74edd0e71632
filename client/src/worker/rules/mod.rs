//! The rules that the workers of all languages share. They use no I/O, clock or mutex, and
//! `tests/data/worker_rules.json` has their test vectors.

#[cfg(feature = "tasks")]
pub(crate) mod decision;
#[cfg(feature = "tasks")]
pub(crate) mod lock_waits;
pub(crate) mod outcome;
#[cfg(feature = "tasks")]
pub(crate) mod overlap;
#[cfg(feature = "tasks")]
pub(crate) mod prefetch;
pub(super) mod room;
#[cfg(feature = "tasks")]
pub(crate) mod turns;

#[cfg(all(test, feature = "tasks"))]
mod tests;
