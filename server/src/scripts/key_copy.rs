//! The copy of keys on which a script works. It runs the commands of the script with the code of
//! the engine, so they reply as the shard would.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_engine::log_event::FULL_KEY;
use quorate_engine::state::keys::full_keys::apply_and_log;
use quorate_engine::state::outcome::Ctx;
use quorate_protocol::command::{Command, ConnectionCommand, no_such_database};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::LogPos;
use quorate_protocol::limits::{MANY_MAX, MULTI_MAX, REQUEST_MAX, STORE_ROW};
use quorate_protocol::live_messages::{LiveCommand, LiveMessage};
use quorate_protocol::long_keys::WATCHED_BYTES_MAX;
use quorate_protocol::op::{
    Expire, ExpireAt, ExpireTime, Expiry, GetEx, HashChange, HashQuery, HashWrite, Moment, Only, Op, Set,
};
use quorate_protocol::reply::{Code, Reply};

use super::hash_parts::{HashPart, Wanted, WantedFields};
use super::key_values::{KeyValue, KeyValues, VALUES_BYTES_MAX, too_large};
use super::spare_keys::SpareKeys;
use crate::access::{Caller, CommandName};
use crate::cache::script_reads::ScriptReads;
use crate::os::{log_keys, log_limit};

/// A script can change no further key when all keys of its copy have more than this size, which
/// includes their names.
const COPY_BYTES_MAX: u64 = (VALUES_BYTES_MAX + WATCHED_BYTES_MAX) as u64 + MANY_MAX as u64 * STORE_ROW;

/// The keys of a script, and what the script has done with them.
pub(super) struct KeyCopy {
    keys: SpareKeys,
    /// The version of each key when it was read; 0 if the key did not exist.
    versions: BTreeMap<Bytes, u64>,
    /// The hashes of which the copy has only some fields.
    parts: BTreeMap<Bytes, HashPart>,
    /// The deadlines of the keys when they were read.
    read_deadlines: BTreeMap<Bytes, u64>,
    /// The reply to TIME: seconds since 1970, and microseconds.
    time: (u64, u64),
    /// The time of the commands, in milliseconds since 1970. It stands still while the script runs.
    command_time_ms: u64,
    level: FeatureLevel,
    pub(super) caller: Caller,
    read_only: bool,
    /// The keys that the script has used, up to the first command with a key that was not read.
    pub(super) used: BTreeSet<Bytes>,
    /// Only for a client with CLIENT TRACKING.
    pub(super) reads: Option<Box<ScriptReads>>,
    /// `None` while all used keys and fields were read. After that, the results of the script are
    /// useless. It continues as if they did not exist, to show what else it probably needs.
    pub(super) guessed: Option<BTreeSet<Bytes>>,
    /// True if the first thing that the script has lacked is a key, and not a field.
    pub(super) lacks_keys: bool,
    pub(super) lacked_fields: WantedFields,
    /// The commands that have changed something, in order.
    pub(super) commands: Vec<Op>,
    /// The messages of PUBLISH, each with the position of its reply in the reply to the
    /// transaction.
    pub(super) messages: Vec<(usize, LiveMessage)>,
    /// True if the keys that exist after `commands` may depend on the time of the commit.
    pub(super) depends_on_commit_time: bool,
    bytes: usize,
}

