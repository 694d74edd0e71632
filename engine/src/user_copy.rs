//! This node's copy of the users. Shard 0 holds the original (`state/users.rs`).
//!
//! The node learns the version of the users when it opens its session in shard 0, and from the
//! leader of shard 0 after each change. It then reads the changed users from the leader, passes the
//! list to the server, and confirms the version. A node with a replica of shard 0 does the same.
//! Until the first user is created, the version is 0, and the node sends nothing.
//!
//! Invariants:
//! - The copy is valid only while the node relies on its session in shard 0, and only if it is at
//!   least as new as the opening of this session. So it lacks no change that has got its reply.
//! - The server gets a list before the confirmation of this list leaves.

use alloc::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::acl::User;
use quorate_protocol::id::{NodeId, SessionId, ShardId};
use quorate_protocol::peer::{UsersConfirmation, UsersPage, Work};
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::{Malformed, Wire};

use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects};
use crate::router::{InternalRequest, Router};

/// A request that has failed is repeated after this time.
const RETRY_US: u64 = 50_000;

/// The session of this node in shard 0.
#[derive(Clone, Copy)]
struct Session {
    id: SessionId,
    until: u64,
    /// The version of the users when the session was opened.
    first_version: u64,
    confirmed_version: u64,
}

#[derive(Default)]
pub(crate) struct UserCopy {
    node: NodeId,
    bug: ActiveBug,
    session: Option<Session>,
    /// By the version of their last change. Between two pages, some users are missing.
    users: BTreeMap<u64, User>,
    /// The version of the list that the server has.
    version: u64,
    /// The highest version that shard 0 is known to have.
    newest_version: u64,
    /// The end of the validity that the server has got.
    announced_until: u64,
    /// The time from which the next request may leave. `None` while a request is unanswered.
    request_at_us: Option<u64>,
    /// True if the server has stopped serving clients.
    is_unused: bool,
}

impl UserCopy {
    pub(crate) fn new(node: NodeId, bug: ActiveBug) -> Self {
        Self { node, bug, request_at_us: Some(0), ..Self::default() }
    }

    pub(crate) fn session_opened(&mut self, id: SessionId, until: u64, first_version: u64) {
        self.session = Some(Session { id, until, first_version, confirmed_version: 0 });
        self.note_version(first_version);
    }

    pub(crate) fn session_renewed(&mut self, until: u64) {
        if let Some(session) = &mut self.session {
            session.until = until;
        }
    }

    pub(crate) fn session_lost(&mut self) {
        self.session = None;
    }

    /// Notes that the users in shard 0 have at least this version.
    pub(crate) fn note_version(&mut self, version: u64) {
        self.newest_version = self.newest_version.max(version);
    }

    /// Gives up the copy for ever, so that no change waits for this node.
    pub(crate) fn give_up(&mut self) {
        self.is_unused = true;
    }

    /// The time until which the server may rely on its list; 0 if it must not.
    pub(crate) fn valid_until(&self) -> u64 {
        let is_current =
            |session: &Session| self.version >= session.first_version || self.bug.is(Bug::OldUsersServed);
        self.session
            .filter(|session| is_current(session) && !self.is_unused)
            .map_or(0, |session| session.until)
    }

    /// Tells the server if the validity has changed.
    pub(crate) fn announce_validity(&mut self, fx: &mut Effects) {
        let mut until = self.valid_until();
        if self.bug.is(Bug::UsersOutliveSession) {
            until = until.max(self.announced_until);
        }
        if core::mem::replace(&mut self.announced_until, until) != until {
            let excess_us = if self.bug.is(Bug::UsersOutliveSession) { 1_000_000 } else { 0 };
            fx.push(Effect::UsersValidUntil(until + excess_us));
        }
    }

    /// Reads changed users, or confirms the copy. Returns true if it has made a request.
    pub(crate) fn send_request(&mut self, now: u64, router: &mut Router) -> bool {
        let Some(session) = self.session else { return false };
        if self.newest_version == 0 || self.request_at_us.is_none_or(|at_us| now < at_us) {
            return false;
        }
        let version = if self.is_unused { u64::MAX } else { self.version };
        let (work, request) = if version < self.newest_version {
            let after = self.users.last_key_value().map_or(0, |(version, _)| *version);
            (Work::SeeUsers(after), InternalRequest::ReadUsers)
        } else if session.confirmed_version < version {
            let confirmation = UsersConfirmation { node: self.node, session: session.id, version };
            (Work::ConfirmUsers(confirmation), InternalRequest::ConfirmUsers(confirmation))
        } else {
            return false;
        };
        self.request_at_us = None;
        router.request_internally(now, ShardId::FIRST, work, request);
        true
    }

    /// Processes the reply to `Work::SeeUsers`.
    pub(crate) fn receive_page(&mut self, now: u64, reply: &Reply, fx: &mut Effects) {
        let is_added = match reply {
            Reply::Bulk(page) => {
                UsersPage::from_wire(page.clone()).and_then(|page| self.add_page(page, fx)).is_ok()
            }
            _ => false,
        };
        self.end_request(now, is_added);
    }

    fn add_page(&mut self, page: UsersPage, fx: &mut Effects) -> Result<(), Malformed> {
        if page.version < self.version {
            return Err(Malformed("a page of users is older than the copy"));
        }
        self.note_version(page.version);
        for (version, encoded) in page.users {
            self.users.insert(version, User::from_wire(Bytes::copy_from_slice(&encoded))?);
        }
        self.users.retain(|version, _| page.user_versions.binary_search(version).is_ok());
        if self.users.len() == page.user_versions.len() {
            self.version = page.version;
            fx.push(Effect::Users(self.users.values().cloned().collect()));
        }
        Ok(())
    }

    /// Processes the reply to `Work::ConfirmUsers`.
    pub(crate) fn receive_confirmation(&mut self, now: u64, sent: UsersConfirmation, reply: &Reply) {
        let is_stored = *reply == Reply::Int(1);
        if let Some(session) = self.session.as_mut().filter(|session| is_stored && session.id == sent.session)
        {
            session.confirmed_version = sent.version;
        }
        self.end_request(now, is_stored);
    }

    fn end_request(&mut self, now: u64, has_succeeded: bool) {
        self.request_at_us = Some(if has_succeeded { now } else { now + RETRY_US });
    }
}
