//! RATELIMIT beside a model, with seeded terms and times.

use quorate_harness::rng::Rng;
use quorate_protocol::id::ShardId;
use quorate_thread_cluster::{Setup, ThreadCluster};

use crate::seeded::seeds;

const KEY: &str = "the-limited-key";

/// The generic cell rate algorithm as its standard describes it, with a theoretical arrival time.
/// Times are multiplied by the limit, so that none is rounded.
struct Model {
    limit: u64,
    period_ms: u64,
    burst: u64,
    arrival: u64,
}

impl Model {
    fn call(&mut self, time_ms: u64, cost: u64) -> [u64; 3] {
        let (now, tolerance) = (time_ms * self.limit, self.burst * self.period_ms);
        let next = self.arrival.max(now) + cost * self.period_ms;
        let is_allowed = next <= now + tolerance;
        if is_allowed {
            self.arrival = next;
        }
        let remaining = (now + tolerance - self.arrival.max(now)) / self.period_ms;
        [is_allowed.into(), remaining, next.saturating_sub(now + tolerance).div_ceil(self.limit)]
    }
}

fn logged_calls(cluster: &ThreadCluster) -> u64 {
    let entries = &cluster.entries(1)[&ShardId(0)];
    entries.iter().flat_map(|entry| entry.data.windows(KEY.len())).filter(|it| *it == KEY.as_bytes()).count()
        as u64
}

#[test]
fn each_verdict_is_that_of_the_model_and_only_allowed_calls_are_logged() {
    for seed in seeds(12) {
        let mut rng = Rng::new(seed, 0);
        let mut cluster = ThreadCluster::start(Setup { round_trip_us: 100, seed, ..Setup::new(3, 1) });
        cluster.wait_for_preferred_leaders();
        cluster.run_for(500_000);
        let node = rng.between(1..4);
        let client = cluster.connect(node);
        let (limit, period_ms) = (rng.pick(&[1, 3, 7, 100, 2999]), rng.pick(&[7, 100, 1000, 60_000]));
        let burst = rng.pick(&[1, 4, limit]);
        let mut model = Model { limit, period_ms, burst, arrival: 0 };
        let (start_us, mut time_ms, mut allowed) = (cluster.now_us(), 0, 0);
        for _ in 0..60 {
            let pause_max_ms = rng.pick(&[2, 20, 300]);
            time_ms += 10 + rng.below(pause_max_ms);
            cluster.run_for(start_us + time_ms * 1000 - cluster.now_us());
            let costs =
                Vec::from_iter((0..rng.between(1..9)).map(|_| 1 + rng.below(burst) / rng.between(1..5)));
            let line =
                |cost: &u64| format!("RATELIMIT {KEY} {limit} {period_ms}ms BURST {burst} COST {cost}");
            let replies = cluster.ask(client, &Vec::from_iter(costs.iter().map(line)).join("; "));
            for (reply, cost) in replies.iter().zip(costs) {
                let numbers =
                    reply.split(|c: char| !c.is_ascii_digit()).filter_map(|it| it.parse::<u64>().ok());
                let expected = model.call(time_ms, cost);
                assert_eq!(Vec::from_iter(numbers), expected, "seed {seed} at {time_ms} ms: {}", line(&cost));
                allowed += expected[0];
            }
        }
        assert_eq!(logged_calls(&cluster), allowed, "seed {seed}");
    }
}
