//! Keeps a strict worker from running handlers whose transactions the cluster would refuse.

use std::time::Duration;

use quorate_protocol::cause::Cause;
use tokio::time::sleep;
use tracing::warn;

use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::transport::RetryPolicy;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Sends a transaction that has only STRICT.
pub(super) async fn probe(client: &Client) -> Result<(), Error> {
    client.send("EXEC", vec!["0".into(), "1".into(), "STRICT".into()], RetryPolicy::Read).await.map(drop)
}

/// Returns when the cluster has the feature level that `probe` needs. The warning names the kind
/// of `worker`.
pub(crate) async fn wait_for_level<F>(
    client: &Client,
    worker: &str,
    topic: &[u8],
    probe: impl Fn() -> F,
) -> Result<(), Error>
where
    F: Future<Output = Result<(), Error>>,
{
    let mut warn_at = now();
    while let Err(error) = probe().await {
        if !error.has_cause(Cause::NeedsLevel) {
            client.transport().outlast(error).await?;
            continue;
        }
        if now() >= warn_at {
            warn_at = now() + WARNING_INTERVAL;
            warn!(
                cause = ?error.to_string(),
                "the {worker} of \"{}\" cannot take jobs yet: it keeps trying, but takes no job yet",
                topic.escape_ascii()
            );
        }
        sleep(PROBE_INTERVAL).await;
    }
    Ok(())
}
