//! Finds the message that kills its consumers, so that the others do not become dead letters.
//!
//! A consumer *vanishes* if its connection or a lease ends without an answer. That is a *crash* of
//! each message that it holds. After two crashes, a message is a *suspect*, until a NACK without
//! KEEP shows that a consumer has survived it.
//!
//! A shard sees only its own leases of one connection. A consumer with ISOLATE knows its whole
//! process, and says when a message runs alone there (`Isolation`).
//!
//! Invariants:
//! - With such a consumer, a message dies of a crash only while it is declared alone, unless
//!   MAXDELIVER is below `FAILURES_EXCUSED_FROM`. The rules below serve the other consumers.
//! - A connection holds one suspect at a time, over all topics of the shard. Other messages pass
//!   the suspects that wait, unless they have the same key.
//! - A message dies of a crash only if no other message could be guilty. Otherwise it is
//!   *isolated*: it goes to a connection without leases (`reservations.rs`), which gets nothing
//!   more until it has answered. Before `LevelChange::CrashesLimited`, only a suspect was excused,
//!   only for later messages, and it went to any connection.
//! - Each of these waits ends after `SUSPECT_HOLD`, because a handler may wait for one of the other
//!   jobs. The suspect then *lingers*, and the end of the connection still counts against it.
//!   It counts against a later suspect only after more deliveries than MAXDELIVER.

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::SUSPECT_HOLD;

use super::Deliveries;
use super::fair_queue::Accepts;
use super::reservations::Reservation;
use super::rows::{Delivery, Evidence, Suspicion};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;
use crate::state::queues::types::{DeliveryKey, GroupNumber, Isolation};

/// See `delay_of_suspect`. A worker has usually started again within this time.
const DELAY_FOR_OTHERS_MS: u64 = 30_000;

impl Deliveries {
    /// The messages of a group that a connection may get now.
    pub(crate) fn accepts(&self, conn: ConnId, group: GroupNumber) -> Accepts {
        match self.suspects_of(conn).find(|(_, row)| !row.lingers) {
            _ if self.bug.is(Bug::SuspectsShareConnection) => Accepts::All,
            Some((_, row)) if row.suspicion == Suspicion::Isolated => Accepts::Nothing,
            suspect => match self.accepts_beside_reservations(conn, group) {
                Accepts::All if suspect.is_some() => Accepts::NoSuspects,
                accepts => accepts,
            },
        }
    }

    #[inline]
    fn accepts_beside_reservations(&self, conn: ConnId, group: GroupNumber) -> Accepts {
        if self.reservations.is_empty() {
            return Accepts::All;
        }
        match self.reservations.of_conn(conn) {
            Some(awaited) if awaited.group != group || self.has_leases(conn) => Accepts::Nothing,
            // Otherwise one isolated message would stop all workers.
            None if self.reservations.of_group(group).is_some() && self.has_leases(conn) => {
                Accepts::NoSuspects
            }
            _ => Accepts::All,
        }
    }

    /// Returns true if `accepts` may return less than all messages.
    pub(crate) fn restricts_connections(&self) -> bool {
        !self.suspects.is_empty() || !self.reservations.is_empty()
    }

    /// Called with the next message for a connection. If that must first answer its other
    /// messages, reserves it and returns true.
    #[inline]
    pub(crate) fn reserve_if_busy(&mut self, ctx: &Ctx, conn: ConnId, key: DeliveryKey) -> bool {
        let is_isolated = |row: &&Delivery| row.suspicion == Suspicion::Isolated && !row.lingers;
        let Some(attempt) = self.get(key).filter(is_isolated).map(|row| row.attempt) else { return false };
        let must_wait = ctx.level.has(LevelChange::CrashesLimited)
            && self.has_leases(conn)
            && !self.bug.is(Bug::IsolatedJoinsOthers)
            && !self.bug.is(Bug::SuspectsShareConnection);
        if must_wait && !self.bug.is(Bug::BusyWorkerNeverReserved) {
            let until = ctx.time.saturating_add(SUSPECT_HOLD);
            self.reservations.insert(key.group, Reservation { id: key.id, conn, until });
            self.suspect_holds.insert((until, key), attempt);
        }
        must_wait
    }

    /// Notes that the suspect of a connection is no longer alone, because the connection is about
    /// to get another message.
    pub(crate) fn accompany_suspect(&mut self, conn: ConnId) {
        let alone = self.suspects_of(conn).find(|(_, row)| row.suspicion == Suspicion::Suspect);
        if let Some((key, row)) = alone {
            let row = Delivery { suspicion: Suspicion::Accompanied, ..row.clone() };
            self.replace(key, row);
        }
    }

