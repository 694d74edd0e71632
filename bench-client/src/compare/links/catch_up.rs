//! Measures how long a restarted follower needs for the writes that it has missed.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::linked_cluster::{LinkedCluster, POLL_INTERVAL, Replicated, wait_for};
use crate::clock::now_ns;
use crate::key_writes::write_keys;
use crate::system_under_test::Disconnected;

const KEYS: usize = 100;
const VALUE_BYTES: usize = 100_000;
const PIPELINE: usize = 20;

/// Returns the milliseconds from the start of the follower's process. Small writes go on meanwhile.
pub(super) fn measure<C: Replicated>(cluster: &mut LinkedCluster<C>) -> Result<f64, String> {
    let [leader, follower, _] = cluster.leader_first()?;
    cluster.kill(follower)?;
    let missed = wait_for("the writes that a follower misses", fill(cluster.target(&[leader], 1)))?;
    cluster.restart(follower)?;
    let start_ns = now_ns();
    let (leader, follower) = (cluster.target(&[leader], 1), cluster.target(&[follower], 1));
    let caught_up = async {
        while !follower.applied().await.is_ok_and(|index| index >= missed) {
            sleep(POLL_INTERVAL).await;
        }
        Duration::from_nanos(now_ns() - start_ns).as_secs_f64() * 1000.0
    };
    wait_for("the follower", async {
        let (mut session, name) = (leader.connect(0).await?, Bytes::from("bench:catch-up"));
        let writes = async {
            loop {
                C::write(&mut session, &name).await?;
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            millis = caught_up => Ok(millis),
            failed = writes => failed,
        }
    })
}

/// Writes the large values, and returns the leader's log index after them.
async fn fill(leader: impl Replicated) -> Result<u64, Disconnected> {
    let (mut session, value) = (leader.connect(0).await?, Bytes::from(vec![b'x'; VALUE_BYTES]));
    let keys: Vec<Bytes> = (0..KEYS).map(|key| format!("bench:catch-up:{key}").into()).collect();
    for batch in keys.chunks(PIPELINE) {
        write_keys(&mut session, batch, &[], &value).await?;
    }
    leader.applied().await
}
