//! Serves one queue of scripts: reads the keys of a batch, has the scripts run, and commits their
//! changes. Each call returns what the runner waits for next.
//!
//! A batch of one client sends its requests through the connection of this client. A shared batch
//! has a connection of its own, so that it does not depend on any of its clients.
//!
//! Invariant: a script gets no error that another script has caused. If a request of a batch is
//! refused, its scripts begin again alone. Only the errors that say nothing about the request,
//! CLUSTERDOWN and INDOUBT, are passed on.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_engine::effect::{Now, RequestKind};
use quorate_protocol::op::{Op, Reserve};
use quorate_protocol::reply::{Code, Reply};

use super::evaluation::{Evaluation, ScriptTime};
use super::hash_parts::WantedFields;
use super::key_reader::{KeyReader, Progress};
use super::key_values::{KeyValues, too_large};
use super::queue::ScriptQueue;
use super::round::{Batch, Participant, Round};
use super::ticket::Ticket;
use crate::access::Identity;
use crate::access::logins::Logins;
use crate::handoff::script_action::ScriptEnd;

/// A `Contention` lasts for this time.
const CONTENTION_US: u64 = 1_000_000;

/// What has recently happened on the key of a queue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Contention {
    /// Another node or a plain write has disturbed a batch. So the next ones reserve their keys.
    pub(super) disturbed_until_us: u64,
    /// A script has had to wait for another one. So others will probably join the next batches.
    crowded_until_us: u64,
}

/// What a runner waits for.
pub(super) enum Need {
    /// The reply to this request. Until then, the batch holds this number of further bytes.
    Reply(RequestKind, usize),
    Round(Batch),
    /// The queue is empty.
    Nothing,
}

/// The purpose of the unanswered request.
enum Purpose {
    Read(Vec<Evaluation>, KeyReader),
    /// With one of the keys that the transaction changes.
    Commit(Vec<Participant>, Option<Bytes>),
    CleanUp(Outcome),
}

/// How a batch ends.
enum Outcome {
    Unread(Vec<Evaluation>, Reply),
    Unchanged(Vec<Participant>),
    /// With the reply to the transaction.
    Decided(Vec<Participant>, Reply),
}

pub(super) struct Runner {
    pub(super) queue: ScriptQueue,
    pub(super) contention: Contention,
    /// The client of the present batch, unless the batch is shared.
    pub(super) sole_client: Option<Arc<Ticket>>,
    /// `None` until the first shared batch.
    pub(super) conn: Option<u64>,
    purpose: Option<Purpose>,
    /// The scripts that have not run in the last round.
    postponed: Vec<Evaluation>,
    /// One of the keys that the present batch has reserved.
    reserved_key: Option<Bytes>,
    latest_time: ScriptTime,
}

impl Runner {
    /// The caller continues with `next_batch`.
    pub(super) fn new(script: Evaluation, contention: Contention, shards: u16) -> Self {
        Self {
            queue: ScriptQueue::new(shards),
            contention,
            sole_client: None,
            conn: None,
            purpose: None,
            postponed: vec![script],
            reserved_key: None,
            latest_time: ScriptTime::default(),
        }
    }

    pub(super) fn push(&mut self, script: Evaluation, now: Now) {
        self.contention.crowded_until_us = now.mono + CONTENTION_US;
        self.queue.push(script);
    }

    pub(super) fn next_batch(&mut self, now: Now) -> Need {
        self.queue.put_back(std::mem::take(&mut self.postponed));
        let scripts = self.queue.next_batch();
        let expects_others =
            now.mono < self.contention.crowded_until_us.min(self.contention.disturbed_until_us);
        self.sole_client = match &scripts[..] {
            [] => return Need::Nothing,
            [script] if !expects_others || self.queue.sharing(&scripts) == 0 => {
                Some(Arc::clone(&script.ticket))
            }
            _ => None,
        };
        self.read(scripts, now)
    }

    /// Returns true if the request of `Need::Reply` only reads the keys, and follows no other one.
    pub(super) fn awaits_plain_read(&self) -> bool {
        matches!(self.purpose, Some(Purpose::Read(..))) && self.reserved_key.is_none()
    }

    /// Continues after `Need::Reply`.
    pub(super) fn replied(&mut self, reply: Reply, now: Now) -> Need {
        match self.purpose.take().expect("a request is unanswered") {
            Purpose::Read(scripts, reader) => self.read_replied(scripts, reader, reply, now),
            Purpose::Commit(participants, changed_key) => {
                self.commit_replied(participants, changed_key, reply, now)
            }
            Purpose::CleanUp(outcome) => self.end_batch(outcome, now),
        }
    }

