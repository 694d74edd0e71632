//! What a read says about the cache lease of its node, if the node wants to cache the value.

use quorate_protocol::cache::LEASE_REQUEST;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseClaim {
    /// The node has the lease with this epoch, which is never 0.
    Held { epoch: u64 },
    /// The node has no lease, and requests one. The time is by the clock of the node.
    Requested { sent_us: u64 },
}

impl LeaseClaim {
    /// Returns the value for `ForwardedRequest::line`.
    #[must_use]
    pub fn encode(self) -> u64 {
        match self {
            Self::Held { epoch } => epoch,
            Self::Requested { sent_us } => LEASE_REQUEST | sent_us,
        }
    }

    /// Returns `None` if the node does not want to cache the value.
    #[must_use]
    pub fn decode(encoded: u64) -> Option<Self> {
        match encoded {
            0 => None,
            epoch if encoded & LEASE_REQUEST == 0 => Some(Self::Held { epoch }),
            _ => Some(Self::Requested { sent_us: encoded & !LEASE_REQUEST }),
        }
    }
}
