//! The sessions of this node in the shards. A session proves to a shard that the node is alive.
//! When it ends, the shard releases the locks and messages that the node's connections hold there.
//!
//! The node always has a session in shard 0. With this session, shard 0 also notes the address of
//! the node, and the feature level that it allows. The node opens a session in another shard
//! when a connection first needs one there. The node's copy of the users is valid only with the
//! session in shard 0 (`user_copy.rs`).
//!
//! Invariants:
//! - The node measures the lease of a session from the time at which it sent the last successful
//!   renewal, and considers it ended 1 % early. So the node stops using a session before the shard
//!   ends it, unless a clock is slewed. No read and no fencing token depends on that.
//! - If a session is lost, the node closes the connections that held locks or messages in that
//!   shard. It reports the closed connections to the shards that still hold something for them.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ConnId, SessionId, ShardId};
use quorate_protocol::limits::SESSION_LEASE;
use quorate_protocol::peer::{ClientReport, OpenSession, Renewal, Work};
use quorate_protocol::reply::{Code, Reply};

use crate::collections::shard_set::ShardSet;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects, Level, ReleaseOutcome};
use crate::journal::Meta;
use crate::release_reports::ReleaseReports;
use crate::router::{InternalRequest, REPORTED_CLIENTS_MAX, Release, Router};
use crate::shard_time::{RENEWAL_LEAD_US, whole_second_us};
use crate::state::outcome::EndedBy;
use crate::user_copy::UserCopy;

/// A node renews its session in each shard at this interval, in microseconds. This proves to the
/// shard that the node is alive.
const RENEW_EVERY_US: u64 = 2_000_000;
/// How long the node relies on a session after it has sent a renewal. This is 1 % shorter than the
/// lease in the shard. So the node stops using the session before the shard ends it, even if their
/// clocks drift. The margin of `clock_rates.rs` would close connections sooner than documented.
const COUNTED_LEASE_US: u64 = SESSION_LEASE * 1000 / 100 * 99;
/// If the node could not open or renew a session, or report a closed connection, it tries again
/// after this time.
const RETRY_US: u64 = 200_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Session {
    None { open_at: u64 },
    Opening,
    Live { id: SessionId, until: u64, renew_at: u64, renewing: bool },
}

/// What the reply to `Work::Renew` means.
enum RenewOutcome {
    Renewed,
    Ended,
    Unknown,
}

impl RenewOutcome {
    fn of(reply: &Reply) -> Self {
        number_in(reply).map_or(Self::Unknown, |number| if number == 0 { Self::Ended } else { Self::Renewed })
    }
}

/// The progress of `NodeSessions::renounce`.
#[derive(Clone, Copy)]
enum Renunciation {
    None,
    Requested,
    Granted { life: u32 },
}

pub(crate) struct NodeSessions {
    open_request: OpenSession,
    sessions: BTreeMap<ShardId, Session>,
    /// The earliest time of the next `RenewClients` request in each shard. It is `u64::MAX`
    /// while one is unanswered, so that many clients that resume together share a log entry.
    renew_clients_at_us: BTreeMap<ShardId, u64>,
    /// The number of the last `ClientReport`.
    client_reports: u64,
    /// The shards that have not answered a `ClientReport`. A second one could overtake it.
    reporting: ShardSet,
    releases: ReleaseReports,
    /// The shards that must still be told to end the session of the node's former process.
    untold_shards: Range<u16>,
    /// The wall clock minus the time of the node.
    wall_offset_ms: i64,
    renunciation: Renunciation,
    is_announcing: bool,
    /// The last logged reason why a session could not be opened. The same reason is not logged
    /// again.
    logged: String,
    users: UserCopy,
}

impl NodeSessions {
    /// Creates the sessions of a node that has just started. The node must first open one in shard
    /// 0.
    #[must_use]
    pub(crate) fn new(meta: &Meta, client_address: String, level: FeatureLevel, bug: ActiveBug) -> Self {
        let Meta { node, identity, boot, .. } = *meta;
        let has_restarted = boot > Boot(1) && !bug.is(Bug::FormerSessionsKept);
        Self {
            open_request: OpenSession { node, identity, boot, level, client_address },
            sessions: [(ShardId::FIRST, Session::None { open_at: 0 })].into(),
            renew_clients_at_us: BTreeMap::new(),
            client_reports: 0,
            reporting: ShardSet::default(),
            releases: ReleaseReports::default(),
            untold_shards: 1..if has_restarted { meta.shards } else { 1 },
            wall_offset_ms: 0,
            renunciation: Renunciation::None,
            is_announcing: false,
            logged: String::new(),
            users: UserCopy::new(node, bug),
        }
    }

