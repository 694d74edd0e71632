//! Turns a condition that is checked regularly into two log lines: its beginning and its end.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// A change that is worth a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Raised,
    Cleared,
}

/// A condition that counts only when it has lasted. So short faults cause no lines.
#[derive(Debug, Default)]
pub(super) struct Alarm {
    is_raised: bool,
    /// Since when the condition differs from `is_raised`.
    differs_since_us: Option<u64>,
}

impl Alarm {
    pub(super) fn is_raised(&self) -> bool {
        self.is_raised
    }

    /// Notes a check. The alarm follows the condition when that has lasted for `delay_us`.
    pub(super) fn update(&mut self, now: u64, is_bad: bool, delay_us: u64) -> Option<Change> {
        if is_bad == self.is_raised {
            self.differs_since_us = None;
            return None;
        }
        if now < *self.differs_since_us.get_or_insert(now) + delay_us {
            return None;
        }
        *self = Self { is_raised: is_bad, differs_since_us: None };
        Some(if is_bad { Change::Raised } else { Change::Cleared })
    }

    /// Notes a check without a result.
    pub(super) fn keep(&mut self) {
        self.differs_since_us = None;
    }
}

/// Returns `shard 1` or `shards 1, 2`, for a log line.
pub(super) fn list(noun: &str, numbers: impl IntoIterator<Item = impl ToString>) -> String {
    let numbers: Vec<String> = numbers.into_iter().map(|number| number.to_string()).collect();
    [noun, if numbers.len() == 1 { " " } else { "s " }, &numbers.join(", ")].concat()
}
