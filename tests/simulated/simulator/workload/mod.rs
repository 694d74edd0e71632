//! The workload: chooses the operations that clients send.
//!
//! Clients send commands for keys, locks and queues, with only a few different names, so that they
//! compete. A client chooses its next operation by what it has learned from replies: which locks it
//! holds, and which messages it has received.
//!
//! Invariant: two operations of the same kind are never equal, unless a client sends the same
//! operation again. To ensure this, each operation contains its own number, for example in its
//! value, its lease or an additional key. So the checks can find the operation that belongs to a
//! log entry.
//!
//! FLUSHDB is an exception, because it has no arguments. The checks find it by its connection and
//! request number, which are almost always enough.

mod groups;
mod jobs;
mod keys;
pub mod knowledge;
pub mod locks;
pub mod names;
pub mod profile;
mod queues;
pub mod redrives;
mod turns;

use quorate_harness::rng::Rng;
use quorate_protocol::op::{Expiry, Op, Set};

use crate::history::History;
use knowledge::Knowledge;
use locks::Locking;
use names::name;
use profile::Profile;

/// Chooses the next operation of a client. `None` if the client sends nothing now.
pub fn next_op(
    profile: Profile,
    locking: Locking,
    rng: &mut Rng,
    history: &History,
    knowledge: &mut Knowledge,
) -> Option<Op> {
    let id = history.next_id();
    let profile = match profile {
        Profile::Mixed => rng.pick(&[Profile::Keys, Profile::Locks, Profile::Queues, Profile::Workers]),
        profile => profile,
    };
    if matches!(profile, Profile::Keys | Profile::Readers | Profile::Fills)
        && rng.chance(600)
        && let Some((key, when)) = knowledge.keys_to_fill.pop()
    {
        let value = name("v", id);
        return Some(Op::Set(Set { key, value, when, expiry: Expiry::Never, get: false }));
    }
    Some(match profile {
        Profile::Readers if rng.chance(900) => keys::next_read(rng, history),
        Profile::Keys | Profile::Readers => keys::next_op(rng, history),
        Profile::Expiring => keys::next_expiring_op(rng, history),
        Profile::Ambiguous => keys::next_ambiguous_op(rng, history),
        Profile::Fills => keys::next_fill_op(rng, id),
        Profile::Locks => locks::next_op(rng, knowledge, id, locking),
        Profile::Queues => queues::next_op(rng, knowledge, id),
        Profile::Ordered => groups::next_op(rng, knowledge, id),
        Profile::Turns => turns::next_op(rng, knowledge, id),
        Profile::Workers => jobs::next_op(rng, knowledge, id, locking.client),
        Profile::Redrives => redrives::next_op(rng, history, &mut knowledge.redrive_round)?,
        Profile::Mixed | Profile::Auditor => return None,
    })
}