    /// Continues after `Need::Round`.
    pub(super) fn ran(&mut self, round: Round, logins: &Logins, now: Now) -> Need {
        let Round { ended, mut participants, transaction, postponed, late, latest_time, .. } = round;
        self.queue.put_back(late);
        self.latest_time = latest_time;
        self.postponed = postponed;
        let is_over = self.postponed.is_empty()
            || (self.is_shared() && self.queue.sharing(&self.postponed) < self.postponed.len());
        if is_over && participants.is_empty() {
            if self.reserved_key.is_some() {
                self.contention.disturbed_until_us = 0;
            }
            return self.end_batch(Outcome::Unchanged(ended), now);
        }
        for participant in ended {
            participant.end();
        }
        if participants.is_empty() {
            // Scripts that need further keys stay in the batch, so that they keep its reservation.
            let scripts = std::mem::take(&mut self.postponed);
            return self.read(scripts, now);
        }
        if !participants.iter_mut().all(|participant| self.begin_commit(participant, logins)) {
            // The others may have seen the changes of a script that must not take effect any more.
            return self.end_batch(Outcome::Decided(participants, Reply::Nil), now);
        }
        let ends = participants.iter().flat_map(|participant| &participant.ends);
        let held_bytes = ends.map(ScriptEnd::weight).sum();
        self.purpose = Some(Purpose::Commit(participants, transaction.changed_key()));
        Need::Reply(transaction.into_request(), held_bytes)
    }

    fn is_shared(&self) -> bool {
        self.sole_client.is_none()
    }

    /// Returns true if only this script can have caused a failure of the batch.
    fn is_only(&self, script: &Evaluation) -> bool {
        !self.is_shared() && script.successors.is_empty()
    }

    fn request(&mut self, op: Op, purpose: Purpose) -> Need {
        let held_bytes = if let Purpose::Read(_, reader) = &purpose { reader.held_bytes() } else { 0 };
        self.purpose = Some(purpose);
        Need::Reply(RequestKind::from(op), held_bytes)
    }

    fn read(&mut self, scripts: Vec<Evaluation>, now: Now) -> Need {
        let keys = distinct(scripts.iter().flat_map(Evaluation::keys_to_read));
        if keys.is_empty() {
            return self.run(scripts, KeyValues::new(&keys, &[], now.wall));
        }
        if let Some(op) = self.reserve(&scripts, &keys, now) {
            // It reads no field of a large hash. The read after the next run does.
            return self.request(op, Purpose::Read(scripts, KeyReader::new(keys, WantedFields::default())));
        }
        let all = scripts.iter().flat_map(Evaluation::with_successors);
        let reader = KeyReader::new(keys, WantedFields::of_batch(all.map(Evaluation::fields_and_args)));
        self.request(reader.request(), Purpose::Read(scripts, reader))
    }

    /// Returns the command that reads and reserves the keys, if the batch should do so now.
    fn reserve(&mut self, scripts: &[Evaluation], keys: &[Bytes], now: Now) -> Option<Op> {
        let is_contended = now.mono < self.contention.disturbed_until_us;
        let all = || scripts.iter().flat_map(Evaluation::with_successors);
        if self.reserved_key.is_some() || !all().any(|script| script.needs_reservation(is_contended)) {
            return None;
        }
        let reserved = distinct(all().flat_map(Evaluation::reservable_keys));
        self.reserved_key = Some(reserved.first()?.clone());
        Some(Op::Reserve(Reserve { keys: keys.to_vec(), reserved }.into()))
    }

    fn read_replied(
        &mut self,
        scripts: Vec<Evaluation>,
        mut reader: KeyReader,
        reply: Reply,
        now: Now,
    ) -> Need {
        let error = match reader.receive(reply, now.wall) {
            Ok(Progress::Complete(values)) => return self.run(scripts, values),
            Ok(Progress::Next(op)) if self.is_only(&scripts[0]) => {
                return self.request(op, Purpose::Read(scripts, reader));
            }
            // The scripts begin again alone, so that the values count for their connections.
            Ok(Progress::Next(_)) => too_large(),
            Err(error) => error,
        };
        if has_code(&error, Code::ClusterDown) {
            self.reserved_key = None;
        }
        self.end_batch(Outcome::Unread(scripts, error), now)
    }

    fn run(&mut self, mut scripts: Vec<Evaluation>, values: KeyValues) -> Need {
        let (is_shared, early_scripts) = (self.is_shared(), scripts.len());
        // A reservation waits for the batches of other nodes. Most scripts come during this time.
        if is_shared && self.reserved_key.is_some() {
            self.queue.join(&mut scripts, &values);
        }
        Need::Round(Batch { scripts, early_scripts, values, is_shared, latest_time: self.latest_time })
    }

