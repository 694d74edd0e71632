//! The turns of scripts that name the same key. They run one after another on a node. Otherwise
//! many of them would begin again and again, because the others have changed the key.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;

/// The connections whose scripts name a key.
#[derive(Debug)]
struct Line {
    /// The connection whose script runs.
    first: u64,
    /// The others, in the order in which they came.
    waiting: VecDeque<u64>,
}

/// The turns of all scripts of a node, by their first key.
#[derive(Debug, Default)]
pub struct ScriptTurns(Mutex<HashMap<Bytes, Line>>);

impl ScriptTurns {
    /// Returns true if the script of this connection can run now. Otherwise the connection waits,
    /// and `leave` returns it when its turn has come.
    pub fn enter(&self, key: &Bytes, conn: u64) -> bool {
        let mut lines = self.0.lock();
        if let Some(line) = lines.get_mut(key) {
            line.waiting.push_back(conn);
            return false;
        }
        lines.insert(Bytes::copy_from_slice(key), Line { first: conn, waiting: VecDeque::new() });
        true
    }

    /// Called when the script of a connection is complete, or when the connection ends. Returns the
    /// connection whose turn has come now, if any.
    #[must_use]
    pub fn leave(&self, key: &Bytes, conn: u64) -> Option<u64> {
        let mut lines = self.0.lock();
        let line = lines.get_mut(key)?;
        if line.first != conn {
            line.waiting.retain(|waiting| *waiting != conn);
            return None;
        }
        let next = line.waiting.pop_front();
        match next {
            Some(next) => line.first = next,
            None => _ = lines.remove(key),
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_with_the_same_key_run_one_after_another() {
        let (turns, [a, b]) = (ScriptTurns::default(), ["a", "b"].map(Bytes::from));
        assert!(turns.enter(&a, 1) && turns.enter(&b, 2));
        assert!(!turns.enter(&a, 3) && !turns.enter(&a, 4) && !turns.enter(&a, 5));
        assert_eq!(turns.leave(&a, 3), None, "connection 3 has ended while it waited");
        assert_eq!([turns.leave(&a, 1), turns.leave(&a, 4), turns.leave(&a, 5)], [Some(4), Some(5), None]);
        assert_eq!(turns.leave(&b, 2), None);
        assert!(turns.0.lock().is_empty());
    }
}
