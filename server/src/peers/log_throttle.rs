//! Limits repeated warnings about peers to one line a minute for each kind of warning and each
//! node. The line contains the number of similar warnings.
//!
//! Invariant: the size of the log file and of this table does not depend on what unknown peers
//! send. The table has one row for each pair of a warning kind and a node. If the table is full,
//! all further nodes share one row for each kind.

use std::collections::BTreeMap;

use quorate_protocol::id::NodeId;

/// Minimum time between two log lines of the same kind and node.
const REPEAT_INTERVAL_US: u64 = 60_000_000;
/// The maximum number of pairs of a warning kind and a node that are counted separately. Above it,
/// all further nodes are counted together, for each kind.
const ROWS_MAX: usize = 256;

/// The kinds of warnings about peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WarningKind {
    /// A connection does not begin with the first frame of a node (greeting).
    Malformed,
    /// A connection has no TLS, although this node demands it.
    PlainText,
    /// A peer shows no certificate.
    NoCertificate,
    /// The secret of this node does not verify the certificate of a peer.
    ForeignCertificate,
    /// A peer refuses the certificate of this node.
    OwnCertificateRefused,
    /// A TLS handshake has failed for another reason.
    Tls,
    /// An unverified connection was closed to make room for a new one.
    PortFull,
    /// The peer runs another release of Quorate.
    Version,
    /// A node was refused, for example because it belongs to another cluster.
    Refused,
    /// A connection was closed because its node is not accepted any more.
    Disconnected,
    /// A request to join was refused.
    Join,
    /// An accepted node sent a frame that cannot be read.
    Frame,
    /// A snapshot file cannot be read.
    Snapshot,
}

#[derive(Debug)]
struct Row {
    logged_at: u64,
    suppressed: u64,
    last_line: String,
}

/// The warnings of the last minute, for each kind and node.
#[derive(Debug, Default)]
pub struct LogThrottle(BTreeMap<(WarningKind, Option<NodeId>), Row>);

impl LogThrottle {
    /// Notes a warning and returns the line to log now. Returns `None` if a warning of the same
    /// kind and node was logged less than a minute ago. `now` is in microseconds. `node` is `None`
    /// for an unknown node.
    pub fn note(
        &mut self,
        now: u64,
        kind: WarningKind,
        node: Option<NodeId>,
        line: String,
    ) -> Option<String> {
        let is_full = self.0.len() >= ROWS_MAX && !self.0.contains_key(&(kind, node));
        let node = if is_full { None } else { node };
        let Some(row) = self.0.get_mut(&(kind, node)) else {
            self.0.insert((kind, node), Row { logged_at: now, suppressed: 0, last_line: String::new() });
            return Some(line);
        };
        row.suppressed += 1;
        row.last_line = line;
        (now >= row.logged_at + REPEAT_INTERVAL_US).then(|| row.take_line(now))
    }

    /// Returns the number of warnings of this kind and node since the last one that was logged,
    /// including that one.
    #[cfg(test)]
    pub(super) fn count(&self, kind: WarningKind, node: Option<NodeId>) -> u64 {
        self.0.get(&(kind, node)).map_or(0, |row| row.suppressed + 1)
    }

    /// Returns a log line for each kind and node whose last line is at least a minute old, if
    /// further warnings were suppressed since then.
    pub fn take_due(&mut self, now: u64) -> Vec<String> {
        let is_due = |row: &Row| now >= row.logged_at + REPEAT_INTERVAL_US;
        self.0.retain(|_, row| row.suppressed > 0 || !is_due(row));
        self.0.values_mut().filter(|row| is_due(row)).map(|row| row.take_line(now)).collect()
    }
}

impl Row {
    fn take_line(&mut self, now: u64) -> String {
        let (suppressed, last_line) =
            (std::mem::take(&mut self.suppressed), std::mem::take(&mut self.last_line));
        self.logged_at = now;
        match suppressed {
            1 => last_line,
            _ => format!("{last_line} ({suppressed} similar warnings since the last one was logged)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_warning_is_logged_once_a_minute_with_a_count() {
        let mut log_throttle = LogThrottle::default();
        let mut note = |now, kind, node, n| {
            log_throttle.note(now, kind, (node > 0).then_some(NodeId(node)), format!("line {n}"))
        };
        assert_eq!(
            note(5, WarningKind::Malformed, 0, 1).as_deref(),
            Some("line 1"),
            "the first warning is logged at once"
        );
        for n in 2..=100 {
            assert_eq!(note(4 + n, WarningKind::Malformed, 0, n), None);
        }
        assert_eq!(
            note(50, WarningKind::Version, 0, 7).as_deref(),
            Some("line 7"),
            "each kind has its own row"
        );
        assert_eq!(note(50, WarningKind::Refused, 3, 8).as_deref(), Some("line 8"));
        assert_eq!(
            note(51, WarningKind::Refused, 4, 9).as_deref(),
            Some("line 9"),
            "each node has its own row"
        );
        assert_eq!(note(REPEAT_INTERVAL_US + 4, WarningKind::Malformed, 0, 101), None);
        assert_eq!(
            log_throttle.take_due(REPEAT_INTERVAL_US + 4),
            Vec::<String>::new(),
            "the minute is not over"
        );
        let due = log_throttle.take_due(REPEAT_INTERVAL_US + 5);
        assert_eq!(due, ["line 101 (100 similar warnings since the last one was logged)"]);
        assert_eq!(
            log_throttle.take_due(REPEAT_INTERVAL_US + 6),
            Vec::<String>::new(),
            "the line was just logged"
        );
        let later = 2 * REPEAT_INTERVAL_US + 5;
        let again = log_throttle.note(later, WarningKind::Malformed, None, "line 102".into());
        assert_eq!(again.as_deref(), Some("line 102"), "a single warning has no count");
        assert!(
            log_throttle.take_due(3 * REPEAT_INTERVAL_US + 5).is_empty() && log_throttle.0.is_empty(),
            "old rows are removed"
        );
    }

    #[test]
    fn invented_node_ids_do_not_grow_the_table_or_the_log() {
        let mut log_throttle = LogThrottle::default();
        let logged = (0..100_000)
            .filter_map(|n| log_throttle.note(n, WarningKind::Refused, Some(NodeId(n)), "no".into()));
        assert!(logged.count() <= ROWS_MAX + 1);
        assert!(log_throttle.0.len() <= ROWS_MAX + 1);
        assert_eq!(
            log_throttle.take_due(REPEAT_INTERVAL_US + 100_000).len(),
            1,
            "the warnings above the limit share one row"
        );
    }
}
