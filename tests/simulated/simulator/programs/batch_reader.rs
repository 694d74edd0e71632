//! Reads several keys with one request, as a node does for a pipeline of GETs. This brings the keys
//! into the cache of the node, from which later GETs must get the newest values.

use quorate_protocol::database::Database;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use crate::parts::programs::{Host, Stop};

const KEYS: u64 = 4;
const ROUNDS: u64 = 6;

pub(crate) async fn run(host: Host) -> Result<(), Stop> {
    let keys = Vec::from_iter((0..KEYS).map(|at| format!("batch{}-{at}", host.time_us())));
    let outcome = read_and_write(&host, &keys).await;
    // Nothing else would free their memory.
    outcome.and(host.ask_until_reply(&format!("/1 DEL {}", keys.join(" "))).await.map(drop))
}

/// The keys are in database 1, which is neither evicted nor flushed.
async fn read_and_write(host: &Host, keys: &[String]) -> Result<(), Stop> {
    let (mut reader, mut values) = (host.connect()?, vec![Reply::Nil; keys.len()]);
    let database = Database::new(1).expect("a database");
    let batch = Op::Gets(keys.iter().map(|key| database.key(key.as_bytes())).collect());
    for round in 0..ROUNDS {
        let reply = reader.request(batch.clone().into()).await?;
        if reply != Reply::Array(values.clone()) {
            return Err(Stop::Violation(format!("a batch of {keys:?} returns {reply:?}, not {values:?}")));
        }
        let at = usize::try_from(host.random_below(KEYS)).expect("there are few keys");
        // A write in doubt ends the attempt, so no earlier one can arrive late.
        host.connect()?.ask(&format!("/1 SET {} v{round}", keys[at])).await?;
        values[at] = Reply::text(format!("v{round}"));
        for (key, value) in keys.iter().zip(&values) {
            let reply = reader.ask(&format!("/1 GET {key}")).await?;
            if reply != *value {
                return Err(Stop::Violation(format!("GET {key} returns {reply:?}, not {value:?}")));
            }
        }
    }
    Ok(())
}
