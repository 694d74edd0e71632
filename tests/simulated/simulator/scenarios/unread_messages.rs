//! Each confirmed message to an inbox is received, or is in exactly one dead letter, unless its job
//! is removed. No retry makes a job of such a dead letter. Meanwhile replies get lost, and all
//! nodes restart.

use quorate_protocol::reply::Reply;

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

pub(crate) const PROPERTY: &str = "unread messages become one dead letter";

const JOBS: usize = 6;

/// The job of a dead letter, and the IDs of its messages. Each is also the value of its message.
type Letter = (u64, Vec<String>);

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.wait_for_preferred_leaders()?;
    let (mut expected, faulty_job) = (Vec::new(), cluster.rng.index(JOBS));
    for job in 0..JOBS {
        run_job(cluster, job == faulty_job, &mut expected)?;
    }
    cluster.restart_all(0)?;
    cluster.expect("REDRIVE t.dlq", &Reply::Int(0))?;
    for (job, messages) in expected {
        let reply = cluster.succeed("FETCH t.dlq LEASE 3600000 DETACHED FULL")?;
        let letter = elements(&reply).first().unwrap_or(&Reply::Nil);
        let objects = Vec::from_iter(messages.iter().map(|id| format!(r#"{{"id":"{id}","value":"{id}"}}"#)));
        let header = |name| field(field(letter, "headers"), name);
        if *field(letter, "body") != Reply::text(format!("[{}]", objects.join(",")))
            || *header("quorate-unread") != Reply::text(messages.len().to_string())
            || *header("quorate-unread-job") != Reply::text(job.to_string())
        {
            return Err(format!(
                "job {job} has not received {messages:?}, but the next dead letter is {letter:?}"
            ));
        }
        let id = number(field(letter, "id"));
        cluster.ask(&format!("NACK t.dlq {id}@1 DELAY 3600000"))?;
        cluster.expect(&format!("QRETRY t {id}"), &Reply::Int(0))?;
    }
    cluster.expect("FETCH t.dlq", &Reply::Nil)?;
    cluster.expect("FETCH t", &Reply::Nil)
}

fn run_job(cluster: &mut Cluster, loses_reply: bool, expected: &mut Vec<Letter>) -> CheckResult {
    let job = number(&cluster.succeed("PUB t job")?);
    let mut delivery = cluster.next_delivery("t", 1000)?.ok_or("the job is not delivered")?;
    let mut unread = Vec::from_iter((0..cluster.rng.index(5)).map(|_| cluster.random_text()));
    for id in &unread {
        cluster.ask(&format!("QSIGNAL t {job} {id} {id} INBOX"))?;
    }
    for receive in 0..cluster.rng.index(unread.len() + 1) {
        cluster.ask(&format!("QWAIT t {delivery} INBOX r{receive}"))?;
        unread.remove(0);
    }
    if cluster.rng.chance(300) {
        cluster.ask(&format!("NACK t {delivery} DEAD; QRETRY t {job}"))?;
        delivery = cluster.next_delivery("t", 1000)?.ok_or("the retried job is not delivered")?;
    }
    if unread.is_empty() && cluster.rng.chance(500) {
        cluster.ask(&format!("QWAIT t {delivery} INBOX last CLOSE"))?;
        send_too_late(cluster, job, expected)?;
    }
    let is_removed = cluster.rng.chance(250);
    let end = if is_removed { format!("QREMOVE t {job}") } else { format!("ACK t {delivery}") };
    if loses_reply {
        cluster.lose_reply("t", &end)?;
    }
    cluster.ask(&end)?;
    expected.extend((!is_removed && !unread.is_empty()).then_some((job, unread)));
    if cluster.rng.chance(500) { send_too_late(cluster, job, expected) } else { Ok(()) }
}

/// Only the message of a transaction is kept. Any other sender learns from the reply.
fn send_too_late(cluster: &mut Cluster, job: u64, expected: &mut Vec<Letter>) -> CheckResult {
    let id = cluster.random_text();
    let line = format!("QSIGNAL t {job} {id} {id} INBOX");
    cluster.expect(&line, &Reply::Nil)?;
    let reply = cluster.succeed(&format!("{line}; INCR {{t}}count"))?;
    expected.push((job, vec![id]));
    if elements(&reply).first() == Some(&Reply::Nil) { Ok(()) } else { Err(format!("{line} gets {reply:?}")) }
}
