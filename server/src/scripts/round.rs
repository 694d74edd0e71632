//! Runs the scripts of a batch one after another, and collects their changes in one transaction.
//!
//! Invariants:
//! - Each script has a copy of its own keys, so its limits are those that it would have alone. Only
//!   the changes of a script that succeeds reach the later ones.
//! - A script that runs after a change may have seen it. So its result counts only if the
//!   transaction succeeds, also if the script only reads or fails.
//! - The shard applies the commands at a later time than the copies do. So no script follows one
//!   whose effect may depend on this time.
//! - A script that has joined the batch after the read may see outdated values. So its result too
//!   counts only if a transaction succeeds.
//! - The transaction stays within the limits of EXEC.
//!
//! Subtlety: after a script that needs further keys, the others run only as a rehearsal. It shows
//! which keys they will need, whose names may depend on the changes of that script.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::limits::{CLIENT_ALLOWANCE, MULTI_MAX, REQUEST_MAX};
use quorate_protocol::live_messages::LiveMessage;
use quorate_protocol::op::{Commands, Multi, Op};
use quorate_protocol::reply::Reply;

use super::evaluation::{BATCH_US, Evaluation, Run, ScriptTime};
use super::key_values::KeyValues;
use super::library::ScriptLibrary;
use crate::handoff::script_action::ScriptEnd;
use crate::os::clock;

/// A script runs alone if its changes and its reply are larger. They then count towards the memory
/// of its connection. Its successors count towards this size too.
const SHARED_BYTES_MAX: usize = CLIENT_ALLOWANCE;
/// The maximum number of scripts in a batch, without their successors.
pub(super) const BATCH_SCRIPTS_MAX: usize = REQUEST_MAX / SHARED_BYTES_MAX;

/// Scripts whose keys were read.
pub(super) struct Batch {
    pub(super) scripts: Vec<Evaluation>,
    /// The number of scripts that came before the read.
    pub(super) early_scripts: usize,
    pub(super) values: KeyValues,
    /// False if the batch belongs to one client and its connection.
    pub(super) is_shared: bool,
    pub(super) latest_time: ScriptTime,
}

/// A script that has run, with those of its successors that have run too.
pub(super) struct Participant {
    pub(super) script: Evaluation,
    pub(super) ends: Vec<ScriptEnd>,
    pub(super) has_changes: bool,
}

impl Participant {
    fn failed(script: Evaluation, error: Reply) -> Self {
        Self { script, ends: vec![error.into()], has_changes: false }
    }

    pub(super) fn end(self) {
        self.script.ticket.end(self.ends);
    }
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
        if self.messages.is_empty() {
            RequestKind::from(op)
        } else {
            RequestKind::Exec(op.into(), self.messages)
        }
    }
}

/// What has become of the scripts of a batch after one read of their keys.
#[derive(Default)]
pub(super) struct Round {
    /// The scripts whose results are final. They have changed nothing.
    pub(super) ended: Vec<Participant>,
    /// Their results count only if the transaction succeeds. Empty if there is nothing to commit.
    pub(super) participants: Vec<Participant>,
    pub(super) transaction: Transaction,
    /// The scripts that must run in a later round.
    pub(super) postponed: Vec<Evaluation>,
    /// Those that came after the read, and have not run.
    pub(super) late: Vec<Evaluation>,
    /// The time that the last script with a result has seen.
    pub(super) latest_time: ScriptTime,
    is_rehearsal: bool,
    /// True if no further script may run.
    is_closed: bool,
    until_us: u64,
}

impl Round {
    pub(super) fn run(batch: Batch, library: &ScriptLibrary) -> Self {
        let Batch { scripts, early_scripts, mut values, is_shared, latest_time } = batch;
        let mut round = Self { latest_time, until_us: clock::mono() + BATCH_US, ..Self::default() };
        let late_scripts = scripts.len() - early_scripts;
        let mut scripts = scripts.into_iter();
        while let Some(mut script) = scripts.next() {
            if script.ticket.is_withdrawn() {
                continue;
            }
            if scripts.len() < late_scripts && round.participants.is_empty() {
                round.late.push(script);
                break;
            }
            match script.run(&values, round.latest_time, library) {
                Ok(run) if is_shared && run.bytes() > SHARED_BYTES_MAX => {
                    script.set_alone();
                    round.postponed.push(script);
                }
                Ok(run) => round.add(script, run, &mut values, scripts.len() > 0, library),
                Err(error) => round.ended.push(Participant::failed(script, error)),
            }
            if round.is_over() {
                break;
            }
        }
        let early_left = scripts.len().saturating_sub(late_scripts);
        round.postponed.extend(scripts.by_ref().take(early_left));
        round.late.extend(scripts);
        round
    }

