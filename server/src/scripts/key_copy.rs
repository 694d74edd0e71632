//! The copy of keys on which a script works. It runs the commands of the script with the code of
//! the engine, so they reply as the shard would.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_engine::state::keys::Keys;
use quorate_engine::state::outcome::Ctx;
use quorate_protocol::command::{Command, ConnectionCommand, parse};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::LogPos;
use quorate_protocol::limits::{MULTI_MAX, REQUEST_MAX};
use quorate_protocol::live_messages::{LiveCommand, LiveMessage};
use quorate_protocol::op::{Expiry, Op, Set, When};
use quorate_protocol::reply::{Code, Reply};

use crate::clock;

/// The keys of a script, and what the script has done with them.
pub(super) struct KeyCopy {
    keys: Keys,
    /// The version of each key when it was read; 0 if the key did not exist.
    versions: BTreeMap<Bytes, u64>,
    /// The keys that the script has used.
    used: BTreeSet<Bytes>,
    /// The time at which the script began: seconds since 1970, and microseconds. The script sees no
    /// other time.
    time: (u64, u64),
    read_only: bool,
    /// The keys that the script has used, but that are not in this copy. If there are any, the
    /// results of the script are useless.
    pub(super) missing: Vec<Bytes>,
    /// The commands that have changed something, in order.
    pub(super) commands: Vec<Op>,
    /// The messages of PUBLISH, each with the position of its reply in the reply to the
    /// transaction.
    pub(super) messages: Vec<(usize, LiveMessage)>,
    bytes: usize,
}

impl KeyCopy {
    /// Creates a copy of `keys`. For each key, `replies` contains the replies to GETV and PTTL.
    pub(super) fn new(keys: &[Bytes], replies: Vec<Reply>, read_only: bool) -> Self {
        let mut copy = Self {
            keys: Keys::new(),
            versions: BTreeMap::new(),
            used: BTreeSet::new(),
            time: clock::wall(),
            read_only,
            missing: Vec::new(),
            commands: Vec::new(),
            messages: Vec::new(),
            bytes: 0,
        };
        let mut replies = replies.into_iter();
        for key in keys {
            let (Some(Reply::Array(fields)), Some(Reply::Int(ttl))) = (replies.next(), replies.next()) else {
                continue;
            };
            let [value, Reply::Int(version), ..] = &fields[..] else { continue };
            copy.versions.insert(key.clone(), u64::try_from(*version).unwrap_or(0));
            if let Reply::Bulk(value) = value {
                let expiry = u64::try_from(ttl).map_or(Expiry::Never, Expiry::After);
                let (key, value) = (key.clone(), value.clone());
                copy.apply(Op::Set(Set { key, value, when: When::Always, expiry, get: false }));
            }
        }
        copy
    }

    /// The keys that the script has used, with their versions. The changes may only take effect if
    /// these versions are still the same.
    pub(super) fn watched(&self) -> Vec<(Bytes, u64)> {
        self.used.iter().map(|key| (key.clone(), self.versions[key])).collect()
    }

    /// Runs a command of the script, and returns its reply.
    pub(super) fn run(&mut self, words: &[Bytes]) -> Reply {
        match parse(words) {
            Ok(Command::Op(op)) if is_allowed(&op) => self.run_on_keys(op),
            Ok(Command::Connection(ConnectionCommand::Time)) => {
                let (seconds, micros) = self.time;
                Reply::Array([seconds, micros].map(|n| Reply::text(n.to_string())).into())
            }
            Ok(Command::Live(LiveCommand::Publish(message))) if !self.read_only => {
                // The message is sent when the changes are committed. How many clients receive it
                // is not known before.
                let bytes = message.channel.len() + message.body.len();
                self.count(bytes).unwrap_or_else(|| {
                    self.messages.push((self.commands.len() + self.messages.len(), message));
                    Reply::Int(0)
                })
            }
            Ok(_) => {
                let text = "a script can only use TIME, PUBLISH and commands that name their keys";
                Reply::error(Code::Err, text)
            }
            Err(failure) => Reply::Error(Box::new(failure)),
        }
    }

    fn run_on_keys(&mut self, op: Op) -> Reply {
        let unknown = op.keys().into_iter().filter(|key| !self.versions.contains_key(*key));
        let unknown: BTreeSet<Bytes> = unknown.cloned().collect();
        if !unknown.is_empty() {
            self.missing.extend(unknown);
            return Reply::Nil;
        }
        self.used.extend(op.keys().into_iter().cloned());
        if op.is_read() {
            return self.apply(op);
        }
        if self.read_only {
            return Reply::error(Code::Err, "Write commands are not allowed from read-only scripts.");
        }
        if let Some(refusal) = self.count(op.weight()) {
            return refusal;
        }
        let reply = self.apply(op.clone());
        if reply.failure().is_none() {
            self.commands.push(op);
        }
        reply
    }

    /// Counts the size of a change. Returns an error if all changes together are too large.
    fn count(&mut self, bytes: usize) -> Option<Reply> {
        self.bytes += bytes;
        let is_too_large = self.commands.len() + self.messages.len() >= MULTI_MAX || self.bytes > REQUEST_MAX;
        is_too_large.then(|| {
            let text = format!("a script can make at most {MULTI_MAX} changes with {REQUEST_MAX} bytes");
            Reply::error(Code::TooBig, text)
        })
    }

    fn apply(&mut self, op: Op) -> Reply {
        let time = self.time.0 * 1000 + self.time.1 / 1000;
        // Key commands have the same rules at all feature levels.
        let level = FeatureLevel::FIRST;
        self.keys.apply(&Ctx { at: LogPos { index: 1, offset: 1 }, time, level }, op)
    }
}

/// Returns true for commands that name all their keys. Versions and fencing tokens are left out:
/// the copy does not have them.
fn is_allowed(op: &Op) -> bool {
    let needs_shard = matches!(
        op,
        Op::GetV(_)
            | Op::FillV(_)
            | Op::CacheInfo(_)
            | Op::FencedSet(_)
            | Op::Set(Set { when: When::Version(_), .. })
    );
    op.may_be_queued() && !op.keys().is_empty() && !needs_shard
}
