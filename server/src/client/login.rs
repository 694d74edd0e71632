//! The login of one connection.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::before_login::Missing;
use quorate_protocol::command::{Command, ConnectionCommand, Credentials, Spec};
use quorate_protocol::database::Database;
use quorate_protocol::limits::LOGIN_FAILURES_MAX;
use quorate_protocol::reply::{Code, Failure};

use super::node_handle::NodeHandle;
use crate::access::logins::{LoginError, Logins, no_users};
use crate::access::{Caller, Found, Identity};
use crate::security::Allow;
use crate::shared_state::Shared;

/// What a connection must do after a refusal, before it writes the error or handles more requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Penalty {
    /// Wait for `LOGIN_FAILURE_DELAY`.
    Delay,
    /// Wait as well, and then close.
    Close,
}

pub(super) struct Login {
    caller: Caller,
    /// `None` on a node without a secret.
    state: Option<Box<State>>,
}

struct State {
    logins: Arc<Logins>,
    conn: u64,
    address: SocketAddr,
    allows_anonymous: bool,
    /// `Logins::version` before the identity was last checked.
    version: u64,
    failures: u8,
    penalty: Option<Penalty>,
}

impl Drop for State {
    fn drop(&mut self) {
        self.logins.forget(self.conn);
    }
}

impl Login {
    /// Starts the time that the client of a new connection has to log in.
    pub(super) fn new(conn: u64, address: SocketAddr, shared: &Shared) -> Self {
        let state = shared.security.has_secret().then(|| State {
            logins: Arc::clone(&shared.logins),
            conn,
            address,
            allows_anonymous: shared.security.allows(Allow::Anonymous),
            version: 0,
            failures: 0,
            penalty: None,
        });
        let mut login = Self { caller: Caller::OPEN, state: state.map(Box::new) };
        login.caller.is_on_sentinel = shared.sentinel.lock().is_some();
        login.log_out();
        login
    }

    /// Called if the client does not use TLS.
    pub(super) fn note_plain_text(&mut self, shared: &Shared) {
        let Some(state) = &self.state else { return };
        if !state.address.ip().to_canonical().is_loopback() && !shared.security.allows(Allow::PlainClients) {
            state.logins.await_login(state.conn);
            self.set_identity(Identity::Unknown(Missing::Tls));
        }
    }

    fn set_identity(&mut self, identity: Identity) {
        if let Some(state) = &self.state {
            let Caller { database, is_on_sentinel, .. } = self.caller;
            self.caller = Caller::new(identity, state.address, Arc::clone(state.logins.refusals()));
            self.caller.database = database;
            self.caller.is_on_sentinel = is_on_sentinel;
        }
    }

    pub(super) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Sets the database for the next requests.
    pub(super) fn select(&mut self, database: Option<Database>) {
        self.caller.database = database;
    }

    /// See `Caller::note_refusal`.
    pub(super) fn note_refusal(&mut self, spec: &'static Spec, args: &[Bytes]) {
        self.caller.note_refusal(spec, args);
    }

    /// Updates CLIENT LIST. For a connection without a database, it shows the last one.
    pub(super) fn report_database(&self, node: &NodeHandle) {
        if let Some(database) = self.caller.database {
            node.client.set_database(database);
        }
    }

    /// Returns what the client lacks to send any command.
    pub(super) fn missing(&self) -> Option<Missing> {
        if let Some(Identity::Unknown(missing)) = self.caller.identity() { Some(*missing) } else { None }
    }

    /// The name of the user, if the client has logged in.
    pub(super) fn name(&self) -> Option<&str> {
        self.caller.identity()?.name()
    }

    /// The user to whom the client sessions of this connection belong. Those of root have no user.
    pub(super) fn session_user(&self) -> Option<&str> {
        self.name().filter(|_| matches!(self.caller.identity(), Some(Identity::User(..))))
    }

