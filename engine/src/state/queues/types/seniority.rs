//! The order in which jobs that have begun get room on a full node.

use alloc::vec::Vec;
use quorate_protocol::wire_newtype;

const DEPTH_BITS: u32 = 8;
const DEPTH_MASK: u64 = (1 << DEPTH_BITS) - 1;

wire_newtype! {
    /// The lowest comes first: the job that has begun first, and before it its children. So one
    /// job with all its descendants ends before the next goes on. The high bits are the
    /// `DurableJob::number` of the first ancestor, and the low ones count down with the depth.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Seniority(pub u64);
}

impl Seniority {
    /// For a job without a parent.
    pub(crate) fn of_number(number: u64) -> Self {
        Self(number << DEPTH_BITS | DEPTH_MASK)
    }

    pub(crate) fn of_child(self) -> Self {
        if self.0 & DEPTH_MASK == 0 { self } else { Self(self.0 - 1) }
    }

    /// Returns true if both jobs have the same first ancestor, and this one is further from it.
    pub(crate) fn descends_from(self, other: Self) -> bool {
        self.0 >> DEPTH_BITS == other.0 >> DEPTH_BITS && self < other
    }
}