    /// Called before `row` is stored with a new lease of this connection.
    pub(crate) fn begin_suspect_hold(
        &mut self,
        ctx: &Ctx,
        conn: ConnId,
        key: DeliveryKey,
        row: &mut Delivery,
    ) {
        row.lingers = false;
        if row.suspicion.is_suspect() && ctx.level.has(LevelChange::SuspectsLinger) {
            self.suspect_holds.insert((ctx.time.saturating_add(SUSPECT_HOLD), key), row.attempt);
            // An isolated message has had its last failure excused, which happens only once.
            // Otherwise a guilty message would never die if each of its deliveries joined another
            // suspect that lingers.
            let was_excused = row.suspicion == Suspicion::Isolated;
            let joins_others = self.first_suspect_of(conn).is_some()
                || (self.heeds_earlier_messages(ctx) && self.has_leases(conn));
            if !was_excused && joins_others {
                row.suspicion = Suspicion::Accompanied;
            }
        }
    }

    /// Returns true if any other message of a consumer may be guilty, not only a later one.
    pub(crate) fn heeds_earlier_messages(&self, ctx: &Ctx) -> bool {
        ctx.level.has(LevelChange::CrashesLimited) && !self.bug.is(Bug::EarlierJobsNotSuspected)
    }

    pub(crate) fn first_suspect_hold(&self) -> Option<(u64, DeliveryKey)> {
        self.suspect_holds.first().map(|(hold, _)| *hold)
    }

    /// Ends a hold whose time has come. Returns true if its delivery is still leased, and so
    /// begins to linger.
    pub(crate) fn end_suspect_hold(&mut self, time: u64, key: DeliveryKey) -> bool {
        let attempt =
            self.suspect_holds.remove(&(time, key)).filter(|_| !self.bug.is(Bug::SuspectHoldsForever));
        self.get(key).is_some_and(|row| Some(row.attempt) == attempt && row.lease().is_some())
    }

    /// The least delay of a message after its present delivery. If a consumer vanishes with a
    /// lingering suspect and a later one, the later one may be guilty. So the lingering one is
    /// delayed, and the later one runs first. Otherwise the lingering one could die in its place.
    pub(crate) fn delay_of_suspect(&self, key: DeliveryKey, evidence: Evidence) -> u64 {
        let may_die_for_others = |row: &&Delivery| row.lingers && row.isolation() == Isolation::Unknown;
        let lease = self.get(key).filter(may_die_for_others).and_then(Delivery::lease);
        let has_company = lease.is_some_and(|lease| self.suspects_of(lease.conn).nth(1).is_some());
        if has_company && matches!(evidence, Evidence::ConsumerVanished) { DELAY_FOR_OTHERS_MS } else { 0 }
    }

    /// Returns true if a message is a suspect in one of these groups.
    pub(crate) fn is_suspect_in(&self, groups: &[GroupNumber], id: u64) -> bool {
        let mut rows = groups.iter().filter_map(|&group| self.get(DeliveryKey { group, id }));
        rows.any(|row| row.suspicion.is_suspect())
    }

    /// The number of crashes of a message since its last progress, or since it was cleared.
    pub(crate) fn crashes(&self, key: DeliveryKey) -> u32 {
        self.crashes.get(&key).copied().unwrap_or(0)
    }

    pub(crate) fn count_crash(&mut self, key: DeliveryKey) {
        self.crashes.insert(key, self.crashes(key).saturating_add(1));
    }

    /// Called when a consumer returns a message that it has run alone. Returns true if that clears
    /// the message of its crashes.
    ///
    /// MAXDELIVER limits how often a failure can do so. Returns without one have no limit, and a
    /// guilty message may be postponed between its crashes. So only the 1st, 2nd, 4th, 8th and so
    /// on of those clear it. A healthy message is always cleared in the end, and a guilty one dies.
    pub(crate) fn count_survival(&mut self, key: DeliveryKey, is_failure: bool) -> bool {
        if !is_failure && self.crashes(key) > 0 && !self.bug.is(Bug::PostponingAlwaysClears) {
            let survivals = self.survivals.get(&key).map_or(1, |earlier| earlier.saturating_add(1));
            self.survivals.insert(key, survivals);
            if !survivals.is_power_of_two() {
                return false;
            }
        }
        self.crashes.remove(&key);
        true
    }

    pub(crate) fn forget_crashes(&mut self, key: DeliveryKey) {
        if !self.crashes.is_empty() || !self.survivals.is_empty() {
            self.crashes.remove(&key);
            self.survivals.remove(&key);
        }
    }
}
