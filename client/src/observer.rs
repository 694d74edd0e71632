//! Follows keys or a lock with the reads that wait for a change, such as GETV with AFTER.
//!
//! Invariant: an observer has at most one read at the node, however often `next` is cancelled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::arguments::{millis, option, option_bytes};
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

/// Brings the known state up to the reply of a read. After an error, the state is unchanged.
pub(crate) type Apply<T> = fn(&mut Option<T>, Reply) -> Result<Update, Error>;

/// What a reply has done to the known state.
pub(crate) struct Update {
    pub(crate) is_change: bool,
    /// The argument of AFTER in the next read.
    pub(crate) revision: Bytes,
}

impl Update {
    /// For a reply that has the whole state.
    pub(crate) fn replace<T: PartialEq>(known: &mut Option<T>, state: T, revision: u64) -> Self {
        let former = known.replace(state);
        Self { is_change: former != *known, revision: revision.to_string().into() }
    }
}

/// Refuses a name that is meant as a pattern. As a literal name, it would silently match nothing.
pub(crate) fn check_literal(name: &[u8]) -> Result<(), Error> {
    let Some(prefix) = name.strip_suffix(b"*") else { return Ok(()) };
    let prefix = prefix.escape_ascii();
    Err(Error::Usage(format!(
        "\"{prefix}*\" ends in *, but patterns are not supported; call get_prefix(\"{prefix}\") or \
         follow_prefix(\"{prefix}\")"
    )))
}

/// Follows a key ([`Client::follow`]), a hash ([`Client::follow_hash`]), the keys with a prefix
/// ([`Client::follow_prefix`]), a leader ([`Client::follow_leader`]) or the members of a service
/// ([`Client::follow_members`]), without polling.
///
/// It always gets to the latest state, and may skip states between. To get every event, use a
/// queue.
#[derive(Debug)]
#[must_use = "an observer does nothing until `next` is called"]
pub struct Observer<T> {
    client: Client,
    verb: &'static str,
    name: Bytes,
    apply: Apply<T>,
    /// The state that `next` has returned last.
    known: Option<T>,
    /// The latest revision with this state.
    revision: Option<Bytes>,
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
        Observer::new(self, "GETV", key.into(), |known, reply| {
            let (value, version, _) = versioned(reply)?;
            Ok(Update::replace(known, value.map(|value| (value, version)), version))
        })
    }
}

impl<T: Clone + PartialEq> Observer<T> {
    pub(crate) fn new(client: &Client, verb: &'static str, name: Bytes, apply: Apply<T>) -> Self {
        Self {
            client: client.clone(),
            verb,
            name,
            apply,
            known: None,
            revision: None,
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
    /// The first call fails like any read, and with `Usage` if a key or a prefix ends in `*`.
    /// Further calls fail only if waiting cannot help: the login or a right is refused, a prefix
    /// has grown too large, or the client is closed.
    pub async fn next(&mut self) -> Result<T, Error> {
        if self.verb != "LOCKINFO" {
            check_literal(&self.name)?;
        }
        loop {
            let reply = match self.revision.clone() {
                None => self.client.send(self.verb, vec![self.name.clone()], RetryPolicy::Read).await?,
                Some(revision) => self.read_after(&revision).await?,
            };
            let update = (self.apply)(&mut self.known, reply)?;
            self.revision = Some(update.revision);
            if let Some(state) = self.known.as_ref().filter(|_| update.is_change) {
                return Ok(state.clone());
            }
        }
    }

    /// Returns the reply to a waiting read. The state in it may be unchanged.
    async fn read_after(&mut self, revision: &Bytes) -> Result<Reply, Error> {
        let place = self.place.get_or_insert_with(|| Arc::new(self.client.place_for_waiting_read()));
        loop {
            let read = self.read.get_or_insert_with(|| {
                let mut args = vec![self.name.clone()];
                option_bytes(&mut args, "AFTER", Some(revision.clone()));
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
