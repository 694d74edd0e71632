//! Tests the simulator itself: runs without a deliberate bug report no violation, equal seeds give
//! equal runs, and the checks find every deliberate bug.

use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_sim::check::deletions::Path;
use quorate_sim::expected_checks::{ExpectedCheck, expected_check};
use quorate_sim::progress::{self, Sight};
use quorate_sim::{Bug, Report, Settings, run};

/// For each deliberate bug, the simulator runs with up to this many seeds. At least one run must
/// find the bug.
const SEEDS_MAX: u64 = 200;

/// A seed that finds the bug, for each bug that seed 1 does not find. The table only saves time: if
/// a seed no longer finds its bug, the test searches for another one and prints its row.
const KNOWN_SEEDS: &[(Bug, u64)] = &[
    (Bug::AckCrossesGroups, 5),
    (Bug::AllClientsFill, 4),
    (Bug::AppliedAfterRejection, 11),
    (Bug::BatchGrantsUnrecorded, 3),
    (Bug::BusyWorkerNeverReserved, 5),
    (Bug::CancelMissesRequest, 3),
    (Bug::CatchUpReportsMemory, 3),
    (Bug::ChildWakesNoParent, 2),
    (Bug::ClockCheckedLate, 3),
    (Bug::CloseOvertakesRequests, 10),
    (Bug::CommitSharesBlock, 9),
    (Bug::ConfigurationForgotten, 12),
    (Bug::ConflictIgnored, 6),
    (Bug::CutOffSubscribersStay, 3),
    (Bug::DeadLetterLosesSteps, 2),
    (Bug::DeadlockIgnored, 2),
    (Bug::DedupeIgnored, 3),
    (Bug::DeletedDataKept, 2),
    (Bug::DeletedEntriesExpected, 10),
    (Bug::DisplacedAttemptUnanswered, 3),
    (Bug::DoubleGrant, 3),
    (Bug::DroppedStateTakesEntries, 3),
    (Bug::DurableKeysEvicted, 3),
    (Bug::EarlierJobsNotSuspected, 9),
    (Bug::ElectionIgnoresDisk, 2),
    (Bug::EndedWaitBlocksLock, 3),
    (Bug::EvictionWithheld, 2),
    (Bug::ExecUnchecked, 3),
    (Bug::ExpiredLeaseRenewed, 5),
    (Bug::ExpiryWakesNoReader, 4),
    (Bug::FieldDeleteTakesHash, 2),
    (Bug::FollowerFillsLeader, 16),
    (Bug::FullDiskRefusesDeletes, 2),
    (Bug::FullNodeRefusesLocks, 69),
    (Bug::FullNodeRefusesWorkers, 6),
    (Bug::FutileEviction, 2),
    (Bug::GroupDelPurgesTopic, 4),
    (Bug::GroupDelRepliesFirst, 2),
    (Bug::IdleTopicLosesSettings, 2),
    (Bug::InvalidatedLineKept, 2),
    (Bug::InvalidationPushMissed, 3),
    (Bug::IsolatedJoinsOthers, 8),
    (Bug::JobsNeverHeld, 2),
    (Bug::KeyLimitExceeded, 3),
    (Bug::LearnerForgetsBuffers, 6),
    (Bug::LeaseBeyondHome, 5),
    (Bug::LeaseBeyondPromise, 33),
    (Bug::LeaseKeptInTransfer, 3),
    (Bug::LeasesNotRestarted, 27),
    (Bug::LevelAssumed, 4),
    (Bug::LockDeadlinesOverlooked, 6),
    (Bug::LongLockoutForgotten, 13),
    (Bug::LongProbesRepeated, 19),
    (Bug::LostAck, 2),
    (Bug::LostFlush, 3),
    (Bug::LostLockUnreported, 4),
    (Bug::LostPushesCounted, 17),
    (Bug::LostReplicaActs, 122),
    (Bug::MaxLeasedExceeded, 9),
    (Bug::MemberSessionEndsEarly, 10),
    (Bug::MessageFileUnsynced, 2),
    (Bug::MessageGapsNotRelayed, 7),
    (Bug::MissedInvalidation, 3),
    (Bug::MoveDropsHeaders, 3),
    (Bug::NewJobsAlwaysHeld, 2),
    (Bug::NoRedelivery, 3),
    (Bug::OnlyBlamedCrashesCount, 2),
    (Bug::OwnWriteAssumedDone, 24),
    (Bug::PassingCommandWaits, 5),
    (Bug::PauseLostWithLeader, 13),
    (Bug::PrefixWakesNoReader, 2),
    (Bug::ProgressKeepsFailures, 2),
    (Bug::PubNeedsDefaultGroup, 3),
    (Bug::PurgeWakesNoCaller, 2),
    (Bug::RateLostWithLeader, 24),
    (Bug::ReadOvertakesWrites, 4),
    (Bug::RecycledRecord, 44),
    (Bug::RedriveSkipsAllOrphans, 2),
    (Bug::ReleaseWakesNoReader, 2),
    (Bug::RemovedChildUnreported, 2),
    (Bug::RenewalAnswersInvalidation, 41),
    (Bug::ReserveSharedByAllJobs, 12),
    (Bug::RetriedJobDoubled, 2),
    (Bug::RetriedJobLost, 3),
    (Bug::RetryAppliedTwice, 19),
    (Bug::ReturnedKeyGoesFirst, 22),
    (Bug::SessionEndIsFailure, 5),
    (Bug::SlotOverbooked, 3),
    (Bug::SlotsKeptApart, 5),
    (Bug::SlowLinksShortenLease, 7),
    (Bug::SnapshotOvertakesAppends, 10),
    (Bug::StaleAckAccepted, 4),
    (Bug::StaleReads, 3),
    (Bug::StallsForgotten, 2),
    (Bug::StepCommitsTwice, 2),
    (Bug::TenantLeasesIgnored, 2),
    (Bug::WaitAssumed, 3),
    (Bug::WaiterOvertaken, 2),
    (Bug::WatchIgnored, 4),
    (Bug::ZoneLossNeedsNoMajority, 2),
];

