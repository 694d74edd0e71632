//! The error text of a transaction that one of its commands has aborted.
//!
//! Invariant: client sessions store this text, and released libraries read it. So its form never
//! changes.

use core::fmt::Display;

use super::commands::Op;
use super::hashes::{HashChange, HashQuery};
use crate::reply::{Code, Reply};

const BEGINNING: &str = "nothing was done: ";

/// `at` is the position of the command, from 0 on. An unknown command has no `name`.
#[must_use]
pub fn abort_text(at: usize, name: Option<&str>, reason: impl Display) -> String {
    let name = name.map_or(String::new(), |name| format!(" ({name})"));
    format!("{BEGINNING}command {}{name}: {reason}", at + 1)
}

/// Returns the number of the command that has aborted a transaction, if the text has one, and the
/// reason. Any other text is its own reason.
pub(crate) fn split_abort_text(text: &str) -> (Option<u32>, &str) {
    let Some(rest) = text.strip_prefix(BEGINNING) else { return (None, text) };
    let Some((command, reason)) = rest.strip_prefix("command ").and_then(|rest| rest.split_once(": ")) else {
        return (None, rest);
    };
    (command.split(' ').next().and_then(|number| number.parse().ok()), reason)
}

/// A shard does not see commands such as SELECT and PUBLISH. If its reply names a command, this
/// corrects the number. `unseen` has the positions of those commands, in ascending order.
#[must_use]
pub fn count_unseen_commands(reply: Reply, unseen: impl Iterator<Item = usize>) -> Reply {
    let corrected = reply.failure().filter(|failure| failure.code == Code::ExecAbort).and_then(|failure| {
        let seen = failure.failed_command()?;
        let number = unseen.fold(seen as usize, |number, at| number + usize::from(at < number));
        Some(Reply::error(Code::ExecAbort, failure.text.replacen(&seen.to_string(), &number.to_string(), 1)))
    });
    corrected.unwrap_or(reply)
}

impl Op {
    /// Like `name`, but tells the commands on hashes apart.
    #[must_use]
    pub fn name_in_errors(&self) -> &'static str {
        match self {
            Self::HashWrite(op) => match op.change {
                HashChange::Set(_) => "HSET",
                HashChange::SetWithOk(_) => "HMSET",
                HashChange::SetIfAbsent(_) => "HSETNX",
                HashChange::Remove(_) => "HDEL",
                HashChange::Take(_) => "HGETDEL",
                HashChange::Add(_) => "HINCRBY",
                HashChange::AddFloat(_) => "HINCRBYFLOAT",
            },
            Self::HashRead(op) => match op.query {
                HashQuery::Value(_) => "HGET",
                HashQuery::Values(_) => "HMGET",
                HashQuery::Exists(_) => "HEXISTS",
                HashQuery::Length(_) => "HSTRLEN",
                HashQuery::Count => "HLEN",
                HashQuery::All => "HGETALL",
                HashQuery::AllFields => "HKEYS",
                HashQuery::AllValues => "HVALS",
                HashQuery::Scan(_) => "HSCAN",
                HashQuery::Random(_) => "HRANDFIELD",
            },
            _ => self.name(),
        }
    }
}
