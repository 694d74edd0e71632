//! The node's copy of the users, and the connections whose logins depend on it.
//!
//! Invariant: after `set_users` has returned, no connection begins a request with the older rights.
//! A connection compares `version` with that of its last check whenever it has read requests. If
//! they differ, it calls `renew`. Connections that wait get `Output::CheckLogin`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_protocol::acl::{PasswordHash, ROOT, User};
use quorate_protocol::command::Credentials;
use quorate_protocol::limits::LOGIN_TIMEOUT;
use quorate_protocol::reply::{Code, Failure};

use super::{Account, Identity, Refusals};
use crate::handoff::output_queue::{Output, OutputQueues};
use crate::os::clock;
use crate::security::Security;

/// Why a login has failed.
#[derive(Debug)]
pub(crate) enum LoginError {
    /// The password is wrong, or the user is unknown or off.
    Refused,
    /// The node's copy of the users may be out of date.
    NoUsers,
}

/// The error for a user other than root while the node's copy of the users may be out of date.
pub(crate) fn no_users() -> Failure {
    let text = "this node has no session in shard 0, so it does not know the present users; retry, or use another node";
    Failure { code: Code::Loading, text: text.to_owned() }
}

/// What the node must know of a connection to end it.
#[derive(Debug)]
enum Standing {
    Waiting { since_us: u64 },
    LoggedIn { user: String },
}

#[derive(Debug, Default)]
struct State {
    accounts: BTreeMap<String, Arc<Account>>,
    connections: BTreeMap<u64, Standing>,
    /// The connections that must still log in, the oldest first.
    waiting: BTreeSet<(u64, u64)>,
    /// True if the copy was valid at the last tick.
    was_valid: bool,
}

impl State {
    fn set_standing(&mut self, conn: u64, standing: Option<Standing>) {
        if let Some(Standing::Waiting { since_us }) = self.connections.remove(&conn) {
            self.waiting.remove(&(since_us, conn));
        }
        if let Some(Standing::Waiting { since_us }) = standing {
            self.waiting.insert((since_us, conn));
        }
        self.connections.extend(standing.map(|standing| (conn, standing)));
    }
}

/// The users and the logins of a node.
#[derive(Debug)]
pub struct Logins {
    state: Mutex<State>,
    /// Rises with each change of a user or of the secret.
    version: AtomicU64,
    valid_until_us: AtomicU64,
    refusals: Arc<Refusals>,
    security: Arc<Security>,
    output_queues: Arc<OutputQueues>,
}

/// For the event loop.
impl Logins {
    pub(crate) fn new(security: Arc<Security>, output_queues: Arc<OutputQueues>) -> Self {
        let (state, version, valid_until_us, refusals) = Default::default();
        Self { state, version, valid_until_us, refusals, security, output_queues }
    }

    /// Replaces the copy of the users.
    pub(crate) fn set_users(&self, users: Vec<User>) {
        let mut state = self.state.lock();
        let mut changed = std::mem::take(&mut state.accounts);
        for user in users {
            let name = user.name.clone();
            let is_same = changed.get(&name).is_some_and(|old| *old.user() == user);
            let same = if is_same { changed.remove(&name) } else { None };
            state.accounts.insert(name, same.unwrap_or_else(|| Arc::new(Account::new(user))));
        }
        if !changed.is_empty() {
            self.notify(&state, |user| changed.contains_key(user));
        }
    }

    /// Sets the time until which the copy of the users is valid.
    pub(crate) fn set_valid_until(&self, until_us: u64) {
        self.valid_until_us.store(until_us, Ordering::SeqCst);
    }

    /// Ends connections whose time to log in is over, and those of users if the copy has expired.
    pub(crate) fn tick(&self, now_us: u64) {
        let mut state = self.state.lock();
        while state.waiting.first().is_some_and(|(since_us, _)| now_us >= since_us + LOGIN_TIMEOUT * 1000) {
            self.kill_oldest(&mut state);
        }
        let is_valid = now_us < self.valid_until_us.load(Ordering::SeqCst);
        if std::mem::replace(&mut state.was_valid, is_valid) && !is_valid {
            self.notify(&state, |user| user != ROOT);
        }
    }

    /// Ends the connections of root whose password a new secret no longer gives.
    pub(crate) async fn follow_secret(self: Arc<Self>) {
        let mut changes = self.security.changes();
        while changes.changed().await.is_ok() {
            self.notify(&self.state.lock(), |user| user == ROOT);
        }
    }