fn settings(seconds: u64) -> Settings {
    Settings { seconds, ..Settings::default() }
}

/// A check finds nothing in a situation that never occurs. So seeds run until each of the rarer
/// situations has occurred often enough.
#[test]
fn correct_runs_report_no_violation_and_reach_rare_situations() {
    /// A situation, its number in a run, and the number that all runs together must exceed.
    type Situation = (&'static str, fn(&Report) -> u64, u64);
    const SITUATIONS: &[Situation] = &[
        ("evictions", |report| report.room[0] as u64, 10),
        ("writes rejected for lack of memory", |report| report.room[1] as u64, 10),
        ("restored backups", |report| report.restored, 5),
        ("upgraded clusters", |report| report.is_upgraded.into(), 3),
        ("downgraded nodes", |report| report.downgrades, 0),
        ("log entries read from a journal for followers", |report| report.log_reads, 500),
        ("changes of users without a running node", |report| report.user_changes_without_node, 20),
        ("changes that waiting reads have reported", |report| report.observed_changes, 200),
        ("done jobs", |report| report.progress.count(Sight::DoneJob), 200),
        ("dead jobs", |report| report.progress.count(Sight::DeadJob), 10),
        ("jobs that faults have left", |report| report.progress.count(Sight::JobLeftByFaults), 50),
        ("jobs of subscribers", |report| report.progress.count(Sight::PushedJob), 50),
        ("crashes of workers", |report| report.progress.count(Sight::WorkerCrash), 20),
        ("awaited child jobs", |report| report.progress.count(Sight::AwaitedChild), 10),
        ("resumed jobs", |report| report.progress.count(Sight::ResumedJob), 10),
        ("joined children", |report| report.progress.count(Sight::JoinedChild), 0),
        ("ends in histories", |report| report.progress.count(Sight::RecordedEnd), 20),
        ("revived pipelines", |report| report.progress.count(Sight::RevivedPipeline), 1),
        ("locks in handlers", |report| report.progress.count(Sight::LockInHandler), 10),
        ("awaited locks", |report| report.progress.count(Sight::AwaitedGrant), 200),
        ("timers across a fault", |report| report.progress.count(Sight::TimerAcrossFault), 5),
        ("results on a full node", |report| report.progress.count(Sight::ResultOnFullNode), 10),
        ("backlogs of flows in full memory", |report| report.progress.count(Sight::FlowsInFullMemory), 0),
        ("nodes full of small jobs", |report| report.progress.count(Sight::FullOfSmallJobs), 0),
    ];
    let (mut reports, mut too_rare) = (Vec::new(), Vec::new());
    for seed in 1..=60 {
        let report = run(seed, &settings(6));
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(
            seed > 6 || report.operations > 50,
            "seed {seed} has too few operations: {}",
            report.operations
        );
        reports.push(report);
        too_rare.clear();
        for &(name, count, floor) in SITUATIONS {
            let total: u64 = reports.iter().map(count).sum();
            too_rare.extend((total <= floor).then(|| format!("{name}: {total}")));
        }
        let is_missing = |path: &&Path| reports.iter().all(|report| !report.deletion_paths.contains(path));
        too_rare.extend(Path::ALL.iter().filter(is_missing).map(|path| format!("the deletion {path:?}")));
        if seed >= 6 && too_rare.is_empty() {
            return;
        }
    }
    panic!("these situations are too rare: {too_rare:?}");
}

#[test]
fn a_read_that_is_sent_again_may_share_the_refusal_of_its_first_attempt() {
    assert_eq!(run(551_953_374, &settings(20)).violation, None);
}

#[test]
fn equal_seeds_give_equal_runs_and_other_seeds_do_not() {
    let (first, again, other) = (run(5, &settings(4)), run(5, &settings(4)), run(6, &settings(4)));
    assert_eq!(first, again);
    assert_ne!(first.hash, other.hash);
    let traced = Settings { keep: 50, ..settings(4) };
    assert_eq!(run(5, &traced).hash, first.hash, "recording a trace must not change the run");
}

/// Searches for a run that violates `property` with the bug, and passes without it. The seed
/// `known` comes first.
fn find_in_simulation(bug: Bug, property: &str, known: u64) -> Result<(), String> {
    let only_progress = [
        progress::JOBS,
        progress::LOCKS,
        progress::TIMERS,
        progress::FULL_NODE,
        progress::FLOWS,
        progress::RECORDS,
    ]
    .contains(&property);
    // With this bug, an earlier scenario violates another property first.
    let scenario =
        if bug == Bug::OldEntriesRaised { "old logs open whole after a stop of all nodes" } else { property };
    let only_scenario = quorate_sim::is_checked_by_scenario(scenario).then(|| scenario.to_owned());
    let settings = Settings { bug: Some(bug), only_progress, only_scenario, ..settings(5) };
    let mut seeds = [known].into_iter().chain((1..=SEEDS_MAX).filter(|seed| *seed != known));
    let seed = seeds
        .find(|seed| run(*seed, &settings).violation.is_some_and(|found| found.property == property))
        .ok_or_else(|| format!("none of {SEEDS_MAX} seeds violates {property:?}"))?;
    if seed != known {
        // The test framework shows the output of `println!` only for failed tests.
        let _ = writeln!(std::io::stdout(), "update KNOWN_SEEDS in {}: (Bug::{bug:?}, {seed}),", file!());
    }
    let correct = run(seed, &Settings { without_bug: true, ..settings });
    match correct.violation {
        Some(violation) => Err(format!("seed {seed} also fails without the bug: {violation:?}")),
        None if correct.verdicts.too_often_undecided().contains(&property) => {
            Err(format!("seed {seed} is undecided without the bug"))
        }
        None => Ok(()),
    }
}

/// Checks that another test exists and uses the bug. That test runs with and without it.
fn find_in_test(bug: Bug, file: &str, test: &str) -> Result<(), String> {
    let path = format!("{}/../../../{file}", env!("CARGO_MANIFEST_DIR"));
    let source = std::fs::read_to_string(path).map_err(|why| format!("{file}: {why}"))?;
    let body =
        source.split_once(&format!("#[test]\nfn {test}()")).and_then(|(_, rest)| rest.split("\n}").next());
    let uses_bug = body.is_some_and(|body| body.contains(&format!("Bug::{bug:?}")));
    uses_bug.then_some(()).ok_or_else(|| format!("{file} has no test {test} with this bug"))
}

#[test]
fn every_deliberate_bug_is_found() {
    let next = AtomicUsize::new(0);
    let search = || {
        let mut missed = Vec::new();
        while let Some(&bug) = Bug::ALL.get(next.fetch_add(1, Ordering::Relaxed)) {
            let known = KNOWN_SEEDS.iter().find(|row| row.0 == bug).map_or(1, |row| row.1);
            let found = match expected_check(bug) {
                ExpectedCheck::Property(property) => find_in_simulation(bug, property, known),
                ExpectedCheck::Test(file, test) => find_in_test(bug, file, test),
            };
            missed.extend(found.err().map(|why| format!("{bug:?}: {why}")));
        }
        missed
    };
    let missed: Vec<String> = std::thread::scope(|scope| {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let searches: Vec<_> = (0..processors).map(|_| scope.spawn(search)).collect();
        searches.into_iter().flat_map(|search| search.join().expect("the simulator does not panic")).collect()
    });
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
fn random_applications_find_the_stalls_that_scenarios_were_written_for() {
    assert_eq!(find_in_simulation(Bug::FullNodeRefusesResults, progress::FULL_NODE, 6), Ok(()));
    assert_eq!(find_in_simulation(Bug::SuspectHoldsForever, progress::JOBS, 3), Ok(()));
}

#[test]
fn random_applications_find_a_healthy_job_that_dies() {
    assert_eq!(find_in_simulation(Bug::KeepCountsAsFailure, progress::JOBS, 4), Ok(()));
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