    pub(crate) fn users_mut(&mut self) -> &mut UserCopy {
        &mut self.users
    }

    /// Returns true if the node has its session in shard 0, and a valid copy of the users. Other
    /// shards do not count, or the loss of one would take every node out of its load balancer.
    #[must_use]
    pub(crate) fn is_first_open(&self) -> bool {
        matches!(self.sessions.get(&ShardId::FIRST), Some(Session::Live { .. }))
            && self.users.valid_until() > 0
    }

    /// Sets the feature level that the node reports when it opens a session.
    pub(crate) fn set_level(&mut self, reported: FeatureLevel) {
        self.open_request.level = reported;
    }

    /// Returns the feature level of the node if shard 0 has stored it: its session there is open.
    #[must_use]
    pub(crate) fn reported_level(&self) -> Option<FeatureLevel> {
        matches!(self.sessions.get(&ShardId::FIRST), Some(Session::Live { .. }))
            .then_some(self.open_request.level)
    }

    /// Processes the replies to the node's own requests. Then opens a session in each shard where
    /// requests of clients wait for one. Returns true if a request must leave in this turn, because
    /// a client may wait for it.
    pub(crate) fn run(&mut self, now: u64, router: &mut Router, fx: &mut Effects) -> bool {
        let mut is_urgent = false;
        for (request, sent_us, reply) in router.take_internal_replies() {
            is_urgent |= matches!(request, InternalRequest::RenewClients(..));
            self.receive(now, request, sent_us, &reply, router, fx);
        }
        for shard in router.take_wanted_sessions().iter() {
            if let Entry::Vacant(session) = self.sessions.entry(shard) {
                session.insert(Session::None { open_at: now });
                self.open(now, shard, router);
            }
        }
        self.users.announce_validity(fx);
        self.end_former_sessions();
        self.releases.add_withdrawals(router);
        is_urgent |= !self.releases.is_empty() && self.releases.send(now, router);
        is_urgent |= router.has_resumed_clients() && self.renew_resumed_clients(now, router);
        is_urgent |= self.users.send_request(now, router);
        is_urgent
    }

    /// Waits for the session in shard 0, because a process that shard 0 refuses must end no locks.
    fn end_former_sessions(&mut self) {
        if !self.untold_shards.is_empty() && self.reported_level().is_some() {
            let OpenSession { node, boot, .. } = self.open_request;
            for shard in self.untold_shards.by_ref() {
                self.releases.add(ShardId(shard), Release::FormerProcess(node, boot));
            }
        }
    }

    /// Returns true if it has sent a request.
    fn renew_resumed_clients(&mut self, now: u64, router: &mut Router) -> bool {
        let mut has_sent = false;
        for (&shard, session) in &self.sessions {
            let Session::Live { id, .. } = *session else { continue };
            let at_us = self.renew_clients_at_us.entry(shard).or_default();
            let clients = if now >= *at_us { router.resumed_clients(shard) } else { continue };
            if !clients.is_empty() {
                *at_us = u64::MAX;
                has_sent = true;
                let request = InternalRequest::RenewClients(shard, clients.clone());
                let renewal = Renewal { node: self.open_request.node, session: id, clients };
                router.request_internally(now, shard, Work::Renew(renewal), request);
            }
        }
        has_sent
    }

    /// Opens missing sessions, renews open ones, and handles sessions that have expired.
    pub(crate) fn tick(&mut self, now: u64, wall_offset_ms: i64, router: &mut Router, fx: &mut Effects) {
        self.wall_offset_ms = wall_offset_ms;
        let all: Vec<(ShardId, Session)> =
            self.sessions.iter().map(|(&shard, &session)| (shard, session)).collect();
        for (shard, session) in all {
            match session {
                Session::None { open_at } if now >= open_at => self.open(now, shard, router),
                Session::Live { until, .. } if now >= until => {
                    let line = format!(
                        "this node's session in shard {} expired; closing the connections that hold locks or messages there",
                        shard.0
                    );
                    fx.push(Effect::Log(Level::Warn, line));
                    self.lose(now, shard, router);
                }
                Session::Live { id, until, renew_at, renewing: false } if now >= renew_at => {
                    self.sessions.insert(shard, Session::Live { id, until, renew_at, renewing: true });
                    let renewal = Renewal { node: self.open_request.node, session: id, clients: Vec::new() };
                    let request = InternalRequest::RenewSession(shard, id);
                    router.request_internally(now, shard, Work::Renew(renewal), request);
                    self.report_clients(now, shard, router);
                }
                _ => {}
            }
        }
    }

