//! Creates the keys and topics of a workload before a measurement, and removes them afterwards.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::{JoinSet, LocalSet};

use crate::client::Shared;
use crate::clock::now_ns;
use crate::key_distribution::KeyNames;
use crate::key_writes::{try_write_keys, write_keys};
use crate::message::stamped;
use crate::system_under_test::{Disconnected, Outcome, Session, Target};
use crate::workload::Workload;

/// The number of keys that a client writes together before a measurement, or removes together after
/// it.
const KEY_BATCH: usize = 64;
/// The number of messages that are published together to fill the queue before a measurement.
const BACKLOG_BATCH: usize = 512;
/// The maximum number of connections that write the keys before a measurement and remove them
/// afterwards.
const CONNECTIONS_MAX: usize = 16;
/// How often a batch of keys is sent before the preparation fails. Gigabytes at full speed can
/// overload a cluster or cause an election, and it then refuses some writes.
const WRITE_ATTEMPTS: usize = 10;
const WRITE_RETRY_PAUSE: Duration = Duration::from_millis(300);

/// Prepares a measurement: writes the keys that will be read, or creates the topic.
///
/// # Errors
/// When the system cannot be reached or returns an error. The error says why.
pub(crate) async fn prepare<T: Target>(
    workload: &Workload,
    target: &T,
    shared: &Shared,
) -> Result<(), Disconnected> {
    let mut session = target.connect(0).await?;
    match workload {
        Workload::Keys { reads, value_bytes, names, fields, .. } if *reads > 0.0 || !fields.is_empty() => {
            let value = Bytes::from(vec![b'x'; *value_bytes]);
            for_all_keys(target, names, fields, Some(value)).await
        }
        Workload::Connect
        | Workload::Keys { .. }
        | Workload::Lock { .. }
        | Workload::Live(_)
        | Workload::Follow { .. }
        | Workload::RateLimit { .. }
        | Workload::Script { .. } => Ok(()),
        #[cfg(feature = "compare")]
        Workload::Redis(_) => Ok(()),
        Workload::Publish { .. } => session.create_topic(&shared.name).await,
        Workload::Cycle { value_bytes, backlog } | Workload::Flow { value_bytes, backlog, .. } => {
            session.create_topic(&shared.name).await?;
            for sent in (0..*backlog).step_by(BACKLOG_BATCH) {
                let (count, message) = (BACKLOG_BATCH.min(backlog - sent), stamped(*value_bytes, now_ns()));
                let mut outcome = Outcome::Done;
                session.publish(&shared.name, &message, count, |published| outcome = published).await?;
                if let Outcome::Refused(reason) = outcome {
                    return Err(Disconnected(format!("a message cannot be published: {reason}")));
                }
            }
            Ok(())
        }
    }
}

/// Writes the value to all keys or to their `fields`, or removes all keys if `value` is `None`.
/// Uses several connections to save time.
pub(crate) async fn for_all_keys<T: Target>(
    target: &T,
    names: &KeyNames,
    fields: &[Bytes],
    value: Option<Bytes>,
) -> Result<(), Disconnected> {
    let share = names.count().div_ceil(CONNECTIONS_MAX).max(KEY_BATCH);
    let (local, mut tasks) = (LocalSet::new(), JoinSet::new());
    for (connection, start) in (0..names.count()).step_by(share).enumerate() {
        let (target, names, fields, value) = (target.clone(), names.clone(), fields.to_vec(), value.clone());
        let keys = start..names.count().min(start + share);
        let work = async move {
            let mut session = target.connect(connection).await?;
            let keys: Vec<Bytes> = keys.map(|key| names.get(key)).collect();
            for batch in keys.chunks(KEY_BATCH) {
                match &value {
                    Some(value) => write_keys_with_retries(&mut session, batch, &fields, value).await?,
                    None => session.remove_keys(batch).await?,
                }
            }
            Ok::<(), Disconnected>(())
        };
        tasks.spawn_local_on(work, &local);
    }
    let all_done = async {
        while let Some(done) = tasks.join_next().await {
            done.map_err(|error| Disconnected(error.to_string()))??;
        }
        Ok(())
    };
    local.run_until(all_done).await
}

async fn write_keys_with_retries(
    session: &mut impl Session,
    keys: &[Bytes],
    fields: &[Bytes],
    value: &Bytes,
) -> Result<(), Disconnected> {
    for _ in 1..WRITE_ATTEMPTS {
        if try_write_keys(session, keys, fields, value).await?.is_none() {
            return Ok(());
        }
        tokio::time::sleep(WRITE_RETRY_PAUSE).await;
    }
    write_keys(session, keys, fields, value).await
}

/// Removes the keys or the topic of the measurement.
///
/// # Errors
/// When the connection is lost.
pub(crate) async fn clean_up<T: Target>(
    workload: &Workload,
    target: &T,
    shared: &Shared,
) -> Result<(), Disconnected> {
    let mut session = target.connect(0).await?;
    match workload {
        Workload::Keys { names, .. }
        | Workload::Script { names }
        | Workload::Follow { names, .. }
        | Workload::RateLimit { names, .. } => for_all_keys(target, names, &[], None).await,
        Workload::Connect | Workload::Lock { .. } | Workload::Live(_) => Ok(()),
        #[cfg(feature = "compare")]
        Workload::Redis(_) => Ok(()),
        Workload::Publish { .. } | Workload::Cycle { .. } | Workload::Flow { .. } => {
            session.remove_topic(&shared.name).await
        }
    }
}
