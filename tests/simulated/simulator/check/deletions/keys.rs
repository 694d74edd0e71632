//! The paths by which a key, its value or a field of a hash may go.

use bytes::Bytes;
use quorate_engine::state::inventory::{Item, Lifetime};
use quorate_protocol::database::{self, Database};
use quorate_protocol::op::{HashChange, Op};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use super::change::{Change, Path};

pub(super) fn explain(
    change: &Change<'_>,
    key: &Bytes,
    field: Option<&[u8]>,
    lifetime: &Lifetime,
) -> Option<Path> {
    if change.is_over(lifetime.deadline) {
        return Some(Path::KeyExpiry);
    }
    if let Some(Work::Evict(chosen)) = change.work() {
        let is_chosen = |item: &Item| matches!(item, Item::Key { key: of, version, .. } if of == key && chosen.contains(&(key.clone(), *version)));
        return change.before.items().any(is_chosen).then_some(Path::Eviction);
    }
    let has_new_value = change.adds(|item| matches!(item, Item::Key { key: new, .. } if new == key));
    change.commands.iter().find_map(|(op, reply)| {
        let is_done = !matches!(reply, Some(Reply::Int(0) | Reply::Nil));
        let (applies, path) = match op {
            Op::FlushAll => (true, Path::FlushAll),
            Op::FlushDb => (database::split(key).0 == Database::FIRST, Path::FlushDb),
            Op::FlushDbOf(flushed) => (database::split(key).0 == *flushed, Path::FlushDb),
            _ if !op.writes().contains(key) => return None,
            Op::Del(_) | Op::DelEx(_) | Op::GetDel(_) => (is_done, Path::Delete),
            Op::Expire(op) if op.ms <= 0 => (is_done, Path::Delete),
            Op::Rename(op) => (is_done && (op.from == key || !op.absent), Path::Rename),
            Op::Move(op) => (is_done && op.from == key, Path::Rename),
            Op::Copy(op) => (is_done && op.to == key && op.replace, Path::Rename),
            Op::HashWrite(op) => return explain_field(&op.change, field),
            Op::Set(op) => (has_new_value && (is_done || op.get), Path::Overwrite),
            Op::MSet(op) => (has_new_value && !op.absent, Path::Overwrite),
            _ => (has_new_value && field.is_none(), Path::Overwrite),
        };
        applies.then_some(path)
    })
}

fn explain_field(change: &HashChange, field: Option<&[u8]>) -> Option<Path> {
    // The hash as a whole may change, because each of its fields is an item too.
    let Some(field) = field else { return Some(Path::Overwrite) };
    match change {
        HashChange::Set(pairs) | HashChange::SetWithOk(pairs) => {
            pairs.iter().any(|(name, _)| name == field).then_some(Path::Overwrite)
        }
        HashChange::Add((name, _)) | HashChange::AddFloat((name, _)) => {
            (name == field).then_some(Path::Overwrite)
        }
        HashChange::Remove(names) | HashChange::Take(names) => {
            names.iter().any(|name| name == field).then_some(Path::FieldDelete)
        }
        HashChange::SetIfAbsent(_) => None,
    }
}
