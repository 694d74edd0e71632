//! A publisher removes a job, and submits it again with the same ID. The job must be stored exactly
//! if the removal had FORGET, and the reply must say so. Another job keeps its ID.

use quorate_protocol::reply::Reply;

use crate::parts::programs::{Host, Stop};
use crate::replies::{field, number};

pub(crate) async fn run(host: Host) -> Result<(), Stop> {
    let (topic, mut publisher) = (format!("resubmitted{}", host.time_us()), host.connect()?);
    let id = number(&publisher.ask(&format!("PUB {topic} job ID removed")).await?);
    publisher.ask(&format!("PUB {topic} job ID other")).await?;
    if host.random_below(2) == 0 {
        publisher.ask(&format!("FETCH {topic} DETACHED LEASE 3600000")).await?;
        let answer = host.pick(&["NACK # DEAD", "ACK #"]);
        publisher.ask(&answer.replace('#', &format!("{topic} {id}@1"))).await?;
    }
    let option = host.pick(&["", "FORGET"]);
    host.sleep(host.random_below(300_000)).await;
    host.ask_until_reply(&format!("QREMOVE {topic} {id} {option}")).await?;
    for (name, is_duplicate, is_stored) in
        [("removed", option.is_empty(), !option.is_empty()), ("other", true, true)]
    {
        let reply = host.connect()?.ask(&format!("PUB {topic} job ID {name} FULL")).await?;
        let job = host.ask_until_reply(&format!("QGET {topic} {}", number(field(&reply, "id")))).await?;
        if *field(&reply, "duplicate") != Reply::Int(is_duplicate.into()) || (job != Reply::Nil) != is_stored
        {
            return Err(Stop::Violation(format!(
                "after QREMOVE {option}, the ID {name} gives {reply:?} and {job:?}"
            )));
        }
    }
    host.ask_until_reply(&format!("QDEL {topic}")).await.map(drop)
}
