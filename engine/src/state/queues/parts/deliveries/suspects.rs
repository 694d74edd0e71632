//! Finds the message that kills its consumers, so that the others do not become dead letters.
//!
//! A consumer *vanishes* if its connection or a lease ends without an answer. A message whose
//! consumer has vanished twice is a *suspect*, until a NACK without KEEP shows that a consumer has
//! survived it.
//!
//! Invariants:
//! - A connection holds one suspect at a time, over all topics of the shard. Other messages pass
//!   the suspects that wait, unless they have the same key.
//! - A message that the connection got after the suspect may be the guilty one. So the last failure
//!   of such a suspect does not count. It is *isolated* instead: its next connection gets nothing
//!   more until it has answered.
//! - Both rules end `SUSPECT_HOLD` after the delivery, because the handler may wait for one of the
//!   other jobs. The suspect then *lingers*, and the end of the connection still counts against it.
//!   It counts against a later suspect only after more deliveries than MAXDELIVER.

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::SUSPECT_HOLD;

use super::Deliveries;
use super::fair_queue::Accepts;
use super::rows::{Delivery, Evidence, Suspicion};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;
use crate::state::queues::types::DeliveryKey;

/// Below this MAXDELIVER, no failure is excused: such a setting asks for a dead letter rather than
/// a further attempt.
const MAX_DELIVER_MIN: u32 = 3;
/// See `delay_of_suspect`. A worker has usually started again within this time.
const DELAY_FOR_OTHERS_MS: u64 = 30_000;

impl Deliveries {
    /// The messages that a connection may get now, given the suspect that it holds.
    pub(crate) fn accepts(&self, conn: ConnId) -> Accepts {
        match self.suspects_of(conn).find(|(_, row)| !row.lingers) {
            _ if self.bug.is(Bug::SuspectsShareConnection) => Accepts::All,
            None => Accepts::All,
            Some((_, row)) if row.suspicion == Suspicion::Isolated => Accepts::Nothing,
            Some(_) => Accepts::NoSuspects,
        }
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
            if !was_excused && self.first_suspect_of(conn).is_some() {
                row.suspicion = Suspicion::Accompanied;
            }
        }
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
        let lease = self.get(key).filter(|row| row.lingers).and_then(Delivery::lease);
        let has_company = lease.is_some_and(|lease| self.suspects_of(lease.conn).nth(1).is_some());
        if has_company && matches!(evidence, Evidence::ConsumerVanished) { DELAY_FOR_OTHERS_MS } else { 0 }
    }
}

impl Delivery {
    /// Returns the failures and the suspicion of the message after its present delivery. `max` is
    /// the MAXDELIVER of its topic.
    pub(crate) fn blame(&self, is_failure: bool, evidence: Evidence, max: u32) -> (u32, Suspicion) {
        let failures = self.failures + u32::from(is_failure);
        let reaches_limit = |failures: u32| max >= MAX_DELIVER_MIN && failures >= max;
        let suspicion = match (evidence, self.suspicion) {
            (Evidence::ConsumerSurvived, _) => Suspicion::None,
            (Evidence::ConsumerVanished, Suspicion::Accompanied) if reaches_limit(failures) => {
                return (self.failures, Suspicion::Isolated);
            }
            // A message with one attempt left is a suspect at once. After a second crash, it would
            // be a dead letter without ever having run alone.
            (Evidence::ConsumerVanished, Suspicion::None) if !reaches_limit(failures + 1) => Suspicion::Once,
            (Evidence::ConsumerVanished, Suspicion::None | Suspicion::Once) | (_, Suspicion::Accompanied) => {
                Suspicion::Suspect
            }
            (_, unchanged) => unchanged,
        };
        (failures, suspicion)
    }
}