    /// Returns false if the client of a script with changes has left, or has lost a right.
    fn begin_commit(
        &self,
        Participant { script, has_changes, .. }: &mut Participant,
        logins: &Logins,
    ) -> bool {
        if !*has_changes {
            return true;
        }
        let is_valid = |identity: &Identity| {
            (!matches!(identity, Identity::User(..)) || logins.knows_users())
                && logins.renew(identity).is_ok()
        };
        // A connection checks its login itself before it sends a request.
        if self.is_shared() && !script.client.caller.identity().is_none_or(is_valid) {
            script.set_alone();
            return false;
        }
        script.ticket.begin_commit()
    }

    fn commit_replied(
        &mut self,
        participants: Vec<Participant>,
        changed_key: Option<Bytes>,
        reply: Reply,
        now: Now,
    ) -> Need {
        if reply == Reply::Nil {
            self.contention.disturbed_until_us = now.mono + CONTENTION_US;
        }
        // The leader ends the reservation at a write or a rejection. A transaction without commands
        // is a read.
        if changed_key.is_some() || has_code(&reply, Code::ClusterDown) {
            self.reserved_key = None;
        }
        let key_in_doubt = changed_key.filter(|_| self.is_shared() && has_code(&reply, Code::InDoubt));
        let outcome = Outcome::Decided(participants, reply);
        match key_in_doubt {
            // The transaction may still wait at the leader, where the next commands of its clients
            // would overtake it. This read is answered only when it waits no longer.
            Some(key) => self.request(Op::Exists(vec![key]), Purpose::CleanUp(outcome)),
            None => self.end_batch(outcome, now),
        }
    }

    fn end_batch(&mut self, outcome: Outcome, now: Now) -> Need {
        if let Some(key) = self.reserved_key.take() {
            // If this fails, the reservation ends by itself a little later.
            return self.request(Op::EndReservation(key), Purpose::CleanUp(outcome));
        }
        let unfinished: Vec<_> = match outcome {
            Outcome::Unread(scripts, error) => {
                scripts.into_iter().filter_map(|script| self.read_failed(script, &error)).collect()
            }
            Outcome::Unchanged(ended) => {
                for participant in ended {
                    participant.end();
                }
                Vec::new()
            }
            Outcome::Decided(participants, reply) => participants
                .into_iter()
                .filter_map(|participant| self.conclude(participant, &reply))
                .collect(),
        };
        self.postponed.splice(..0, unfinished);
        self.next_batch(now)
    }

    /// Ends a script with the error, or returns it if it must begin again.
    fn read_failed(&self, mut script: Evaluation, error: &Reply) -> Option<Evaluation> {
        let begins_again =
            if self.is_only(&script) { script.stop_guessing() } else { !has_code(error, Code::ClusterDown) };
        if begins_again {
            script.set_alone()
        } else {
            script.ticket.reply(error.clone())
        }
        begins_again.then_some(script)
    }

    /// Ends a script by the reply to its transaction, or returns it if it must begin again.
    fn conclude(&self, mut participant: Participant, reply: &Reply) -> Option<Evaluation> {
        let Participant { script, ends, has_changes } = &mut participant;
        let (is_in_doubt, is_only) = (has_code(reply, Code::InDoubt), self.is_only(script));
        script.ticket.end_commit(*has_changes && (is_in_doubt || matches!(reply, Reply::Array(_))));
        let error = match reply {
            Reply::Array(_) => None,
            Reply::Nil if is_only => match script.attempt_failed() {
                Ok(()) => return Some(participant.script),
                Err(error) => Some(error),
            },
            _ if is_only || (*has_changes && (is_in_doubt || has_code(reply, Code::ClusterDown))) => {
                Some(reply.clone())
            }
            _ => {
                if *has_changes && reply.failure().is_some() {
                    script.set_alone();
                }
                script.batch_failed();
                return Some(participant.script);
            }
        };
        if let Some(error) = error {
            // No successor may run again, not even one that has only read: it could see the changes
            // of a later one.
            for end in ends.iter_mut() {
                end.fail(error.clone());
            }
        }
        participant.end();
        None
    }
}

fn distinct<'a>(keys: impl Iterator<Item = &'a Bytes>) -> Vec<Bytes> {
    keys.collect::<BTreeSet<_>>().into_iter().cloned().collect()
}

fn has_code(reply: &Reply, code: Code) -> bool {
    reply.failure().is_some_and(|failure| failure.code == code)
}
