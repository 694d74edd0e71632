//! The work of single log entries, in large states that no crowd of clients can create.

use quorate_engine::state::table_id::TableId;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::UNREAD_MAX;

use super::filled_shard::FilledShard;
use super::fills::{ENDED_NAMES, SHORT_KEYS};
use crate::figures::TURN_BLOCKS_MAX;
use crate::work;

fn apply_in_one_turn(shard: &mut FilledShard, line: &str) {
    let blocks = work::count(|| shard.command(line));
    assert!(blocks <= TURN_BLOCKS_MAX, "an entry with {line} takes {blocks} blocks");
}

/// Each entry must remove a hundred rows on average.
fn empty_in_slices(shard: &mut FilledShard, table: TableId, rows: usize) {
    for _ in 0..rows / 100 {
        let blocks = work::count(|| shard.continue_work());
        assert!(blocks <= TURN_BLOCKS_MAX, "a slice of {table:?} takes {blocks} blocks");
    }
    assert_eq!(shard.replica.state().row_count(table), 0, "{table:?}");
}

#[test]
fn names_are_hashed_and_forgotten_in_slices() {
    let names = 30 * crate::size();
    let mut shard = FilledShard::at_level(FeatureLevel(5), ENDED_NAMES, names);
    assert_eq!(shard.replica.state().row_count(TableId::PublisherIds), names);
    shard.level = FeatureLevel::NEWEST;
    empty_in_slices(&mut shard, TableId::PublisherIds, names);
    assert_eq!(shard.replica.state().row_count(TableId::HashedIds), names);
    apply_in_one_turn(&mut shard, "QFORGET t OLDER 0");
    empty_in_slices(&mut shard, TableId::HashedIds, names);
}

#[test]
fn a_full_inbox_needs_no_long_turn() {
    let mut shard = FilledShard::new(SHORT_KEYS, 1);
    shard.command("PUB t m");
    shard.command("FETCH t");
    for message in 0..UNREAD_MAX {
        apply_in_one_turn(&mut shard, &format!("QSIGNAL t $ ~-{message} v INBOX"));
    }
    apply_in_one_turn(&mut shard, "QWAIT t ^ INBOX first");
    assert_eq!(shard.replica.state().row_count(TableId::StepEntries), UNREAD_MAX + 1);
    apply_in_one_turn(&mut shard, "ACK t ^");
    empty_in_slices(&mut shard, TableId::StepEntries, UNREAD_MAX);
}
