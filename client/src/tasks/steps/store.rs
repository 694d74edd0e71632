//! Reads and writes the entries of one job, and ends the delivery if a request fails.
//!
//! Invariant: a write runs to its end even if the handler drops its future, because the reply can
//! end the delivery. The next call and the answer of the delivery wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::cause::Cause;
use quorate_protocol::limits::{ENTRIES_BYTES_MAX, ENTRIES_MAX, VALUE_MAX};
use quorate_protocol::reply::Reply;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, warn};

use super::cache::Known;
use super::entries::{CHILD_BYTES_MIN, Entries, Entry, Kind, State};
use crate::decode::{Fields, bytes, list};
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::tasks::error::TaskError;
use crate::tasks::format::{FAILED_PREFIX, beside};
use crate::tasks::guard::CallGuard;
use crate::tasks::lease::JobLease;
use crate::transaction::Transaction;
use crate::transport::{Request, RetryPolicy};
use crate::worker::commits::{is_from_handler, releasing};
use crate::worker::rules::outcome::Outcome;

/// Fewer entries are read so quickly that they need no place in the worker's cache.
const CACHED_ENTRIES_MIN: u64 = 16;
/// So many spawns are under way together. More would delay the commits of other jobs.
const BATCH_SPAWNS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 1 << 20;

pub(in crate::tasks) struct StepStore {
    pub(in crate::tasks) lease: JobLease,
    pub(in crate::tasks) guard: CallGuard,
    turn: Arc<tokio::sync::Mutex<()>>,
    stored: Mutex<Stored>,
}

#[derive(Default)]
struct Stored {
    is_loaded: bool,
    known: Known,
    /// The other entries that this delivery has read or written.
    fresh: Entries,
    /// The name and the reason of each failure that the handler has got, until it is stored.
    failures: Vec<(String, String)>,
}

/// A child that is not stored yet.
pub(in crate::tasks) struct NewChild {
    pub(in crate::tasks) name: String,
    pub(in crate::tasks) body_bytes: usize,
    pub(in crate::tasks) body_crc: u32,
    /// The arguments of its PUB, without PARENT.
    pub(in crate::tasks) args: Vec<Bytes>,
}

impl StepStore {
    pub(crate) fn new(lease: JobLease, known: Known) -> Self {
        let is_loaded = lease.row.entries == 0;
        // After a restore, the cache can have more than the job.
        let known = if lease.row.entries < CACHED_ENTRIES_MIN { Known::default() } else { known };
        let stored = Mutex::new(Stored { is_loaded, known, ..Stored::default() });
        Self { guard: CallGuard::new(Arc::clone(&lease.delivery)), lease, turn: Arc::default(), stored }
    }

    pub(crate) fn entry(&self, kind: Kind, name: &str) -> Option<Entry> {
        let stored = self.stored.lock();
        stored.fresh.get(kind, name).or_else(|| stored.known.entries.get(kind, name)).cloned()
    }

    pub(crate) fn closed(&self, kind: Kind, name: &str) -> Option<Entry> {
        self.entry(kind, name).filter(|entry| entry.state != State::Open)
    }

    pub(crate) fn step(&self, name: &str) -> Option<Bytes> {
        self.entry(Kind::Step, name)?.value
    }

    pub(crate) fn all(&self) -> Vec<(String, Entry)> {
        let stored = self.stored.lock();
        let all = stored.known.entries.iter().chain(stored.fresh.iter());
        all.map(|(name, entry)| (name.clone(), entry.clone())).collect()
    }

    /// Returns the number and the CRC of each child whose name is `prefix` and a number.
    pub(crate) fn numbered_children(&self, prefix: &str) -> BTreeMap<usize, Option<u32>> {
        let (stored, overlap) = (self.stored.lock(), self.guard.overlap.lock());
        let all = stored.known.entries.iter().chain(stored.fresh.iter());
        let numbered = all.filter(|(_, entry)| entry.kind == Kind::Child).filter_map(|(name, entry)| {
            let digits = name.strip_prefix(prefix).filter(|_| !overlap.is_claimed(name))?;
            let number: usize = digits.parse().ok()?;
            (number.to_string() == digits).then_some((number, entry.body_crc))
        });
        numbered.collect()
    }

    /// Returns whether the handler has got the failure of a child, which is not stored yet.
    pub(crate) fn has_caught_child(&self) -> bool {
        let failures = self.stored.lock().failures.clone();
        failures.iter().any(|(name, _)| self.entry(Kind::Child, name).is_some())
    }

