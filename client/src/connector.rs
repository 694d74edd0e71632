//! The type `Connector`: the addresses of a cluster, TLS and the login.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_security::{Flags, Login, Preference, Servers, Target};

use crate::client::Client;
use crate::error::Error;
use crate::options::Options;
use crate::single_node::Node;
use crate::transport::DialerCache;

/// Connects a [`Client`] or a [`Node`] with TLS or a login. TLS needs the
/// feature `tls` of this crate, which is on by default.
///
/// ```no_run
/// use quorate_client::Connector;
///
/// # async fn example() -> Result<(), quorate_client::Error> {
/// let url = "quorates://app:password@node1,node2,node3";
/// let client = Connector::from_url(url)?.ca_file("ca.pem").connect().await?;
///
/// // The same, from QUORATE_URL and QUORATE_CA_FILE.
/// let client = Connector::from_env()?.connect().await?;
/// # Ok(())
/// # }
/// ```
///
/// The files are read again for each new connection. So a client continues to work while the
/// secret of the cluster is rotated. No error and no `Debug` output shows a password.
#[derive(Debug, Clone)]
#[must_use = "a connector does nothing until `connect` is called"]
pub struct Connector {
    target: Target,
    options: Options,
    dialers: Arc<DialerCache>,
}

impl Connector {
    /// Names the client ports of nodes, as `host:port`. There is no TLS and no login yet.
    pub fn new<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Self {
        Self::of(Target::default()).addresses(addresses)
    }

    /// Parses `quorates://user:password@host1,host2:7411`, or `quorate://…` without TLS.
    ///
    /// A host without a port has port 7411. User and password are percent-encoded, and may be left
    /// out; `:password@` alone means the user `default`. `redis://` and `rediss://` are accepted
    /// too, with 6379 as the default port. A path such as `/3` names the
    /// [database](Connector::database). `?prefer=leader` and `?prefer=first` at the end
    /// [choose the node](Connector::prefer_leader).
    ///
    /// # Errors
    /// `Usage` if the URL is malformed.
    pub fn from_url(url: &str) -> Result<Self, Error> {
        Target::from_url(url).map(Self::of).map_err(|error| Error::Usage(error.to_string()))
    }

    /// Reads the environment variables `QUORATE_URL` and `QUORATE_CA_FILE`, and
    /// `QUORATE_SECRET_FILE` if the URL has no login. Without a URL, the address is
    /// `127.0.0.1:7411`.
    ///
    /// # Errors
    /// `Usage` if the URL is malformed.
    pub fn from_env() -> Result<Self, Error> {
        let target = Target::from_flags(Flags::default(), Servers::Default(vec!["127.0.0.1:7411".into()]));
        target.map(Self::of).map_err(|error| Error::Usage(error.to_string()))
    }

    fn of(target: Target) -> Self {
        Self { target, options: Options::default(), dialers: Arc::default() }
    }

    /// The clones of a connector share what they have read, as long as they have the same settings.
    fn change(mut self, change: impl FnOnce(&mut Target)) -> Self {
        change(&mut self.target);
        Self { dialers: Arc::default(), ..self }
    }

    /// Replaces the addresses.
    pub fn addresses<A: Into<String>>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        self.target.addresses = addresses.into_iter().map(Into::into).collect();
        self
    }

    /// Chooses the database of the keys, from 0 to 15. Default: that of the URL, or 0. Locks,
    /// topics and channels belong to no database.
    pub fn database(mut self, database: u8) -> Self {
        self.target.database = database;
        self
    }

    /// With `true`, the client uses the leader of shard 0 if that is near, which saves a round trip
    /// for each write. With `false`, it uses the first node that replies. In a URL, these are
    /// `?prefer=leader` and `?prefer=first`. Default: the leader if the cluster has one shard.
    pub fn prefer_leader(mut self, prefers_leader: bool) -> Self {
        self.target.preference = if prefers_leader { Preference::Leader } else { Preference::First };
        self
    }

    /// Only for `quorate` and the tools, which also work during the upgrade from the previous
    /// release. The client then does not check the feature level.
    #[doc(hidden)]
    pub fn allow_previous_level(mut self) -> Self {
        self.target.allows_previous_level = true;
        self
    }

    /// Logs in as this user on each connection. Other machines get the password only with TLS,
    /// or after [`allow_plain_login`](Connector::allow_plain_login).
    pub fn login(self, user: impl Into<Vec<u8>>, password: impl Into<Vec<u8>>) -> Self {
        self.change(|target| target.login = Some(Login { user: user.into(), password: password.into() }))
    }

    /// Lets the password go to other machines without TLS, as `?tls=off` in a URL does.
    pub fn allow_plain_login(self) -> Self {
        self.change(|target| target.allows_plain_login = true)
    }

    /// Uses TLS. Unless a file is given, the CAs of the operating system are trusted.
    pub fn tls(self) -> Self {
        self.change(|target| target.wants_tls = true)
    }

    /// Uses TLS, and trusts only the CAs in this PEM file. `quorate secret ca` prints it.
    pub fn ca_file(self, path: impl Into<PathBuf>) -> Self {
        self.change(|target| target.ca_file = Some(path.into()))
    }

    /// Uses TLS, and trusts only nodes that know the secret in this file; a CA file is ignored.
    /// Logs in as `root`, unless another login is given.
    pub fn secret_file(self, path: impl Into<PathBuf>) -> Self {
        self.change(|target| target.secret_file = Some(path.into()))
    }

    /// Replaces the default time limits of the client.
    pub fn options(self, options: Options) -> Self {
        Self { options, ..self }
    }

    /// Asks that a [`Transaction`](crate::Transaction) does nothing if one of its commands fails.
    /// That is the default.
    pub fn strict(self) -> Self {
        self
    }

    /// Connects like [`Client::connect`].
    ///
    /// # Errors
    /// `Usage` if a file cannot be used, or the password needs TLS. After one attempt at each node:
    /// `Refused` with `NOAUTH` if the login is wrong or missing, or with the cause `NeedsLevel` if
    /// the servers are too old, and `Unreachable` if the certificates are refused. Otherwise
    /// `Unreachable` if no node serves clients within [`Options::connect`].
    pub async fn connect(&self) -> Result<Client, Error> {
        Client::open(self.target.clone(), Arc::clone(&self.dialers), self.options.clone()).await
    }

    /// Connects like [`Node::connect`]. The address need not be one of this connector.
    ///
    /// # Errors
    /// `Usage` if a file cannot be used; `Unreachable` if the connection cannot be opened in time,
    /// or the certificate is refused; `Refused` with `NOAUTH` if the login is wrong, or with
    /// `LOADING` if the node does not know the users at present.
    pub async fn connect_node(&self, address: &str, reply_timeout: Duration) -> Result<Node, Error> {
        let dialer = self.dialers.refresh(&self.target).await?;
        Node::open(&dialer, address, self.target.database, reply_timeout).await
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use super::*;

    #[test]
    fn the_types_keep_their_auto_traits() {
        fn is_shareable<T: Send + Sync + Unpin>() {}
        fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}
        fn is_send(_: impl Send) {}
        is_shareable::<(Client, Node, Connector)>();
        is_unwind_safe::<Node>();
        let (connector, limit) = (Connector::new(["a:1"]), Duration::ZERO);
        is_send((connector.connect(), connector.connect_node("a:1", limit)));
        is_send((Client::connect(["a:1"]), Node::connect("a:1", limit)));
    }
}
