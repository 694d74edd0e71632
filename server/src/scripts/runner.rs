//! The task that serves one queue of scripts: it reads the keys of a batch, has the scripts run,
//! and commits their changes.
//!
//! A single script sends its requests through the connection of its client. A batch of several has
//! a connection of its own, so that it does not depend on any of their clients.
//!
//! Invariant: a script gets no error that another script has caused. If a request of a batch is
//! refused, its scripts begin again alone. Only the errors that say nothing about the request,
//! CLUSTERDOWN and INDOUBT, are passed on.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::op::{Op, Reserve};
use quorate_protocol::reply::{Code, Reply};

use super::evaluation::{Evaluation, ScriptTime};
use super::key_reader::{KeyReader, Progress};
use super::key_values::{KeyValues, too_large};
use super::library::ScriptLibrary;
use super::queues::{QueueName, ScriptQueues};
use super::round::{Participant, Round, Transaction};
use super::thread::ScriptThread;
use super::ticket::Ticket;
use crate::access::Identity;
use crate::engine_queue::EngineQueue;
use crate::inner_connection::InnerConnection;
use crate::logins::Logins;
use crate::output_queue::OutputQueues;
use crate::script_step::ScriptResult;

/// What all scripts of a node use.
#[derive(Debug)]
pub(super) struct Environment {
    pub(super) library: ScriptLibrary,
    pub(super) thread: ScriptThread,
    pub(super) queues: ScriptQueues,
    pub(super) engine_queue: Arc<EngineQueue>,
    pub(super) output_queues: Arc<OutputQueues>,
    pub(super) logins: Arc<Logins>,
}

pub(super) struct Runner {
    env: Arc<Environment>,
    name: QueueName,
    /// The client of the present batch, if it has only one script.
    sole_client: Option<Arc<Ticket>>,
    /// `None` until the first batch of several scripts.
    connection: Option<InnerConnection>,
    /// One of the keys that the present batch has reserved.
    reserved_key: Option<Bytes>,
    latest_time: ScriptTime,
}

impl Runner {
    /// Adds a script to a queue, and starts the runner of the queue if it has none.
    pub(super) fn submit(env: &Arc<Environment>, name: QueueName, script: Evaluation) {
        if env.queues.push(&name, script) {
            let (env, latest_time) = (Arc::clone(env), ScriptTime::default());
            let runner =
                Self { env, name, sole_client: None, connection: None, reserved_key: None, latest_time };
            tokio::spawn(runner.serve());
        }
    }

    async fn serve(mut self) {
        let mut unfinished = Vec::new();
        while let Some(batch) = self.env.queues.next_batch(&self.name, unfinished) {
            self.sole_client =
                if let [script] = &batch[..] { Some(Arc::clone(&script.ticket)) } else { None };
            unfinished = self.run_batch(batch).await;
        }
    }

    fn is_shared(&self) -> bool {
        self.sole_client.is_none()
    }

    /// Returns the scripts that must begin again.
    async fn run_batch(&mut self, mut scripts: Vec<Evaluation>) -> Vec<Evaluation> {
        loop {
            let values = match self.read_keys(&scripts).await {
                Ok(values) => values,
                Err(error) => return self.read_failed(scripts, &error),
            };
            let (env, is_shared, time) = (Arc::clone(&self.env), self.is_shared(), self.latest_time);
            let run = move || Round::run(scripts, values, is_shared, time, &env.library);
            let Round { ended, participants, transaction, postponed, latest_time, .. } =
                self.env.thread.run(run).await;
            self.latest_time = latest_time;
            // Scripts that need further keys stay in the batch, so that they keep its reservation.
            let is_over =
                postponed.is_empty() || (is_shared && self.env.queues.sharing(&postponed) < postponed.len());
            if is_over && participants.is_empty() && self.end_reservation().await {
                self.env.queues.set_contended(&self.name, false);
            }
            ended.into_iter().for_each(|(script, result)| script.end_unchanged(result));
            if !participants.is_empty() {
                return self.commit(participants, transaction).await.into_iter().chain(postponed).collect();
            }
            if is_over {
                return postponed;
            }
            scripts = postponed;
        }
    }

    async fn request(&mut self, kind: RequestKind, held_bytes: usize) -> Reply {
        if let Some(ticket) = &self.sole_client {
            return ticket.request(kind, held_bytes).await;
        }
        let open = || InnerConnection::open(&self.env.engine_queue, &self.env.output_queues);
        self.connection.get_or_insert_with(open).request(kind).await
    }

    /// Reads all keys as they were at one moment.
    async fn read_keys(&mut self, scripts: &[Evaluation]) -> Result<KeyValues, Reply> {
        let keys = distinct(scripts.iter().flat_map(Evaluation::copied_keys));
        if keys.is_empty() {
            return Ok(KeyValues::new(&keys, &[]));
        }
        let mut op = self.reserve(scripts, &keys).unwrap_or_else(|| Op::read_for_scripts(&keys));
        let mut reader = KeyReader::new(keys);
        let error = loop {
            let reply = self.request(RequestKind::Op(op), reader.held_bytes()).await;
            op = match reader.receive(reply) {
                Ok(Progress::Complete(values)) => return Ok(values),
                // The scripts begin again alone, so that the values count for their connections.
                Ok(Progress::Next(_)) if self.is_shared() => break too_large(),
                Ok(Progress::Next(op)) => op,
                Err(error) => break error,
            };
        };
        if has_code(&error, Code::ClusterDown) {
            self.reserved_key = None;
        }
        self.end_reservation().await;
        Err(error)
    }