    fn notify(&self, state: &State, is_affected: impl Fn(&str) -> bool) {
        self.version.fetch_add(1, Ordering::SeqCst);
        for (&conn, standing) in &state.connections {
            if matches!(standing, Standing::LoggedIn { user } if is_affected(user)) {
                self.output_queues.send(conn, Output::CheckLogin);
            }
        }
    }

    /// Ends the oldest connection without a login. Returns false if there is none.
    pub(crate) fn make_room(&self) -> bool {
        self.kill_oldest(&mut self.state.lock())
    }

    fn kill_oldest(&self, state: &mut State) -> bool {
        state.waiting.pop_first().inspect(|&(_, conn)| self.output_queues.send(conn, Output::Kill)).is_some()
    }
}

/// For connections.
impl Logins {
    pub(crate) fn refusals(&self) -> &Arc<Refusals> {
        &self.refusals
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    /// Returns true if the copy of the users has each change that was acknowledged.
    pub(crate) fn knows_users(&self) -> bool {
        clock::mono() < self.valid_until_us.load(Ordering::SeqCst)
    }

    /// Returns the users, sorted by name and without root.
    pub(crate) fn accounts(&self) -> Result<Vec<Arc<Account>>, Failure> {
        self.knows_users()
            .then(|| self.state.lock().accounts.values().cloned().collect())
            .ok_or_else(no_users)
    }

    /// Starts the time that a connection has to log in.
    pub(crate) fn await_login(&self, conn: u64) {
        self.state.lock().set_standing(conn, Some(Standing::Waiting { since_us: clock::mono() }));
    }

    /// Forgets a connection that has ended, or that needs no login.
    pub(crate) fn forget(&self, conn: u64) {
        self.state.lock().set_standing(conn, None);
    }

    /// Checks a password. The check and the note of the connection happen under one lock, so the
    /// connection learns of each later change.
    pub(crate) fn log_in(
        &self,
        conn: u64,
        address: SocketAddr,
        credentials: &Credentials,
    ) -> Result<Identity, LoginError> {
        let mut state = self.state.lock();
        let identity = self.verify_in(&state, address, credentials)?;
        let user = identity.name().unwrap_or_default().to_owned();
        state.set_standing(conn, Some(Standing::LoggedIn { user }));
        Ok(identity)
    }

    /// Checks a password that is good for one request.
    pub(crate) fn verify(
        &self,
        address: SocketAddr,
        credentials: &Credentials,
    ) -> Result<Identity, LoginError> {
        self.verify_in(&self.state.lock(), address, credentials)
    }

    fn verify_in(
        &self,
        state: &State,
        address: SocketAddr,
        Credentials { user, password }: &Credentials,
    ) -> Result<Identity, LoginError> {
        let name = std::str::from_utf8(user).unwrap_or_default();
        if name != ROOT && !self.knows_users() {
            return Err(LoginError::NoUsers);
        }
        self.identify(state, name, *password).ok_or_else(|| {
            let exists = name == ROOT || state.accounts.contains_key(name);
            self.refusals.note_failed_login(exists.then_some(name), address);
            LoginError::Refused
        })
    }

    fn identify(&self, state: &State, name: &str, password: PasswordHash) -> Option<Identity> {
        if name == ROOT {
            let is_accepted =
                self.security.keys()?.root_password_hashes.iter().any(|&hash| PasswordHash(hash) == password);
            return is_accepted.then_some(Identity::Root(password));
        }
        let account = state.accounts.get(name)?;
        let is_accepted = account.user().is_on && account.user().passwords.contains(&password);
        is_accepted.then(|| Identity::User(Arc::clone(account), password))
    }

    /// Returns the present form of an identity.
    ///
    /// # Errors
    /// If the connection must end. That also ends its waits, subscriptions and tracking, which it
    /// may have begun with the lost right.
    pub(crate) fn renew(&self, identity: &Identity) -> Result<Identity, Failure> {
        let (Some(name), Identity::Root(password) | Identity::User(_, password)) =
            (identity.name(), identity)
        else {
            return Ok(identity.clone());
        };
        let present = self.identify(&self.state.lock(), name, *password);
        let why = match (identity, present) {
            (_, None) => "is deleted or off, or no longer has the password of this connection",
            (Identity::User(old, _), Some(Identity::User(new, _)))
                if !Arc::ptr_eq(old, &new) && !new.rights().include(old.rights()) =>
            {
                "has lost a right"
            }
            (_, Some(present)) => return Ok(present),
        };
        Err(Failure { code: Code::NoAuth, text: format!("the user {name} {why}; connect and log in again") })
    }
}
