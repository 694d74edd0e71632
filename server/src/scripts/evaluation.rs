//! One EVAL with all its runs: the keys that it needs, and how often it may still begin again.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::command::{Eval, ScriptSource};
use quorate_protocol::database::split;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::{MANY_MAX, RESERVATION_HOLD};
use quorate_protocol::long_keys::{WATCHED_BYTES_MAX, name_bytes};
use quorate_protocol::op::shard_of_key;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resp::Dialect;

use super::hash_parts::WantedFields;
use super::interpreter;
use super::key_copy::KeyCopy;
use super::key_values::KeyValues;
use super::library::ScriptLibrary;
use super::random::Random;
use super::reply::ScriptReply;
use super::source::Source;
use super::ticket::Ticket;
use super::work_limit::Work;
use crate::access::Caller;
use crate::cache::script_reads::ScriptReads;
use crate::handoff::script_action::ScriptResult;
use crate::os::clock;

/// A script begins again up to this many times because other clients have changed its keys.
const ATTEMPTS_MAX: usize = 1000;
/// After this many failed batches, a script runs alone, because another one may be the cause.
const FAILED_BATCHES_MAX: usize = 4;
/// A batch runs no further script after this time. A script that needs more begins again alone.
pub(super) const BATCH_US: u64 = 10_000;

/// The reply to TIME: seconds since 1970, and microseconds.
pub(super) type ScriptTime = (u64, u64);

/// The sender of a script.
#[derive(Debug, Clone)]
pub(crate) struct ScriptClient {
    pub(crate) caller: Caller,
    pub(crate) dialect: Dialect,
    /// The feature level of the cluster.
    pub(crate) level: FeatureLevel,
    /// True if the engine must see the changes as those of the client's connection (NOLOOP).
    pub(crate) needs_own_connection: bool,
    /// True with CLIENT TRACKING.
    pub(crate) is_tracking: bool,
}

/// What one run of a script has done.
pub(super) struct Run {
    pub(super) result: ScriptResult,
    pub(super) copy: KeyCopy,
    pub(super) time: ScriptTime,
}

impl Run {
    /// The size of the reply, the changes and the tracked reads.
    pub(super) fn bytes(&self) -> usize {
        self.result.weight()
            + self.copy.changed_bytes()
            + self.copy.reads.as_deref().map_or(0, ScriptReads::weight)
    }
}

#[derive(Debug)]
pub(super) struct Evaluation {
    eval: Eval,
    text: Bytes,
    pub(super) client: ScriptClient,
    pub(super) ticket: Arc<Ticket>,
    /// The next scripts of the connection, which run with this one if nothing unusual happens. Any
    /// number of the last ones can be dropped before the commit: the connection sends them again.
    pub(super) successors: Vec<Evaluation>,
    /// The keys that are read before a run: those of the client, and those that the script has used
    /// in an earlier run.
    pub(super) keys: BTreeSet<Bytes>,
    /// Further keys that are read, because the script probably needs them (`KeyCopy::guessed`).
    guessed_keys: Vec<Bytes>,
    /// False after guessed keys could not be read, for example because one is in another shard.
    may_guess: bool,
    /// The fields of large hashes that earlier runs have lacked.
    fields: WantedFields,
    /// The time that the script sees; `None` until it runs on the present versions of its keys.
    time: Option<ScriptTime>,
    random: Random,
    is_alone: bool,
    /// The runs that have failed in a batch of several scripts. They count towards no limit.
    failed_batches: usize,
    /// The runs that have failed alone.
    attempts: usize,
    /// The runs that have needed further keys.
    incomplete_runs: usize,
    /// The work of the runs that count.
    work: Work,
    last_work: Work,
}

impl Evaluation {
    /// `text` is the script that `eval` contains or names.
    pub(super) fn new(mut eval: Eval, text: Bytes, client: ScriptClient, ticket: Arc<Ticket>) -> Self {
        eval.read_only |= Source::new(&text).is_read_only();
        Self {
            // Libraries pass an empty name for a key that the script does not need.
            keys: eval.keys.iter().filter(|key| !key.is_empty()).cloned().collect(),
            is_alone: client.needs_own_connection,
            eval,
            text,
            client,
            ticket,
            successors: Vec::new(),
            guessed_keys: Vec::new(),
            may_guess: true,
            fields: WantedFields::default(),
            time: None,
            random: Random::new(),
            failed_batches: 0,
            attempts: 0,
            incomplete_runs: 0,
            work: Work::default(),
            last_work: Work::default(),
        }
    }

    pub(super) fn with_successors(&self) -> impl Iterator<Item = &Self> + Clone {
        std::iter::once(self).chain(&self.successors)
    }

    pub(super) fn fields_and_args(&self) -> (&WantedFields, &[Bytes]) {
        (&self.fields, &self.eval.args)
    }

    pub(super) fn keys_to_read(&self) -> impl Iterator<Item = &Bytes> {
        self.with_successors().flat_map(Self::copied_keys)
    }

