//! The steps of one command about scripts, from its first request to its reply.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::command::{Eval, ScriptSource};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::MANY_MAX;
use quorate_protocol::op::{Commands, Multi, Op, SaveScript};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resp::Dialect;

use super::interpreter;
use super::key_copy::KeyCopy;
use super::library::{ScriptLibrary, sha_of};
use super::random::Random;
use super::reply::ScriptReply;
use super::work_limit::Work;
use crate::access::Caller;
use crate::clock;

/// A script begins again up to this many times because other clients have changed its keys.
const ATTEMPTS_MAX: usize = 1000;

/// The next step of a script.
#[derive(Debug)]
pub enum ScriptStep {
    /// Send this request to the engine, and pass its reply to `ScriptRun::replied`.
    Request(RequestKind),
    /// Send this reply to the client. The script is complete.
    Reply(Reply),
    /// Send these bytes to the client. They are what the script has returned.
    Encoded(Bytes),
}

pub(super) fn failed(code: Code, text: impl Into<String>) -> ScriptStep {
    ScriptStep::Reply(Reply::error(code, text))
}

fn request(op: Op) -> ScriptStep {
    ScriptStep::Request(RequestKind::Op(op))
}

/// A command about scripts that a client has sent and that has no reply yet.
#[derive(Debug)]
pub enum ScriptRun {
    /// EVAL and its variants.
    Eval(Box<Evaluation>),
    /// SCRIPT LOAD of this text.
    Load(Bytes),
    /// SCRIPT EXISTS of these SHA-1s.
    Exists(Vec<Bytes>),
}

impl ScriptRun {
    /// Returns the first step.
    pub fn begin(&mut self, library: &ScriptLibrary) -> ScriptStep {
        match self {
            Self::Eval(evaluation) => evaluation.begin(library),
            Self::Load(text) => match learn(text, library) {
                Ok(()) => request(Op::SaveScript(SaveScript { sha: sha_of(text), text: text.clone() })),
                Err(error) => ScriptStep::Reply(error),
            },
            Self::Exists(shas) => request(Op::FindScripts(shas.clone())),
        }
    }

    /// Called with the engine's reply to the last request. Returns the next step.
    pub fn replied(&mut self, reply: Reply, library: &ScriptLibrary) -> ScriptStep {
        match (self, reply) {
            (Self::Eval(evaluation), reply) => evaluation.replied(reply, library),
            // The shard knows the scripts of SCRIPT LOAD. Only this node knows those of EVAL.
            (Self::Exists(shas), Reply::Array(stored)) => {
                let known = |(sha, stored)| library.find(sha).map_or(stored, |_| Reply::Int(1));
                ScriptStep::Reply(Reply::Array(shas.iter().zip(stored).map(known).collect()))
            }
            (_, reply) => ScriptStep::Reply(reply),
        }
    }

    /// The memory that the run holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Self::Eval(evaluation) => evaluation.weight(),
            Self::Load(text) => text.len(),
            Self::Exists(shas) => weight(shas),
        }
    }
}

/// Adds a script to those that this node knows. Returns an error if it is no Lua program.
fn learn(text: &Bytes, library: &ScriptLibrary) -> Result<(), Reply> {
    interpreter::check_syntax(text).map(|()| library.add(text))
}

fn weight<'a>(words: impl IntoIterator<Item = &'a Bytes>) -> usize {
    words.into_iter().map(|word| 32 + word.len()).sum()
}

/// The request for whose reply a script waits.
#[derive(Debug)]
enum Awaited {
    /// The text of the script, because this node does not know it.
    Text,
    /// The values, versions and deadlines of the keys.
    Keys,
    /// The transaction that contains the changes. If it succeeds, this is the reply of the script.
    Changes(Bytes),
}

/// All runs of one EVAL.
#[derive(Debug)]
pub struct Evaluation {
    eval: Eval,
    dialect: Dialect,
    level: FeatureLevel,
    caller: Caller,
    /// The keys that are read before a run: those of the client, and those that the script has used
    /// in an earlier run.
    keys: BTreeSet<Bytes>,
    /// Further keys that are read, because the script probably needs them (`KeyCopy::guessed`).
    guessed_keys: Vec<Bytes>,
    /// False after guessed keys could not be read, for example because one is in another shard.
    may_guess: bool,
    /// The time that the script sees; `None` until it runs on the present versions of its keys.
    time: Option<(u64, u64)>,
    random: Random,
    attempts: usize,
    work: Work,
    awaited: Awaited,
}

impl Evaluation {
    /// Prepares a script for a client with this dialect, in a cluster with this feature level.
    #[must_use]
    pub fn new(eval: Eval, dialect: Dialect, level: FeatureLevel, caller: Caller) -> Self {
        Self {
            // Libraries pass an empty name for a key that the script does not need.
            keys: eval.keys.iter().filter(|key| !key.is_empty()).cloned().collect(),
            eval,
            dialect,
            level,
            caller,
            guessed_keys: Vec::new(),
            may_guess: true,
            time: None,
            random: Random::new(),
            attempts: 0,
            work: Work::default(),
            awaited: Awaited::Text,
        }
    }

