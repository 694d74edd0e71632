//! The type `Client`. Its methods for keys, locks, queues and so on have their own files.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::DATABASES;
use quorate_protocol::reply::Reply;
use quorate_security::Target;

use crate::caller_turns::{Fills, OwnerTurns};
use crate::connections::{Connections, Place};
use crate::error::Error;
use crate::membership::Memberships;
use crate::mistakes;
use crate::options::Options;
use crate::transport::{DialerCache, Request, RetryPolicy, Transport, clean_address};

/// A client of a cluster. Clones are cheap and share the connection; any number of tasks may use
/// it. The [crate documentation](crate) explains connections and retries.
#[derive(Debug, Clone)]
pub struct Client {
    connections: Arc<Connections>,
}

impl Client {
    /// Connects to [one of the nodes](crate::Connector::prefer_leader), and opens a client session
    /// in shard 0, with default [`Options`]. Addresses are `host:port` of client ports. Must be
    /// called within a tokio runtime. For TLS or a login, use a [`Connector`](crate::Connector).
    ///
    /// # Errors
    /// `Unreachable` if no node serves clients within [`Options::connect`]; `Refused` with `NOAUTH`
    /// if the cluster needs a login, or with the cause `NeedsLevel` if its servers are too old.
    pub async fn connect<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Result<Self, Error> {
        Self::connect_with(addresses, Options::default()).await
    }

    /// Connects like [`Client::connect`], with other options.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub async fn connect_with<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        options: Options,
    ) -> Result<Self, Error> {
        let addresses = addresses.into_iter().map(Into::into).collect();
        Self::open(Target { addresses, ..Target::default() }, Arc::default(), options).await
    }

    pub(crate) async fn open(
        mut target: Target,
        dialers: Arc<DialerCache>,
        options: Options,
    ) -> Result<Self, Error> {
        if target.addresses.is_empty() {
            return Err(Error::Usage(
                "give at least one address, host:port of a node's client port".to_owned(),
            ));
        }
        if usize::from(target.database) >= DATABASES {
            return Err(Error::Usage(format!("give a database from 0 to {}", DATABASES - 1)));
        }
        for address in &mut target.addresses {
            *address = clean_address(address)?;
        }
        let (connect_timeout, first_address) = (options.connect, target.addresses[0].clone());
        let transport = Transport::start(target, dialers, options).await?;
        let client = Self { connections: Arc::new(Connections::new(transport)) };
        match tokio::time::timeout(connect_timeout, client.transport().state.ready()).await {
            Ok(ready) => ready.map(|()| client),
            Err(_) => Err(Error::Unreachable(match client.transport().state.errors() {
                errors if errors.is_empty() => {
                    format!("{first_address}: not ready within {connect_timeout:?}")
                }
                errors => errors,
            })),
        }
    }

    pub(crate) fn transport(&self) -> &Arc<Transport> {
        self.connections.main()
    }

    pub(crate) fn memberships(&self) -> &Memberships {
        &self.connections.memberships
    }

    pub(crate) fn owner_turns(&self) -> &OwnerTurns {
        &self.connections.owner_turns
    }

    pub(crate) fn fills(&self) -> &Fills {
        &self.connections.fills
    }

    pub(crate) fn setups(&self) -> &crate::topic_setup::TopicSetups {
        &self.connections.setups
    }

    /// Returns an independent client of the same cluster, which connects in the background.
    pub(crate) fn with_new_connection(&self) -> Self {
        Self { connections: Arc::new(Connections::new(self.transport().start_another())) }
    }

    pub(crate) fn place_for_waiting_read(&self) -> Place {
        self.connections.place()
    }

    /// Closes the client and all its clones. Calls that have no reply yet fail. A write that may
    /// have taken effect fails with [`Error::InDoubt`].
    ///
    /// The client then closes its sessions in the background, as it does when its last clone is
    /// dropped. A program that is about to exit should call [`Client::shutdown`] instead.
    pub fn close(&self) {
        self.connections.close();
    }

    /// Closes the client like [`Client::close`], and waits until its sessions are closed. Otherwise
    /// the cluster keeps them for up to 60 s, and it has room for only a limited number.
    ///
    /// First, each [`KeptLock`](crate::KeptLock) counts as lost and is released, candidates
    /// withdraw, and each [`Worker`](crate::Worker) returns its jobs without a grace. If the
    /// cluster does not reply, the call gives up after 4 s, and leaves the rest to the leases.
    pub async fn shutdown(&self) {
        self.connections.shutdown().await;
    }

    /// Returns how many connections the client has opened so far.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.transport().state.number()
    }

    /// Returns the [database](crate::Connector::database) of the keys.
    #[must_use]
    pub fn database(&self) -> u8 {
        self.transport().state.database()
    }

    /// Only for the prompt of `quorate`, which has one call at a time and no observers. After an
    /// error, the database is unknown.
    #[doc(hidden)]
    pub async fn switch_database(&self, database: u8) -> Result<(), Error> {
        self.transport().select(database).await
    }

    /// Only for `quorate`, whose user may lack the right to ask the cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn shard_count(&self) -> u16 {
        self.transport().shards()
    }

    pub(crate) async fn send(
        &self,
        verb: &str,
        args: Vec<Bytes>,
        retry_policy: RetryPolicy,
    ) -> Result<Reply, Error> {
        mistakes::check_command(self.transport(), verb.as_bytes(), &args)?;
        let request = Request { is_of_job: mistakes::is_in_job(), ..Request::new(verb, args, retry_policy) };
        self.transport().send(request).await
    }

    /// For the keys that belong to a topic, which the clients of all databases share.
    pub(crate) async fn send_in_database_0(&self, request: Request) -> Result<Reply, Error> {
        // A node without databases would close the connection at a frame that names one.
        let database = (self.database() != 0).then_some(0);
        self.transport().send(Request { database, ..request }).await
    }

    pub(crate) async fn send_waiting(
        &self,
        verb: &str,
        args: Vec<Bytes>,
        retry_policy: RetryPolicy,
        wait: Duration,
    ) -> Result<Reply, Error> {
        self.send_until(Request { wait, ..Request::new(verb, args, retry_policy) }, pending::<()>()).await
    }

    /// PING: checks that the node replies.
    ///
    /// # Errors
    /// `Timeout` if no reply arrives in time.
    pub async fn ping(&self) -> Result<(), Error> {
        self.send("PING", Vec::new(), RetryPolicy::Read).await.map(|_| ())
    }
}
