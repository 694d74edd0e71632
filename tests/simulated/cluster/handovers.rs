//! Requests that wait on a node without a replica of their shard, while the leader changes.

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::ShardId;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

const SHARD: u16 = 1;

/// Five nodes with four shards, and clients on a node without a replica of `SHARD`.
struct Waiting {
    cluster: ThreadCluster,
    tag: String,
    leader: u64,
    node: u64,
    /// A client of the other node without a replica. It holds the lock.
    holder: Client,
    lock_waiters: [Client; 2],
    worker: Client,
}

impl Waiting {
    fn start(level: FeatureLevel) -> Self {
        let mut cluster = ThreadCluster::start_with(Setup::new(5, 4), |config| config.max_level = level);
        cluster.wait_for_preferred_leaders();
        let (tag, leader) = (cluster.tag(SHARD), cluster.leader(SHARD).expect("the shard has a leader"));
        let outside: Vec<u64> =
            (1..=5).filter(|node| !cluster.entries(*node).contains_key(&ShardId(SHARD))).collect();
        let [node, other] = outside[..] else { panic!("the nodes {outside:?} have no replica") };
        let holder = cluster.connect(other);
        assert_eq!(cluster.ask_last(holder, &format!("LOCK {tag}lock; QSET {tag}jobs MAXDELIVER 1")), "OK");
        let commands = ["LOCK {}lock WAIT 60000", "LOCK {}lock WAIT 60000", "FETCH {}jobs BLOCK 60000"];
        let [first, second, worker] = commands.map(|command| {
            let client = cluster.connect(node);
            cluster.send(client, &command.replace("{}", &tag));
            cluster.run_for(100_000);
            client
        });
        Self { cluster, tag, leader, node, holder, lock_waiters: [first, second], worker }
    }

    fn release(&mut self) {
        let tag = &self.tag;
        assert_eq!(self.cluster.ask(self.holder, &format!("UNLOCK {tag}lock; PUB {tag}jobs job"))[0], "1");
    }
}

#[test]
fn requests_on_a_node_without_a_replica_keep_their_places_when_the_leader_changes() {
    let changes: [fn(&mut Waiting); 3] = [
        |run| run.cluster.stop(run.leader),
        |run| run.cluster.kill(run.leader),
        |run| {
            let next = (1..=5).find(|node| ![run.leader, run.node].contains(node)).expect("there are five");
            assert_eq!(run.cluster.ask_last(run.holder, &format!("MEMBER LEAD {next} SHARD {SHARD}")), "OK");
            run.cluster
                .run_until("the chosen node leads", |it| (it.leader(SHARD) == Some(next)).then_some(()));
        },
    ];
    // This also holds during an upgrade.
    let levels = [FeatureLevel::FLOOR, FeatureLevel::NEWEST, FeatureLevel::NEWEST];
    for (change, level) in changes.into_iter().zip(levels) {
        let mut run = Waiting::start(level);
        change(&mut run);
        run.cluster.run_for(2_000_000);
        run.release();
        let Waiting { mut cluster, tag, lock_waiters, worker, .. } = run;
        assert!(cluster.read(worker).text().ends_with(" 1 job"));
        for waiter in lock_waiters {
            let token = cluster.read(waiter).text();
            assert_eq!(cluster.ask_last(waiter, &format!("UNLOCK {tag}lock TOKEN {token}")), "1");
        }
    }
}

#[test]
fn a_wait_whose_reply_is_lost_keeps_no_lock_and_fails_no_job() {
    let mut run = Waiting::start(FeatureLevel::NEWEST);
    run.cluster.cut(run.node, run.leader, true);
    run.release();
    let Waiting { mut cluster, tag, holder, lock_waiters: [first, second], worker, .. } = run;
    cluster.repair();
    for client in [first, worker] {
        assert!(cluster.read(client).text().starts_with("-INDOUBT"));
    }
    let token = cluster.read(second).text();
    assert_eq!(cluster.ask_last(second, &format!("UNLOCK {tag}lock TOKEN {token}")), "1");
    assert!(cluster.ask_last(holder, &format!("FETCH {tag}jobs BLOCK 1000")).ends_with(" 2 job"));
}