    fn weight(&self) -> usize {
        let (ScriptSource::Text(script) | ScriptSource::Sha(script)) = &self.eval.script;
        let reply_bytes = if let Awaited::Changes(reply) = &self.awaited { reply.len() } else { 0 };
        script.len()
            + reply_bytes
            + weight(self.eval.keys.iter().chain(&self.eval.args).chain(self.copied_keys()))
    }

    fn copied_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().chain(&self.guessed_keys)
    }

    fn begin(&mut self, library: &ScriptLibrary) -> ScriptStep {
        match &self.eval.script {
            ScriptSource::Text(text) => {
                if let Err(error) = learn(text, library) {
                    return ScriptStep::Reply(error);
                }
            }
            ScriptSource::Sha(sha) => match library.find(sha) {
                Some(text) => self.eval.script = ScriptSource::Text(text),
                None => return request(Op::ReadScript(sha.clone())),
            },
        }
        self.read_keys()
    }

    fn replied(&mut self, reply: Reply, library: &ScriptLibrary) -> ScriptStep {
        match (std::mem::replace(&mut self.awaited, Awaited::Keys), reply) {
            (Awaited::Text, Reply::Bulk(text)) => {
                self.eval.script = ScriptSource::Text(text);
                self.begin(library)
            }
            (Awaited::Text, Reply::Nil) => failed(Code::NoScript, "No matching script. Please use EVAL."),
            (Awaited::Keys, Reply::Array(replies)) => {
                match replies.iter().find(|reply| reply.failure().is_some()) {
                    None => self.run(&replies),
                    Some(error) => self.read_failed(error.clone()),
                }
            }
            (Awaited::Keys, error) => self.read_failed(error),
            (Awaited::Changes(reply), Reply::Array(_)) => ScriptStep::Encoded(reply),
            (Awaited::Changes(_), Reply::Nil) => {
                self.attempts += 1;
                self.time = None;
                if self.attempts == ATTEMPTS_MAX || !self.work.allows_another_run() {
                    return failed(Code::TryAgain, "other clients change the keys of this script too often");
                }
                self.read_keys()
            }
            (_, reply) => ScriptStep::Reply(reply),
        }
    }

    /// Reads all keys in one request, so that the script sees them as they were at one moment.
    fn read_keys(&mut self) -> ScriptStep {
        if self.keys.is_empty() {
            return self.run(&[]);
        }
        self.awaited = Awaited::Keys;
        let commands = Commands(self.copied_keys().flat_map(KeyCopy::reads).collect());
        request(Op::Multi(Multi { watched: Vec::new(), commands }.into()))
    }

    /// A wrong guess must not fail the script. So the read is repeated without the guessed keys.
    fn read_failed(&mut self, error: Reply) -> ScriptStep {
        if self.guessed_keys.is_empty() {
            return ScriptStep::Reply(error);
        }
        (self.guessed_keys, self.may_guess) = (Vec::new(), false);
        self.read_keys()
    }

    fn run(&mut self, replies: &[Reply]) -> ScriptStep {
        let time = *self.time.get_or_insert_with(clock::wall);
        let ScriptSource::Text(text) = &self.eval.script else { unreachable!("the text was read before") };
        let copy = KeyCopy::new(self.copied_keys(), replies, time, self.level, self.caller.clone());
        let (reply, copy, work) = match interpreter::run(text, &self.eval, copy, self.random) {
            Ok(results) => results,
            Err(error) => return ScriptStep::Reply(error),
        };
        self.work.add(work);
        if let Some(guessed) = copy.guessed {
            return self.read_more_keys(copy.used, guessed);
        }
        let reply = match reply {
            ScriptReply::Plain(error @ Reply::Error(_)) => return ScriptStep::Reply(error),
            reply => reply.encode(self.dialect),
        };
        if copy.commands.is_empty() && copy.messages.is_empty() {
            return ScriptStep::Encoded(reply);
        }
        let multi = Multi { watched: copy.watched(), commands: Commands(copy.commands) };
        let op = Op::Multi(multi.into());
        self.awaited = Awaited::Changes(reply);
        ScriptStep::Request(match copy.messages {
            messages if messages.is_empty() => RequestKind::Op(op),
            messages => RequestKind::Exec(op, messages),
        })
    }

    fn read_more_keys(&mut self, used: BTreeSet<Bytes>, guessed: BTreeSet<Bytes>) -> ScriptStep {
        self.keys.extend(used);
        let Some(room) = MANY_MAX.checked_sub(self.keys.len()) else {
            return failed(Code::TooBig, format!("the script uses more than {MANY_MAX} keys"));
        };
        if !self.work.allows_another_run() {
            return failed(Code::Err, "the script begins again too often; name all its keys in KEYS");
        }
        if self.may_guess {
            self.guessed_keys = guessed.difference(&self.keys).take(room).cloned().collect();
        }
        self.read_keys()
    }
}
