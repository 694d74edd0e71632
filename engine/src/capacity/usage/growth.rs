//! The memory that accepted commands will need when they are applied.

/// The bytes by which commands increase the memory of a replica. They are negative if the commands
/// release memory.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Growth {
    /// The most by which the keys grow. It is exact if there are no `estimates`.
    pub most: i64,
    /// The growth of the keys if the commands only release memory.
    released: i64,
    /// The number of commands whose effect on the keys is not certain.
    pub estimates: usize,
    /// An estimate for locks, messages, topics and groups.
    pub others: i64,
    /// The part of `others` for locks.
    pub locks: i64,
}

impl Growth {
    pub(crate) fn exactly(bytes: i64) -> Self {
        Self { most: bytes, released: bytes.min(0), estimates: 0, others: 0, locks: 0 }
    }

    /// The growth by a command that may also have no effect.
    pub(crate) fn between(least: i64, most: i64) -> Self {
        Self { most: most.max(0), released: least.min(0), estimates: 1, others: 0, locks: 0 }
    }

    pub(crate) fn with_others(self, others: i64) -> Self {
        Self { others, ..self }
    }

    pub(crate) fn with_locks(self, locks: i64) -> Self {
        Self { locks, ..self }
    }

    /// The least by which the keys grow. An uncertain command may undo what others have added.
    pub(crate) fn least(self) -> i64 {
        if self.estimates == 0 { self.most } else { self.released }
    }

    /// What the commands certainly add.
    pub(crate) fn certain_bytes(self) -> i64 {
        self.least().max(0) + self.others
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            most: self.most + other.most,
            released: self.released + other.released,
            estimates: self.estimates + other.estimates,
            others: self.others + other.others,
            locks: self.locks + other.locks,
        }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            most: self.most - other.most,
            released: self.released - other.released,
            estimates: self.estimates - other.estimates,
            others: self.others - other.others,
            locks: self.locks - other.locks,
        }
    }
}
