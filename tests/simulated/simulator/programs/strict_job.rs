//! A worker commits a job, with or without STRICT. If its INCR fails, nothing may take effect.
//! Otherwise all must, although a condition does not hold.

use quorate_protocol::reply::{Code, Reply};

use crate::parts::programs::{Host, Stop, command};
use crate::replies::{elements, field, number};

pub(crate) async fn run(host: Host) -> Result<(), Stop> {
    let tag = format!("{{strict{}}}", host.time_us());
    let outcome = commit(&host, &tag).await;
    for line in ["/1 DEL $sum $note", "QDEL $", "QDEL $next", "LOCKFORCE $"] {
        // This only frees memory, so a failure changes no verdict.
        if host.ask_until_reply(&line.replace('$', &tag)).await.is_err() {
            break;
        }
    }
    outcome
}

async fn commit(host: &Host, tag: &str) -> Result<(), Stop> {
    let (mut worker, is_valid) = (host.connect()?, host.random_below(2) == 0);
    let sum = if is_valid { "10" } else { "10.50" };
    worker.ask(&format!("/1 MSET {tag}sum {sum} {tag}note old;LOCK {tag} OWNER {tag} TTL 3600000")).await?;
    let id = number(&worker.ask(&format!("PUB {tag} job")).await?);
    worker.ask(&format!("FETCH {tag} DETACHED LEASE 3600000")).await?;
    let change = host.pick(&["DEL $note", "APPEND $note er", "SET $note new"]);
    let mut line = format!("/1 ACK $ {id}@1;{change};PUB $next job;UNLOCK $ OWNER $;SET $sum 0 NX;INCR $sum");
    if host.random_below(2) == 0 || !host.have_all_risen() {
        line += ";STRICT";
    }
    let reply = worker.request_or_error(command(&line.replace('$', tag))).await;
    match reply {
        Ok(Reply::Error(failure)) if failure.code == Code::ExecAbort => {
            let names_command = failure.text.contains("command 6 (INCRBY)");
            if is_valid || !names_command {
                return Err(Stop::Violation(format!("with the sum {sum}, the reply is {failure}")));
            }
        }
        // The outcome is unknown, but only a valid transaction may still take effect.
        Ok(Reply::Error(_)) | Err(_) if is_valid => return Err(Stop::Fault),
        Ok(reply @ Reply::Array(_)) if !is_valid => {
            return Err(Stop::Violation(format!("with the sum {sum}, the reply is {reply:?}")));
        }
        _ => {}
    }
    let read = async |line: &str| host.ask_until_reply(&line.replace('$', tag)).await;
    let effects = [
        ("ACK", read(&format!("QGET $ {id}")).await? == Reply::Nil),
        (change, read("/1 GET $note").await? != Reply::text("old")),
        ("PUB", !elements(&read("PEEK $next").await?).is_empty()),
        ("UNLOCK", elements(field(&read("LOCKINFO $").await?, "holders")).is_empty()),
        ("INCR", read("/1 GET $sum").await? != Reply::text(sum)),
    ];
    if effects.iter().any(|(_, has_effect)| *has_effect != is_valid) {
        return Err(Stop::Violation(format!("with the sum {sum}, the effects are {effects:?}")));
    }
    Ok(())
}
