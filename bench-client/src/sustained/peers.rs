//! Measures etcd and JetStream under a sustained load.

use std::time::Duration;

use bytes::Bytes;

use super::options::SustainedOptions;
use super::results::Measured;
use super::trial::{Trial, complete};
use crate::compare::etcd::Etcd;
use crate::compare::nats::Nats;
use crate::failover::wait_until_ready;
use crate::system_launcher::Systems;
use crate::system_under_test::{Disconnected, Session, Target};

const ETCD_DEFAULT_QUOTA_BYTES: usize = 2 << 30;
/// etcd's file is several times as large as its values.
const ETCD_QUOTA_FACTOR: usize = 8;
const NATS_ATTEMPTS: usize = 30;
const NATS_RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) fn measure(
    options: &SustainedOptions,
    peer: &str,
    duration: Duration,
) -> Result<Measured, String> {
    if peer == "etcd" { etcd(options, duration) } else { nats(options, duration) }
}

fn etcd(options: &SustainedOptions, duration: Duration) -> Result<Measured, String> {
    // By default, etcd keeps every old revision, until its quota is full.
    let quota_bytes = ETCD_DEFAULT_QUOTA_BYTES + options.fill * ETCD_QUOTA_FACTOR;
    let variables = vec![
        ("ETCD_AUTO_COMPACTION_MODE", "periodic".to_owned()),
        ("ETCD_AUTO_COMPACTION_RETENTION", "1m".to_owned()),
        ("ETCD_QUOTA_BACKEND_BYTES", quota_bytes.to_string()),
    ];
    let systems = Systems::start_with(&options.start.setup(), &["etcd"], variables)?;
    let trial = Trial { options, system: "etcd", running: systems.get("etcd")?, duration: Some(duration) };
    let servers = &trial.running.servers;
    let cluster = Etcd::new(servers.clone(), servers.len());
    complete(async { wait_until_ready(&cluster.for_runtime(), servers).await.map_err(Disconnected) })?;
    trial.run(&cluster, || Ok(Etcd::new(trial.loaded_servers(&cluster)?, options.clients)))
}

fn nats(options: &SustainedOptions, duration: Duration) -> Result<Measured, String> {
    let systems = Systems::start(&options.start.setup(), &["nats"])?;
    let trial =
        Trial { options, system: "JetStream", running: systems.get("nats")?, duration: Some(duration) };
    let cluster = Nats::new(trial.running.servers.clone(), options.clients).with_work_queues();
    complete(wait_for_streams(&cluster.for_runtime()))?;
    trial.run(&cluster, || Ok(cluster.clone()))
}

/// Waits until a stream can be created. The ports are open before the cluster has a leader.
async fn wait_for_streams(cluster: &Nats) -> Result<(), Disconnected> {
    let topic = Bytes::from_static(b"bench:ready");
    let mut session = cluster.connect(0).await?;
    let mut attempts = 1;
    while let Err(Disconnected(reason)) = session.create_topic(&topic).await {
        if attempts == NATS_ATTEMPTS {
            return Err(Disconnected(format!("JetStream does not serve: {reason}")));
        }
        attempts += 1;
        tokio::time::sleep(NATS_RETRY_PAUSE).await;
    }
    session.remove_topic(&topic).await
}