    pub(crate) fn note_failure(&self, name: &str, reason: &str) {
        self.stored.lock().failures.push((name.into(), reason.into()));
    }

    pub(crate) fn take_known(&self) -> Known {
        std::mem::take(&mut self.stored.lock().known)
    }

    /// Waits for the writes of dropped calls.
    pub(crate) async fn settle(&self) {
        drop(self.turn.lock().await);
    }

    /// Reads the entries of the job, once. It waits for no other call, because a `select!` may not
    /// poll that call until this one has returned.
    pub(crate) async fn load(&self) -> Result<(), TaskError> {
        let is_loaded = self.stored.lock().is_loaded;
        if !is_loaded {
            Box::pin(self.read(true)).await?;
        }
        self.guard.check_open()
    }

    async fn read(&self, is_first: bool) -> Result<(), TaskError> {
        let job = &self.lease.job;
        let mut words = vec!["QSTEPS".into(), job.topic.clone(), job.id.to_string().into()];
        if is_first && self.lease.row.entries >= CACHED_ENTRIES_MIN {
            words.extend(["KNOWN".into(), self.stored.lock().known.mark.clone().unwrap_or("0".into())]);
        }
        let reply = self.send(words).await?;
        if reply == Reply::Nil {
            return Err(self.guard.overrule(Outcome::Lost));
        }
        let mut stored = self.stored.lock();
        if is_first && stored.is_loaded {
            // Another call was quicker, and may have written since.
            return Ok(());
        }
        let result = stored.replace_with(reply);
        result.map_err(|error| self.guard.decide(Outcome::Failed(error.to_string())))
    }

    /// Stores the failures that the handler has caught. Otherwise a later delivery could take
    /// another path, and run a step after its compensation.
    pub(crate) async fn store_failures(self: &Arc<Self>) -> Result<(), TaskError> {
        if self.stored.lock().failures.is_empty() {
            return Ok(());
        }
        self.write(|store, _| async move {
            let failures = std::mem::take(&mut store.stored.lock().failures);
            for (name, reason) in failures {
                if store.step(&name).is_none() {
                    store.store_step(&name, format!("{FAILED_PREFIX}{reason}").into()).await?;
                }
                if !store.step(&name).is_some_and(|value| value.starts_with(FAILED_PREFIX.as_bytes())) {
                    // The step has committed after all.
                    return Err(store.guard.overrule(Outcome::Returned));
                }
            }
            Ok(())
        })
        .await
    }

    /// Stores a step with its transaction. Returns the outcome of a transaction that has failed,
    /// which counts like an error of the step's function.
    pub(crate) async fn commit(
        self: &Arc<Self>,
        name: &str,
        value: Bytes,
        transaction: Transaction,
        locks: Vec<KeptLock>,
    ) -> Result<Option<Outcome>, TaskError> {
        let transaction = self
            .lease
            .prepare(transaction, name, !locks.is_empty())
            .map_err(|mistake| self.guard.decide(mistake))?;
        let name = name.to_owned();
        self.write(|store, dropped| async move {
            let failure = if transaction.is_empty() && locks.is_empty() {
                store.store_step(&name, value).await.map(|()| None)?
            } else {
                Box::pin(store.exec_step(&name, value, transaction, locks)).await?
            };
            if failure.is_none() && dropped.is_cancelled() {
                // The handler takes the step for failed, so it must begin again.
                return Err(store.guard.overrule(Outcome::Returned));
            }
            Ok(failure)
        })
        .await
    }

    /// For stored data: workers of 0.3.0 have kept the result of a child only in a key, which
    /// expires. If the key exists, this copies it to a step with the name of the child.
    pub(crate) async fn copy_result_key(self: &Arc<Self>, name: &str, child: Entry) -> Result<(), TaskError> {
        let key = beside(&child.topic.unwrap_or_default(), "result", child.id);
        let name = name.to_owned();
        match self.lease.client().send_in_database_0(Request::new("GET", vec![key], RetryPolicy::Read)).await
        {
            Ok(Reply::Bulk(value)) => {
                self.write(|store, _| async move { store.store_step(&name, value).await }).await
            }
            Ok(_) => Ok(()),
            Err(error) => Err(self.end_with(error).await),
        }
    }

