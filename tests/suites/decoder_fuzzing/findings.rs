//! Inputs with which the fuzzers have found errors.

use quorate_engine::journal::{Configuration, Meta};
use quorate_engine::snapshot::{Header, Loader};
use quorate_engine::state::State;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ShardId};
use quorate_protocol::wire::{Malformed, Wire};

use super::corpus::{snapshot_after, snapshot_pieces};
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
fn a_directory_with_an_impossible_segment_number_is_refused() {
    // The first and the last segment, then the synced position and two empty lists.
    let manifest = [meta().to_wire(), (1u64, u64::MAX).to_wire(), vec![0; 24].into()].concat();
    assert!(!targets::journal(&[meta().to_wire(), manifest.into()].join(targets::SEPARATOR)));
}

#[test]
fn a_snapshot_without_its_counters_is_refused() {
    let header = Header::new(ShardId::FIRST, (1, 1), 0, Configuration::default());
    let file = targets::write_snapshot(header, &mut State::empty(ShardId::FIRST, &meta()));
    let loaded = Loader::new(ShardId::FIRST, 1, &meta()).feed(&file);
    assert_eq!(loaded, Err(Malformed("the snapshot lacks a counter")));
}

#[test]
fn a_priority_above_the_limit_does_not_crash_the_loader() {
    let pieces = snapshot_pieces(&snapshot_after(b"PUB t body PRIORITY 7\r\n", FeatureLevel::NEWEST));
    let loads = |at: &usize| targets::snapshot(&[&pieces[..*at], &[200], &pieces[at + 1..]].concat());
    assert!((0..pieces.len()).filter(|at| pieces[*at] == 7).filter(loads).count() > 0);
}

#[test]
fn a_length_with_many_leading_zeros_gets_the_same_result_from_reads_of_any_size() {
    for width in 1..64 {
        let request = format!("*{:0width$}\r\n${:0width$}\r\nPING\r\n", 1, 4);
        let whole = targets::text_requests(request.as_bytes(), request.len());
        assert_eq!(targets::text_requests(request.as_bytes(), 1), whole, "{width} digits");
        targets::resp(format!("*2\r\n$3\r\nGET\r\n${:0width$}\r\nk\r\n", 1).as_bytes());
    }
}
