//! Finds the mistakes of a handler that would lose an update or a job. The calls of all clients
//! report here what the tokio task of a handler does. Outside of such a task, they have no effect.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::op::{Op, Pub};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::error::Error;
use crate::transport::Transport;

tokio::task_local! {
    pub(crate) static RUNNING: Arc<dyn RunningJob>;
}

pub(crate) trait RunningJob: Send + Sync {
    fn client_locks(&self) -> &Mutex<ClientLocks>;
    /// Returns the locks of the job itself, if it runs in the cluster of `transport`.
    fn locks(&self, transport: &Transport) -> Vec<Grant>;
    /// Precedes a PUB that is not part of the job's commit.
    fn check_publication(&self, transport: &Transport, new: &Pub) -> Result<(), Error>;
    /// Lends the job's slot if a wait takes long. The returned task then takes the slot back.
    fn lend_until(self: Arc<Self>, wait_has_ended: CancellationToken) -> JoinHandle<()>;
}

/// The name and the token of a lock.
pub(crate) type Grant = (Bytes, u64);

/// The locks that a handler has taken from a client, and not from its job.
#[derive(Default)]
pub(crate) struct ClientLocks {
    held: Vec<Grant>,
    /// The keys whose last read was under a lock, each with the outermost one.
    reads: HashMap<Bytes, Grant>,
}

impl ClientLocks {
    /// Refuses a transaction that relies on a lock which is released before the commit. `needed`
    /// has the locks around its writes. A key `is_safe` if something else has protected its read.
    pub(crate) fn check(
        &mut self,
        commands: &[Vec<Bytes>],
        mut needed: Vec<Grant>,
        is_safe: impl Fn(&Bytes) -> bool,
    ) -> Result<(), String> {
        for words in commands {
            if let [verb, key, ..] = &words[..]
                && is_one_of(verb, &["SET", "HSET"])
                && !is_safe(key)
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
    _ = RUNNING.try_with(|job| change(&mut job.client_locks().lock()));
}

pub(crate) fn is_in_job() -> bool {
    RUNNING.try_with(|_| ()).is_ok()
}

/// Awaits the result of another job, which may need the slot of the caller's job.
pub(crate) async fn lend_during<T>(result: impl Future<Output = T>) -> T {
    let has_ended = CancellationToken::new();
    let lending = RUNNING.try_with(|job| Arc::clone(job).lend_until(has_ended.clone()));
    let end_on_drop = has_ended.drop_guard();
    let output = result.await;
    drop(end_on_drop);
    if let Ok(lending) = lending {
        _ = lending.await;
    }
    output
}

pub(crate) fn locks_of_job(transport: &Transport) -> Vec<Grant> {
    RUNNING.try_with(|job| job.locks(transport)).unwrap_or_default()
}

pub(crate) fn note_grant(name: &Bytes, token: u64) {
    note(|locks| locks.held.push((name.clone(), token)));
}

pub(crate) fn note_release(name: &Bytes, token: u64) {
    note(|locks| locks.held.retain(|held| (&held.0, held.1) != (name, token)));
}

pub(crate) fn note_write(under_locks: &mut Vec<Grant>) {
    note(|locks| under_locks.extend_from_slice(&locks.held));
}

pub(crate) fn check_words(transport: &Transport, words: &[Bytes]) -> Result<(), Error> {
    words.split_first().map_or(Ok(()), |(verb, args)| check_command(transport, verb, args))
}

/// Precedes a command that a client sends.
pub(crate) fn check_command(transport: &Transport, verb: &[u8], args: &[Bytes]) -> Result<(), Error> {
    let check = |job: &Arc<dyn RunningJob>| {
        if is_one_of(verb, &["GET", "GETV", "MGET", "HGET", "HGETV", "HGETALL", "HMGET"]) {
            let locks = &mut *job.client_locks().lock();
            for key in args.iter().take(if is_one_of(verb, &["MGET"]) { args.len() } else { 1 }) {
                match locks.held.first() {
                    Some(grant) => locks.reads.insert(key.clone(), grant.clone()),
                    None => locks.reads.remove(key),
                };
            }
        }
        let new = is_one_of(verb, &["PUB"]).then(|| publication(&[&["PUB".into()], args].concat()));
        new.flatten().map_or(Ok(()), |new| job.check_publication(transport, &new))
    };
    RUNNING.try_with(check).unwrap_or(Ok(()))
}

/// Returns the job that a command publishes, unless that is a child.
pub(crate) fn publication(words: &[Bytes]) -> Option<Box<Pub>> {
    words.first().filter(|verb| is_one_of(verb, &["PUB"]))?;
    if let Ok(Command::Op(Op::Pub(job))) = parse(words) { Some(job) } else { None }
}
