//! Commands that have not begun yet, in the order of their arrival.
//!
//! The pipeline of an open connection limits its commands. Nothing else limits what clients leave
//! behind when they close their connections, so this queue does.

use alloc::collections::{BTreeMap, BTreeSet};

use super::unanswered::Caller;

pub(super) struct Waiting<T> {
    /// The commands, by their positions.
    commands: BTreeMap<u64, (Caller, T)>,
    last_position: u64,
    /// The connection and the position of each command whose connection is open.
    open: BTreeSet<(u64, u64)>,
    /// The memory of the other commands.
    closed_bytes: usize,
    closed_bytes_max: usize,
}

impl<T> Waiting<T> {
    pub(super) fn new(closed_bytes_max: usize) -> Self {
        let (commands, open) = (BTreeMap::new(), BTreeSet::new());
        Self { commands, last_position: 0, open, closed_bytes: 0, closed_bytes_max }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Adds a command, which counts as one of an open connection until the next `close`.
    pub(super) fn push(&mut self, caller: Caller, command: T) {
        self.last_position += 1;
        self.open.insert((caller.conn, self.last_position));
        self.commands.insert(self.last_position, (caller, command));
    }

    pub(super) fn pop(&mut self) -> Option<(Caller, T)> {
        let (position, (caller, command)) = self.commands.pop_first()?;
        if !self.open.remove(&(caller.conn, position)) {
            self.closed_bytes -= caller.bytes;
        }
        Some((caller, command))
    }

    /// Keeps the commands of a closed connection up to the limit. Returns true if it drops any.
    pub(super) fn close(&mut self, conn: u64) -> bool {
        let count = self.commands.len();
        while let Some(&(_, position)) = self.open.range((conn, 0)..=(conn, u64::MAX)).next() {
            self.open.remove(&(conn, position));
            if self.closed_bytes < self.closed_bytes_max {
                self.closed_bytes += self.commands[&position].0.bytes;
            } else {
                self.commands.remove(&position);
            }
        }
        self.commands.len() < count
    }
}
