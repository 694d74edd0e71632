//! `Client::lock`: from the request to the guard.
//!
//! Invariant: wherever the future is dropped, its owner is soon neither a waiter nor a holder.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::{Code, Failure};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::claim::Claim;
use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::locks::Lock;
use crate::mistakes;

impl Client {
    /// LOCK: acquires a lock, and returns its guard. Returns `None` if the lock was not granted
    /// within the waiting time.
    ///
    /// The client renews the lock until the guard is dropped. The future may be dropped at any
    /// moment too: the client then ends the wait, or releases the lock if it was granted first.
    /// Locks are not reentrant. Acquire nested locks with [`KeptLock::lock`], which reports a
    /// deadlock.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::{Client, Error, Lock};
    /// # async fn write_report(token: u64) {}
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let options = Lock::default().wait(Duration::from_secs(10));
    /// if let Some(lock) = client.lock("report", options).await? {
    ///     tokio::select! {
    ///         () = write_report(lock.token()) => {}
    ///         reason = lock.lost() => println!("the lock is lost: {reason}"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `DEADLOCK` if the request would complete a cycle of waiting owners; the text names the
    /// cycle. After any error, the client withdraws the request.
    pub async fn lock(&self, name: impl Into<Bytes>, options: Lock) -> Result<Option<KeptLock>, Error> {
        self.lock_until(name, options, pending::<()>()).await
    }

    /// Acquires a lock like [`Client::lock`], and ends the wait when `stop` completes. It then
    /// returns `None`, or the lock if that was granted first.
    ///
    /// # Errors
    /// As [`Client::lock`].
    pub async fn lock_until(
        &self,
        name: impl Into<Bytes>,
        options: Lock,
        stop: impl Future,
    ) -> Result<Option<KeptLock>, Error> {
        let stopped = CancellationToken::new();
        let _stop_on_drop = stopped.drop_guard_ref();
        // The box keeps this large future out of the caller's.
        let acquire = Box::pin(self.acquire(name.into(), options, stopped.clone()));
        let mut acquire = pin!(self.transport().until_shutdown(acquire));
        tokio::select! {
            biased;
            result = &mut acquire => return result,
            _ = stop => stopped.cancel(),
        }
        acquire.await
    }

    async fn acquire(
        &self,
        name: Bytes,
        mut options: Lock,
        stopped: CancellationToken,
    ) -> Result<Option<KeptLock>, Error> {
        let (mut turn_of_caller, mut turn_at_cluster) = (None, None);
        if let Some(owner) = options.owner.clone() {
            let turns = stopped.run_until_cancelled(self.take_turns(&name, owner, &mut options)).await;
            let Some(turns) = turns.transpose()?.flatten() else { return Ok(None) };
            [turn_of_caller, turn_at_cluster] = turns.map(Some);
        }
        let (outer, is_semaphore) = (options.outer.clone(), options.slots.is_some_and(|slots| slots > 1));
        // A job keeps its locks until its handler has returned.
        let options =
            options.within(mistakes::locks_of_job(self.transport()).into_iter().chain(outer.clone()));
        let ask = |client, _| Claim::new(client, name, options).ask_for_caller(turn_at_cluster, stopped);
        let Some(mut kept) = self.run_to_end(true, ask).await? else { return Ok(None) };
        (kept.outer, kept.turn_of_caller) = (outer, turn_of_caller);
        // A semaphore admits several writers, so no update relies on it.
        if !is_semaphore {
            mistakes::note_grant(kept.name(), kept.token());
        }
        Ok(Some(kept))
    }

    /// Returns both `OwnerTurns`, or `None` if the waiting time is over. It shortens that time by
    /// its own wait.
    async fn take_turns(
        &self,
        name: &Bytes,
        owner: Bytes,
        options: &mut Lock,
    ) -> Result<Option<[OwnedMutexGuard<()>; 2]>, Error> {
        let (turns, key) = (self.owner_turns(), (name.clone(), owner));
        let of_caller = turns.of_caller.get(key.clone());
        let of_caller = match Arc::clone(&of_caller).try_lock_owned() {
            Ok(turn) => turn,
            Err(_) if options.wait == Duration::ZERO => return Ok(None),
            Err(_) if options.outer.iter().any(|(outer, _)| outer == name) => {
                let text = format!(
                    "the caller holds the lock \"{}\" already; use its guard, or release it first",
                    name.escape_ascii()
                );
                return Err(Error::Refused(Failure { code: Code::Deadlock, text }));
            }
            Err(_) => {
                let asked_at = now();
                let Ok(turn) = timeout(options.wait, of_caller.lock_owned()).await else { return Ok(None) };
                options.wait = options.wait.saturating_sub(now() - asked_at);
                turn
            }
        };
        let at_cluster = self.transport().in_time(turns.at_cluster.get(key).lock_owned()).await?;
        Ok(Some([of_caller, at_cluster]))
    }
}