    /// Returns the command that reads and reserves the keys, if the batch should do so now.
    fn reserve(&mut self, scripts: &[Evaluation], keys: &[Bytes]) -> Option<Op> {
        let is_contended = self.env.queues.is_contended(&self.name);
        if self.reserved_key.is_some() || !scripts.iter().any(|script| script.needs_reservation(is_contended))
        {
            return None;
        }
        let reserved = distinct(scripts.iter().flat_map(Evaluation::reservable_keys));
        self.reserved_key = Some(reserved.first()?.clone());
        Some(Op::Reserve(Reserve { keys: keys.to_vec(), reserved }.into()))
    }

    /// Returns false if the batch has no reservation.
    async fn end_reservation(&mut self) -> bool {
        let Some(key) = self.reserved_key.take() else { return false };
        // If this fails, the reservation ends by itself a little later.
        self.request(RequestKind::Op(Op::EndReservation(key)), 0).await;
        true
    }

    fn read_failed(&self, mut scripts: Vec<Evaluation>, error: &Reply) -> Vec<Evaluation> {
        scripts.retain_mut(|script| {
            let begins_again = match self.is_shared() {
                true => !has_code(error, Code::ClusterDown),
                false => script.stop_guessing(),
            };
            if begins_again {
                script.set_alone()
            } else {
                script.ticket.reply(error.clone())
            }
            begins_again
        });
        scripts
    }

    /// Sends the transaction. Returns the scripts that must begin again.
    async fn commit(
        &mut self,
        mut participants: Vec<Participant>,
        transaction: Transaction,
    ) -> Vec<Evaluation> {
        let reply = if participants.iter_mut().all(|participant| self.begin_commit(participant)) {
            let held_bytes = participants.iter().map(|participant| participant.result.weight()).sum();
            self.send_transaction(transaction, held_bytes).await
        } else {
            // The others may have seen the changes of a script that must not take effect any more.
            self.end_reservation().await;
            Reply::Nil
        };
        participants.into_iter().filter_map(|participant| self.conclude(participant, &reply)).collect()
    }

    async fn send_transaction(&mut self, transaction: Transaction, held_bytes: usize) -> Reply {
        let changed_key = transaction.changed_key();
        let reply = self.request(transaction.into_request(), held_bytes).await;
        if reply == Reply::Nil {
            self.env.queues.set_contended(&self.name, true);
        }
        // The leader ends the reservation at a write or a rejection. A transaction without commands
        // is a read.
        if changed_key.is_some() || has_code(&reply, Code::ClusterDown) {
            self.reserved_key = None;
        }
        self.end_reservation().await;
        if let Some(key) = changed_key.filter(|_| self.is_shared() && has_code(&reply, Code::InDoubt)) {
            // The transaction may still wait at the leader, where the next commands of its clients
            // would overtake it. This read is answered only when it waits no longer.
            self.request(RequestKind::Op(Op::Exists(vec![key])), 0).await;
        }
        reply
    }

    /// Returns false if the client of a script with changes has left, or has lost a right.
    fn begin_commit(&self, Participant { script, has_changes, .. }: &mut Participant) -> bool {
        if !*has_changes {
            return true;
        }
        let logins = &self.env.logins;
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

    /// Ends a script by the reply to its transaction, or returns it if it must begin again.
    fn conclude(&self, participant: Participant, reply: &Reply) -> Option<Evaluation> {
        let Participant { mut script, result, has_changes, read_keys } = participant;
        let is_in_doubt = has_code(reply, Code::InDoubt);
        script.ticket.end_commit(has_changes && (is_in_doubt || matches!(reply, Reply::Array(_))));
        let result = match reply {
            Reply::Array(_) => result,
            Reply::Nil if !self.is_shared() => match script.attempt_failed() {
                Ok(()) => return Some(script),
                Err(error) => ScriptResult::Reply(error),
            },
            error
                if !self.is_shared()
                    || (has_changes && (is_in_doubt || has_code(error, Code::ClusterDown))) =>
            {
                ScriptResult::Reply(error.clone())
            }
            _ => {
                if has_changes && reply.failure().is_some() {
                    script.set_alone();
                }
                script.batch_failed();
                return Some(script);
            }
        };
        if has_changes {
            script.ticket.end(result, read_keys)
        } else {
            script.end_unchanged(result)
        }
        None
    }
}

fn distinct<'a>(keys: impl Iterator<Item = &'a Bytes>) -> Vec<Bytes> {
    keys.collect::<BTreeSet<_>>().into_iter().cloned().collect()
}

fn has_code(reply: &Reply, code: Code) -> bool {
    reply.failure().is_some_and(|failure| failure.code == code)
}
