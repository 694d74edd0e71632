//! The mutexes and atomics of `read_cache.rs` and `client_tracking.rs`.
//!
//! Both files import these types only from here. So the tests can compile the same files with other
//! types, which explore all interleavings of threads (`tests/simulated/loom/loom_cache.rs`).

pub(crate) use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub(crate) use parking_lot::Mutex;
