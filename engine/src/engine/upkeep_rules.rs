//! When a log is long enough for a snapshot.

use crate::shard::LogSize;
use crate::upkeep_pace::UNPACED_BYTES;

/// The size of the log at which a snapshot is due on a node that has little room, but is not full.
pub(super) fn log_max_bytes(floor_bytes: u64, snapshot_bytes: u64) -> u64 {
    floor_bytes + snapshot_bytes / 2
}

/// The part of the snapshots by which a log may exceed `log_max_bytes`. A small state has none,
/// because its snapshot delays nobody.
pub(super) fn paced_bytes(snapshot_bytes: u64) -> u64 {
    snapshot_bytes.saturating_sub(UNPACED_BYTES)
}

/// The limits of the log on a node whose disk is not full.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogLimits {
    pub floor_bytes: u64,
    /// The size of all snapshots of the node.
    pub snapshot_bytes: u64,
    /// The measured size of the log of all shards.
    pub journal_bytes: u64,
    /// The disk space that nothing else needs. The log exceeds `log_max_bytes` by at most as much
    /// as then remains.
    pub room_bytes: u64,
}

impl LogLimits {
    /// A start replays the entries, so they may have about half the size of the snapshots. The
    /// padding of small commits only takes space: with it, the log may reach seven eighths, and the
    /// last eighth is written during the snapshot.
    ///
    /// The logs of all replicas grow alike. So the limits depend on the `position` of a replica
    /// among them; otherwise all would be slow at the same time.
    pub(super) fn are_exceeded(self, log: LogSize, position: usize) -> bool {
        let usual_bytes = log_max_bytes(self.floor_bytes, self.snapshot_bytes);
        let sixteenth = paced_bytes(self.snapshot_bytes) / 16;
        let lead = (position % 3) as u64;
        // After a pause, the journal adds a block that `log` lacks. Its measured size has these
        // blocks, but says nothing about a shard with a recent snapshot.
        let is_old = log.disk_bytes > usual_bytes - 2 * sixteenth;
        let disk_bytes = if is_old { log.disk_bytes.max(self.journal_bytes) } else { log.disk_bytes };
        log.entry_bytes > usual_bytes + sixteenth - lead * sixteenth
            || disk_bytes > usual_bytes + (6 - lead) * sixteenth.min(self.room_bytes / 6)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The MiB of log at which each of three replicas with 1,600 MiB begins its snapshot.
    fn due_at_mib(entry_percent: u64, room_mib: u64) -> [u64; 3] {
        let limits = LogLimits {
            floor_bytes: 0,
            snapshot_bytes: 1600 << 20,
            journal_bytes: 0,
            room_bytes: room_mib << 20,
        };
        let log =
            |mib: u64| LogSize { disk_bytes: mib << 20, entry_bytes: (mib << 20) * entry_percent / 100 };
        [0, 1, 2].map(|at| (0..2000).step_by(50).find(|mib| limits.are_exceeded(log(mib + 1), at)).unwrap())
    }

    #[test]
    fn a_light_load_may_have_a_longer_log_if_the_disk_has_room() {
        assert_eq!(due_at_mib(100, 9000), [900, 800, 700]);
        assert_eq!(due_at_mib(5, 9000), [1400, 1300, 1200]);
        assert_eq!(due_at_mib(5, 300), [1100, 1050, 1000]);
        assert_eq!(due_at_mib(5, 0), [800; 3]);
    }

    #[test]
    fn a_journal_that_is_larger_than_counted_makes_only_an_old_log_due() {
        let limits = LogLimits {
            floor_bytes: 0,
            snapshot_bytes: 1600 << 20,
            journal_bytes: 1401 << 20,
            room_bytes: u64::MAX,
        };
        let is_due = |mib: u64| limits.are_exceeded(LogSize { disk_bytes: mib << 20, entry_bytes: 0 }, 0);
        assert_eq!([1, 599, 700].map(is_due), [false, false, true]);
    }
}