    /// Tells a shard which client sessions have come or gone, if any have.
    fn report_clients(&mut self, now: u64, shard: ShardId, router: &mut Router) {
        let Some(&Session::Live { id: session, .. }) = self.sessions.get(&shard) else { return };
        if self.reporting.contains(shard) {
            return;
        }
        let clients = router.clients(shard).take_changes();
        if clients.is_empty() {
            return;
        }
        self.reporting.insert(shard);
        self.client_reports += 1;
        let request = InternalRequest::ReportClients(shard, clients.iter().map(|(id, _)| *id).collect());
        let report =
            ClientReport { node: self.open_request.node, session, number: self.client_reports, clients };
        router.request_internally(now, shard, Work::ReportClients(report), request);
    }

    fn open(&mut self, now: u64, shard: ShardId, router: &mut Router) {
        self.sessions.insert(shard, Session::Opening);
        let request = InternalRequest::OpenSession(shard);
        router.request_internally(now, shard, Work::OpenSession(self.open_request.clone()), request);
    }

    fn lose(&mut self, now: u64, shard: ShardId, router: &mut Router) {
        self.sessions.insert(shard, Session::None { open_at: now });
        if shard == ShardId::FIRST {
            self.users.session_lost();
        }
        let closed = router.set_session(shard, None);
        self.report_closed(now, closed, EndedBy::Node, router);
    }

    /// Reports closed connections to the shards that may still hold locks or messages for them.
    pub(crate) fn report_closed(
        &mut self,
        now: u64,
        closed: Vec<(ShardId, ConnId)>,
        by: EndedBy,
        router: &mut Router,
    ) {
        for (shard, conn) in closed {
            self.releases.add(shard, Release::Connection(conn, by));
        }
        self.releases.add_withdrawals(router);
        self.releases.send(now, router);
    }

    /// Returns true if the shards know of all closed connections and withdrawn requests.
    #[must_use]
    pub(crate) fn has_reported_releases(&self) -> bool {
        self.releases.is_empty()
    }

    /// Asks shard 0 to treat all former replicas of this node as lost. Returns the node's new life,
    /// or `None` until shard 0 has replied.
    pub(crate) fn renounce(&mut self, now: u64, router: &mut Router) -> Option<u32> {
        match self.renunciation {
            Renunciation::None => {
                self.renunciation = Renunciation::Requested;
                let work = Work::Renounce(self.open_request.node);
                router.request_internally(now, ShardId::FIRST, work, InternalRequest::Renounce);
                None
            }
            Renunciation::Requested => None,
            Renunciation::Granted { life } => {
                self.renunciation = Renunciation::None;
                Some(life)
            }
        }
    }

    /// Asks shard 0 to store the zone or the settings of this node, or its plan, unless such a
    /// request is on its way. It waits for the session, because a process that shard 0 refuses must
    /// not move replicas.
    pub(crate) fn announce(&mut self, now: u64, work: Work, router: &mut Router) {
        if self.reported_level().is_some() && !core::mem::replace(&mut self.is_announcing, true) {
            router.request_internally(now, ShardId::FIRST, work, InternalRequest::Announce);
        }
    }

