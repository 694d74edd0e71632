//! Finds the mistakes of a handler that would lose an update or a job. The calls of all clients
//! report here what the tokio task of a handler does. Outside of such a task, they have no effect.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::op::{Op, Pub};

use super::delivery::Delivery;
use super::rules::outcome::Outcome;
use crate::client::Client;
use crate::error::Error;
use crate::locks::HeldLock;
use crate::transaction::Transaction;

tokio::task_local! {
    pub(super) static RUNNING: Arc<Delivery>;
}

/// The name and the token of a lock.
pub(crate) type Grant = (Bytes, u64);

/// The locks that a handler has taken from a client, and not from its job.
#[derive(Default)]
pub(super) struct ClientLocks {
    held: Vec<Grant>,
    /// The keys whose last read was under a lock, each with the outermost one.
    reads: HashMap<Bytes, Grant>,
}

impl ClientLocks {
    /// Refuses a transaction that relies on a lock which is released before the commit. If the job
    /// `has_locks` of its own, these have protected its reads.
    pub(super) fn check(&mut self, transaction: &Transaction, has_locks: bool) -> Result<(), String> {
        let mut needed = transaction.under_locks.clone();
        for words in &transaction.commands {
            if let [verb, key, ..] = &words[..]
                && is_one_of(verb, &["SET", "HSET"])
                && !has_locks
                && !transaction.watched.iter().any(|(watched, _)| watched == key)
            {
                needed.extend(self.reads.remove(key));
            }
        }
        let Some((name, _)) = needed.iter().find(|grant| !self.held.contains(grant)) else { return Ok(()) };
        Err(format!(
            "the handler has released the lock \"{}\" before its transaction commits, so updates could be \
             lost; take the lock with job.lock",
            name.escape_ascii()
        ))
    }
}

fn is_one_of(verb: &[u8], verbs: &[&str]) -> bool {
    verbs.iter().any(|known| verb.eq_ignore_ascii_case(known.as_bytes()))
}

fn note(change: impl FnOnce(&mut ClientLocks)) {
    _ = RUNNING.try_with(|delivery| change(&mut delivery.client_locks.lock()));
}

pub(crate) fn note_grant(lock: &HeldLock) {
    note(|locks| locks.held.push((lock.name().clone(), lock.token())));
}

pub(crate) fn note_release(lock: &HeldLock) {
    note(|locks| locks.held.retain(|(name, token)| (name, *token) != (lock.name(), lock.token())));
}

pub(crate) fn note_write(under_locks: &mut Vec<Grant>) {
    note(|locks| under_locks.extend_from_slice(&locks.held));
}

pub(crate) fn check_words(client: &Client, words: &[Bytes]) -> Result<(), Error> {
    words.split_first().map_or(Ok(()), |(verb, args)| check_command(client, verb, args))
}

/// Precedes a command that a client sends.
pub(crate) fn check_command(client: &Client, verb: &[u8], args: &[Bytes]) -> Result<(), Error> {
    let check = |delivery: &Arc<Delivery>| {
        if is_one_of(verb, &["GET", "GETV", "MGET", "HGET", "HGETV", "HGETALL", "HMGET"]) {
            let locks = &mut *delivery.client_locks.lock();
            for key in args.iter().take(if is_one_of(verb, &["MGET"]) { args.len() } else { 1 }) {
                match locks.held.first() {
                    Some(grant) => locks.reads.insert(key.clone(), grant.clone()),
                    None => locks.reads.remove(key),
                };
            }
        }
        if is_one_of(verb, &["PUB"])
            && client.transport().has_cluster_of(delivery.client().transport())
            && let Some(job) = publication(&[&[Bytes::copy_from_slice(verb)], args].concat())
        {
            delivery.check_name(&job).map_err(|reason| delivery.end_with(Outcome::Rejected(reason)))?;
        }
        Ok(())
    };
    RUNNING.try_with(check).unwrap_or(Ok(()))
}

/// Returns the job that a command publishes, unless that is a child.
pub(super) fn publication(words: &[Bytes]) -> Option<Box<Pub>> {
    words.first().filter(|verb| is_one_of(verb, &["PUB"]))?;
    if let Ok(Command::Op(Op::Pub(job))) = parse(words) { Some(job) } else { None }
}

impl Delivery {
    /// The job still holds its name, so a successor with that name would be dropped as a duplicate.
    pub(super) fn check_name(&self, new: &Pub) -> Result<(), String> {
        // A dead letter holds its name in the topic where it has died.
        let topic = self.job.dead_letter.as_ref().map_or(&self.job.topic, |origin| &origin.topic);
        match &self.row.name {
            Some(name) if new.topic == topic && new.id.as_ref() == Some(name) => Err(format!(
                "the job publishes a job with its own name \"{}\", which would be dropped as a duplicate; \
                 give each successor a new name",
                name.escape_ascii()
            )),
            _ => Ok(()),
        }
    }
}
