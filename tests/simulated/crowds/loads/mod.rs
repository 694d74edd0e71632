//! What a replica has held, it can load: with no more memory, and with linear work. Each table is
//! filled at two sizes, and loaded as at a start, from another node, and from a backup.

mod filled_shard;
mod fills;
mod turns;

use bytes::Bytes;
use quorate_engine::backup_restore::{count_elapsed_time, restore_shard};
use quorate_engine::snapshot::{Header, Loader, Writer};
use quorate_engine::state::State;
use quorate_engine::state::table_id::TableId;

use crate::memory::{freed_bytes, peak_bytes};
use crate::work::{self, BLOCKS_PER_US};
use filled_shard::{FilledShard, single_node};
use fills::{EVENTS, Fill, Growth, growth};

const PIECE_BYTES: usize = 1 << 20;
/// Ten times the rows may cost this many times the work, because their trees are deeper.
/// Pure n log n gives 12.9 at the default sizes, and the fill of the nodes varies.
const GROWTH_MAX: u64 = 14;
/// A load may take 10 s for each GiB of memory.
const BLOCKS_PER_KIB_MAX: u64 = (10_000_000 * BLOCKS_PER_US) >> 20;
/// A message in a file takes hardly any memory, but a start decodes it.
const BLOCKS_PER_FILED_MESSAGE_MAX: u64 = BLOCKS_PER_US / 2;
/// An event takes little memory, and a start also sorts the hash of its name.
const BLOCKS_PER_EVENT_MAX: u64 = BLOCKS_PER_US / 2;
/// A hashed ID has two entries to sort. The blocks of a sort are shorter than the average one.
const BLOCKS_PER_HASHED_ID_MAX: u64 = 2 * BLOCKS_PER_US;

/// What a snapshot consists of.
struct Files {
    header: Header,
    snapshot: Bytes,
    messages: Bytes,
    longest_value_bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    Start,
    Fetch,
    Restore,
}

impl Way {
    fn load(self, files: &Files) -> State {
        let meta = single_node();
        let mut loader = Loader::new(files.header.shard, files.header.index, &meta);
        if self == Self::Fetch {
            // Pieces are not aligned with chunks, and only the loader keeps them.
            for piece in files.snapshot.chunks(PIECE_BYTES) {
                loader.feed(piece).expect("the snapshot is sound");
            }
        } else {
            loader.copy_input();
            loader.take(files.snapshot.clone());
            loader.work(&mut usize::MAX.clone()).expect("the snapshot is sound");
        }
        loader.load_messages(&[(1, files.messages.clone())].into()).expect("the messages are sound");
        let (header, state) = loader.into_state();
        if self != Self::Restore {
            return state;
        }
        let (header, mut state) = restore_shard(&header, state, &meta, 1).expect("the backup is new");
        count_elapsed_time(&header, &mut state, 1_800_000_000_000);
        let mut writer = Writer::new(header, &mut state);
        while writer.slice(&mut state).is_some() {}
        state
    }

    /// The memory that a load may need for a state that has taken `held_bytes`.
    fn bytes_max(self, held_bytes: u64, files: &Files) -> u64 {
        // The longest row is in its pieces and its chunk. A restore also encodes it, in a buffer
        // that doubles, and reads it back.
        let copies = if self == Self::Restore { 8 } else { 3 };
        // A chunk of a message file is decoded at once, and may have ten thousand short messages.
        let pieces = if files.messages.is_empty() { 2 } else { 6 };
        let buffer_bytes = pieces * PIECE_BYTES + copies * files.longest_value_bytes;
        // A restore has the reserve for itself, which is at least a 15th of a node's capacity.
        let parts = if self == Self::Restore { 15 } else { 50 };
        held_bytes + held_bytes / parts + buffer_bytes as u64
    }
}

fn write(shard: &mut FilledShard) -> Files {
    let state = shard.replica.state();
    let mut writer = Writer::new(shard.header.clone(), state);
    let slices = Vec::from_iter(std::iter::from_fn(|| writer.slice(state)).map(|(_, slice)| slice));
    Files {
        header: writer.header().clone(),
        snapshot: slices.concat().into(),
        messages: shard.message_file.clone(),
        longest_value_bytes: shard.longest_value_bytes,
    }
}

