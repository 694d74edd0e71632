//! A job near its limit of entries accepts each message that fits, and no other. It can receive
//! them all and close its inbox, although these receives exceed the limit.

use std::ops::Range;

use quorate_protocol::limits::ENTRIES_MAX;
use quorate_protocol::reply::{Code, Reply};

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

pub(crate) const PROPERTY: &str = "a full job receives what it has accepted";

const STEPS_PER_TRANSACTION: usize = 250;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.wait_for_preferred_leaders()?;
    let id = number(&cluster.ask("PUB t job NAME job")?);
    let delivery = cluster.next_delivery("t", 1000)?.ok_or("the job does not run")?;
    let room = 3 + cluster.rng.index(12);
    store_steps(cluster, &delivery, 0..ENTRIES_MAX - room)?;

    let messages = room - cluster.rng.index(3);
    for message in 0..messages {
        cluster.expect(&format!("QSIGNAL t {id} m{message} v{message} INBOX"), &Reply::Int(1))?;
    }
    store_steps(cluster, &delivery, ENTRIES_MAX - room..ENTRIES_MAX - messages)?;
    let reply = cluster.ask_once(&format!("QSIGNAL t {id} last v INBOX"))?;
    if reply.failure().is_none_or(|failure| failure.code != Code::TooBig) {
        return Err(format!("a message for a job without a free entry gets {reply:?}"));
    }

    for receive in 0..=messages {
        let (option, name, expected) = if receive < messages {
            (cluster.rng.pick(&["TIMEOUT 0", "CLOSE"]), "value", Reply::text(format!("v{receive}")))
        } else {
            ("CLOSE", "closed", Reply::Int(1))
        };
        let reply = cluster.ask_once(&format!("QWAIT t {delivery} INBOX r{receive} {option}"))?;
        if elements(&reply).first().is_none_or(|entry| *field(entry, name) != expected) {
            return Err(format!("after {receive} of {messages} messages, a receive gets {reply:?}"));
        }
    }
    cluster.expect(&format!("ACK t {delivery}"), &Reply::Int(1))
}

fn store_steps(cluster: &mut Cluster, delivery: &str, names: Range<usize>) -> CheckResult {
    let lines = Vec::from_iter(names.map(|name| format!("QSTEP t {delivery} {name} v")));
    lines.chunks(STEPS_PER_TRANSACTION).try_for_each(|lines| cluster.ask(&lines.join("; ")).map(drop))
}
