//! The numbers of `math.random`. After `math.randomseed`, they are the same as in Redis, which uses
//! `lrand48` of POSIX.

use std::hash::{BuildHasher, RandomState};

/// The state of a generator. Only the lowest 48 bits matter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Random(u64);

impl Random {
    /// Returns a generator that differs from all earlier ones, also from those of other processes.
    pub(super) fn new() -> Self {
        Self(RandomState::new().hash_one(()))
    }

    pub(super) fn with_seed(seed: u32) -> Self {
        Self(u64::from(seed) << 16 | 0x330e)
    }

    /// Returns the next number, which is at least 0 and less than 1.
    pub(super) fn fraction(&mut self) -> f64 {
        const MAX: u64 = (1 << 31) - 1;
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(11);
        ((self.0 >> 17 & MAX) % MAX) as f64 / MAX as f64
    }
}
