//! Workers commit results without a key where the cluster accepts that, in topics with all kinds of
//! histories. Callers must get each result at once, and after restarts for as long as its key would
//! have lasted.

use quorate_protocol::cause::Cause;
use quorate_protocol::limits::{EVENT_RESULT_BYTES_MAX, EVENTS_MAX};
use quorate_protocol::reply::{Failure, Reply};

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::{elements, number};

pub(crate) const PROPERTY: &str = "a result lasts as long as its worker has asked";

const KEPT_MS: u64 = 600_000;
const SHORT_AGE_MS: u64 = 2000;
const SOON_US: u64 = 1_000_000;

/// The request with which a caller waits, and the result that it must get.
struct Job {
    wait: String,
    result: String,
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_catch_up());
    cluster.wait_for_preferred_leaders()?;
    let topics = [
        ("{lasting}", format!("{EVENTS_MAX} {KEPT_MS}"), true),
        ("{short}", format!("{EVENTS_MAX} {SHORT_AGE_MS}"), false),
        ("{small}", format!("1 {KEPT_MS}"), false),
        ("{off}", "OFF".to_owned(), false),
    ];
    let mut jobs = Vec::new();
    for (topic, history, is_lasting) in topics {
        cluster.ask(&format!("QSET {topic} HISTORY {history}"))?;
        for bytes in [1 + cluster.rng.index(3000), EVENT_RESULT_BYTES_MAX, EVENT_RESULT_BYTES_MAX + 1] {
            jobs.push(finish(cluster, topic, bytes, is_lasting && bytes <= EVENT_RESULT_BYTES_MAX)?);
        }
    }
    cluster.run_for(2 * SHORT_AGE_MS * 1000)?;
    cluster.restart_all(SOON_US)?;
    jobs.iter().try_for_each(|job| job.check(&cluster.ask(&job.wait)?))
}

fn finish(cluster: &mut Cluster, topic: &str, bytes: usize, needs_no_key: bool) -> Result<Job, String> {
    let name = cluster.random_text();
    let id = number(&cluster.ask(&format!("PUB {topic} job NAME {name}"))?);
    let key = format!("{topic}:result:{id}");
    let result = String::from_iter(name.chars().cycle().take(bytes));
    let job = Job { wait: format!("QGET {topic} {id} MAXBODY 0 WAIT 3600000 RESULT {key}"), result };
    let at = cluster.any_node();
    let mut caller = cluster.connect(at);
    let wait = cluster.post(&mut caller, &job.wait);

    let delivery = cluster.next_delivery(topic, 1000)?.ok_or("the job is not delivered")?;
    let ack = format!("ACK {topic} {delivery} RESULT {} HISTORY", job.result);
    let reply = cluster.ask_once(&format!("{ack} ATLEAST {KEPT_MS}"))?;
    if reply.failure().and_then(Failure::cause) == Some(Cause::ResultNotKept) && !needs_no_key {
        cluster.ask(&format!("{ack};SET {key} {} NX PX {KEPT_MS}", job.result))?;
    } else if reply != Reply::Int(1) {
        return Err(format!("an ACK with ATLEAST in {topic} gets {reply:?}"));
    }
    job.check(&cluster.reply_within(wait, SOON_US)?.ok_or("the caller still waits")?)?;
    Ok(job)
}

impl Job {
    fn check(&self, reply: &Reply) -> CheckResult {
        if elements(reply) == [Reply::text(self.result.clone()), Reply::Nil] {
            return Ok(());
        }
        Err(format!("{} gets {:.80}, not its result", self.wait, format!("{reply:?}")))
    }
}
