//! A job ends in each possible way while a caller waits for it and a worker has it.
//!
//! The caller must get no reply while a group can still run the job, and the right one soon after
//! its end. The worker must be told of a removal exactly once, and of nothing else.

use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, RECOVERY_US};
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

const SOON_US: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Worker {
    Answers,
    Loses,
    HasNotFetched,
}

/// The commands that end the job, its state afterwards, and the part of the worker. T stands for
/// the topic, and N for the id. The job is dead in a second group already.
const ENDS: [(&str, &str, Worker); 11] = [
    ("ACK T N@1;SET T:result r", "done", Worker::Answers),
    ("NACK T N@1 DEAD", "dead", Worker::Answers),
    ("NACK T N@1 DELAY 3600000", "dead", Worker::Answers),
    ("QREMOVE T N", "gone", Worker::Loses),
    ("PURGE T", "dead", Worker::Loses),
    ("QDEL T", "dead", Worker::Loses),
    ("GROUPDEL T default", "dead", Worker::Loses),
    ("QREMOVE T N", "gone", Worker::HasNotFetched),
    ("PURGE T", "dead", Worker::HasNotFetched),
    ("QDEL T", "dead", Worker::HasNotFetched),
    ("GROUPDEL T default", "dead", Worker::HasNotFetched),
];

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    let restart_at = cluster.rng.index(ENDS.len());
    ENDS.into_iter().enumerate().try_for_each(|(at, end)| {
        let topic = format!("{{t{at}}}");
        play(cluster, &topic, end, at == restart_at).map_err(|why| format!("{}: {why}", end.0))
    })
}

fn play(cluster: &mut Cluster, topic: &str, end: (&str, &str, Worker), restarts: bool) -> CheckResult {
    let (commands, state, part) = end;
    cluster.ask(&format!("GROUPADD {topic} audit"))?;
    cluster.ask(&format!("QSET {topic} MAXDELIVER 1"))?;
    let id = number(&cluster.ask(&format!("PUB {topic} job ID job"))?);
    let (at, restarted) = (cluster.any_node(), cluster.any_node());
    let (mut caller, mut worker) = (cluster.connect(at), cluster.connect(at));
    let wait = cluster.post(&mut caller, &format!("QGET {topic} {id} WAIT 3600000 RESULT {topic}:result"));
    for group in std::iter::once("audit").chain((part != Worker::HasNotFetched).then_some("default")) {
        let fetch = format!("FETCH {topic} GROUP {group} LEASE 3600000 DETACHED");
        while elements(&cluster.send(&mut worker, &fetch)?).is_empty() {}
    }
    cluster.ask(&format!("NACK {topic} {id}@1 GROUP audit DEAD"))?;
    if restarts && restarted != at {
        cluster.restart(restarted, 3_000_000);
        cluster.run_for(RECOVERY_US)?;
    }
    if let Some(early) = cluster.reply_within(wait, SOON_US / 10)? {
        return Err(format!("while the job can still run, its caller gets {early:?}"));
    }
    let named = |word| match word {
        "T" | "T:result" => word.replace('T', topic),
        _ if word == "N" || word.starts_with("N@") => word.replacen('N', &id.to_string(), 1),
        _ => word.to_owned(),
    };
    cluster.ask(&commands.split(' ').map(named).collect::<Vec<_>>().join(" "))?;
    let reply = cluster.reply_within(wait, SOON_US)?.ok_or("the caller still waits")?;
    let is_right = match (elements(&reply), state) {
        ([result, _], "done") => *result == Reply::text("r"),
        ([Reply::Nil, job], "dead") => *field(job, "state") == Reply::text("dead"),
        ([Reply::Nil, Reply::Nil], "gone") => true,
        _ => false,
    };
    if !is_right {
        return Err(format!("the job is {state}, but its caller gets {reply:?}"));
    }
    cluster.run_for(SOON_US / 5)?;
    let told: Vec<_> =
        cluster.removals(&worker).into_iter().map(|job| (job.group, job.id, job.attempt)).collect();
    let expected = Vec::from_iter((part == Worker::Loses).then(|| ("default".into(), id, 1)));
    if told == expected { Ok(()) } else { Err(format!("the worker is told of the removals {told:?}")) }
}
