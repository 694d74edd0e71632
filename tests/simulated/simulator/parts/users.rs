//! The simulated administrator, who changes users, and the copies of the users in the servers.

use std::collections::BTreeMap;

use quorate_harness::rng::Rng;
use quorate_protocol::id::{ClientId, ShardId};

use crate::check::user_copies::{Progress, Stage};

/// The number of the administrator's first connection. Only the backup client has higher ones.
pub const FIRST_ADMIN_CONN: u64 = 1 << 34;

/// What the engine of a node has told its server about users.
#[derive(Debug, Clone, Default)]
pub struct ServedUsers {
    pub stages: BTreeMap<String, Stage>,
    /// By the clock of the node.
    pub valid_until: u64,
}

/// A request of the administrator. Each has a connection of its own.
#[derive(Debug, Clone)]
pub enum AdminRequest {
    /// Takes the user with this number to a stage.
    Change(usize, Stage),
    /// Opens a client session as this user.
    Open(ShardId, Option<String>),
    /// Resumes a client session that belongs to another user.
    ResumeForeign(ClientId),
    /// Closes the client session of this user, on the connection that has opened it.
    Close(ClientId, Option<String>),
    /// Resumes a client session after its CLOSE was acknowledged.
    ResumeClosed(ClientId),
}

/// The administrator, and the copies on which the changes must hold.
#[derive(Debug)]
pub struct Admin {
    pub rng: Rng,
    pub next_conn: u64,
    /// By the number of the connection.
    pub pending: BTreeMap<u64, AdminRequest>,
    /// By the number of the user.
    pub users: Vec<Progress>,
    /// By the index of the node.
    pub copies: Vec<ServedUsers>,
    /// The number of changes that were acknowledged.
    pub changes: u64,
    /// The number of these changes that were acknowledged while a running node had no valid copy.
    pub changes_without_node: u64,
}

impl Admin {
    #[must_use]
    pub fn new(rng: Rng, nodes: usize) -> Self {
        Self {
            rng,
            next_conn: FIRST_ADMIN_CONN,
            pending: BTreeMap::new(),
            users: Vec::new(),
            copies: vec![ServedUsers::default(); nodes],
            changes: 0,
            changes_without_node: 0,
        }
    }

    /// Chooses the next stage of one of the newest users, or a new user. The same change may be
    /// unanswered already, so that the repetition changes nothing.
    pub fn choose_change(&mut self) -> AdminRequest {
        let number = self.users.len().saturating_sub(self.rng.index(3) + 1);
        let stage = self.users.get(number).and_then(|user| match user.acknowledged {
            Stage::Absent => Some(Stage::Created),
            Stage::Created => Some(Stage::Enabled),
            Stage::Enabled if user.open_writes == 0 => Some(Stage::Deleted),
            Stage::Enabled | Stage::Deleted => None,
        });
        let (number, stage) = stage.map(|stage| (number, stage)).unwrap_or_else(|| {
            self.users.push(Progress::default());
            (self.users.len() - 1, Stage::Created)
        });
        let user = &mut self.users[number];
        user.requested = stage;
        user.open_writes += u32::from(stage != Stage::Deleted);
        AdminRequest::Change(number, stage)
    }
}
