//! With ONEXPIRY DEAD, a job whose TTL ends must become one dead letter for each group, whether it
//! waits or a worker has it.

use quorate_protocol::reply::Reply;

use crate::parts::programs::{Host, Stop};
use crate::replies::{elements, field, number};

const TTL_MS: u64 = 200;

pub(crate) async fn run(host: Host) -> Result<(), Stop> {
    let (topic, mut worker) = (format!("expired{}", host.time_us()), host.connect()?);
    worker.ask(&format!("QSET {topic} ONEXPIRY DEAD")).await?;
    worker.ask(&format!("GROUPADD {topic} audit")).await?;
    let id = number(&worker.ask(&format!("PUB {topic} job TTL {TTL_MS}")).await?);
    if host.random_below(3) > 0 {
        // Whatever faults do to these two commands, the result is the same.
        _ = worker.ask(&format!("FETCH {topic} LEASE {}", 2 * TTL_MS)).await;
        host.sleep(host.random_below(3000 * TTL_MS)).await;
        _ = worker.ask(&format!("NACK {topic} {id}@1 {}", host.pick(&["KEEP", "DELAY 3600000"]))).await;
    }
    // If the job never leaves, the program does not end, which is a violation too.
    while number(field(&host.ask_until_reply(&format!("QINFO {topic}")).await?, "messages")) > 0 {
        host.sleep(100_000).await;
    }
    let dead = host.ask_until_reply(&format!("PEEK {topic}.dlq COUNT 9")).await?;
    let has_letter = |group| {
        elements(&dead).iter().any(|letter| {
            *field(letter, "group") == Reply::text(group)
                && *field(letter, "body") == Reply::text("job")
                && matches!(field(letter, "reason"), Reply::Bulk(reason) if reason.starts_with(b"the TTL"))
        })
    };
    if elements(&dead).len() != 2 || !has_letter("default") || !has_letter("audit") {
        return Err(Stop::Violation(format!("job {id} has expired, and the dead letters are {dead:?}")));
    }
    host.ask_until_reply(&format!("QDEL {topic}.dlq")).await?;
    host.ask_until_reply(&format!("QDEL {topic}")).await.map(drop)
}
