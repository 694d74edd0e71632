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

use alloc::collections::BTreeSet;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::SUSPECT_HOLD;

use super::Queues;
use super::parts::deliveries::Accepts;
use super::rows::{Delivery, DeliveryKey, GroupNumber, Suspicion};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;

/// With a lower MAXDELIVER, the user prefers a dead letter to a further attempt.
const MAX_DELIVER_MIN: u32 = 3;
/// See `delay_of_suspect`. A worker has usually started again within this time.
const DELAY_FOR_OTHERS_MS: u64 = 30_000;

/// What the end of a delivery shows about the message.
#[derive(Clone, Copy)]
pub(super) enum Evidence {
    ConsumerVanished,
    ConsumerSurvived,
    None,
}

impl Queues {
    pub(super) fn accepts(&self, conn: ConnId) -> Accepts {
        match self.deliveries.suspects_of(conn).find(|(_, row)| !row.lingers) {
            _ if self.bug.is(Bug::SuspectsShareConnection) => Accepts::All,
            None => Accepts::All,
            Some((_, row)) if row.suspicion == Suspicion::Isolated => Accepts::Nothing,
            Some(_) => Accepts::NoSuspects,
        }
    }

    /// Called before a message is leased to a connection.
    pub(super) fn accompany_suspect(&mut self, conn: ConnId) {
        let alone = self.deliveries.suspects_of(conn).find(|(_, row)| row.suspicion == Suspicion::Suspect);
        if let Some((key, row)) = alone {
            let row = Delivery { suspicion: Suspicion::Accompanied, ..row.clone() };
            self.deliveries.replace(key, row, self.bug);
        }
    }

    /// Called before `row` is stored with a new lease of this connection.
    pub(super) fn begin_suspect_hold(
        &mut self,
        ctx: &Ctx,
        conn: ConnId,
        key: DeliveryKey,
        row: &mut Delivery,
    ) {
        row.lingers = false;
        if row.suspicion.is_suspect() && ctx.level.has(LevelChange::SuspectsLinger) {
            self.suspect_holds.insert((ctx.time.saturating_add(SUSPECT_HOLD), key), row.attempt);
            // A message is excused only once. Otherwise a guilty one would outlive any number of
            // suspects that linger in turn, because they wait for it or for a job behind it.
            let was_excused = row.suspicion == Suspicion::Isolated;
            if !was_excused && self.deliveries.first_suspect_of(conn).is_some() {
                row.suspicion = Suspicion::Accompanied;
            }
        }
    }

    pub(super) fn end_suspect_hold(&mut self, time: u64, key: DeliveryKey) {
        let attempt =
            self.suspect_holds.remove(&(time, key)).filter(|_| !self.bug.is(Bug::SuspectHoldsForever));
        if self.deliveries.get(key).is_some_and(|row| Some(row.attempt) == attempt && row.lease().is_some()) {
            self.change_delivery(key, |row| row.lingers = true);
        }
    }

    /// Returns true if the end of a connection counts against a suspect although another one has
    /// lingered before it. With many that linger in turn, it would never be tried alone.
    pub(super) fn is_charged_too(&self, ctx: &Ctx, key: DeliveryKey) -> bool {
        let has_run_often = |row: &Delivery| {
            row.suspicion.is_suspect() && self.recent_attempts(key, row.attempt) > self.max_deliver(key.0)
        };
        ctx.level.has(LevelChange::SuspectsLinger)
            && self.deliveries.get(key).is_some_and(has_run_often)
            && !self.bug.is(Bug::SuspectAlwaysExcused)
    }

    /// The least delay after the present delivery. If a consumer vanishes with several suspects,
    /// the later one may be guilty. It goes first now, or the one that lingered would die in its
    /// place.
    pub(super) fn delay_of_suspect(&self, key: DeliveryKey, evidence: Evidence) -> u64 {
        let lease = self.deliveries.get(key).filter(|row| row.lingers).and_then(Delivery::lease);
        let has_company = lease.is_some_and(|lease| self.deliveries.suspects_of(lease.conn).nth(1).is_some());
        if has_company && matches!(evidence, Evidence::ConsumerVanished) { DELAY_FOR_OTHERS_MS } else { 0 }
    }

    /// Returns the failures and the suspicion of a message after its present delivery.
    pub(super) fn judge(
        &self,
        ctx: &Ctx,
        key: DeliveryKey,
        is_failure: bool,
        evidence: Evidence,
    ) -> (u32, Suspicion) {
        let row = self.deliveries.get(key).expect("the caller has seen it");
        let failures = row.failures + u32::from(is_failure);
        if !ctx.level.has(LevelChange::Suspects) || self.is_dead_letter(key) {
            return (failures, Suspicion::None);
        }
        let max = self.max_deliver(key.0);
        let reaches_limit = |failures: u32| max >= MAX_DELIVER_MIN && failures >= max;
        let suspicion = match (evidence, row.suspicion) {
            (Evidence::ConsumerSurvived, _) => Suspicion::None,
            (Evidence::ConsumerVanished, Suspicion::Accompanied) if reaches_limit(failures) => {
                return (row.failures, Suspicion::Isolated);
            }
            // With one attempt left, a second crash would come too late.
            (Evidence::ConsumerVanished, Suspicion::None) if !reaches_limit(failures + 1) => Suspicion::Once,
            (Evidence::ConsumerVanished, Suspicion::None | Suspicion::Once) | (_, Suspicion::Accompanied) => {
                Suspicion::Suspect
            }
            (_, unchanged) => unchanged,
        };
        (failures, suspicion)
    }

    /// Called when the lease of a suspect ends, because its connection then accepts more.
    pub(super) fn wake_consumers_of(&mut self, conn: ConnId) {
        if self.bug.is(Bug::SuspectWakesNobody) {
            return;
        }
        let fetched = self.waiters.of_conn(conn).map(|position| self.waiters.get(position).group);
        let groups: BTreeSet<GroupNumber> = fetched.chain(self.subscriptions.groups_of(conn)).collect();
        for group in groups {
            if self.deliveries.ready(group, &self.groups) > 0 && !self.groups.get(group).is_deleted {
                self.dispatch.wake(group);
            }
        }
    }
}
