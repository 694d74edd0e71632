//! Check of GETV FILL: if several clients find that a key is missing, only one of them at a time is
//! asked to fill it, that is, to write its value.
//!
//! A GETV FILL request names the time that its client has to fill the key (the fill time). Until
//! the fill time is over, the shard may ask a second client only if the key was written, the first
//! client lost its connection, or the first client's node lost its connection to another node
//! (docs/reference/commands/keys.md).
//!
//! A value is not stored with a ticket that a DEL has revoked.
//!
//! Subtlety: the shard chose each client at an unknown time between the client's request and the
//! reply. So the check compares two clients only if both requests and both replies lie within the
//! fill time. The check skips periods in which the shard changed its leader, because a new leader
//! does not know which client fills the key.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::id::ShardId;
use quorate_protocol::op::{Op, Set, When};
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::clock::ClockRates;
use crate::history::{History, Place, Record, lead_of};

/// Events after which the shard may ask another client to fill a missing key, that is, to write its
/// value.
pub struct Ends<'a> {
    /// For each client connection, the time at which it ended.
    pub conns: &'a BTreeMap<u64, u64>,
    /// For each client connection, the times at which its node lost a link, a connection on which
    /// the node forwards requests of its clients to another node.
    pub cuts: &'a BTreeMap<u64, Vec<u64>>,
}

impl Ends<'_> {
    fn has(&self, record: &Record, within: impl Fn(&u64) -> bool) -> bool {
        self.conns.get(&record.conn).is_some_and(&within)
            || self.cuts.get(&record.conn).is_some_and(|times| times.iter().any(within))
    }
}

/// Checks that no SET with TICKET has stored its value after a DEL or a flush that took effect when
/// its client had the ticket already.
pub fn check_tickets(history: &History) -> CheckResult {
    for set in history.records() {
        let Op::Set(Set { key, when: When::Ticket(ticket), .. }) = &set.op else { continue };
        let is_stored = |place: &&Place| {
            history.logged_replies.get(&(place.shard, place.pos)).is_some_and(|it| it.reply == Reply::OK)
        };
        let Some(stored) = set.places.iter().find(is_stored) else { continue };
        let has_ticket = |record: &&Record| {
            record.client == set.client
                && record.ended <= set.invoked
                && lead_of(record).is_some_and(|(fill, lead)| (&fill.key, lead) == (key, *ticket))
        };
        let issued = history.records().iter().filter(has_ticket).map(|record| record.ended).max();
        let issued = issued.ok_or_else(|| format!("{} has no ticket of its client", set.describe()))?;
        let is_between =
            |place: &Place| place.shard == stored.shard && place.time > issued && place.pos < stored.pos;
        let revokes = |record: &&Record| {
            let deletes = record.op.writes_all() || matches!(&record.op, Op::Del(keys) if keys.contains(key));
            deletes && record.places.iter().any(is_between)
        };
        if let Some(delete) = history.records().iter().find(revokes) {
            return Err(format!("{} has stored its value after {}", set.describe(), delete.describe()));
        }
    }
    Ok(())
}

/// Checks that no two clients were asked to fill the same key (to write its missing value) at the
/// same time.
pub fn check(
    history: &History,
    ends: &Ends<'_>,
    changes: &BTreeMap<ShardId, Vec<u64>>,
    home: impl Fn(&Record) -> Option<ShardId>,
) -> CheckResult {
    let mut leads: BTreeMap<&Bytes, Vec<(&Record, u64)>> = BTreeMap::new();
    let mut writes: BTreeMap<&Bytes, Vec<u64>> = BTreeMap::new();
    for record in history.records().iter().chain(&history.evictions) {
        let times = record.places.iter().map(|place| place.time);
        record.op.keys().into_iter().for_each(|key| writes.entry(key).or_default().extend(times.clone()));
        if let Some((fill, _)) = lead_of(record) {
            leads.entry(&fill.key).or_default().push((record, fill.ms));
        }
    }
    for (key, leads) in leads {
        for (at, (first, time)) in leads.iter().enumerate() {
            for (second, other) in &leads[at + 1..] {
                let (from, to) = (first.invoked.min(second.invoked), first.ended.max(second.ended));
                // `time` and `other` are the times that the two clients had to fill the key, in
                // milliseconds.
                if to - from >= ClockRates::ANY.shortest_us(time.min(other) * 1000) {
                    continue;
                }
                let within = |moment: &u64| (from..=to).contains(moment);
                let excused = writes.get(key).is_some_and(|times| times.iter().any(within))
                    || [first, second].iter().any(|record| ends.has(record, within))
                    || home(first).is_none_or(|shard| {
                        changes.get(&shard).is_some_and(|times| times.iter().any(within))
                    });
                if !excused {
                    return Err(format!(
                        "two clients were told to fill a key at the same time: {}; and {}",
                        first.describe(),
                        second.describe()
                    ));
                }
            }
        }
    }
    Ok(())
}
