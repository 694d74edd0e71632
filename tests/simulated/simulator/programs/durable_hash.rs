//! A hash grows in database 1, which is never evicted. Meanwhile a key of the same name is written
//! and flushed in database 2, and the other clients flush and overfill database 0.

use quorate_protocol::reply::Reply;

use crate::parts::programs::{Host, Stop};

const FIELDS: u64 = 6;

pub(crate) async fn run(host: Host) -> Result<(), Stop> {
    let key = format!("hash{}", host.time_us());
    let outcome = grow(&host, &key).await;
    // Nothing else would free its memory.
    outcome.and(host.ask_until_reply(&format!("/1 DEL {key}")).await.map(drop))
}

async fn grow(host: &Host, key: &str) -> Result<(), Stop> {
    let mut fields = Vec::new();
    for count in 1..=FIELDS {
        // A repetition of this write changes nothing, however late it comes.
        host.ask_until_reply(&format!("/1 HSETNX {key} f{count} {count}")).await?;
        fields.push((Reply::text(format!("f{count}")), Reply::text(count.to_string())));
        let other =
            if host.random_below(8) == 0 { "/2 FLUSHDB".into() } else { format!("/2 SET {key} v PX 500") };
        host.ask_until_reply(&other).await?;
        // Through random nodes, so that some answer from their caches.
        for (read, expected) in [
            (format!("/1 HGETALL {key}"), Reply::Map(fields.clone())),
            (format!("/1 HLEN {key}"), Reply::int(count)),
            (format!("/1 MGET {key}"), Reply::Array(vec![Reply::Nil])),
            (format!("/1 KEYS {key}"), Reply::Array(vec![Reply::text(key)])),
            (format!("/3 HLEN {key}"), Reply::Int(0)),
        ] {
            let reply = host.ask_until_reply(&read).await?;
            if reply != expected {
                return Err(Stop::Violation(format!("{read} returns {reply:?} after {count} writes")));
            }
        }
    }
    Ok(())
}