impl KeyCopy {
    /// Creates a copy of `keys`. `time` is the reply to TIME.
    pub(super) fn new<'a>(
        keys: impl Iterator<Item = &'a Bytes>,
        values: &KeyValues,
        time: (u64, u64),
        level: FeatureLevel,
        caller: Caller,
    ) -> Self {
        let mut copy = Self {
            keys: SpareKeys::take(),
            versions: BTreeMap::new(),
            parts: BTreeMap::new(),
            read_deadlines: BTreeMap::new(),
            time,
            command_time_ms: values.time_ms,
            level,
            caller,
            read_only: false,
            used: BTreeSet::new(),
            reads: None,
            guessed: None,
            lacks_keys: false,
            lacked_fields: WantedFields::default(),
            commands: Vec::new(),
            messages: Vec::new(),
            depends_on_commit_time: false,
            bytes: 0,
        };
        copy.keys.set_level(level);
        for (key, read) in keys.filter_map(|key| values.by_key.get_key_value(key)) {
            copy.versions.insert(key.clone(), read.version);
            copy.read_deadlines.extend(read.read_deadline_ms.map(|ms| (key.clone(), ms)));
            copy.parts.extend(read.part.clone().map(|part| (key.clone(), part)));
            if let Some(value) = &read.value {
                // A key that was read exists for the whole script.
                let deadline = read.deadline_ms.map(|ms| Moment::Unix(ms.max(copy.command_time_ms + 1)));
                let context = Ctx { at: LogPos { index: 1, offset: 1 }, ..copy.context() };
                copy.keys.put_stored(&context, key, (value.clone(), read.is_hash), deadline);
            }
        }
        copy
    }

    /// Writes the changed keys back, so that the next script of the batch sees them.
    pub(super) fn store(&self, values: &mut KeyValues) {
        let changed: BTreeSet<Bytes> = self.commands.iter().flat_map(|op| op.writes().into_owned()).collect();
        for key in changed {
            let Some(stored) = values.by_key.get_mut(&key) else { continue };
            let part = self.parts.get(&key).cloned();
            let reads = [Op::Stored(key.clone()), Op::ExpireTime(ExpireTime { key, millis: true })];
            let [value, deadline] = reads.map(|op| self.keys.read(&op, self.command_time_ms));
            let Some(new) = KeyValue::new(&value, &deadline) else { continue };
            *stored =
                KeyValue { version: stored.version, read_deadline_ms: stored.read_deadline_ms, part, ..new };
        }
    }

    /// The number of commands that have changed something, and of messages.
    pub(super) fn changes(&self) -> usize {
        self.commands.len() + self.messages.len()
    }

    /// The size of these changes.
    pub(super) fn changed_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a copy that refuses all changes.
    pub(super) fn read_only(self) -> Self {
        Self { read_only: true, ..self }
    }

    /// The keys that the script has used, with their versions. The changes may only take effect if
    /// these versions are still the same.
    pub(super) fn watched(&self) -> impl Iterator<Item = (Bytes, u64)> {
        self.used.iter().map(|key| (key.clone(), self.versions[key]))
    }

    /// Runs a command of the script, and returns its reply.
    pub(super) fn run(&mut self, words: &[Bytes]) -> Reply {
        match self.caller.parse(CommandName::FirstArgument, words) {
            Ok(Command::Op(op)) if op.may_run_in_script() => self.run_on_keys(op),
            Ok(Command::Connection(ConnectionCommand::Time)) => {
                let (seconds, micros) = self.time;
                Reply::Array([seconds, micros].map(|n| Reply::text(n.to_string())).into())
            }
            Ok(Command::Connection(ConnectionCommand::Select(database))) => {
                self.caller.database = Some(database);
                Reply::OK
            }
            Ok(Command::Connection(ConnectionCommand::SelectOther)) => {
                Reply::Error(no_such_database().into())
            }
            Ok(Command::Connection(command)) => command.constant_reply().unwrap_or_else(not_allowed),
            Ok(Command::Live(LiveCommand::Publish(message))) => {
                // The message is sent when the changes are committed. How many clients receive it
                // is not known before.
                let bytes = message.channel.len() + message.body.len();
                self.count(bytes).unwrap_or_else(|| {
                    self.messages.push((self.changes(), message));
                    Reply::Int(0)
                })
            }
            Ok(_) => not_allowed(),
            Err(failure) => Reply::Error(Box::new(failure)),
        }
    }

    fn run_on_keys(&mut self, op: Op) -> Reply {
        // The node copies each key that the script uses, also one that it only writes.
        if let Err(failure) = op.keys().into_iter().try_for_each(|key| self.caller.check_read(key)) {
            return Reply::Error(failure.into());
        }
        let keys = op.keys().into_iter().cloned();
        match &mut self.guessed {
            Some(guessed) => guessed.extend(keys.take(MANY_MAX.saturating_sub(guessed.len()))),
            None => {
                self.lacks_keys = keys.clone().any(|key| !self.versions.contains_key(&key));
                self.guessed = self.lacks_keys.then(BTreeSet::new);
                self.used.extend(keys);
            }
        }
        if !self.parts.is_empty() {
            self.check_parts(&op);
        }
        if op.is_read() {
            return self.read(op);
        }
        if let Some(refusal) = self.count(op.weight()) {
            return refusal;
        }
        let has_racing_deadline = self.has_racing_deadline(&op);
        let earlier_versions = self.versions_written_by(&op);
        let log = |line: String| log_limit::warn(FULL_KEY, log_keys::shown(&line));
        let reply = apply_and_log(op.clone(), |op| self.apply(op), log);
        // A command without an effect must not be committed, because each write invalidates its
        // keys. Clients that wait for a lock would wake each other without end.
        let has_effect = || self.versions_written_by(&op) != earlier_versions || self.revokes_tickets(&op);
        if reply.failure().is_some() || !has_effect() {
            return reply;
        }
        self.depends_on_commit_time |= has_racing_deadline;
        let op = without_value_in_reply(op);
        if let Some(reads) = &mut self.reads {
            reads.add_write(&op);
        }
        self.commands.push(op);
        reply
    }

    /// Notes what a command needs beyond the fields that were read.
    fn check_parts(&mut self, op: &Op) {
        for key in op.keys() {
            let Some(Err(wanted)) = self.parts.get_mut(key).map(|part| part.admit(op)) else { continue };
            // A whole hash is too expensive for a guess.
            if self.guessed.is_none() || matches!(wanted, Wanted::Fields(_)) {
                self.lacked_fields.add(key, &wanted);
            }
            self.guessed.get_or_insert_default();
        }
    }

    /// The deletion of a missing key revokes the ticket of its fill. But a client that tracks the
    /// key has seen that there is nothing to delete, and waits for a value.
    fn revokes_tickets(&self, op: &Op) -> bool {
        let is_tracked = |key: &Bytes| self.reads.as_ref().is_some_and(|reads| reads.has_read(key));
        matches!(op, Op::Del(_) | Op::GetDel(_)) && !op.writes().iter().all(is_tracked)
    }

    fn versions_written_by(&self, op: &Op) -> Vec<u64> {
        op.writes().iter().map(|key| self.keys.version_and_deadline(key, self.command_time_ms).0).collect()
    }

    fn read(&mut self, op: Op) -> Reply {
        if self.reads.is_none() || self.guessed.is_some() {
            return self.apply(op);
        }
        let reply = self.apply(op.clone());
        if let Some(reads) = &mut self.reads {
            reads.add_read(op, &reply);
        }
        reply
    }

    /// Returns true if the command sets a deadline that may have passed for the shard and not for
    /// the copy, or the reverse. Such a deadline removes the key at once.
    fn has_racing_deadline(&self, op: &Op) -> bool {
        let (Op::Set(Set { key, expiry: Expiry::At(at), .. })
        | Op::GetEx(GetEx { key, expiry: Expiry::At(at) })
        | Op::ExpireAt(ExpireAt { key, at, .. })) = op
        else {
            // In the last millisecond of a key, PEXPIRE 0 does not remove it.
            return matches!(op, Op::Expire(Expire { ms: 0, .. }));
        };
        // The transaction fails after the deadline that was read, because the version has changed.
        // So a later deadline is safe. So is the same one, if the key still has it.
        let (_, present) = self.keys.version_and_deadline(key, self.command_time_ms);
        let is_safe = |&ms: &u64| *at > Moment::Unix(ms) || (*at == Moment::Unix(ms) && present == Some(ms));
        !self.read_deadlines.get(key).is_some_and(is_safe)
    }

    /// Counts the size of a change. Returns an error if the script may not make it.
    fn count(&mut self, bytes: usize) -> Option<Reply> {
        if self.read_only {
            return Some(Reply::error(Code::Err, "Write commands are not allowed from read-only scripts."));
        }
        if self.keys.bytes() > COPY_BYTES_MAX {
            return Some(too_large());
        }
        self.bytes += bytes;
        let is_too_large = self.changes() >= MULTI_MAX || self.bytes > REQUEST_MAX;
        is_too_large.then(|| {
            let text = format!("a script can make at most {MULTI_MAX} changes with {REQUEST_MAX} bytes");
            Reply::error(Code::TooBig, text)
        })
    }

    fn apply(&mut self, op: Op) -> Reply {
        let context = self.context();
        if self.parts.is_empty() {
            return self.keys.apply(&context, op);
        }
        let reply = self.keys.apply(&context, op.clone());
        for key in op.writes().iter() {
            // The script knows all of a hash that it has removed.
            if self.keys.version_and_deadline(key, self.command_time_ms).0 == 0 {
                self.parts.remove(key);
            }
        }
        match (&op, reply) {
            (Op::HashRead(read), Reply::Int(count)) if read.query == HashQuery::Count => Reply::int(
                count.unsigned_abs() + self.parts.get(&read.key).map_or(0, |part| part.further_fields),
            ),
            (_, reply) => reply,
        }
    }

    /// Each change gets a position of its own, and so gives its keys a new version in the copy.
    fn context(&self) -> Ctx {
        let index = 2 + self.commands.len() as u64;
        Ctx { at: LogPos { index, offset: 1 }, time: self.command_time_ms, level: self.level }
    }
}

/// Returns a command with the same effect. The script has got the value from its copy, and values
/// in the reply to its transaction could exceed the limit of EXEC.
fn without_value_in_reply(op: Op) -> Op {
    let only = Only::Always;
    match op {
        Op::Set(set) => Op::Set(Set { get: false, ..set }),
        Op::HashWrite(HashWrite { key, change: HashChange::Take(fields) }) => {
            Op::HashWrite(HashWrite { key, change: HashChange::Remove(fields) })
        }
        Op::GetDel(key) => Op::Del(vec![key]),
        Op::GetEx(GetEx { key, expiry: Expiry::Never }) => Op::Persist(key),
        Op::GetEx(GetEx { key, expiry: Expiry::At(at) }) => Op::ExpireAt(ExpireAt { key, at, only }),
        Op::GetEx(GetEx { key, expiry: Expiry::After(ms) }) => {
            Op::Expire(Expire { key, ms: i64::try_from(ms).unwrap_or(i64::MAX), only })
        }
        op => op,
    }
}

fn not_allowed() -> Reply {
    Reply::error(
        Code::Err,
        "a script can only use PING, ECHO, TIME, PUBLISH and commands that name their keys, without versions or \
         fencing tokens",
    )
}
