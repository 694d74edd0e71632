//! Follows a key or a lock with the reads that wait for a change (GETV and LOCKINFO with AFTER).
//!
//! Invariant: an observer has at most one read at the node, however often `next` is cancelled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::arguments::{millis, option};
use crate::client::Client;
use crate::clock::now;
use crate::connections::Place;
use crate::error::Error;
use crate::keys::versioned;
use crate::transport::{Request, RetryPolicy};

/// The longest wait of one read.
const WAIT: Duration = Duration::from_secs(30);
/// A reply that has waited longer for the next call of `next` is read again.
const REPLY_AGE_MAX: Duration = Duration::from_secs(1);

/// Decodes the reply of a read: the state, and its version or revision.
pub(crate) type Decode<T> = fn(Reply) -> Result<(T, u64), Error>;

/// Follows a key ([`Client::follow`]), a hash ([`Client::follow_hash`]), a leader
/// ([`Client::follow_leader`]) or the members of a service ([`Client::follow_members`]), without
/// polling.
///
/// It always gets to the latest state, and may skip states between. To get every event, use a
/// queue.
#[derive(Debug)]
#[must_use = "an observer does nothing until `next` is called"]
pub struct Observer<T> {
    client: Client,
    verb: &'static str,
    name: Bytes,
    decode: Decode<T>,
    /// The state that `next` has returned last, and the latest revision with this state.
    known: Option<(T, u64)>,
    place: Option<Arc<Place>>,
    /// The waiting read. It outlives a cancelled `next`, and keeps its place until it has ended.
    read: Option<JoinHandle<Result<(Reply, Instant), Error>>>,
    cancel_read: Option<DropGuard>,
}

impl Client {
    /// Follows a key. Its state is the value with its version, or `None` while it does not exist.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let mut config = client.follow("config");
    /// loop {
    ///     match config.next().await? {
    ///         Some((value, _version)) => println!("the configuration is {value:?}"),
    ///         None => println!("there is no configuration"),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn follow(&self, key: impl Into<Bytes>) -> Observer<Option<(Bytes, u64)>> {
        Observer::new(self, "GETV", key.into(), |reply| {
            let (value, version, _) = versioned(reply)?;
            Ok((value.map(|value| (value, version)), version))
        })
    }
}

impl<T: Clone + PartialEq> Observer<T> {
    pub(crate) fn new(client: &Client, verb: &'static str, name: Bytes, decode: Decode<T>) -> Self {
        Self {
            client: client.clone(),
            verb,
            name,
            decode,
            known: None,
            place: None,
            read: None,
            cancel_read: None,
        }
    }

    /// The first call returns the present state. Each further call waits until the state differs
    /// from the last one, and outlasts any outage of the cluster. For a time limit, use
    /// [`tokio::time::timeout`]: if the future is dropped, no change is lost.
    ///
    /// # Errors
    /// The first call fails like any read. Further calls fail only if waiting cannot help: the
    /// login or a right is refused, or the client is closed.
    pub async fn next(&mut self) -> Result<T, Error> {
        loop {
            let reply = match self.known.as_ref().map(|(_, revision)| *revision) {
                None => self.client.send(self.verb, vec![self.name.clone()], RetryPolicy::Read).await?,
                Some(revision) => self.read_after(revision).await?,
            };
            let (state, revision) = (self.decode)(reply)?;
            let former = self.known.replace((state.clone(), revision));
            if former.is_none_or(|(former, _)| former != state) {
                return Ok(state);
            }
        }
    }

    /// Returns the reply to a waiting read. The state in it may be unchanged.
    async fn read_after(&mut self, revision: u64) -> Result<Reply, Error> {
        let place = self.place.get_or_insert_with(|| Arc::new(self.client.place_for_waiting_read()));
        loop {
            let read = self.read.get_or_insert_with(|| {
                let mut args = vec![self.name.clone()];
                option(&mut args, "AFTER", Some(revision));
                option(&mut args, "WAIT", Some(millis(WAIT)));
                let cancel = CancellationToken::new();
                self.cancel_read = Some(cancel.clone().drop_guard());
                let request = Request {
                    wait: WAIT,
                    cancel: Some(cancel),
                    ..Request::new(self.verb, args, RetryPolicy::Read)
                };
                let place = Arc::clone(place);
                tokio::spawn(async move { Ok((place.transport().send(request).await?, now())) })
            });
            let result = read.await.unwrap_or(Err(Error::Closed));
            self.read = None;
            match result {
                Ok((reply, arrived)) if now() - arrived <= REPLY_AGE_MAX => return Ok(reply),
                Ok(_) => {}
                Err(error) => place.transport().outlast(error).await?,
            }
        }
    }
}