    fn step_command(&self, name: &str, value: &Bytes) -> Vec<Bytes> {
        let mut words = self.lease.command("QSTEP");
        words.extend([name.to_owned().into(), value.clone()]);
        words
    }

    async fn store_step(&self, name: &str, value: Bytes) -> Result<(), TaskError> {
        match self.send(self.step_command(name, &value)).await? {
            Reply::Int(0) => return Err(self.guard.overrule(Outcome::Lost)),
            Reply::Int(1) => self.note_step(name, value),
            _ => Box::pin(self.read_earlier_step()).await?,
        }
        Ok(())
    }

    async fn exec_step(
        &self,
        name: &str,
        value: Bytes,
        transaction: Transaction,
        mut locks: Vec<KeptLock>,
    ) -> Result<Option<Outcome>, TaskError> {
        let handler_commands = transaction.commands.len();
        let transaction = releasing(transaction, &locks).command(self.step_command(name, &value));
        let result = self.until_room(|| transaction.exec()).await;
        let is_stored =
            |error: &Error| error.has_cause(Cause::StepStored) && !is_from_handler(error, handler_commands);
        if result.as_ref().is_err_and(is_stored) {
            return self.read_earlier_step().await.map(|()| None);
        }
        match self.lease.outcome_of_commit(result, handler_commands, &mut locks).await {
            Outcome::Committed => self.note_step(name, value),
            failure @ Outcome::Failed(_) => return Ok(Some(failure)),
            outcome => return Err(self.guard.decide(outcome)),
        }
        Ok(None)
    }

    /// The cluster has this step already, as after a lost reply, and its value counts.
    async fn read_earlier_step(&self) -> Result<(), TaskError> {
        self.lease.has_progressed.store(true, Ordering::Relaxed);
        self.read(false).await
    }

    fn note_step(&self, name: &str, value: Bytes) {
        self.note(
            name.into(),
            Entry {
                kind: Kind::Step,
                state: State::Done,
                value: Some(value),
                id: 0,
                topic: None,
                body_crc: None,
            },
        );
    }

    fn note(&self, name: String, entry: Entry) {
        let mut stored = self.stored.lock();
        self.lease.has_progressed.fetch_or(stored.fresh.get(entry.kind, &name).is_none(), Ordering::Relaxed);
        stored.fresh.insert(name, entry);
    }

    /// Takes the last words of QWAIT. After `Ok`, their entries are closed.
    pub(crate) async fn wait(self: &Arc<Self>, awaited: Vec<Bytes>) -> Result<(), TaskError> {
        self.write(|store, dropped| async move {
            match store.send([store.lease.command("QWAIT"), awaited].concat()).await? {
                Reply::Nil => {
                    if dropped.is_cancelled() {
                        warn!(
                            "{} waits, although its handler has dropped the wait; instead of `select!` or \
                             `timeout`, pass a timeout to `receive` or `wait_for`",
                            store.lease.answer().label()
                        );
                    }
                    Err(store.guard.overrule(Outcome::Waiting))
                }
                Reply::Int(_) => Err(store.guard.overrule(Outcome::Lost)),
                rows => {
                    for (name, entry) in list(rows, Entry::decode)? {
                        store.note(name, entry);
                    }
                    Ok(())
                }
            }
        })
        .await
    }

    pub(crate) async fn spawn(self: &Arc<Self>, children: Vec<NewChild>) -> Result<(), TaskError> {
        let fits = self.stored.lock().check_room(&children);
        fits.map_err(|problem| self.guard.reject(format!("no child is published: {problem}")))?;
        let mut children = children.into_iter().peekable();
        while children.peek().is_some() {
            let mut batch = Vec::new();
            let mut batch_bytes = 0;
            while let Some(child) =
                children.next_if(|_| batch.len() < BATCH_SPAWNS_MAX && batch_bytes < BATCH_BYTES_MAX)
            {
                batch_bytes += child.body_bytes;
                batch.push(child);
            }
            self.write(|store, _| async move {
                // Requests that are under way together share commits.
                let mut requests = JoinSet::new();
                for child in batch {
                    requests.spawn(Arc::clone(&store).publish(child).in_current_span());
                }
                let mut result = Ok(());
                while let Some(ended) = requests.join_next().await {
                    result = result.and(ended.unwrap_or(Err(Error::Closed.into())));
                }
                result
            })
            .await?;
        }
        Ok(())
    }

