//! The writes of keys whose condition fails, or that find nothing to change.

use bytes::Bytes;
use quorate_protocol::op::{
    Expire, ExpireAt, GetEx, HashChange, HashQuery, HashWrite, MSet, Only, Op, Set, When,
};
use quorate_protocol::reply::Reply;

use super::Keys;

/// A command with more keys or fields goes into the log, whose entries have a budget for work.
const NAMES_MAX: usize = 64;

impl Keys {
    /// Returns the reply to a write that would change nothing at this time.
    pub(crate) fn reply_if_unchanged(&self, op: &Op, time: u64) -> Option<Reply> {
        let row = |key: &Bytes| self.live_row(key, time);
        let has_field =
            |key: &Bytes, field: &Bytes| self.read_hash(key, &HashQuery::Exists(field.clone()), time);
        let (is_unchanged, reply) = match op {
            Op::Set(Set { when: When::Always | When::Ticket(_), .. }) => return None,
            Op::Set(Set { key, when, get: false, .. }) => (!self.holds(when, row(key)), Reply::Nil),
            Op::GetDel(key) | Op::GetEx(GetEx { key, .. }) => (row(key).is_none(), Reply::Nil),
            Op::MSet(MSet { pairs, absent: true }) if pairs.len() <= NAMES_MAX => {
                (pairs.iter().any(|(key, _)| row(key).is_some()), Reply::Int(0))
            }
            Op::Del(keys) if keys.len() <= NAMES_MAX => {
                (keys.iter().all(|key| row(key).is_none()), Reply::Int(0))
            }
            Op::DelEx(op) => (row(&op.key).is_none_or(|row| !self.holds(&op.when, Some(row))), Reply::Int(0)),
            Op::Expire(Expire { key, only, .. }) | Op::ExpireAt(ExpireAt { key, only, .. }) => {
                let deadline = row(key).map(|row| row.deadline());
                let fails = matches!(
                    (only, deadline),
                    (_, None) | (Only::Absent, Some(Some(_))) | (Only::Present, Some(None))
                );
                (fails, Reply::Int(0))
            }
            Op::Persist(key) => (
                row(key).is_none_or(|row| row.deadline().is_none() && row.job_tie().is_none()),
                Reply::Int(0),
            ),
            Op::HashWrite(write) => match write {
                HashWrite { key, change: HashChange::SetIfAbsent((field, _)) } => {
                    (has_field(key, field) == Reply::Int(1), Reply::Int(0))
                }
                HashWrite { key, change: HashChange::Remove(fields) } if fields.len() <= NAMES_MAX => {
                    (fields.iter().all(|field| has_field(key, field) == Reply::Int(0)), Reply::Int(0))
                }
                _ => return None,
            },
            _ => return None,
        };
        (is_unchanged && !self.needs_other_type(op, time)).then_some(reply)
    }
}
