//! The workload with prefixes: the first client changes a key in each prefix, and each other client
//! follows one prefix. An operation is one delivery.
//!
//! Invariant: the next change waits until all followers have the last one. Otherwise a follower
//! could skip a state, and the systems would not do the same work.

use bytes::Bytes;

use crate::client::Client;
use crate::key_distribution::KeyNames;
use crate::key_writes::write_keys;
use crate::message::{age_ns, stamped};
use crate::system_under_test::{Disconnected, Session};

pub(crate) const VALUE_BYTES: usize = 128;

/// Changes the keys until the measurement ends or the connection is lost. Each name is a prefix,
/// and also its only key.
pub(crate) async fn change(
    session: &mut impl Session,
    client: &mut Client,
    names: &KeyNames,
) -> Result<(), Disconnected> {
    let keys: Vec<Bytes> = (0..names.count()).map(|key| names.get(key)).collect();
    while let Some(start) = client.next_deliveries().await {
        write_keys(session, &keys, &[], &stamped(VALUE_BYTES, start)).await?;
    }
    Ok(())
}

/// Records the deliveries to one follower until the measurement ends or the connection is lost.
pub(crate) async fn receive(
    session: &mut impl Session,
    client: &Client,
    names: &KeyNames,
) -> Result<(), Disconnected> {
    let prefix = names.get(client.index % names.count());
    let deliver = |value: &[u8]| {
        if let Some(latency_ns) = age_ns(value) {
            client.recorder.latency(0, latency_ns);
            client.shared.return_permits(1);
        }
    };
    tokio::select! {
        lost = session.follow(&prefix, deliver) => lost.map(|never| match never {}),
        () = client.shared.drained() => Ok(()),
    }
}