    fn is_over(&self) -> bool {
        self.is_closed || clock::mono() >= self.until_us
    }

    fn has_room_for(&self, run: &Run) -> bool {
        self.transaction.changes() + run.copy.changes() <= MULTI_MAX
    }

    /// Takes over the outcome of a run, and runs the successors of its script.
    fn add(
        &mut self,
        mut script: Evaluation,
        run: Run,
        values: &mut KeyValues,
        others_follow: bool,
        library: &ScriptLibrary,
    ) {
        if self.is_rehearsal || !self.has_room_for(&run) {
            self.is_rehearsal = true;
            script.guess_keys(&run.copy);
        } else if run.copy.guessed.is_some() {
            if let Err(error) = script.add_keys(&run.copy) {
                return self.ended.push(Participant::failed(script, error));
            }
            self.is_rehearsal = true;
        }
        if others_follow || !script.successors.is_empty() {
            run.copy.store(values);
        }
        if self.is_rehearsal {
            return self.postponed.push(script);
        }
        let (earlier_changes, mut bytes) = (self.transaction.changes(), run.bytes());
        let mut ends = vec![self.accept(run)];
        for next in &mut script.successors {
            if bytes > SHARED_BYTES_MAX || self.is_over() {
                break;
            }
            let Ok(run) = next.run(values, self.latest_time, library) else { break };
            bytes += run.bytes();
            if bytes > SHARED_BYTES_MAX || run.copy.guessed.is_some() || !self.has_room_for(&run) {
                break;
            }
            run.copy.store(values);
            ends.push(self.accept(run));
        }
        script.successors.truncate(ends.len() - 1);
        let changes = self.transaction.changes();
        let participant = Participant { script, ends, has_changes: changes > earlier_changes };
        if changes == 0 { &mut self.ended } else { &mut self.participants }.push(participant);
    }

    /// Adds the changes of a complete run to the transaction.
    fn accept(&mut self, run: Run) -> ScriptEnd {
        let Run { result, mut copy, time } = run;
        self.latest_time = time;
        let (has_changes, earlier) = (copy.changes() > 0, self.transaction.changes());
        self.is_closed = has_changes && copy.depends_on_commit_time;
        if has_changes || earlier > 0 {
            self.transaction.watched.extend(copy.watched());
        }
        self.transaction.commands.append(&mut copy.commands);
        self.transaction
            .messages
            .extend(copy.messages.into_iter().map(|(at, message)| (earlier + at, message)));
        ScriptEnd { result, reads: copy.reads }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_protocol::command::{Command, ScriptCommand, parse};
    use quorate_protocol::feature_level::FeatureLevel;
    use quorate_protocol::resp::Dialect;

    use super::super::evaluation::ScriptClient;
    use super::super::key_values::KeyValue;
    use super::super::ticket::Ticket;
    use super::*;
    use crate::access::Caller;

    fn reader() -> Evaluation {
        let words = ["EVAL", "return redis.call('get', KEYS[1])", "1", "k"].map(Bytes::from);
        let Ok(Command::Script(ScriptCommand::Run(eval))) = parse(&words) else { panic!("it is valid") };
        let client = ScriptClient {
            caller: Caller::OPEN,
            dialect: Dialect::Resp2,
            level: FeatureLevel::NEWEST,
            needs_own_connection: false,
            is_tracking: false,
        };
        Evaluation::new(eval, words[1].clone(), client, Arc::new(Ticket::new(1, None, Arc::default())))
    }

    #[test]
    fn a_late_script_gets_no_result_that_no_transaction_confirms() {
        let stored = Reply::Array(vec![Reply::text("old"), Reply::Int(1), Reply::Int(0)]);
        let by_key = [("k".into(), KeyValue::new(&stored, &Reply::Nil).unwrap())].into();
        let (scripts, values) = (vec![reader(), reader()], KeyValues { by_key, time_ms: 1 });
        // The time of the batch does not end.
        clock::simulate(Some(clock::now()));
        let batch = Batch { scripts, early_scripts: 1, values, is_shared: true, latest_time: (0, 0) };
        let round = Round::run(batch, &ScriptLibrary::default());
        assert_eq!((round.ended.len(), round.late.len()), (1, 1));
    }
}