    async fn publish(self: Arc<Self>, child: NewChild) -> Result<(), TaskError> {
        let words =
            [vec!["PUB".into()], child.args, self.lease.command("PARENT"), vec![child.name.clone().into()]];
        let Reply::Int(id @ 1..) = self.send(words.concat()).await? else {
            return Err(self.guard.overrule(Outcome::Lost));
        };
        self.note(
            child.name,
            Entry {
                kind: Kind::Child,
                state: State::Open,
                value: None,
                id: id.unsigned_abs(),
                topic: None,
                body_crc: Some(child.body_crc),
            },
        );
        Ok(())
    }

    /// Runs `work` to its end. Its token is cancelled if this future is dropped.
    async fn write<T, F>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Self>, CancellationToken) -> F,
    ) -> Result<T, TaskError>
    where
        F: Future<Output = Result<T, TaskError>> + Send + 'static,
    {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        self.guard.check_open()?;
        let in_turn = |_, dropped| {
            let work = Box::pin(work(Arc::clone(self), dropped).in_current_span());
            async move {
                let _turn = turn;
                work.await
            }
        };
        self.lease.client().run_to_end(false, in_turn).await
    }

    /// Needs no session, because the name of an entry makes a repetition harmless.
    async fn send(&self, words: Vec<Bytes>) -> Result<Reply, TaskError> {
        let request = Request {
            reports_full_disk: true,
            is_of_job: true,
            ..Request::of_words(words, RetryPolicy::Repeatable)
        };
        match self.until_room(|| self.lease.client().transport().send(request.clone())).await {
            Ok(reply) => Ok(reply),
            Err(error) => Err(self.end_with(error).await),
        }
    }

    /// Ends the delivery after a request that the handler cannot do without.
    pub(crate) async fn end_with(&self, error: Error) -> TaskError {
        if error.has_cause(Cause::BadSyntax) {
            return self.guard.reject(error.to_string());
        }
        self.guard.decide(self.lease.outcome_of_commit(Err(error), 0, &mut []).await)
    }

    async fn until_room<T, F: Future<Output = Result<T, Error>>>(
        &self,
        send: impl Fn() -> F,
    ) -> Result<T, Error> {
        self.lease.until_room(|| self.guard.check_open().is_ok(), send).await
    }
}

impl Stored {
    /// Takes a reply to QSTEPS, with or without KNOWN.
    fn replace_with(&mut self, reply: Reply) -> Result<(), Error> {
        let mut known = Known::default();
        let mut rows = reply;
        if matches!(rows, Reply::Map(_)) {
            let mut fields = Fields::of(rows)?;
            if fields.take("skipped") != Reply::Int(0) {
                known = std::mem::take(&mut self.known);
            }
            known.mark = Some(Bytes::copy_from_slice(&bytes(fields.take("mark"))?));
            rows = fields.take("entries");
        }
        for (name, entry) in list(rows, Entry::decode)? {
            if known.mark.is_some() && entry.state != State::Open {
                known.entries.insert(name, entry);
            } else {
                self.fresh.insert(name, entry);
            }
        }
        self.known = known;
        self.is_loaded = true;
        Ok(())
    }

    /// The cluster would refuse only the last children, and the others would run for a dead parent.
    fn check_room(&self, children: &[NewChild]) -> Result<(), String> {
        if let Some(NewChild { name, body_bytes, .. }) =
            children.iter().find(|child| child.body_bytes > VALUE_MAX)
        {
            return Err(format!("the body of {name:?} has {body_bytes} bytes, but may have only 8 MiB"));
        }
        let count = self.known.entries.count() + self.fresh.count() + children.len();
        if count > ENTRIES_MAX {
            return Err(format!(
                "a job can have at most {ENTRIES_MAX} steps, signals and children, and this one would have \
                 {count}; give a part of the work to children"
            ));
        }
        let new_bytes: usize = children.iter().map(|child| child.name.len() + CHILD_BYTES_MIN).sum();
        let bytes = self.known.entries.counted_bytes() + self.fresh.counted_bytes() + new_bytes;
        if bytes > ENTRIES_BYTES_MAX {
            return Err(format!(
                "a job can have at most {ENTRIES_BYTES_MAX} bytes in its steps, signals and children, and \
                 this one would have {bytes}; keep large values elsewhere"
            ));
        }
        Ok(())
    }
}
