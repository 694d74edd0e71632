//! When a node frees its log and its deleted data.

use super::*;
use crate::capacity::reclaim::compaction::*;
use crate::capacity::reclaim::files::*;
use crate::capacity::usage::{MessageFile, MessageFileUsage};
use crate::journal::JournalSize;

/// Files of 32 MiB. Those with `whole` bytes have no deleted message, and `count` have `live` each.
fn files(whole: i64, count: i64, live: i64) -> MessageFileUsage {
    let mut files = MessageFileUsage { file_max_bytes: size(64 * MIB), ..MessageFileUsage::default() };
    files.add(MessageFile { number: 0, live_bytes: size(whole), deleted_bytes: 0 });
    for number in 1..=size(count) {
        files.add(MessageFile { number, live_bytes: size(live), deleted_bytes: size(32 * MIB - live) });
    }
    files
}

#[test]
fn a_file_is_compacted_if_that_is_cheap_or_its_space_is_needed() {
    for disk_bytes in DISKS {
        let whole = disk_bytes / 3;
        // So many half-empty files have a quarter as much deleted.
        let many = whole / (64 * MIB);
        for (count, live, spare, expected) in [
            (3, 2 * MIB, whole, Some(Compaction::NearlyEmpty)),
            (3, 2 * MIB + 1, whole, None),
            (1, 1, whole, None),
            (1, 1, 80 * MIB, Some(Compaction::NearlyEmpty)),
            (whole / (16 * MIB) + 4, 8 * MIB, 4 * whole, None),
            (whole / (16 * MIB) + 5, 8 * MIB, 4 * whole, Some(Compaction::MostlyDeleted)),
            (many, 16 * MIB, (80 + 16 * many) * MIB, None),
            (many, 16 * MIB, (80 + 16 * many) * MIB - 1, Some(Compaction::DiskShort)),
            (many / 4, 16 * MIB, 40 * MIB, None),
            (many, 16 * MIB, 36 * MIB, Some(Compaction::DiskShort)),
            (many, 16 * MIB, 36 * MIB - 1, None),
            (many, 16 * MIB, -4 * MIB, Some(Compaction::DiskShort)),
            (many, 16 * MIB, -4 * MIB - 1, None),
        ] {
            let decision = compaction(files(whole, count, live), compaction_room(disk(spare), 0));
            assert_eq!(decision, expected, "{disk_bytes}: {count} files with {live}, {spare} spare");
        }
    }
}

#[test]
fn only_what_compaction_will_free_counts_as_room() {
    let compactable = |files, spare| compactable_bytes(files, compaction_room(disk(spare), 0)) >> 20;
    for disk_bytes in DISKS {
        assert_eq!(compactable(files(disk_bytes / 2, 3, MIB), 0), 93);
        assert_eq!(compactable(files(disk_bytes / 2, 1, 16 * MIB), GIB), 0);
    }
    let mixed = files(160 * MIB, 10, 16 * MIB);
    assert_eq!([40, 39].map(|spare| compactable(mixed, spare * MIB)), [160 - 20 - 16, 0]);
    assert_eq!(compactable(MessageFileUsage { unused_bytes: size(MIB), ..mixed }, 39 * MIB), 124);
    let fuller = files(32 * MIB, 20, 24 * MIB);
    assert_eq!([44, 43].map(|spare| compactable(fuller, spare * MIB)), [160 - 32 - 24, 0]);
}

#[test]
fn the_log_for_other_nodes_ends_at_half_of_the_data_and_before_the_disk_is_short() {
    for data in DISKS {
        for (bytes, kept, spare, expected) in [
            (data / 2, 1, 80 * MIB, true),
            (data / 2 + 1, 1, 80 * MIB, false),
            (data / 2, 1, 80 * MIB - 1, false),
            (2 * data, 0, 80 * MIB, true),
            (0, 0, 80 * MIB - 1, false),
        ] {
            let journal = JournalSize { bytes: size(bytes), kept_bytes: kept };
            assert_eq!(may_keep_log(disk(spare), journal, size(data)), expected, "{journal:?}, {spare}");
        }
    }
}

#[test]
fn a_snapshot_waits_for_followers_until_the_margin_of_the_histories() {
    for (spare, expected) in [(1024 * GIB, true), (40 * MIB, true), (40 * MIB - 1, false), (-MIB, false)] {
        assert_eq!(may_await_followers(disk(spare)), expected, "{spare}");
    }
}

#[test]
fn snapshots_come_sooner_as_the_room_ends() {
    let machine = MACHINES[1];
    for data in DISKS {
        let after_deletion = |spare| shrinkage(disk(spare), size(4 * MIB), size(data / 4), size(data));
        assert_eq!(
            after_deletion(40 * MIB),
            Shrinkage { bytes: size(4 * MIB + data / 4), delay_us: 4_000_000 }
        );
        assert_eq!(
            after_deletion(40 * MIB - 1),
            Shrinkage { bytes: size(MIB + data / 64), delay_us: 500_000 }
        );
        let when_full = |spare| log_max_bytes_when_full(disk(spare), size(16 * MIB), size(data)) >> 20;
        assert_eq!([1 - 20 * MIB, -20 * MIB].map(when_full), [16, 1]);
        let room = |free| room_for_log_bytes(disk(data), machine.memory(free), size(data));
        assert_eq!([machine.capacity, 0].map(room), [data - 80 * MIB, data / 8].map(size));
    }
}

#[test]
fn the_log_and_the_events_grow_until_the_next_snapshot() {
    assert_eq!([0, 16, 32].map(|log| growth_until_snapshot(log, 16, 16, 80)), [32; 3]);
    assert_eq!([100, 983, 984, 1100].map(|log| growth_until_snapshot(log, 1000, 16, 80)), [980, 34, 32, 32]);
}

#[test]
fn memory_is_short_if_little_is_free_or_much_has_gone() {
    for machine in MACHINES {
        let part = machine.capacity / 8;
        for (free, before, expected) in [
            (part, 0, true),
            (part + 1, 0, false),
            (3 * part, 4 * part, false),
            (3 * part - 1, 4 * part, true),
        ] {
            assert_eq!(is_memory_short(machine.memory(free), size(before)), expected);
        }
    }
    assert!(!is_memory_short(NodeMemory::UNLIMITED, u64::MAX));
}

#[test]
fn the_disk_is_short_if_the_log_of_a_paced_snapshot_might_fill_it() {
    for data in DISKS {
        assert_eq!(
            [0, 1].map(|less| is_disk_short(disk(80 * MIB + data / 8 - less), size(data))),
            [false, true]
        );
    }
    assert!(is_disk_short(Disk { reserve_bytes: 0, ..disk(-1) }, 0));
}
