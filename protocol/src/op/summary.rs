//! The properties of a command that each stage of a request needs.

use super::commands::Op;
use crate::resources::Demand;

/// The results of the methods of `Op` with the same names. One look at the description gives all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the methods of `Op` explain the fields")]
pub struct Summary {
    pub weight: usize,
    pub wait_ms: u64,
    pub demand: Demand,
    pub is_read: bool,
    /// False if `Op::writes` is empty.
    pub may_write_keys: bool,
    pub writes_all: bool,
    pub is_lock_command: bool,
    pub passes_waiting: bool,
    pub may_have_large_reply: bool,
    pub needs_session: bool,
    pub acquires: bool,
    /// True if `Op::whole_topic` returns a topic.
    pub is_on_whole_topic: bool,
}

impl Summary {
    /// The summary of a request that is no command of a client.
    pub(crate) fn of_task(weight: usize, is_read: bool, may_write_keys: bool) -> Self {
        Self {
            weight,
            wait_ms: 0,
            demand: Demand::Frees,
            is_read,
            may_write_keys,
            writes_all: false,
            is_lock_command: false,
            passes_waiting: false,
            may_have_large_reply: false,
            needs_session: false,
            acquires: false,
            is_on_whole_topic: false,
        }
    }
}

impl Op {
    pub(crate) fn summary(&self) -> Summary {
        let this = self.describe();
        let summary = Summary {
            weight: this.weight(),
            wait_ms: this.wait_ms,
            demand: this.demand,
            is_read: this.is_read,
            may_write_keys: this.may_write_keys(),
            writes_all: this.writes_all(),
            is_lock_command: this.is_lock_command(),
            passes_waiting: this.passes_waiting(),
            may_have_large_reply: this.large_reply,
            needs_session: this.needs_session,
            acquires: this.acquires,
            is_on_whole_topic: this.whole_topic,
        };
        if matches!(self, Self::Multi(_)) { self.with_commands(summary) } else { summary }
    }

    /// Adds to the summary of a transaction what follows from its commands.
    fn with_commands(&self, summary: Summary) -> Summary {
        Summary {
            weight: self.weight(),
            demand: self.demand(),
            is_read: self.is_read(),
            may_have_large_reply: self.may_have_large_reply(),
            needs_session: self.needs_session(),
            acquires: self.acquires(),
            ..summary
        }
    }
}
