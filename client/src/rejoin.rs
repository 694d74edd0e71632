//! Lists a member of a service again after it has lost its lock, for example in an outage.
//!
//! Invariant: a member is listed once. It returns with its former owner name, and no longer returns
//! once the program has joined again by itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use tracing::warn;

use crate::claim::Claim;
use crate::client::Client;
use crate::error::Error;
use crate::held_lock::HeldLock;
use crate::kept_lock::KeptLock;
use crate::membership::Membership;
use crate::transport::is_temporary;

/// The pause while the service does not accept the member.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// Keeps a member listed until its `first` lock is released or dropped.
pub(crate) fn keep_listed(claim: Claim, address: &str, first: &mut KeptLock) {
    let held = Arc::clone(first.held());
    let client = held.client.clone();
    let membership = client.memberships().add(held.name.clone(), address, first.loss());
    first.membership = Some(Arc::clone(&membership));
    Arc::clone(client.transport()).clean_up(async move {
        stay_listed(&membership, &client, claim, held).await;
        client.memberships().remove(&membership);
    });
}

async fn stay_listed(membership: &Membership, client: &Client, mut claim: Claim, mut latest: Arc<HeldLock>) {
    let stay = async {
        membership.first_loss.clone().wait().await;
        while let Some(mut kept) = join_again(client, &membership.name, &mut claim).await {
            latest = kept.leave_release_to_caller();
            kept.lost().await;
        }
    };
    tokio::select! {
        biased;
        () = membership.leaving.cancelled() => {}
        () = client.transport().shutting_down() => {}
        () = stay => {}
    }
    // Leases stand still in an outage, so a lock that counts as lost may still be listed.
    if membership.first_loss.has_happened() {
        let _ = latest.release().await;
    }
}

/// Returns `None` if the client is closed.
async fn join_again(client: &Client, name: &Bytes, claim: &mut Claim) -> Option<KeptLock> {
    let mut has_warned = false;
    loop {
        match claim.try_once().await {
            Ok(Some(kept)) => return Some(kept),
            Err(Error::Closed) => return None,
            Err(error) if is_temporary(&error) => client.transport().outlast(error).await.ok()?,
            refused => {
                if !std::mem::replace(&mut has_warned, true) {
                    let cause = refused.err().map_or("it is full or locked".into(), |e| e.to_string());
                    warn!(?cause, "cannot join \"{}\" again; retrying", name.escape_ascii());
                }
                sleep(REFUSED_PAUSE).await;
            }
        }
    }
}
