//! Decides in which database a transaction with SELECT leaves its connection.
//!
//! A SELECT after MULTI changes the database at once, because keys are qualified when their command
//! is queued. If the transaction is not executed, the client may mean either database afterwards.
//!
//! Invariant: the connection returns to its former database only if the client has asked for this
//! with DISCARD, or can have read the nil of EXEC. Otherwise it has no database.

use quorate_protocol::database::Database;
use quorate_protocol::reply::Reply;

use crate::client::login::Login;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum QueuedSelect {
    #[default]
    Absent,
    /// From the first SELECT after MULTI until the outcome of the transaction.
    Pending { former: Option<Database> },
    /// From the nil of EXEC until the next request.
    Undone,
}

impl QueuedSelect {
    pub(super) fn is_pending(self) -> bool {
        matches!(self, Self::Pending { .. })
    }

    /// Called before each SELECT after MULTI, also one that is refused.
    pub(super) fn begin(&mut self, login: &Login) {
        if !self.is_pending() {
            *self = Self::Pending { former: login.caller().database };
        }
    }

    /// `reply` answers the EXEC or DISCARD that has ended the transaction.
    pub(super) fn settle(&mut self, reply: &Reply, login: &mut Login) {
        let Self::Pending { former } = std::mem::take(self) else { return };
        match reply {
            _ if login.caller().database == former => {}
            Reply::Array(_) => {}
            Reply::Status(_) => login.select(former),
            Reply::Nil => {
                login.select(former);
                *self = Self::Undone;
            }
            _ => login.select(None),
        }
    }

    /// Called before each request. It `is_pipelined` if it had arrived before the reply to EXEC was
    /// written.
    pub(super) fn begin_request(&mut self, is_pipelined: bool, login: &mut Login) {
        if *self == Self::Undone {
            *self = Self::Absent;
            if is_pipelined {
                login.select(None);
            }
        }
    }
}
