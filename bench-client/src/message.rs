//! Messages that begin with the time of their publication. The receiver computes the latency from
//! it.

use bytes::Bytes;

use crate::clock::now_ns;

pub(crate) const TIMESTAMP_BYTES: usize = 8;

/// Creates a message of this size.
pub(crate) fn stamped(value_bytes: usize, at_ns: u64) -> Bytes {
    let mut message = vec![b'x'; value_bytes.max(TIMESTAMP_BYTES)];
    message[..TIMESTAMP_BYTES].copy_from_slice(&at_ns.to_le_bytes());
    message.into()
}

/// Returns the time since the publication of a message. `None` if it has no timestamp.
pub(crate) fn age_ns(message: &[u8]) -> Option<u64> {
    Some(now_ns().saturating_sub(u64::from_le_bytes(*message.first_chunk()?)))
}
