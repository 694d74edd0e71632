//! Inputs with which the fuzzers have found errors.

use quorate_engine::journal::{Configuration, Meta};
use quorate_engine::snapshot::{Header, Loader};
use quorate_engine::state::State;
use quorate_protocol::id::{Boot, ShardId};
use quorate_protocol::wire::{Malformed, Wire};

use super::targets::{self, meta};

#[test]
fn a_part_of_a_chunk_header_is_no_work_for_the_loader() {
    let mut loader = Loader::new(ShardId::FIRST, 1, &meta());
    assert_eq!(loader.feed(b"\x01QSN\x01QS"), Ok(false));
    assert!(!loader.has_work());
}

#[test]
fn a_directory_with_impossible_numbers_in_its_identity_is_refused() {
    for meta in [Meta { shards: 0x4000, boot: Boot(1), ..meta() }, Meta { boot: Boot(u64::MAX), ..meta() }] {
        assert!(!targets::journal(&meta.to_wire()));
    }
}

#[test]
fn a_snapshot_without_its_counters_is_refused() {
    let header = Header::new(ShardId::FIRST, (1, 1), 0, Configuration::default());
    let file = targets::write_snapshot(header, &mut State::empty(ShardId::FIRST, &meta()));
    let loaded = Loader::new(ShardId::FIRST, 1, &meta()).feed(&file);
    assert_eq!(loaded, Err(Malformed("the snapshot lacks a counter")));
}
