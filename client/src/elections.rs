//! Elections and membership: a leader is the exclusive holder of a lock, and the members of a
//! service are its shared holders.
//!
//! All client libraries name the owner alike: a random id, a space, and the address. The id is
//! needed because equal owners share a lock. A node may put `user/` before it.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::{DURATION_MAX, LOCK_HOLDERS_MAX};
use quorate_protocol::reply::Reply;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::client::Client;
use crate::decode::{Fields, list, number, optional};
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::locks::{Holder, Lock, holder};
use crate::observer::Observer;
use crate::transport::RetryPolicy;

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
    ///     let mut leadership = client.campaign("mailer", "10.0.0.7:80", ttl).await?;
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
        let wait = |lock: Lock| lock.wait(Duration::from_millis(DURATION_MAX));
        let mut claim = Claim::new(self, name.into(), address, ttl, wait);
        loop {
            match claim.request().await {
                Ok(Some(kept)) => return Ok(kept),
                Ok(None) => {}
                // The repeated request has the same owner, so it keeps its place among the waiters.
                Err(error) => self.transport().outlast(error).await?,
            }
        }
    }

    /// Makes this caller a member of a service, until the lock is dropped or lost. A member whose
    /// lock is lost must join again. `address` and `ttl` are as in [`Client::campaign`].
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// loop {
    ///     let mut membership = client.join("api", "10.0.0.7:80", Duration::from_secs(10)).await?;
    ///     membership.lost().await;
    /// }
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
        let mut claim = Claim::new(self, name.into(), address, ttl, Lock::shared);
        claim.request().await?.ok_or_else(|| {
            Error::Usage(format!(
                "cannot join \"{}\": it has an exclusive holder or waiter, or {LOCK_HOLDERS_MAX} members, or \
                 the ttl is too short; give each service a name of its own",
                claim.name.escape_ascii()
            ))
        })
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
        Observer::new(self, "LOCKINFO", name.into(), |reply| {
            participants(reply, false).map(|(mut leaders, revision)| (leaders.pop(), revision))
        })
    }

    /// Follows the members of a service: the oldest first, and at most 1,000.
    pub fn follow_members(&self, name: impl Into<Bytes>) -> Observer<Vec<Participant>> {
        Observer::new(self, "LOCKINFO", name.into(), |reply| participants(reply, true))
    }
}

/// The request of a participant for its lock. Dropping it withdraws the request, unless a
/// `KeptLock` has taken over.
struct Claim<'a> {
    client: &'a Client,
    name: Bytes,
    owner: Bytes,
    ttl: Duration,
    lock: Lock,
    is_kept: bool,
    _clean_up: TaskTrackerToken,
}

impl<'a> Claim<'a> {
    fn new(client: &'a Client, name: Bytes, address: &str, ttl: Duration, mode: fn(Lock) -> Lock) -> Self {
        // The keys of a `RandomState` come from the operating system, but a fork copies them.
        let random = || RandomState::new().hash_one(std::process::id());
        let owner = Bytes::from(format!("{:016x}{:016x} {address}", random(), random()));
        let lock = mode(Lock::owned_by(owner.clone()).ttl(ttl));
        Self {
            client,
            name,
            lock,
            owner,
            ttl,
            is_kept: false,
            _clean_up: client.transport().announce_clean_up(),
        }
    }

    async fn request(&mut self) -> Result<Option<KeptLock>, Error> {
        let held = tokio::select! {
            biased;
            () = self.client.transport().shutting_down() => return Err(Error::Closed),
            held = self.client.lock(self.name.clone(), self.lock.clone()) => held?,
        };
        let Some(held) = held else { return Ok(None) };
        let kept = held.keep(self.ttl).await?;
        self.is_kept = kept.is_some();
        Ok(kept)
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        let args = self.lock.clone().wait(Duration::from_millis(1)).args(self.name.clone());
        let (client, name, owner) = (self.client.clone(), self.name.clone(), self.owner.clone());
        self.client.transport().clean_up(async move {
            // A waiter that stayed would later lead, although nobody runs it.
            while let Err(error) = withdraw(&client, &name, &owner, args.clone()).await
                && client.transport().outlast(error).await.is_ok()
            {}
        });
    }
}

/// No command cancels a wait. But a newer request of the same owner replaces it, and returns the
/// token if the lock was granted meanwhile.
async fn withdraw(client: &Client, name: &Bytes, owner: &Bytes, short_wait: Vec<Bytes>) -> Result<(), Error> {
    if let Some(token) = optional(client.send("LOCK", short_wait, RetryPolicy::Repeatable).await?, number)? {
        client.unlock(name.clone(), owner.clone(), token).await?;
    }
    Ok(())
}

/// Decodes the reply of LOCKINFO: the shared or the exclusive holders, and the revision.
fn participants(reply: Reply, shared: bool) -> Result<(Vec<Participant>, u64), Error> {
    let mut fields = Fields::of(reply)?;
    let mut holders = list(fields.take("holders"), holder)?;
    holders.retain(|holder| holder.shared == shared);
    holders.sort_by_key(|holder| holder.token);
    let participant = |Holder { owner, token, .. }| {
        let address = owner.splitn(2, |&byte| byte == b' ').nth(1).unwrap_or_default();
        Participant { address: String::from_utf8_lossy(address).into_owned(), token }
    };
    let revision = optional(fields.take("revision"), number)?.unwrap_or(0);
    Ok((holders.into_iter().map(participant).collect(), revision))
}