fn all_tables() -> impl Iterator<Item = TableId> {
    (0..10_000).filter_map(TableId::from_number)
}

fn tables_of(fill: Fill) -> impl Iterator<Item = TableId> {
    all_tables().filter(move |table| matches!(growth(*table), Growth::By(fills) if fills.contains(&fill)))
}

/// Returns the work of each way, and adds what is wrong to `findings`.
fn measure(fill: Fill, items: usize, findings: &mut Vec<String>) -> [u64; 3] {
    let mut require = |holds: bool, text: String| {
        findings.extend((!holds).then(|| format!("{items} times {}: {text}", fill.item)));
    };
    let mut shard = FilledShard::new(fill, items);
    let state = shard.replica.state();
    for table in tables_of(fill) {
        let rows = match table {
            TableId::Messages if shard.message_file.is_empty() => state.queues.message_count(),
            TableId::MessageChunks if !shard.message_file.is_empty() => items,
            _ => state.row_count(table),
        };
        require(rows >= items / 2, format!("{table:?} has only {rows} rows"));
    }
    let hashed_ids = state.row_count(TableId::HashedIds) as u64;
    let files = write(&mut shard);
    let held_bytes = freed_bytes(shard);
    require(keeps_no_input(&files), "a loaded row keeps a part of a file in memory".into());
    [Way::Start, Way::Fetch, Way::Restore].map(|way| {
        let (mut blocks, mut state) = (0, None);
        let peak_bytes = peak_bytes(|| blocks = work::count(|| state = Some(way.load(&files))));
        let loaded_bytes = freed_bytes(state);
        let figures = format!(
            "{way:?} of {held_bytes} bytes takes {loaded_bytes}, at most {peak_bytes}, and {} blocks for each KiB",
            blocks / (held_bytes >> 10)
        );
        println!("{items} times {:.50}: {figures}", fill.item);
        require(peak_bytes <= way.bytes_max(held_bytes, &files), figures.clone());
        if way == Way::Start {
            require(loaded_bytes <= held_bytes + held_bytes / 50 + (128 << 10), figures.clone());
            let filed = if files.messages.is_empty() { 0 } else { items as u64 };
            let events = if fill == EVENTS { items as u64 } else { 0 };
            let of_small_rows = BLOCKS_PER_FILED_MESSAGE_MAX * filed + BLOCKS_PER_EVENT_MAX * events + BLOCKS_PER_HASHED_ID_MAX * hashed_ids;
            require(blocks <= BLOCKS_PER_KIB_MAX * (held_bytes >> 10) + of_small_rows, figures);
        }
        blocks
    })
}

/// Returns true if a loaded state does not refer to its snapshot, and no index to a message file.
fn keeps_no_input(files: &Files) -> bool {
    let snapshot = Bytes::copy_from_slice(&files.snapshot);
    let mut loader = Loader::new(files.header.shard, files.header.index, &single_node());
    loader.take(snapshot.clone());
    loader.work(&mut usize::MAX.clone()).expect("the snapshot is sound");
    let messages = Bytes::copy_from_slice(&files.messages);
    loader.load_messages(&[(1, messages.clone())].into()).expect("the messages are sound");
    let (_, mut state) = loader.into_state();
    // From now on, only an index could refer to `messages`.
    state.queues.store_mut().use_mapping(1, &files.messages);
    snapshot.is_unique() && (messages.is_empty() || messages.is_unique())
}

#[test]
fn each_table_loads_within_its_memory_and_with_linear_work() {
    let mut all_fills = Vec::new();
    for table in all_tables() {
        match growth(table) {
            Growth::By(fills) => {
                all_fills.extend(fills.iter().filter(|fill| !all_fills.contains(*fill)).collect::<Vec<_>>())
            }
            Growth::Like(other) => assert!(matches!(growth(other), Growth::By(_)), "{other:?} has no fill"),
            Growth::Little => {}
        }
    }
    let mut findings = Vec::new();
    for fill in all_fills {
        let [small, large] = [3, 30].map(|factor| measure(fill, factor * crate::size(), &mut findings));
        if (0..small.len()).any(|way| large[way] > GROWTH_MAX * small[way]) {
            findings.push(format!("{}: {small:?} blocks, then {large:?}", fill.item));
        }
    }
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}
