//! Tests the simulator itself: runs without a deliberate bug report no violation, equal seeds give
//! equal runs, and the checks find every deliberate bug.

use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_tests::sim::{Bug, Settings, run};

/// For each deliberate bug, the simulator runs with up to this many seeds. At least one run must
/// find the bug.
const SEEDS_MAX: u64 = 200;
/// Deliberate bugs that the simulator finds too rarely. So they are not tested here, but in
/// `engine/tests/leader_leases.rs`.
const RARE_BUGS: [Bug; 2] = [Bug::LeaseFromResponse, Bug::VoteLockoutForgotten];

fn settings(seconds: u64) -> Settings {
    Settings { seconds, ..Settings::default() }
}

#[test]
fn correct_runs_report_no_violation() {
    for seed in 1..=6 {
        let report = run(seed, &settings(6));
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(report.operations > 50, "seed {seed} has too few operations: {}", report.operations);
    }
}

#[test]
fn memory_limits_cause_evictions_and_rejected_writes() {
    let mut counts = [0, 0];
    for seed in 1..=60 {
        let report = run(seed, &settings(4));
        assert_eq!(report.violation, None, "seed {seed}");
        counts = [counts[0] + report.room[0], counts[1] + report.room[1]];
        if counts.iter().all(|times| *times > 10) {
            return;
        }
    }
    panic!("too few evictions or rejected writes: {counts:?}");
}

#[test]
fn backups_are_taken_under_faults_and_restored() {
    let mut restored = 0;
    for seed in 1..=60 {
        let report = run(seed, &settings(4));
        assert_eq!(report.violation, None, "seed {seed}");
        restored += report.restored;
        if restored > 5 {
            return;
        }
    }
    panic!("too few restored backups: {restored}");
}

#[test]
fn clusters_are_upgraded_under_faults_and_nodes_go_back() {
    let (mut upgraded, mut downgrades) = (0, 0);
    for seed in 1..=60 {
        let report = run(seed, &settings(8));
        assert_eq!(report.violation, None, "seed {seed}");
        (upgraded, downgrades) = (upgraded + report.upgraded, downgrades + report.downgrades);
        if upgraded > 3 && downgrades > 0 {
            return;
        }
    }
    panic!("too few upgrades or downgrades: {upgraded}, {downgrades}");
}

#[test]
fn leaders_read_old_log_entries_from_the_journal_for_followers() {
    let mut log_reads = 0;
    for seed in 1..=60 {
        let report = run(seed, &settings(4));
        assert_eq!(report.violation, None, "seed {seed}");
        log_reads += report.log_reads;
        if log_reads > 500 {
            return;
        }
    }
    panic!("too few entries were read from a journal: {log_reads}");
}

#[test]
fn equal_seeds_give_equal_runs_and_other_seeds_do_not() {
    let (first, again, other) = (run(5, &settings(4)), run(5, &settings(4)), run(6, &settings(4)));
    assert_eq!(first, again);
    assert_ne!(first.hash, other.hash);
    let traced = Settings { keep: 50, ..settings(4) };
    assert_eq!(run(5, &traced).hash, first.hash, "recording a trace must not change the run");
}

#[test]
fn every_deliberate_bug_is_found() {
    let bugs: Vec<Bug> = Bug::ALL.iter().copied().filter(|bug| !RARE_BUGS.contains(bug)).collect();
    let next = AtomicUsize::new(0);
    let search = || {
        let mut missed = Vec::new();
        while let Some(&bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let settings = Settings { bug: Some(bug), ..settings(5) };
            if !(1..=SEEDS_MAX).any(|seed| run(seed, &settings).violation.is_some()) {
                missed.push(bug);
            }
        }
        missed
    };
    let missed: Vec<Bug> = std::thread::scope(|scope| {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let searches: Vec<_> = (0..processors).map(|_| scope.spawn(search)).collect();
        searches.into_iter().flat_map(|search| search.join().expect("the simulator does not panic")).collect()
    });
    assert!(missed.is_empty(), "no checker finds these bugs within {SEEDS_MAX} seeds: {missed:?}");
}

#[test]
fn nodes_stop_when_a_mapped_message_file_is_corrupted() {
    let mut stops = 0;
    for seed in 1..=40 {
        let report = run(seed, &Settings { rot: true, nodes: Some(3), ..settings(4) });
        assert_eq!(report.violation, None, "seed {seed}");
        stops += report.stops;
        if stops > 3 {
            return;
        }
    }
    panic!("too few stopped nodes: {stops}");
}