    fn copied_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().chain(&self.guessed_keys)
    }

    /// Returns true if the script may be in a batch with others.
    pub(super) fn may_share(&self, shards: u16) -> bool {
        let mut homes = self.keys_to_read().map(|key| shard_of_key(key, shards));
        let first = homes.next();
        !self.is_alone && self.last_work.cpu_us < BATCH_US && homes.all(|home| Some(home) == first)
    }

    pub(super) fn set_alone(&mut self) {
        self.is_alone = true;
        self.successors.clear();
    }

    /// Returns true if a reservation would help. `is_contended` says that other clients have
    /// recently disturbed scripts with the same first key.
    pub(super) fn needs_reservation(&self, is_contended: bool) -> bool {
        // The names of further keys may depend on a key that others change.
        let is_disturbed = is_contended || self.attempts > 0 || self.incomplete_runs > 1;
        is_disturbed
            && self.reservable_keys().next().is_some()
            && self.last_work.cpu_us < RESERVATION_HOLD * 1000
    }

    /// A script may delay only the writes of keys that it could also write itself.
    pub(super) fn reservable_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().filter(|key| {
            !self.eval.read_only && self.client.caller.may(|rights| rights.may_write(split(key).1))
        })
    }

    /// Returns the time that the script sees. It is not before that of an `earlier` script.
    fn time(&mut self, earlier: ScriptTime) -> ScriptTime {
        *self.time.insert(self.time.filter(|time| *time >= earlier).unwrap_or_else(clock::wall))
    }

    /// Runs the script on a copy of its keys. Returns an error if it is no Lua program.
    pub(super) fn run(
        &mut self,
        values: &KeyValues,
        earlier: ScriptTime,
        library: &ScriptLibrary,
    ) -> Result<Run, Reply> {
        let time = self.time(earlier);
        let ScriptClient { caller, level, dialect, is_tracking, .. } = &self.client;
        let mut copy = KeyCopy::new(self.copied_keys(), values, time, *level, caller.clone());
        copy.reads = is_tracking.then(Box::default);
        let (reply, mut copy, work) = interpreter::run(&self.text, &self.eval, copy, self.random)?;
        if let ScriptSource::Text(text) = &self.eval.script {
            library.add(text);
        }
        self.last_work = work;
        let result = match reply {
            ScriptReply::Plain(error @ Reply::Error(_)) => {
                copy.commands = Vec::new();
                copy.messages = Vec::new();
                ScriptResult::Reply(error)
            }
            reply => ScriptResult::Encoded(reply.encode(*dialect)),
        };
        Ok(Run { result, copy, time })
    }

    /// Called after a run that has used unread keys or fields. Fails if there is no further run.
    pub(super) fn add_keys(&mut self, copy: &KeyCopy) -> Result<(), Reply> {
        self.keys.extend(copy.used.iter().cloned());
        self.incomplete_runs += usize::from(copy.lacks_keys);
        self.work.add(self.last_work);
        if self.keys.len() > MANY_MAX {
            return Err(Reply::error(Code::TooBig, format!("the script uses more than {MANY_MAX} keys")));
        }
        if name_bytes(&self.keys) > WATCHED_BYTES_MAX {
            let text =
                format!("the names of a script's keys exceed {WATCHED_BYTES_MAX} bytes; use fewer keys");
            return Err(Reply::error(Code::TooBig, text));
        }
        if !self.work.allows_another_run() {
            return Err(Reply::error(
                Code::Err,
                "the script begins again too often; name all its keys in KEYS",
            ));
        }
        self.guess_keys(copy);
        Ok(())
    }

    /// Makes the next run read the keys that a run on uncertain values has used.
    pub(super) fn guess_keys(&mut self, copy: &KeyCopy) {
        self.fields.learn(&copy.lacked_fields);
        if self.may_guess {
            let used: BTreeSet<Bytes> =
                copy.used.iter().chain(copy.guessed.iter().flatten()).cloned().collect();
            let mut bytes = name_bytes(&self.keys);
            let fits = |key: &&Bytes| {
                bytes += name_bytes([*key]);
                bytes <= WATCHED_BYTES_MAX
            };
            self.guessed_keys = used
                .difference(&self.keys)
                .take_while(fits)
                .take(MANY_MAX - self.keys.len())
                .cloned()
                .collect();
        }
        // Their keys could exceed the limit of a read now.
        if copy.lacks_keys || (copy.guessed.is_some() && !self.guessed_keys.is_empty()) {
            self.successors.clear();
        }
    }

    /// Called when the keys could not be read. Returns true if a wrong guess may be the cause, so
    /// that the script must begin again.
    pub(super) fn stop_guessing(&mut self) -> bool {
        self.may_guess = false;
        !std::mem::take(&mut self.guessed_keys).is_empty()
    }

    /// Called when the last run was in vain, and other scripts were in its batch.
    pub(super) fn batch_failed(&mut self) {
        self.time = None;
        self.failed_batches += 1;
        if self.failed_batches >= FAILED_BATCHES_MAX {
            self.set_alone();
        }
        self.successors.pop_if(|last| last.last_work.cpu_us >= BATCH_US);
    }

    /// Called when another client has changed a key of the script. Fails if there is no further
    /// run.
    pub(super) fn attempt_failed(&mut self) -> Result<(), Reply> {
        self.time = None;
        self.attempts += 1;
        self.work.add(self.last_work);
        if self.attempts == ATTEMPTS_MAX || !self.work.allows_another_run() {
            return Err(Reply::error(
                Code::TryAgain,
                "other clients change the keys of this script too often",
            ));
        }
        Ok(())
    }
}
