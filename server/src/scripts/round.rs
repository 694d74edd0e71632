//! Runs the scripts of a batch one after another, and collects their changes in one transaction.
//!
//! Invariants:
//! - Each script has a copy of its own keys, so its limits are those that it would have alone. Only
//!   the changes of a script that succeeds reach the later ones.
//! - A script that runs after a change may have seen it. So its result counts only if the
//!   transaction succeeds, also if the script only reads or fails.
//! - The shard applies the commands at a later time than the copies do. So no script follows one
//!   whose effect may depend on this time.
//! - The transaction stays within the limits of EXEC.
//!
//! Subtlety: after a script that needs further keys, the others run only as a rehearsal. It shows
//! which keys they will need, whose names may depend on the changes of that script.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::limits::{CLIENT_ALLOWANCE, MULTI_MAX, REQUEST_MAX};
use quorate_protocol::live_messages::LiveMessage;
use quorate_protocol::op::{Commands, Multi, Op};

use super::evaluation::{BATCH_US, Evaluation, Run, ScriptTime};
use super::key_values::KeyValues;
use super::library::ScriptLibrary;
use crate::clock;
use crate::script_step::ScriptResult;

/// A script runs alone if its changes and its reply are larger. They then count towards the memory
/// of its connection.
const SHARED_BYTES_MAX: usize = CLIENT_ALLOWANCE;
/// The maximum number of scripts in a batch.
pub(super) const BATCH_SCRIPTS_MAX: usize = REQUEST_MAX / SHARED_BYTES_MAX;

/// A script whose result counts only if the transaction succeeds.
pub(super) struct Participant {
    pub(super) script: Evaluation,
    pub(super) result: ScriptResult,
    pub(super) has_changes: bool,
    pub(super) read_keys: BTreeSet<Bytes>,
}

/// The changes of the scripts of a round.
#[derive(Default)]
pub(super) struct Transaction {
    watched: BTreeMap<Bytes, u64>,
    commands: Vec<Op>,
    messages: Vec<(usize, LiveMessage)>,
}

impl Transaction {
    fn changes(&self) -> usize {
        self.commands.len() + self.messages.len()
    }

    /// One of the keys that the transaction changes. `None` if it only has messages.
    pub(super) fn changed_key(&self) -> Option<Bytes> {
        self.commands.first()?.keys().into_iter().next().cloned()
    }

    pub(super) fn into_request(self) -> RequestKind {
        let multi = Multi { watched: self.watched.into_iter().collect(), commands: Commands(self.commands) };
        let op = Op::Multi(multi.into());
        if self.messages.is_empty() { RequestKind::Op(op) } else { RequestKind::Exec(op, self.messages) }
    }
}

/// What has become of the scripts of a batch after one read of their keys.
#[derive(Default)]
pub(super) struct Round {
    /// The scripts whose results are final. They have changed nothing.
    pub(super) ended: Vec<(Evaluation, ScriptResult)>,
    /// Empty if there is nothing to commit.
    pub(super) participants: Vec<Participant>,
    pub(super) transaction: Transaction,
    /// The scripts that must run in a later round.
    pub(super) postponed: Vec<Evaluation>,
    /// The time that the last script with a result has seen.
    pub(super) latest_time: ScriptTime,
    is_rehearsal: bool,
    /// True if no further script may run.
    is_closed: bool,
}

impl Round {
    /// `is_shared` is false if the round belongs to one script and its connection.
    pub(super) fn run(
        scripts: Vec<Evaluation>,
        mut values: KeyValues,
        is_shared: bool,
        latest_time: ScriptTime,
        library: &ScriptLibrary,
    ) -> Self {
        let mut round = Self { latest_time, ..Self::default() };
        let until_us = clock::mono() + BATCH_US;
        let mut scripts = scripts.into_iter();
        while let Some(mut script) = scripts.next() {
            if script.ticket.is_withdrawn() {
                continue;
            }
            let time = script.time(round.latest_time);
            match script.run(&values, time, library) {
                Ok(run) if is_shared && run.result.weight() + run.copy.changed_bytes() > SHARED_BYTES_MAX => {
                    script.set_alone();
                    round.postponed.push(script);
                }
                Ok(run) => round.add(script, run, time, (scripts.len() > 0).then_some(&mut values)),
                Err(error) => round.ended.push((script, ScriptResult::Reply(error))),
            }
            if round.is_closed || clock::mono() >= until_us {
                break;
            }
        }
        round.postponed.extend(scripts);
        round
    }

    /// Takes over the outcome of a run. `values` is `None` if no script follows.
    fn add(&mut self, mut script: Evaluation, run: Run, time: ScriptTime, values: Option<&mut KeyValues>) {
        let Run { result, mut copy } = run;
        if self.is_rehearsal || self.transaction.changes() + copy.changes() > MULTI_MAX {
            self.is_rehearsal = true;
            script.guess_keys(&copy);
        } else if copy.guessed.is_some() {
            if let Err(error) = script.add_keys(&copy) {
                return self.ended.push((script, ScriptResult::Reply(error)));
            }
            self.is_rehearsal = true;
        }
        if let Some(values) = values {
            copy.store(values);
        }
        if self.is_rehearsal {
            return self.postponed.push(script);
        }
        self.latest_time = time;
        let (has_changes, earlier) = (copy.changes() > 0, self.transaction.changes());
        if !has_changes && earlier == 0 {
            return self.ended.push((script, result));
        }
        self.is_closed = has_changes && copy.depends_on_commit_time;
        self.transaction.watched.extend(copy.watched());
        self.transaction.commands.append(&mut copy.commands);
        self.transaction
            .messages
            .extend(copy.messages.into_iter().map(|(at, message)| (earlier + at, message)));
        self.participants.push(Participant { script, result, has_changes, read_keys: copy.read_keys });
    }
}