    fn receive(
        &mut self,
        now: u64,
        request: InternalRequest,
        sent_us: u64,
        reply: &Reply,
        router: &mut Router,
        fx: &mut Effects,
    ) {
        match request {
            InternalRequest::OpenSession(shard) => self.opened(now, shard, sent_us, reply, router, fx),
            InternalRequest::RenewSession(shard, session) => {
                self.renewed(now, (shard, session), sent_us, RenewOutcome::of(reply), router);
            }
            InternalRequest::RenewClients(shard, clients) => match RenewOutcome::of(reply) {
                RenewOutcome::Renewed => {
                    self.renew_clients_at_us.remove(&shard);
                    router.clients_renewed(&clients);
                }
                RenewOutcome::Ended | RenewOutcome::Unknown => {
                    self.renew_clients_at_us.insert(shard, now + RETRY_US);
                }
            },
            InternalRequest::ReportClients(shard, clients) => {
                self.reporting.set(shard, false);
                if !matches!(RenewOutcome::of(reply), RenewOutcome::Renewed) {
                    router.clients(shard).report_again(clients);
                } else if clients.len() == REPORTED_CLIENTS_MAX {
                    self.report_clients(now, shard, router);
                }
            }
            // Even after an error, the node need not repeat this request: the leader of shard 0
            // regularly checks if the row of a removed member can be deleted.
            InternalRequest::ForgetMember(_) => {}
            // The node repeats this request until the member list shows the result.
            InternalRequest::Move => {}
            InternalRequest::Announce => self.is_announcing = false,
            InternalRequest::ReadUsers => self.users.receive_page(now, reply, fx),
            InternalRequest::ConfirmUsers(sent) => self.users.receive_confirmation(now, sent, reply),
            InternalRequest::Renounce => {
                let life = number_in(reply).and_then(|life| u32::try_from(life).ok());
                self.renunciation = life.map_or(Renunciation::None, |life| Renunciation::Granted { life });
            }
            InternalRequest::Release(shard, release) => {
                if matches!(ReleaseOutcome::of(reply), ReleaseOutcome::Failed) {
                    self.releases.note_failure(shard, release, now + RETRY_US);
                } else {
                    self.releases.note_success(shard);
                }
            }
        }
    }

    fn opened(
        &mut self,
        now: u64,
        shard: ShardId,
        sent_us: u64,
        reply: &Reply,
        router: &mut Router,
        fx: &mut Effects,
    ) {
        let until = sent_us + COUNTED_LEASE_US;
        if let Some((id, users_version)) = opened_session(reply).filter(|_| now < until) {
            // The sessions of connected clients were not renewed while the node had no session.
            router.clients(shard).restart_reports();
            let renew_at = if router.clients(shard).is_empty() { now + RENEW_EVERY_US } else { now };
            self.sessions.insert(shard, Session::Live { id, until, renew_at, renewing: false });
            if shard == ShardId::FIRST {
                self.users.session_opened(id, until, users_version);
            }
            let elsewhere = router.set_session(shard, Some(id));
            self.report_closed(now, elsewhere, EndedBy::Node, router);
            fx.push(Effect::Log(Level::Info, format!("session {} in shard {} is open", id.0, shard.0)));
            self.logged.clear();
            return;
        }
        if let Some(failure) = reply.failure().filter(|failure| failure.code == Code::Err) {
            router.refuse_session(shard, failure.text.clone());
        }
        let refusal = reply.failure().filter(|failure| failure.code != Code::InDoubt);
        let reason = refusal.map(|failure| format!("this node could not open a session: {failure}"));
        // The request is retried several times a second, so each reason is logged once.
        if let Some(reason) = reason.filter(|reason| *reason != self.logged) {
            fx.push(Effect::Log(Level::Warn, reason.clone()));
            self.logged = reason;
        }
        self.sessions.insert(shard, Session::None { open_at: now + RETRY_US });
    }

    /// A renewal leaves shortly before a regular entry, so that it needs no entry of its own.
    fn next_renewal_us(&self, sent_us: u64) -> u64 {
        whole_second_us(sent_us + RENEW_EVERY_US + RENEWAL_LEAD_US, self.wall_offset_ms) - RENEWAL_LEAD_US
    }

    fn renewed(
        &mut self,
        now: u64,
        (shard, session): (ShardId, SessionId),
        sent_us: u64,
        outcome: RenewOutcome,
        router: &mut Router,
    ) {
        let Some(&Session::Live { id, until, .. }) = self.sessions.get(&shard) else { return };
        if id != session {
            return;
        }
        let (until, renew_at) = match outcome {
            RenewOutcome::Ended => return self.lose(now, shard, router),
            RenewOutcome::Renewed => (until.max(sent_us + COUNTED_LEASE_US), self.next_renewal_us(sent_us)),
            RenewOutcome::Unknown => (until, now + RETRY_US),
        };
        self.sessions.insert(shard, Session::Live { id, until, renew_at, renewing: false });
        if shard == ShardId::FIRST {
            self.users.session_renewed(until);
        }
    }
}

/// Returns the session and the version of the users from the reply to `Work::OpenSession`.
fn opened_session(reply: &Reply) -> Option<(SessionId, u64)> {
    let Reply::Array(values) = reply else { return Some((SessionId(number_in(reply)?), 0)) };
    Some((SessionId(number_in(values.first()?)?), number_in(values.get(1)?)?))
}

fn number_in(reply: &Reply) -> Option<u64> {
    if let Reply::Int(number) = reply { u64::try_from(*number).ok() } else { None }
}
