//! The order of scripts that name the same key. They run one after another on a node. Otherwise
//! many of them would begin again and again, because the others have changed the key.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;

/// The connections whose scripts name a key.
#[derive(Debug)]
struct KeyQueue {
    running: u64,
    waiting: VecDeque<u64>,
}

/// The running and waiting scripts of a node, by their first key.
#[derive(Debug, Default)]
pub struct ScriptOrder(Mutex<HashMap<Bytes, KeyQueue>>);

impl ScriptOrder {
    /// Returns true if the script of this connection can run now. Otherwise the connection waits,
    /// and `leave` returns it when it may begin.
    pub fn enter(&self, key: &Bytes, conn: u64) -> bool {
        let mut queues = self.0.lock();
        if let Some(queue) = queues.get_mut(key) {
            queue.waiting.push_back(conn);
            return false;
        }
        queues.insert(Bytes::copy_from_slice(key), KeyQueue { running: conn, waiting: VecDeque::new() });
        true
    }

    /// Called when the script of a connection is complete, or when the connection ends. Returns the
    /// connection whose script may begin now, if any.
    #[must_use]
    pub fn leave(&self, key: &Bytes, conn: u64) -> Option<u64> {
        let mut queues = self.0.lock();
        let queue = queues.get_mut(key)?;
        if queue.running != conn {
            queue.waiting.retain(|waiting| *waiting != conn);
            return None;
        }
        let next = queue.waiting.pop_front();
        match next {
            Some(next) => queue.running = next,
            None => _ = queues.remove(key),
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_with_the_same_key_run_one_after_another() {
        let (order, [a, b]) = (ScriptOrder::default(), ["a", "b"].map(Bytes::from));
        assert!(order.enter(&a, 1) && order.enter(&b, 2));
        assert!(!order.enter(&a, 3) && !order.enter(&a, 4) && !order.enter(&a, 5));
        assert_eq!(order.leave(&a, 3), None, "connection 3 has ended while it waited");
        assert_eq!([order.leave(&a, 1), order.leave(&a, 4), order.leave(&a, 5)], [Some(4), Some(5), None]);
        assert_eq!(order.leave(&b, 2), None);
        assert!(order.0.lock().is_empty());
    }
}