    /// Parses a request of the client itself, not one inside a script or an EXEC. A client that may
    /// not even log in gets only one error.
    pub(super) fn parse(&mut self, found: Found<'_>) -> Result<Command, Failure> {
        let request = found.as_ref().ok().copied();
        let command = self.caller.parse_found(found);
        let needs_tls = self.missing() == Some(Missing::Tls);
        match (&command, request, &mut self.state) {
            (Ok(command), Some((spec, args)), Some(_)) => self.caller.audit(spec, args, command),
            (Err(_), _, Some(state)) if needs_tls => state.penalty = Some(Penalty::Close),
            _ => {}
        }
        command
    }

    /// Follows AUTH, HELLO, SELECT and RESET. `may_change_user` is false if the connection
    /// has begun something that depends on its present user.
    ///
    /// # Errors
    /// If the login fails. The connection keeps its earlier one. A wrong password has the code
    /// `NoAuth`.
    pub(super) fn update(
        &mut self,
        command: &ConnectionCommand,
        may_change_user: bool,
        node: &NodeHandle,
    ) -> Result<(), Failure> {
        match (command.credentials(), command) {
            (Some(credentials), _) => self.log_in(credentials, may_change_user)?,
            (_, ConnectionCommand::Select(database)) => self.select(Some(*database)),
            (_, ConnectionCommand::Reset) => {
                self.select(Some(Database::FIRST));
                self.log_out();
            }
            _ => return Ok(()),
        }
        node.client.set_user(self.name());
        self.report_database(node);
        Ok(())
    }

    fn log_in(&mut self, credentials: &Credentials, may_change_user: bool) -> Result<(), Failure> {
        let error = |code, text: &str| Err(Failure { code, text: text.to_owned() });
        let is_same_user = self.name().is_some_and(|name| credentials.user == name);
        let Some(state) = &mut self.state else {
            return error(Code::Err, "AUTH called without any password configured; connect without AUTH");
        };
        if !may_change_user && !is_same_user {
            return error(
                Code::Err,
                "this connection may hold locks, messages or subscriptions, so it cannot change its user; open a new one",
            );
        }
        let version = state.logins.version();
        match state.logins.log_in(state.conn, state.address, credentials) {
            Ok(identity) => {
                let identity = match (identity, self.caller.identity()) {
                    // The connection may have begun something with a right that is lost by now. So
                    // the next `check` must still compare with the earlier rights.
                    (Identity::User(_, password), Some(Identity::User(earlier, _))) if is_same_user => {
                        Identity::User(Arc::clone(earlier), password)
                    }
                    (identity, _) => {
                        state.version = version;
                        identity
                    }
                };
                self.set_identity(identity);
                Ok(())
            }
            Err(LoginError::NoUsers) => Err(no_users()),
            Err(LoginError::Refused) => {
                state.failures += 1;
                state.penalty =
                    Some(if state.failures < LOGIN_FAILURES_MAX { Penalty::Delay } else { Penalty::Close });
                error(Code::NoAuth, "invalid username-password pair or user is disabled.")
            }
        }
    }

    /// Does not extend the time to log in.
    fn log_out(&mut self) {
        let Some(state) = self.state.as_ref().filter(|_| self.missing().is_none()) else { return };
        if state.allows_anonymous {
            state.logins.forget(state.conn);
            self.set_identity(Identity::Anonymous);
        } else {
            state.logins.await_login(state.conn);
            self.set_identity(Identity::Unknown(Missing::Login));
        }
    }

    /// Adopts the present rights of the user. The connection calls this after it has read requests,
    /// and before it handles them.
    ///
    /// # Errors
    /// If the connection must end.
    pub(super) fn check(&mut self) -> Result<(), Failure> {
        let (Some(state), Some(identity)) = (&mut self.state, self.caller.identity()) else { return Ok(()) };
        if matches!(identity, Identity::User(..)) && !state.logins.knows_users() {
            return Err(no_users());
        }
        let version = state.logins.version();
        if version != state.version {
            let identity = state.logins.renew(identity)?;
            state.version = version;
            self.set_identity(identity);
        }
        Ok(())
    }

    pub(super) fn has_penalty(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.penalty.is_some())
    }

    pub(super) fn take_penalty(&mut self) -> Option<Penalty> {
        self.state.as_mut()?.penalty.take()
    }
}
