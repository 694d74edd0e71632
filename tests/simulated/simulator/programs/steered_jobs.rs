//! An operator removes a job while its worker commits, and retries a failed one several times.

use quorate_protocol::reply::Reply;

use crate::parts::programs::{Host, Stop, command};
use crate::replies::{elements, field, number};

const LONG_LEASE: &str = "DETACHED LEASE 3600000";

/// Sometimes puts a command into a transaction.
fn in_any_form(host: &Host, topic: &str, line: &str) -> String {
    if host.random_below(2) == 0 { line.to_owned() } else { format!("{line};QREMOVE {topic} 1") }
}

/// Exactly one of the removal and the commit takes effect.
pub(crate) async fn remove(host: Host) -> Result<(), Stop> {
    let topic = format!("{{removed{}}}", host.time_us());
    let (mut worker, mut operator) = (host.connect()?, host.connect()?);
    let id = number(&operator.ask(&format!("PUB {topic} job")).await?);
    worker.ask(&format!("FETCH {topic} {LONG_LEASE}")).await?;
    let removal = operator.send(command(&in_any_form(&host, &topic, &format!("QREMOVE {topic} {id}"))), None);
    host.sleep(host.random_below(2)).await;
    // The topic of results shows whether this has taken effect.
    _ = worker.ask(&format!("ACK {topic} {id}@1;PUB {topic}results done")).await;
    let reply = operator.reply(removal).await?;
    let removed = number(elements(&reply).first().unwrap_or(&reply));
    let results = elements(&host.ask_until_reply(&format!("PEEK {topic}results")).await?).len() as u64;
    let job = host.ask_until_reply(&format!("QGET {topic} {id}")).await?;
    if removed + results != 1 || job != Reply::Nil {
        return Err(Stop::Violation(format!(
            "{removed} removals and {results} commits of {id} leave {job:?}"
        )));
    }
    operator.ask(&format!("QDEL {topic}results")).await.map(drop)
}

/// Afterwards each group has the job once, with its header and its own reason.
pub(crate) async fn retry(host: Host) -> Result<(), Stop> {
    let (topic, groups) = (format!("retried{}", host.time_us()), ["default", "audit"]);
    let mut worker = host.connect()?;
    worker.ask(&format!("GROUPADD {topic} audit")).await?;
    let id = number(&worker.ask(&format!("PUB {topic} job HEADER trace abc")).await?);
    for group in groups {
        let failure = if host.random_below(3) == 0 { "DELAY 3600000" } else { "DEAD" };
        worker.ask(&format!("FETCH {topic} GROUP {group} {LONG_LEASE}")).await?;
        worker.ask(&format!("NACK {topic} {id}@1 GROUP {group} {failure} REASON {group}")).await?;
    }
    if host.random_below(3) == 0 {
        worker.send(command(&format!("REDRIVE {topic}.dlq")), None);
    }
    for _ in 0..2 {
        host.ask_until_reply(&in_any_form(&host, &topic, &format!("QRETRY {topic} {id}"))).await?;
        host.sleep(host.random_below(300_000)).await;
    }
    for group in groups {
        let page = host.ask_until_reply(&format!("PEEK {topic} CURSOR 0 STATE ready GROUP {group}")).await?;
        let is_whole = |job: &Reply| {
            number(field(job, "first_id")) == id
                && *field(job, "reason") == Reply::text(group)
                && *field(field(job, "headers"), "trace") == Reply::text("abc")
        };
        if !matches!(elements(&elements(&page)[1]), [job] if is_whole(job)) {
            return Err(Stop::Violation(format!("after the retry of {id}, the group {group} has {page:?}")));
        }
    }
    worker.ask(&format!("QDEL {topic}")).await.map(drop)
}
