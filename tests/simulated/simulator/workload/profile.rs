//! The kinds of clients.

use quorate_harness::rng::Rng;

/// The kind of operations that a client sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// All kinds of operations on keys.
    Keys,
    /// Operations on locks.
    Locks,
    /// Operations on queues.
    Queues,
    /// Operations on messages with keys, which are delivered in order to two consumer groups.
    Ordered,
    /// Operations on messages with different keys and priorities, which take turns.
    Turns,
    /// Commands that move or delete many messages, such as REDRIVE and PURGE.
    Redrives,
    /// Work on jobs. A worker completes each job in one transaction.
    Workers,
    /// Operations on keys, mostly reads.
    Readers,
    /// Writes and reads of keys that expire after a short time.
    Expiring,
    /// Writes whose replies do not always show if the key has changed, and reads of the same keys.
    Ambiguous,
    /// Fills missing keys with GETV FILL, and deletes them.
    Fills,
    /// A mix of the profiles `Keys`, `Locks`, `Queues` and `Workers`.
    Mixed,
    /// No operations of its own: at the end of the run, the checks use this client to read the
    /// data.
    Auditor,
}

impl Profile {
    /// Chooses the profile of a client. The first clients get fixed profiles, so that every run has
    /// the most important ones.
    pub fn of(client: usize, rng: &mut Rng) -> Self {
        match client {
            0 => Self::Keys,
            1 => Self::Locks,
            2 => Self::Queues,
            3 => Self::Readers,
            _ => rng.pick(&[
                Self::Keys,
                Self::Expiring,
                Self::Readers,
                Self::Readers,
                Self::Locks,
                Self::Locks,
                Self::Queues,
                Self::Ordered,
                Self::Turns,
                Self::Ordered,
                Self::Workers,
                Self::Workers,
                Self::Mixed,
            ]),
        }
    }
}
