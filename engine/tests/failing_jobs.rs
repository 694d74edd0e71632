//! Tests a backlog on full nodes whose jobs all fail for a while, across snapshots and restarts.

use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::effect::{Input, NodeCommand, NodeMemory};
use quorate_protocol::reply::Reply;

use crate::client_sessions::SECOND;
use crate::simulated_cluster::{SimulatedCluster, op};

const JOBS: usize = 1000;
const FULL: NodeMemory = NodeMemory { capacity_bytes: 4 << 20, free_bytes: 0, ..NodeMemory::UNLIMITED };

fn ask(cluster: &mut SimulatedCluster, line: &str) -> Reply {
    let id = cluster.submit_next(1, vec![op(line)]);
    cluster.run_until(line, |cluster| cluster.answer(1, id).is_some());
    cluster.answer(1, id).expect("the reply has arrived")
}

/// Answers jobs for ten seconds; `#` stands for the ID. Counts all deliveries, and the first ones.
fn work(cluster: &mut SimulatedCluster, count: u64, answer: &str) -> [usize; 2] {
    let (end_us, mut answered, mut new) = (cluster.now.mono + 10_000_000, 0, 0);
    while cluster.now.mono < end_us {
        let Reply::Array(jobs) = ask(cluster, &format!("FETCH jobs COUNT {count} BLOCK 3000")) else {
            continue;
        };
        let answer_of = |job: &Reply| {
            let Reply::Array(fields) = job else { panic!("{job:?}") };
            let Reply::Int(id) = fields[0] else { panic!("{job:?}") };
            op(&answer.replace('#', &id.to_string()))
        };
        cluster.submit_next(1, jobs.iter().map(answer_of).collect());
        cluster.run(1);
        answered += jobs.len();
        new += jobs.iter().filter(|job| matches!(job, Reply::Array(it) if it[1] == Reply::Int(1))).count();
    }
    [answered, new]
}

/// Returns how many new jobs fail in three periods, and how many jobs are left after them.
fn run(seed: u64, memory: NodeMemory, bug: ActiveBug) -> ([usize; 3], usize) {
    let mut state = seed;
    let mut random = |below: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % below
    };
    let mut cluster = SimulatedCluster::new(3);
    (cluster.shards, cluster.bug) = (1, bug);
    (1..=3).for_each(|node| cluster.start(node));
    cluster.run(3 * SECOND);
    let publish =
        |n| op(&if seed.is_multiple_of(2) { format!("PUB jobs m KEY {n}") } else { "PUB jobs m".into() });
    cluster.submit_next(1, (0..JOBS).map(publish).collect());
    cluster.run(SECOND);
    let mut dead = 0;
    let failed = [(); 3].map(|()| {
        let node = 1 + random(3);
        let snapshot = cluster.submit_to_node(node, NodeCommand::Snapshot);
        cluster.run_until("the snapshot", |cluster| cluster.answer(node, snapshot).is_some());
        cluster.start(node);
        cluster.post(node, Input::Memory(memory));
        cluster.run(3 * SECOND);
        let options =
            ["DELAY 9000 REASON down", "KEEP DELAY 9000", "DEAD"][usize::try_from(random(3)).unwrap_or(0)];
        let [failed, new] = work(&mut cluster, 20 + random(20), &format!("NACK jobs # {options}"));
        dead += if options == "DEAD" { failed } else { 0 };
        new
    });
    let done: usize = [(); 2].map(|()| work(&mut cluster, 50, "ACK jobs #")[0]).iter().sum();
    cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
    (failed, JOBS - dead - done)
}

#[test]
fn a_full_node_delivers_few_jobs_until_one_succeeds() {
    for seed in 1..=8 {
        let ([first, second, third], left) = run(seed, FULL, ActiveBug::default());
        assert!((25..60).contains(&first), "seed {seed}: {first}");
        assert!((3..10).contains(&second) && (3..10).contains(&third), "seed {seed}: {second}, {third}");
        assert_eq!(left, 0, "seed {seed}");
    }
}

#[test]
fn failures_slow_nothing_down_with_free_memory() {
    assert!(run(1, NodeMemory::UNLIMITED, ActiveBug::default()).0[0] >= JOBS);
}

#[cfg(feature = "bugs")]
#[test]
fn deliberate_bugs_are_found() {
    use quorate_engine::deliberate_bugs::Bug;
    let run_with = |bug| run(1, FULL, ActiveBug(Some(bug)));
    assert!(run_with(Bug::FailuresExhaustReserve).0[0] >= JOBS);
    assert!(run_with(Bug::SlowdownNeverEnds).1 > JOBS / 2);
}
