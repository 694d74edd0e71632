//! Chooses the key for each request: the names of the keys, and how often each is used.

use std::fmt::Write;

use bytes::Bytes;
use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution as _, Zipf};

use crate::clock::now_ns;

/// The exponent of the Zipf distribution that YCSB uses.
const ZIPF_EXPONENT: f64 = 0.99;
/// The number of digits at the end of a key name. They hold the number of the key.
const DIGITS: usize = 7;

/// Creates a name that no other measurement uses, for a lock, a topic or the prefix of all keys.
pub(crate) fn unique_name() -> String {
    format!("bench:{:x}", now_ns())
}

/// How often each key is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distribution {
    /// All keys equally often
    Uniform,
    /// A few keys most of the time (exponent 0.99)
    Zipf,
    /// One key after the other
    Sequential,
}

/// The names of all keys. They are stored in one block of memory, so that a request can use a name
/// without an allocation.
#[derive(Debug, Clone)]
pub(crate) struct KeyNames {
    names: Bytes,
    name_bytes: usize,
}

impl KeyNames {
    pub(crate) fn new(count: usize) -> Self {
        let prefix = unique_name();
        let name_bytes = prefix.len() + 1 + DIGITS;
        let mut names = String::with_capacity(count * name_bytes);
        for key in 0..count {
            let _ = write!(names, "{prefix}:{key:0DIGITS$}");
        }
        Self { names: names.into(), name_bytes }
    }

    pub(crate) fn count(&self) -> usize {
        self.names.len() / self.name_bytes
    }

    pub(crate) fn get(&self, key: usize) -> Bytes {
        self.names.slice(key * self.name_bytes..(key + 1) * self.name_bytes)
    }
}

/// Chooses the keys of one client.
pub(crate) struct KeyChooser {
    random: SmallRng,
    keys: usize,
    zipf: Option<Zipf<f64>>,
    /// If the keys are used in sequence: the next key, and the step to the key after it.
    sequence: Option<(usize, usize)>,
}

impl KeyChooser {
    /// Creates the `KeyChooser` of client number `client`. Clients that use the keys in sequence
    /// start with different keys.
    pub(crate) fn new(distribution: Distribution, keys: usize, client: usize, clients: usize) -> Self {
        #[allow(clippy::cast_precision_loss, reason = "there are fewer than 2^52 keys")]
        let zipf = || Zipf::new(keys as f64, ZIPF_EXPONENT).ok();
        Self {
            random: SmallRng::seed_from_u64(client as u64),
            keys,
            zipf: if distribution == Distribution::Zipf { zipf() } else { None },
            sequence: (distribution == Distribution::Sequential).then_some((client % keys, clients)),
        }
    }

    #[cfg(feature = "compare")]
    pub(crate) fn with_seed(self, seed: u64) -> Self {
        Self { random: SmallRng::seed_from_u64(seed), ..self }
    }

    pub(crate) fn next(&mut self) -> usize {
        if let Some((key, step)) = &mut self.sequence {
            let chosen = *key;
            *key = (*key + *step) % self.keys;
            return chosen;
        }
        match &self.zipf {
            #[allow(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "it is 1 to the number of keys"
            )]
            Some(zipf) => (zipf.sample(&mut self.random) as usize).clamp(1, self.keys) - 1,
            None => self.random.random_range(0..self.keys),
        }
    }

    /// Returns true with this probability.
    pub(crate) fn happens(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }
}
