//! Sets up the security of a starting node, and warns while the node is open.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::key_files::{KeyFiles, describe_lines};
use super::marker_file;
use super::settings::{Allow, SecuritySettings};
use super::state::Security;
use crate::os::threads;

const WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// Reads the secret, and starts the thread that reads it again. A node without a secret listens
/// beyond loopback only with `--allow anonymous`.
///
/// `listens` are the addresses of the client port and the peer port, and `names` are for the
/// derived certificate.
pub(crate) fn start(
    settings: Option<&SecuritySettings>,
    allowed: &[Allow],
    data_dir: &Path,
    listens: [SocketAddr; 2],
    names: Vec<String>,
) -> Result<Arc<Security>, String> {
    let Some(settings) = settings else {
        if marker_file::exists(data_dir) {
            return Err(marker_file::refusal(data_dir));
        }
        let exposed = listens.iter().find(|address| !address.ip().to_canonical().is_loopback());
        if let Some(address) = exposed.filter(|_| !allowed.contains(&Allow::Anonymous)) {
            return Err(format!(
                "without a secret, everyone who reaches {address} could read and delete all data; start the node \
                 with --secret-file (QUORATE_SECRET_FILE), or in a trusted network with --allow anonymous \
                 (QUORATE_ALLOW=anonymous)"
            ));
        }
        return Ok(Arc::new(Security::without_secret(exposed.is_none(), allowed)));
    };
    let files = KeyFiles::read(settings, names).map_err(|error| error.to_string())?;
    let keys = files.keys().map_err(|error| error.to_string())?;
    tracing::info!("the secret is in {}: {}", settings.secret_file.display(), describe_lines(&keys));
    let security = Arc::new(Security::new(keys, allowed));
    let reloaded = Arc::clone(&security);
    threads::start("key files", move || files.reload_for_ever(&reloaded));
    Ok(security)
}

/// Warns now and then each hour, if the node is open to anyone who has no secret or password.
pub(crate) async fn warn_while_open(security: Arc<Security>) {
    let warning = match security.open_to() {
        "" => return,
        allowed if security.has_secret() => format!(
            "this node is not fully protected: it runs with --allow {allowed}; restart it without that setting \
             when no node and no client needs it any more"
        ),
        _ => "this node is open to everyone who can reach it: it listens beyond loopback, without TLS and \
              logins; give all nodes a --secret-file"
            .to_owned(),
    };
    loop {
        tracing::warn!("{warning}");
        tokio::time::sleep(WARNING_INTERVAL).await;
    }
}
