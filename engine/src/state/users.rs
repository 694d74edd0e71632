//! The users of the cluster, and the changes of users whose replies wait. All are in shard 0.
//!
//! Each change gives the list of users a higher version. Every node reads the list into a copy
//! (`user_copy.rs`), and confirms the version of this copy.
//!
//! Invariants:
//! - A change gets its reply when every node with a session has confirmed its version or a higher
//!   one. A command that changes nothing waits for the present version, because it may be the
//!   repetition of a change that does not hold everywhere yet.
//! - A confirmation ends with the session of its node.
//! - The tables have no rows until the first user is created.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::acl::User;
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::{PEER_FRAME_TARGET, USER_CHANGES_MAX, USERS_MAX};
use quorate_protocol::op::SetUser;
use quorate_protocol::peer::{UsersConfirmation, UsersPage};
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::wire_struct;

use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::inventory::{Item, Listed};
use crate::state::ordered_table::{Table, take_row};
use crate::state::outcome::{Ctx, Outcome, Outcomes, Requester, push_reply};
use crate::state::sessions::Sessions;
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, tables};

wire_struct! {
    /// A user and its version.
    #[derive(Clone)]
    pub struct StoredUser {
        /// The version that the last change of this user created. No other user has it.
        pub version: u64,
        /// The `User`, as a page contains it.
        pub encoded: Bytes,
    }
}

wire_struct! {
    /// A command that has taken effect in the shard, and its reply.
    #[derive(Clone)]
    pub struct WaitingChange {
        /// The version that the nodes must confirm.
        pub version: u64,
        pub requester: Requester,
        pub reply: Reply,
    }
}

tables! {
    /// The users, and what the nodes have confirmed.
    pub struct Users {
        replicated {
            by_name: Table<String, StoredUser> = Table::new(TableId::Users),
            version: Table<u8, u64> = Table::new(TableId::UsersVersion),
            confirmed: Table<NodeId, u64> = Table::new(TableId::ConfirmedUsers),
            /// By the log position of the command, and so also by version.
            waiting: Table<u64, WaitingChange> = Table::new(TableId::UserChanges),
        }
        local {
            bug: ActiveBug,
        }
    }
}

