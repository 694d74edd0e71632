//! Who a client is.

use std::sync::{Arc, OnceLock};

use quorate_protocol::acl::{PasswordHash, ROOT, User};
use quorate_protocol::before_login::Missing;
use quorate_protocol::rights::Rights;

/// One version of a user in the node's copy.
#[derive(Debug)]
pub struct Account {
    user: User,
    /// Evaluated at the first use. To do so for a thousand users would stop the event loop.
    rights: OnceLock<Rights>,
}

impl Account {
    pub(crate) fn new(user: User) -> Self {
        Self { user, rights: OnceLock::new() }
    }

    pub(crate) fn user(&self) -> &User {
        &self.user
    }

    pub(crate) fn rights(&self) -> &Rights {
        self.rights.get_or_init(|| Rights::of(&self.user))
    }
}

/// The client of a connection to a node with a secret.
#[derive(Debug, Clone)]
pub enum Identity {
    /// The client may only log in, or not even that.
    Unknown(Missing),
    /// The client has not logged in, and `--allow anonymous` lets it do all but manage users.
    Anonymous,
    /// The client has logged in as root, with this password.
    Root(PasswordHash),
    /// The client has logged in as this user, with this password.
    User(Arc<Account>, PasswordHash),
}

impl Identity {
    /// The name of the user, if the client has logged in.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Unknown(_) | Self::Anonymous => None,
            Self::Root(_) => Some(ROOT),
            Self::User(account, _) => Some(&account.user.name),
        }
    }
}
