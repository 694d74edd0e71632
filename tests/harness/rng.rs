//! A random number generator with a seed. All random decisions of the simulator come from it.
//!
//! Invariant: equal seeds give equal numbers. Each part of the simulator has its own generator, so
//! a change in one part does not change the random numbers of the others.
//!
//! Source: Steele et al., "Fast splittable pseudorandom number generators", OOPSLA 2014
//! (SplitMix64).

use std::ops::Range;

/// A random number generator.
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    /// Returns the random number generator for one part of the simulator, for example the network.
    /// `part` is the number of this part: with the same seed, each part gets different random
    /// numbers.
    #[must_use]
    pub fn new(seed: u64, part: u64) -> Self {
        let mut rng =
            Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ part.wrapping_mul(0xd1b5_4a32_d192_ed03));
        rng.draw();
        rng
    }

    /// Returns a random 64-bit number.
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number from 0 to `n - 1`.
    pub fn below(&mut self, n: u64) -> u64 {
        self.draw() % n
    }

    /// Returns a random number in this range, which must not be empty.
    pub fn between(&mut self, range: Range<u64>) -> u64 {
        range.start + self.below(range.end - range.start)
    }

    /// Returns a random index into a collection of this length.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).expect("the number is below a usize")
    }

    /// Returns true with a probability of `permille` in a thousand.
    pub fn chance(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// Returns a random element of `items`.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.index(items.len())]
    }
}
