//! The parsed form of RATELIMIT.

use bytes::Bytes;

use crate::wire_struct;

wire_struct! {
    /// `RATELIMIT key limit period [COST n] [BURST n]`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct RateLimit {
        /// The key that stores what has been used.
        pub key: Bytes,
        /// The limit, and what the call needs of it.
        pub terms: RateTerms,
    }
}

wire_struct! {
    /// The numbers of a RATELIMIT. Each is at least 1.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct RateTerms {
        /// This many units become available in each period.
        pub limit: u64,
        /// The period in milliseconds.
        pub period_ms: u64,
        /// The units that the call needs; at most `burst`.
        pub cost: u64,
        /// At most this many units are available at once.
        pub burst: u64,
    }
}

impl RateLimit {
    /// The highest limit, cost and burst. Each language can represent it.
    pub const UNITS_MAX: u64 = (1 << 53) - 1;
    /// A key can have limits with this many periods at a time.
    pub const PERIODS_MAX: usize = 8;
    /// Each of them takes at most this much of its value.
    pub const BUCKET_BYTES_MAX: usize = 72;
    /// The value of the key is never longer.
    pub const VALUE_BYTES_MAX: usize = Self::PERIODS_MAX * Self::BUCKET_BYTES_MAX;
}
