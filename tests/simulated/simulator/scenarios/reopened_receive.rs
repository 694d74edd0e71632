//! QREOPEN discards one message, whose ID stays a duplicate. No step depends on that message, and
//! a worker that has cached it learns of the change.

use quorate_protocol::reply::{Code, Reply};

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

pub(crate) const PROPERTY: &str = "no step depends on a message that QREOPEN discards";

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.wait_for_preferred_leaders()?;
    let id = number(&cluster.ask("PUB t job NAME job")?);
    let reopen = format!("QREOPEN t {id} r");
    let send = |message: usize| format!("QSIGNAL t {id} m{message} v{message} INBOX");
    cluster.ask(&send(0))?;
    let mut delivery = receive(cluster, 0)?;
    let dies_first = cluster.rng.chance(500);
    for (message, dies) in [dies_first, !dies_first].into_iter().enumerate() {
        let list = cluster.ask(&format!("QSTEPS t {id} KNOWN 0"))?;
        let Reply::Bulk(mark) = field(&list, "mark") else { return Err(format!("QSTEPS gets {list:?}")) };
        expect_refusal(cluster, &reopen, "is leased")?;
        cluster.ask(&if dies {
            format!("NACK t {delivery} DEAD")
        } else {
            format!("EXTEND t {delivery} LEASE 100")
        })?;
        cluster.run_for(500_000)?;
        cluster.ask(&format!("{}; QSIGNAL t {id} s{message} v", send(message + 1)))?;
        if cluster.rng.chance(300) {
            cluster.lose_reply("t", &reopen)?;
        }
        cluster.ask(&reopen)?;
        if cluster.rng.chance(300) {
            cluster.restart_all(0)?;
        }
        cluster.expect(&format!("QSTEP t {delivery} stale v"), &Reply::Int(0))?;
        cluster.expect(&send(message), &Reply::Int(0))?;
        cluster.ask(&format!("QRETRY t {id}"))?;
        delivery = receive(cluster, message + 1)?;
        let list = cluster.ask(&format!("QSTEPS t {id} KNOWN {}", mark.escape_ascii()))?;
        if *field(&list, "skipped") != Reply::Int(0) {
            return Err(format!("a worker keeps the discarded message: QSTEPS gets {list:?}"));
        }
    }
    cluster.ask(&format!("QSTEP t {delivery} used v"))?;
    cluster.ask(&format!("NACK t {delivery}"))?;
    expect_refusal(cluster, &reopen, "has stored a step")
}

/// Fetches the job, lets it receive this message, and returns its delivery.
fn receive(cluster: &mut Cluster, message: usize) -> Result<String, String> {
    let delivery = cluster.next_delivery("t", 1000)?.ok_or("the job does not run")?;
    let reply = cluster.ask(&format!("QWAIT t {delivery} INBOX r"))?;
    match elements(&reply) {
        [entry] if *field(entry, "value") == Reply::text(format!("v{message}")) => Ok(delivery),
        _ => Err(format!("message {message} is next, but the receive gets {reply:?}")),
    }
}

fn expect_refusal(cluster: &mut Cluster, line: &str, why: &str) -> CheckResult {
    let reply = cluster.ask_once(line)?;
    match reply.failure() {
        Some(failure) if failure.code == Code::Err => Ok(()),
        _ => Err(format!("the job {why}, but {line} gets {reply:?}")),
    }
}