impl Users {
    pub(super) fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    /// Keeps the users, but nothing that refers to a node or a client.
    #[must_use]
    pub(crate) fn restored(self) -> Self {
        // A damaged snapshot may have lost the row with the version.
        let version = self.by_name.iter().map(|(_, user)| user.version).fold(self.version(), u64::max);
        let version = Table::with_rows(TableId::UsersVersion, (version > 0).then_some((0, version)));
        Self { by_name: self.by_name, version, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// The number of changes so far.
    pub(crate) fn version(&self) -> u64 {
        self.version.get(&0).copied().unwrap_or(0)
    }

    /// Applies ACL SETUSER: all rules, or none.
    pub(super) fn set(&mut self, SetUser { name, rules }: SetUser) -> Result<Reply, Failure> {
        self.check_room()?;
        let before = self.by_name.get(&name).map(|stored| stored.encoded.clone());
        let mut user = match &before {
            Some(encoded) => User::from_wire(encoded.clone()).expect("a stored user can be decoded"),
            None if self.by_name.len() < USERS_MAX => User::new(name.clone()),
            None => {
                let text = format!("{USERS_MAX} users exist, which is the limit; delete one first");
                return Err(Failure { code: Code::TooBig, text });
            }
        };
        rules.iter().try_for_each(|rule| user.apply(rule))?;
        let encoded = user.to_wire();
        if before.as_ref() != Some(&encoded) {
            let version = self.next_version();
            self.by_name.insert(name, StoredUser { version, encoded });
        }
        Ok(Reply::OK)
    }

    /// Applies ACL DELUSER.
    pub(super) fn delete(&mut self, names: &[String]) -> Result<Reply, Failure> {
        self.check_room()?;
        let deleted = names.iter().filter_map(|name| self.by_name.remove(name)).count();
        if self.bug.is(Bug::UserDeleteTakesAll) {
            self.by_name.remove_all();
        }
        if deleted > 0 {
            self.next_version();
        }
        Ok(Reply::int(deleted as u64))
    }

    fn check_room(&self) -> Result<(), Failure> {
        if self.waiting.len() < USER_CHANGES_MAX {
            return Ok(());
        }
        let text = format!(
            "{USER_CHANGES_MAX} changes of users wait for a node, which is the limit; retry in 10 seconds"
        );
        Err(Failure { code: Code::Err, text })
    }

    fn next_version(&mut self) -> u64 {
        let version = self.version() + 1;
        self.version.insert(0, version);
        version
    }

    /// Sends the reply to a change as soon as the present version holds on all nodes. An error does
    /// not wait.
    pub(super) fn reply_when_confirmed(
        &mut self,
        ctx: &Ctx,
        requester: Requester,
        result: Result<Reply, Failure>,
        sessions: &Sessions,
        out: &mut Outcomes,
    ) {
        let (version, has_failed) = (self.version(), result.is_err());
        let reply = result.unwrap_or_else(|failure| Reply::Error(failure.into()));
        if has_failed || self.holds_everywhere(version, sessions) || self.bug.is(Bug::UserChangeUnconfirmed) {
            return push_reply(out, requester, reply);
        }
        self.waiting.insert(ctx.at.serial(), WaitingChange { version, requester, reply });
        out.push(Outcome::Waits { to: requester });
    }

    pub(super) fn is_waiting(&self, requester: &Requester) -> bool {
        self.waiting.iter().any(|(_, change)| change.requester.is_same_attempt(requester))
    }

    /// Notes the version of a node's copy. Returns false if the session has ended.
    pub(super) fn confirm(&mut self, of: UsersConfirmation, sessions: &Sessions, out: &mut Outcomes) -> bool {
        if sessions.live_session(of.node) != Some(of.session) {
            return false;
        }
        self.confirmed.insert(of.node, of.version.max(self.confirmed_by(of.node)));
        self.send_due_replies(sessions, out);
        true
    }

    /// Called when `sessions` no longer contains the former session of the node.
    pub(super) fn end_session(&mut self, node: NodeId, sessions: &Sessions, out: &mut Outcomes) {
        self.confirmed.remove(&node);
        self.send_due_replies(sessions, out);
    }

    fn send_due_replies(&mut self, sessions: &Sessions, out: &mut Outcomes) {
        while let Some((&position, change)) = self.waiting.first()
            && self.holds_everywhere(change.version, sessions)
            && let Some(change) = self.waiting.remove(&position)
        {
            push_reply(out, change.requester, change.reply);
        }
    }

    fn holds_everywhere(&self, version: u64, sessions: &Sessions) -> bool {
        self.nodes_below(version, sessions).next().is_none()
    }

    fn confirmed_by(&self, node: NodeId) -> u64 {
        self.confirmed.get(&node).copied().unwrap_or(0)
    }

    /// The nodes with a session that have not confirmed this version.
    pub(super) fn nodes_below(&self, version: u64, sessions: &Sessions) -> impl Iterator<Item = NodeId> {
        sessions.live_nodes().filter(move |node| self.confirmed_by(*node) < version)
    }

    /// The version for which the newest change waits, if one waits.
    pub(crate) fn awaited_version(&self) -> Option<u64> {
        (!self.waiting.is_empty()).then(|| self.version())
    }

    /// The oldest of the users that were changed after the version `after`.
    pub(crate) fn page(&self, after: u64) -> UsersPage {
        let mut all: Vec<&StoredUser> = self.by_name.iter().map(|(_, user)| user).collect();
        all.sort_unstable_by_key(|user| user.version);
        let user_versions = all.iter().map(|user| user.version).collect();
        let (mut users, mut bytes) = (Vec::new(), 0);
        for user in all.into_iter().filter(|user| user.version > after) {
            if bytes >= PEER_FRAME_TARGET {
                break;
            }
            bytes += user.encoded.len();
            users.push((user.version, user.encoded.clone()));
        }
        UsersPage { version: self.version(), user_versions, users }
    }
}

impl Part for Users {
    fn list_items(&self, items: &mut Vec<Listed>) {
        items.extend(self.by_name.iter().map(|(name, _)| Item::User(name.clone()).lasting()));
    }

    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        if table != TableId::Users {
            return self.load_unindexed(table, input);
        }
        let (name, StoredUser { version, encoded }) = take_row(input)?;
        User::from_wire(encoded.clone())?;
        self.by_name.insert(name, StoredUser { version, encoded: Bytes::copy_from_slice(&encoded) });
        Ok(())
    }
}
