//! Limits the number of concurrent calls, so that no kind of call holds up the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_protocol::id::ShardId;
use quorate_protocol::limits::{PIPELINE_MAX, WAITS_MAX};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::request::Request;
use crate::error::Error;

/// The maximum number of concurrent calls. Calls that may wait at the server (LOCK WAIT, FETCH
/// BLOCK) and all other calls are counted separately, so waiting calls do not delay the others.
/// Both together stay below `PIPELINE_MAX`, because a node stops reading from a connection that has
/// so many pending requests.
pub(crate) const CONCURRENT_CALLS_MAX: usize = PIPELINE_MAX / 2 - 16;
/// Renewals have these further places, so that refused calls cannot make a lease end.
const SPARE_RENEWALS_MAX: usize = 16;
/// A node holds a request for a shard without a leader for 0.6 s before it refuses it again. So the
/// repetitions for one such shard may take only so many places.
const LEADERLESS_MAX: usize = 64;

const _: () = assert!(CONCURRENT_CALLS_MAX <= WAITS_MAX, "a node accepts all waiting requests of a client");

/// The right to have one request at the node.
#[derive(Debug)]
pub(super) struct Place {
    _of_client: OwnedSemaphorePermit,
    _of_shard: Option<OwnedSemaphorePermit>,
}

/// Where the calls of one shard wait without a place.
#[derive(Debug)]
struct Lines {
    for_leader: Arc<Semaphore>,
    for_window: Arc<Semaphore>,
}

/// The places of one connection.
#[derive(Debug)]
pub(super) struct Places {
    calls: Arc<Semaphore>,
    waiting_calls: Arc<Semaphore>,
    renewals: Arc<Semaphore>,
    lines: Mutex<BTreeMap<ShardId, Arc<Lines>>>,
}

impl Places {
    pub(super) fn new() -> Self {
        Self {
            calls: Arc::new(Semaphore::new(CONCURRENT_CALLS_MAX)),
            waiting_calls: Arc::new(Semaphore::new(CONCURRENT_CALLS_MAX)),
            renewals: Arc::new(Semaphore::new(SPARE_RENEWALS_MAX)),
            lines: Mutex::default(),
        }
    }

    /// Fails the calls that wait for a place, and all later ones.
    pub(super) fn close(&self) {
        self.calls.close();
        self.waiting_calls.close();
    }

    pub(super) async fn take(&self, request: &Request) -> Result<Place, Error> {
        let places = if request.wait.is_zero() { &self.calls } else { &self.waiting_calls };
        let permit = tokio::select! {
            biased;
            permit = acquire(places) => permit,
            permit = acquire(&self.renewals), if request.is_renewal() => permit,
        };
        Ok(Place { _of_client: permit?, _of_shard: None })
    }

    /// Returns a place for the repetition of a call whose shard had no leader.
    pub(super) async fn take_for_leaderless(&self, shard: ShardId) -> Result<Place, Error> {
        let of_shard = acquire(&self.lines_of(shard).for_leader).await?;
        Ok(Place { _of_client: acquire(&self.calls).await?, _of_shard: Some(of_shard) })
    }

    /// Lets one call at a time wait for room in a session, because each reply wakes all that do.
    pub(super) async fn turn_at_window(&self, shard: ShardId) -> Result<OwnedSemaphorePermit, Error> {
        acquire(&self.lines_of(shard).for_window).await
    }

    fn lines_of(&self, shard: ShardId) -> Arc<Lines> {
        let new = || Lines {
            for_leader: Arc::new(Semaphore::new(LEADERLESS_MAX)),
            for_window: Arc::new(Semaphore::new(1)),
        };
        Arc::clone(self.lines.lock().entry(shard).or_insert_with(|| Arc::new(new())))
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Error> {
    Arc::clone(semaphore).acquire_owned().await.map_err(|_| Error::Closed)
}
