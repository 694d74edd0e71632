//! What one step has changed, and the ways in which an item may go.

use std::collections::{BTreeMap, BTreeSet};

use quorate_engine::state::inventory::{Inventory, Item, Listed};
use quorate_protocol::id::ConnId;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{WithdrawnRequest, Work};
use quorate_protocol::reply::Reply;

use crate::log_replay::Step;

macro_rules! paths {
    ($($path:ident,)+) => {
        /// A way in which data goes. docs/concepts/deletions.md describes them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Path { $($path,)+ }

        impl Path {
            pub const ALL: &[Self] = &[$(Self::$path,)+];
        }
    };
}

paths! {
    Overwrite, Delete, Rename, FieldDelete, FlushDb, FlushAll, KeyExpiry, Eviction,
    Ack, Remove, Forget, Purge, QDel, GroupDel, DeadLetter, Redrive, MessageTtl,
    NoGroup, DuplicateId, DuplicateUnique, DedupWindow, NewReason, ReasonLimit, NewSettings, IdleTopic,
    Progress, RemoveChildren, HistoryOff, HistoryLimit, HistoryAge, HistoryRoom,
    RemoveDeadChildren, ForgetOld, DeadTtl,
    Unlock, ForceUnlock, ModeChange, LockLease, LockDisconnect, NodeSessionEnd, Withdrawal,
    SessionClose, SessionTimeout, SessionLimit, ReplyConfirmed, ReplyLimit,
    ScriptFlush, ScriptLimit, UserDelete,
}

pub(super) struct Change<'a> {
    pub step: &'a Step<'a>,
    /// The commands that may have had an effect, with their replies. Failed ones are left out.
    pub commands: Vec<(&'a Op, Option<&'a Reply>)>,
    pub before: &'a Inventory,
    pub after: &'a Inventory,
    pub gone: Vec<&'a Listed>,
    pub added: Vec<&'a Listed>,
    /// The connections whose end is in the log.
    pub closed: &'a BTreeSet<ConnId>,
    /// The parent of each child so far, by their first IDs. A dead letter does not list its parent.
    pub parents: &'a BTreeMap<u64, u64>,
    /// The shard time at which each dead letter so far was first listed, by its ID.
    pub deaths: &'a BTreeMap<u64, u64>,
    pub shards: u16,
}

impl Change<'_> {
    pub(super) fn work(&self) -> Option<&Work> {
        self.step.command.filter(|_| self.step.is_executed).map(|logged| &logged.work)
    }

    pub(super) fn withdrawn(&self) -> Option<&WithdrawnRequest> {
        if let Some(Work::Withdraw(withdrawn)) = self.work() { Some(withdrawn) } else { None }
    }

    pub(super) fn by_command(&self, explain: impl Fn(&Op) -> Option<Path>) -> Option<Path> {
        self.commands.iter().find_map(|(op, _)| explain(op))
    }

    pub(super) fn adds(&self, is_wanted: impl Fn(&Item) -> bool) -> bool {
        self.added.iter().any(|(item, _)| is_wanted(item))
    }

    pub(super) fn is_over(&self, deadline: Option<u64>) -> bool {
        deadline.is_some_and(|deadline| deadline < self.step.ctx.time)
    }

    /// Like `is_over`, for a deadline that does not count a downtime.
    pub(super) fn is_lease_over(&self, deadline: Option<u64>) -> bool {
        deadline.is_some_and(|deadline| deadline < self.step.lease_time())
    }

    pub(super) fn has_ended(&self, conn: ConnId) -> bool {
        self.closed.contains(&conn)
            || !self.after.items().any(|item| *item == Item::NodeSession(conn.node, conn.session))
    }
}
