//! The parsed form of the reads that wait for a change.

use bytes::Bytes;

use crate::wire_struct;

wire_struct! {
    /// `GETV key AFTER version WAIT ms` and `LOCKINFO name AFTER revision WAIT ms`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct WaitingRead {
        /// The key or the lock.
        pub name: Bytes,
        /// The version or revision that the client knows. The read waits while this is current.
        pub after: u64,
        /// The longest time that the read waits, in milliseconds; above 0.
        pub wait_ms: u64,
    }
}
