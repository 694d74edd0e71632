//! Probes: small writes to every shard through every founding node, to measure how long a shard
//! does not serve clients.
//!
//! Each probe client always uses the same node. The other clients of the test move to another node
//! when their node does not reply. So only the probes are sure to notice a node that hangs.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::reply::Code;
use quorate_client::{Client, Error, Options, Set};
use quorate_harness::rng::Rng;

use super::clients::at_any_level;
use super::clients::pause;
use super::results::{Ledger, Phase, is_ended_session};
use crate::shards::key_among;

const OPTIONS: Options = Options {
    timeout: Some(Duration::from_millis(1500)),
    retry: Duration::ZERO,
    silence: Duration::from_secs(1),
    connect: Duration::from_secs(1),
};

/// Sends probes (small writes) to all shards through one node. Each shard has its own task, so a
/// shard that does not reply does not delay the probes of the others.
pub(super) async fn probe(id: usize, address: String, ledger: Arc<Ledger>, rng: Rng) {
    let client = loop {
        match at_any_level(vec![address.clone()], OPTIONS).connect().await {
            Ok(client) => break client,
            Err(_) if ledger.phase() == Phase::Work => {}
            Err(_) => return,
        }
    };
    let mut probes = tokio::task::JoinSet::new();
    for shard in 0..ledger.shards {
        let (client, ledger, rng) = (client.clone(), Arc::clone(&ledger), rng.clone());
        probes.spawn(probe_one(id, shard, client, ledger, rng));
    }
    probes.join_all().await;
}

async fn probe_one(id: usize, shard: u16, client: Client, ledger: Arc<Ledger>, mut rng: Rng) {
    // Each shard gets different random numbers, so that the probes of two shards are not always
    // sent at the same time.
    for _ in 0..shard {
        rng.draw();
    }
    let key = format!("{{{}}}-probe-{id}", key_among(shard, ledger.shards));
    while ledger.phase() == Phase::Work {
        match client.set(key.clone(), "probe", Set::default()).await {
            Ok(_) => ledger.served(shard),
            // The shard cannot serve clients at the moment. This is not a violation: the test only
            // measures the time until the next successful write.
            Err(error) if is_expected(&error) => {}
            Err(error) if error.code() == Some(Code::Oom) => ledger.out_of_memory("a probe"),
            Err(error) => ledger.violation(&format!("probe of shard {shard} through node {id}: {error}")),
        }
        pause(&mut rng, 60..180).await;
    }
}

fn is_expected(error: &Error) -> bool {
    error.is_retryable()
        || is_ended_session(error)
        || matches!(error, Error::InDoubt(_) | Error::Timeout | Error::Lost(_))
}
