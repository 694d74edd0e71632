//! A property test with generated commands, transactions and session frames of extreme sizes and
//! numbers. `run.rs` says what must hold. The fuzzer `requests` runs the same code.
//!
//! `QUORATE_SEEDS=1000..9000` chooses other seeds.

mod files;
mod generator;
mod run;
mod strict;
mod syntax;

use std::collections::BTreeSet;
use std::ops::Range;

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_protocol::command::{Family, TABLE};
use quorate_protocol::feature_level::FeatureLevel;
use xxhash_rust::xxh3::xxh3_64_with_seed;

fn input(seed: u64) -> Vec<u8> {
    (0..=u8::MAX).flat_map(|n| xxh3_64_with_seed(&[n], seed).to_le_bytes()).collect()
}

fn seeds() -> Range<u64> {
    let text = std::env::var("QUORATE_SEEDS").unwrap_or_else(|_| "0..500".into());
    let range = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    range.expect("QUORATE_SEEDS has the form 0..500")
}

#[test]
fn no_generated_request_harms_a_shard() {
    let mut commands = BTreeSet::new();
    for seed in seeds() {
        let report =
            std::panic::catch_unwind(|| run::run(&input(seed), FeatureLevel::NEWEST, ActiveBug(None)));
        let (found, accepted) = report.unwrap_or_else(|_| panic!("seed {seed} panics"));
        assert!(found.is_empty(), "seed {seed}: {found:#?}");
        commands.extend(accepted);
    }
    let of_shards = TABLE
        .iter()
        .filter(|spec| matches!(spec.family, Family::Keys | Family::Hashes | Family::Locks | Family::Queues));
    let missing = Vec::from_iter(of_shards.map(|spec| spec.name).filter(|name| !commands.contains(name)));
    assert!(missing.is_empty() || seeds().count() < 200, "no valid form of {missing:?} was generated");
}

/// Level 2 still has the faults that level 3 repairs. The first seeds only save time.
#[test]
fn known_faults_are_found() {
    for (first_seed, level, bug, words) in [
        (827, 2, None, ["the replies exceed their limit", "RENAME"]),
        (692, 2, None, ["a transaction with short replies is refused", "SETBIT"]),
        (47, 2, Some(Bug::OrphanedReplyRefused), ["a snapshot does not load", "without a session"]),
        (3962, 3, Some(Bug::GapNotHashed), ["the writer refuses its snapshot", "footer"]),
    ] {
        let finds = |&seed: &_| {
            let (found, _) = run::run(&input(seed), FeatureLevel(level), ActiveBug(bug));
            found.iter().any(|line| words.iter().all(|word| line.contains(word)))
        };
        let seed = (first_seed..20_000).find(finds).unwrap_or_else(|| panic!("no seed finds {words:?}"));
        let repaired = if bug.is_some() { FeatureLevel(level) } else { FeatureLevel::NEWEST };
        let (found, _) = run::run(&input(seed), repaired, ActiveBug::default());
        assert!(found.is_empty(), "seed {seed} without the fault: {found:?}");
    }
}
