//! A consumer asks a throttled topic for jobs through random nodes, also while leaders change.

use crate::clock::ClockRates;
use crate::parts::programs::{Host, Stop};
use crate::replies::{elements, field, number};

const LIMIT: usize = 2;
/// Longer than a failover.
const WINDOW_MS: u64 = 2500;
/// The window is at least this long on the fastest clock.
const SHORTEST_WINDOW_US: u64 = ClockRates::ANY.shortest_us(WINDOW_MS * 1000);
const RUN_US: u64 = 4_000_000;

pub(crate) async fn run(host: Host) -> Result<(), Stop> {
    let topic = format!("throttled{}", host.time_us());
    // The setting permits `limit` deliveries in `window_us`, because no job is answered.
    let (setting, limit, window_us) = match host.random_below(4) {
        0 => (format!("QPAUSE {topic}"), 0, u64::MAX),
        1 => (format!("QSET {topic} MAXLEASED {LIMIT}"), LIMIT, u64::MAX),
        _ => (format!("QSET {topic} RATE {LIMIT} {WINDOW_MS}"), LIMIT, SHORTEST_WINDOW_US),
    };
    host.ask_until_reply(&setting).await?;
    host.ask_until_reply(&vec![format!("PUB {topic} job"); 4 * LIMIT].join(";")).await?;
    // For each delivery, the time at which the consumer has begun to ask for it.
    let (mut asked_us, end_us) = (Vec::new(), host.time_us() + RUN_US);
    while host.time_us() < end_us {
        let (start_us, count) = (host.time_us(), 1 + host.random_below(3));
        let fetch = format!("FETCH {topic} COUNT {count} BLOCK 200 FULL DETACHED LEASE 3600000");
        for job in elements(&host.ask_until_reply(&fetch).await?) {
            asked_us.push(start_us);
            let recent = asked_us.iter().filter(|time| host.time_us() - **time < window_us).count();
            if recent > limit || number(field(job, "failures")) > 0 {
                return Err(Stop::Violation(format!(
                    "{recent} deliveries after {setting}; the last is {job:?}"
                )));
            }
        }
    }
    host.connect()?.ask(&format!("QDEL {topic}")).await.map(drop)
}
