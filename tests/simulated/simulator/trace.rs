//! The trace of a run: a hash of all events, and the last events as text.
//!
//! Invariant: the hash does not depend on the number of lines that the trace stores. So if a run is
//! repeated with more lines, an equal hash shows that all events were the same.

use std::collections::VecDeque;

/// A hash of all events so far, and the last events as text.
#[derive(Debug)]
pub struct Trace {
    hash: u64,
    keep: usize,
    lines: VecDeque<String>,
}

impl Trace {
    /// Returns an empty trace. It will store the last `keep` events as text.
    #[must_use]
    pub fn new(keep: usize) -> Self {
        Self { hash: 0xcbf2_9ce4_8422_2325, keep, lines: VecDeque::new() }
    }

    /// Adds an event. `words` are numbers that describe the event. They go into the hash, together
    /// with `time`. `text` returns the line that describes the event for people, and is called only
    /// if the trace stores lines.
    pub fn note(&mut self, time: u64, words: &[u64], text: impl FnOnce() -> String) {
        self.mix(time);
        words.iter().for_each(|&word| self.mix(word));
        if self.keep > 0 {
            if self.lines.len() == self.keep {
                self.lines.pop_front();
            }
            self.lines.push_back(format!("{:>10.6} {}", seconds(time), text()));
        }
    }

    /// Adds an event to the hash only, not to the lines of text.
    pub fn count(&mut self, time: u64, words: &[u64]) {
        self.mix(time);
        words.iter().for_each(|&word| self.mix(word));
    }

    /// Adds a number to the hash (a variant of FNV-1a).
    fn mix(&mut self, word: u64) {
        self.hash = (self.hash ^ word).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
    }

    /// Returns the hash of all events so far.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the stored lines, oldest first.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.lines.iter().cloned().collect()
    }
}

/// Converts microseconds to seconds, for output.
#[must_use]
#[allow(clippy::cast_precision_loss, reason = "a simulated run lasts far less than 2^52 microseconds")]
pub fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

/// Returns a hash that depends only on `seed` and `bytes`. The hash function of the standard
/// library is not used, because it may change with the version of Rust.
#[must_use]
pub fn hash_bytes(seed: u64, bytes: &[u8]) -> u64 {
    let (chunks, remainder) = bytes.as_chunks();
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for chunk in chunks {
        let word = u64::from_le_bytes(*chunk);
        hash = (hash ^ word).wrapping_mul(0x2127_599b_f432_5c37).rotate_left(29);
    }
    for &byte in remainder {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x2127_599b_f432_5c37).rotate_left(29);
    }
    hash ^ (hash >> 32)
}
