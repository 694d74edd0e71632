//! The paths by which an owner may lose a lock.

use bytes::Bytes;
use quorate_engine::state::inventory::{Item, Lifetime};
use quorate_protocol::op::{Op, Unlock};

use super::change::{Change, Path};

pub(super) fn explain(
    change: &Change<'_>,
    (name, token): (&Bytes, u64),
    owner: Option<&Bytes>,
    lifetime: &Lifetime,
) -> Option<Path> {
    let names_holder = |op: &Unlock| match (&op.owner, op.token) {
        (None, None) => lifetime.holder == change.step.command.map(|logged| logged.requester.conn),
        (named, of) => {
            named.as_ref().is_none_or(|named| Some(named) == owner) && of.is_none_or(|of| of == token)
        }
    };
    let has_new_token = change.added.iter().any(|(item, new)| {
        new.holder == lifetime.holder
            && matches!(item, Item::Lock { name: of, owner: by, .. } if of == name && by.as_ref() == owner)
    });
    let by_command = change.by_command(|op| match op {
        Op::Unlock(op) if op.name == name && names_holder(op) => Some(Path::Unlock),
        Op::ForceUnlock(forced) if forced == name => Some(Path::ForceUnlock),
        _ => None,
    });
    let is_withdrawn = change.withdrawn().is_some_and(|withdrawn| {
        withdrawn.lock.as_ref().is_some_and(|(of, by)| of == name && by.as_ref() == owner)
            && lifetime.holder.is_none_or(|conn| conn == withdrawn.request.conn)
    });
    by_command
        .or(is_withdrawn.then_some(Path::Withdrawal))
        .or(change.is_lease_over(lifetime.deadline).then_some(Path::LockLease))
        .or(has_new_token.then_some(Path::ModeChange))
        .or_else(|| change.has_ended(lifetime.holder?).then_some(Path::LockDisconnect))
}
