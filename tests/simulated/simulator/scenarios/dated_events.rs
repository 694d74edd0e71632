//! Jobs run before, across and after two outages. Before the second, all wall clocks jump. Each
//! event must have its result and the right times, and SINCE and UNTIL must select what a filter on
//! the whole history does.

use quorate_harness::rng::Rng;
use quorate_protocol::limits::EVENT_RESULT_BYTES_MAX;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

pub(crate) const PROPERTY: &str = "events have their results and times";

const OUTAGE_US: u64 = 5_000_000;
/// The time of a PUB is rounded to half a second, and each reply takes a moment.
const TOLERANCE_MS: u64 = 1000;

struct Job {
    name: String,
    delivery: String,
    /// The wall time of its PUB, its FETCH and its first step.
    begun_at: u64,
    /// The wall time of its second step and its ACK.
    ended_at: u64,
    /// The result that its ACK has asked to keep.
    result: Option<String>,
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_catch_up());
    cluster.world.nodes.iter_mut().for_each(|node| node.clock.set_right());
    cluster.wait_for_preferred_leaders()?;
    cluster.ask("QSET t HISTORY 1000 3600000")?;
    let mut jobs = Vec::new();
    for longest_bytes in [EVENT_RESULT_BYTES_MAX, EVENT_RESULT_BYTES_MAX + 1] {
        let is_second = !jobs.is_empty();
        for result_bytes in [None, Some(1 + cluster.rng.index(2000)), Some(longest_bytes)] {
            jobs.push(Job::begin(cluster)?.end(cluster, result_bytes)?);
        }
        let interrupted = Job::begin(cluster)?;
        if is_second {
            let seed = cluster.rng.draw();
            cluster.world.nodes.iter_mut().for_each(|node| node.clock.jump(&mut Rng::new(seed, 0)));
            // A jump during the outage would count as downtime, and end the history.
            cluster.run_for(REPORT_US)?;
        }
        cluster.restart_all(OUTAGE_US)?;
        jobs.push(Job::begin(cluster)?.end(cluster, Some(1))?);
        jobs.push(interrupted.end(cluster, Some(100))?);
    }
    let events = cluster.events("t", "")?;
    if events.len() != jobs.len() {
        return Err(format!("{} jobs have {} events", jobs.len(), events.len()));
    }
    for (job, event) in jobs.iter().rev().zip(&events) {
        job.check_result(event)?;
        job.check_times(event)?;
    }
    (0..12).try_for_each(|_| check_range(cluster, &jobs, &events))
}

fn wall_ms(cluster: &Cluster) -> u64 {
    cluster.world.nodes[0].clock.read(cluster.world.time).wall
}

impl Job {
    fn begin(cluster: &mut Cluster) -> Result<Self, String> {
        let name = cluster.random_text();
        cluster.ask(&format!("PUB t m NAME {name}"))?;
        let begun_at = wall_ms(cluster);
        let delivery = cluster.next_delivery("t", 1000)?.ok_or("the job is not delivered")?;
        cluster.ask(&format!("QSTEP t {delivery} first v"))?;
        Ok(Self { name, delivery, begun_at, ended_at: 0, result: None })
    }

    fn end(self, cluster: &mut Cluster, result_bytes: Option<usize>) -> Result<Self, String> {
        let result = result_bytes.map(|bytes| String::from_iter(self.name.chars().cycle().take(bytes)));
        let options = result.as_ref().map_or("unkept".into(), |result| format!("{result} HISTORY"));
        cluster.ask(&format!("QSTEP t {} second v", self.delivery))?;
        let ended_at = wall_ms(cluster);
        cluster.expect(&format!("ACK t {} RESULT {options}", self.delivery), &Reply::Int(1))?;
        Ok(Self { ended_at, result, ..self })
    }

    fn check_result(&self, event: &Reply) -> CheckResult {
        let expected = match &self.result {
            None => [Reply::Nil, Reply::Nil, Reply::Nil],
            Some(result) if result.len() > EVENT_RESULT_BYTES_MAX => [Reply::Int(1), Reply::Nil, Reply::Nil],
            Some(result) => [Reply::Nil, Reply::int(result.len() as u64), Reply::text(result.clone())],
        };
        let found = ["result_too_large", "result_size", "result"].map(|name| field(event, name).clone());
        if found != expected {
            let [found, expected] = [found, expected].map(|fields| format!("{fields:?}"));
            return Err(format!("an event has the result {found:.80}, not {expected:.80}"));
        }
        Ok(())
    }

    fn check_times(&self, event: &Reply) -> CheckResult {
        let mut fields = vec![field(event, "published_at"), field(event, "started_at")];
        fields.extend(elements(field(event, "entries")).iter().map(|entry| field(entry, "at")));
        fields.push(field(event, "ended_at"));
        let times = Vec::from_iter(fields.into_iter().map(number));
        // If the clocks were set back meanwhile, the order counts.
        let begun_at = self.begun_at.min(self.ended_at);
        let expected = [begun_at, begun_at, begun_at, self.ended_at, self.ended_at];
        let are_near =
            times.iter().zip(expected).all(|(time, true_time)| time.abs_diff(true_time) <= TOLERANCE_MS);
        if times.len() != expected.len() || !times.is_sorted() || !are_near {
            return Err(format!("a job has the times {times:?}, not in order and near {expected:?}"));
        }
        Ok(())
    }
}

fn check_range(cluster: &mut Cluster, jobs: &[Job], events: &[Reply]) -> CheckResult {
    let ended_at = |event: &Reply| number(field(event, "ended_at"));
    let rng = &mut cluster.rng;
    let mut bounds = [(); 2].map(|()| ended_at(&events[rng.index(events.len())]) + rng.below(3) - 1);
    bounds.sort_unstable();
    let [since, until] = bounds;
    let (range, mut options) = match rng.below(4) {
        0 => (since..u64::MAX, format!("SINCE {since}")),
        1 => (0..until, format!("UNTIL {until}")),
        _ => (since..until, format!("SINCE {since} UNTIL {until}")),
    };
    let mut expected = Vec::from_iter(events.iter().filter(|event| range.contains(&ended_at(event))));
    if rng.chance(250) {
        let name = &jobs[rng.index(jobs.len())].name;
        options = format!("{options} NAME {name}");
        expected.retain(|event| *field(event, "name") == Reply::text(name.clone()));
    }
    options = format!("{options} MAXBODY 0 COUNT {}", rng.between(1..6));
    let key = |event: &Reply| (number(field(event, "first_id")), ended_at(event));
    let found = Vec::from_iter(cluster.events("t", &options)?.iter().map(key));
    let expected = Vec::from_iter(expected.into_iter().map(key));
    if found == expected { Ok(()) } else { Err(format!("{options} finds {found:?}, not {expected:?}")) }
}
