//! Elections and membership: a leader is the exclusive holder of a lock, and the members of a
//! service are its shared holders.
//!
//! All client libraries name the owner alike: a random id, a space, and the address. The id is
//! needed because equal owners share a lock. A node may put `user/` before it.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::LOCK_HOLDERS_MAX;
use quorate_protocol::reply::Reply;

use crate::claim::{Claim, unique_owner};
use crate::client::Client;
use crate::decode::{Fields, list, number, optional};
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::locks::{Holder, Lock, holder};
use crate::observer::{Observer, Update};
use crate::rejoin::keep_listed;

/// The leader of an election, or a member of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Participant {
    /// The text that it gave to [`Client::campaign`] or [`Client::join`].
    pub address: String,
    /// The fencing token of its lock. A later leader or member has a higher one.
    pub token: u64,
}

impl Client {
    /// Waits until this caller is the leader of an election, and outlasts any outage of the
    /// cluster. Candidates take over in their order. If the future is dropped, the candidate
    /// withdraws.
    ///
    /// The caller leads until the lock is dropped or lost. If this process dies, the next candidate
    /// leads after at most `ttl`; 10 s suits most uses. Observers see `address`, which may be any
    /// text.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn lead(token: u64) {}
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let ttl = Duration::from_secs(10);
    /// loop {
    ///     let leadership = client.campaign("mailer", "10.0.0.7:80", ttl).await?;
    ///     tokio::select! {
    ///         () = lead(leadership.token()) => return Ok(()),
    ///         reason = leadership.lost() => println!("no longer the leader: {reason}"),
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// If an argument, the login or a right is refused, the memory of the cluster is full, or the
    /// client is closed.
    pub async fn campaign(
        &self,
        name: impl Into<Bytes>,
        address: &str,
        ttl: Duration,
    ) -> Result<KeptLock, Error> {
        let (name, lock) = (name.into(), Lock::owned_by(unique_owner(address)).ttl(ttl));
        let campaign = self.run_to_end(true, |client, abandoned| async move {
            Claim::new(client, name, lock).standby().wait(&abandoned).await
        });
        self.transport().until_shutdown(campaign).await
    }

    /// Makes this caller a member of a service, until the lock is released or dropped. `address`
    /// and `ttl` are as in [`Client::campaign`].
    ///
    /// If the lock is lost, for example in an outage, the client joins again as soon as it can. The
    /// returned lock and its token then stay lost. A program that needs a valid token calls `join`
    /// again with the same address, which replaces the lost membership.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let membership = client.join("api", "10.0.0.7:80", Duration::from_secs(10)).await?;
    /// let _ = tokio::signal::ctrl_c().await;
    /// membership.unlock().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Usage` if the name is that of an election or of another exclusive lock. Otherwise see
    /// [`Error`]. After an error, or if the future is dropped, the client withdraws the request.
    pub async fn join(
        &self,
        name: impl Into<Bytes>,
        address: &str,
        ttl: Duration,
    ) -> Result<KeptLock, Error> {
        let (name, lock) = (name.into(), Lock::owned_by(unique_owner(address)).shared().ttl(ttl));
        self.memberships().end_lost(&name, address).await;
        let _clean_up = self.transport().announce_clean_up();
        let mut claim = Claim::new(self.clone(), name.clone(), lock);
        let mut kept = self.transport().until_shutdown(claim.try_once()).await?.ok_or_else(|| {
            Error::Usage(format!(
                "cannot join \"{}\": it has an exclusive holder or waiter, or {LOCK_HOLDERS_MAX} members, or \
                 the ttl is too short; give each service a name of its own",
                name.escape_ascii()
            ))
        })?;
        keep_listed(claim, address, &mut kept);
        Ok(kept)
    }

    /// Follows the leader of an election, which is `None` while there is no candidate.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let mut leaders = client.follow_leader("mailer");
    /// loop {
    ///     if let Some(leader) = leaders.next().await? {
    ///         println!("{} leads", leader.address);
    ///     }
    /// }
    /// # }
    /// ```
    pub fn follow_leader(&self, name: impl Into<Bytes>) -> Observer<Option<Participant>> {
        Observer::new(self, "LOCKINFO", name.into(), |known, reply| {
            let (mut leaders, revision) = participants(reply, false)?;
            Ok(Update::replace(known, leaders.pop(), revision))
        })
    }

    /// Follows the members of a service: the oldest first, and at most 1,000. An address is listed
    /// once, with its newest token, also while the lease of a crashed predecessor still runs.
    pub fn follow_members(&self, name: impl Into<Bytes>) -> Observer<Vec<Participant>> {
        Observer::new(self, "LOCKINFO", name.into(), |known, reply| {
            let (members, revision) = participants(reply, true)?;
            Ok(Update::replace(known, members, revision))
        })
    }
}

/// Decodes the reply of LOCKINFO: the shared or the exclusive holders, and the revision.
fn participants(reply: Reply, shared: bool) -> Result<(Vec<Participant>, u64), Error> {
    let mut fields = Fields::of(reply)?;
    let mut holders = list(fields.take("holders"), holder)?;
    holders.retain(|holder| holder.shared == shared);
    holders.sort_by_key(|holder| Reverse(holder.token));
    let (mut participants, mut addresses) = (Vec::new(), HashSet::new());
    for Holder { owner, token, .. } in &holders {
        let address = owner.splitn(2, |&byte| byte == b' ').nth(1).unwrap_or_default();
        if address.is_empty() || addresses.insert(address) {
            participants
                .push(Participant { address: String::from_utf8_lossy(address).into_owned(), token: *token });
        }
    }
    participants.reverse();
    let revision = optional(fields.take("revision"), number)?.unwrap_or(0);
    Ok((participants, revision))
}
