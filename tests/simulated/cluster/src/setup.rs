//! The settings that all nodes of a cluster share, and that no restart changes.

/// The shape of a cluster.
#[derive(Debug, Clone, Copy)]
pub struct Setup {
    /// The nodes have the numbers from 1.
    pub nodes: u64,
    pub shards: u16,
    pub round_trip_us: u64,
    pub seed: u64,
    /// The size of each node's read cache.
    pub cache_bytes: usize,
    /// True if clients must log in.
    pub has_secret: bool,
    /// `--sentinel-fail-fast`.
    pub sentinel_fails_fast: bool,
}

impl Setup {
    #[must_use]
    pub fn new(nodes: u64, shards: u16) -> Self {
        Self {
            nodes,
            shards,
            round_trip_us: 1000,
            seed: 1,
            cache_bytes: 16 << 20,
            has_secret: false,
            sentinel_fails_fast: false,
        }
    }
}

impl Default for Setup {
    fn default() -> Self {
        Self::new(3, 4)
    }
}
