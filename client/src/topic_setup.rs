//! Gives the topic of a task its settings, and again when QDEL or a restore has removed them.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::cause::Cause;
use quorate_protocol::limits::EVENTS_MAX;
use quorate_protocol::reply::{Code, Reply};
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::arguments::millis;
use crate::clock::now;
use crate::decode::{Fields, bytes, list, number};
use crate::error::Error;
use crate::polling::try_join_all;
use crate::transport::{Request, RetryPolicy, Transport};

/// A check counts this long for a topic that never shows its retention.
const CHECK_TRUSTED_FOR: Duration = Duration::from_secs(1);
/// After this time, a caller checks for itself. A `select!` may not poll the call before it.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);
/// A program can make a task for each of its customers, so a client must forget set-ups.
const SETUPS_MAX: usize = 4096;

/// A task without its types.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Declaration {
    pub(crate) topic: Bytes,
    pub(crate) keep: Duration,
    pub(crate) has_history: bool,
}

/// The field `retention` of QINFO, of a delivery and of the reply to PUB. It is 0 until a set-up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Retention {
    dedup_ms: u64,
    pub(crate) history_ms: u64,
}

impl Retention {
    pub(crate) fn take_from(fields: &mut Fields) -> Self {
        let [dedup_ms, history_ms] = pair(fields.take("retention"));
        Self { dedup_ms, history_ms }
    }
}

fn pair(reply: Reply) -> [u64; 2] {
    list(reply, number).ok().and_then(|numbers| numbers.try_into().ok()).unwrap_or_default()
}

/// The set-ups of one client.
#[derive(Debug, Default)]
pub(crate) struct TopicSetups(Mutex<HashMap<Declaration, Arc<TopicSetup>>>);

impl TopicSetups {
    pub(crate) fn get(&self, task: Declaration) -> Arc<TopicSetup> {
        let mut setups = self.0.lock();
        if setups.len() >= SETUPS_MAX && !setups.contains_key(&task) {
            setups.clear();
        }
        Arc::clone(setups.entry(task.clone()).or_insert_with(|| {
            Arc::new(TopicSetup {
                task,
                turn: tokio::sync::Mutex::default(),
                last: Mutex::default(),
                warning: Once::new(),
            })
        }))
    }
}

#[derive(Debug)]
pub(crate) struct TopicSetup {
    pub(crate) task: Declaration,
    turn: tokio::sync::Mutex<()>,
    last: Mutex<Option<Check>>,
    warning: Once,
}

#[derive(Debug, Clone)]
struct Check {
    begun_at: Instant,
    ended_at: Instant,
    result: Result<Retention, Error>,
}

/// What QINFO says about a topic.
struct Settings {
    retention: Retention,
    events: u64,
    suffice: bool,
}

impl TopicSetup {
    /// Precedes a request whose reply goes to `compare`.
    pub(crate) async fn ensure_once(&self, transport: &Transport) -> Result<(), Error> {
        if self.is_set_up() { Ok(()) } else { self.ensure(transport).await }
    }

    fn is_set_up(&self) -> bool {
        matches!(*self.last.lock(), Some(Check { result: Ok(_), .. }))
    }

    /// Runs beside a write whose reply has no retention. It cannot fail, because the write may have
    /// taken effect. It shares no read, because a wait for its turn would add a round trip.
    async fn repair(&self, transport: &Transport) -> Result<(), Infallible> {
        let result = match self.read(transport).await {
            Ok(Some(Settings { suffice: true, .. })) => Ok(()),
            Ok(_) => self.ensure(transport).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            self.warn_of_failure(&error);
        }
        Ok(())
    }

    pub(crate) fn warn_of_failure(&self, error: &Error) {
        warn!(cause = ?error.to_string(), "cannot set up the task \"{}\"", self.task.topic.escape_ascii());
    }

    /// Sets the topic up again if a reply shows that its settings have changed.
    pub(crate) async fn compare(&self, transport: &Transport, seen: Retention) -> Result<(), Error> {
        if self.is_current(seen) { Ok(()) } else { self.ensure(transport).await }
    }

    fn is_current(&self, seen: Retention) -> bool {
        let Some(Check { begun_at, result: Ok(last), .. }) = *self.last.lock() else { return false };
        let keep_ms = millis(self.task.keep);
        if seen.dedup_ms >= keep_ms {
            return !self.task.has_history || seen.history_ms >= keep_ms || seen == last;
        }
        // An operator has prepared the topic without ATLEAST, so no reply would show a change.
        seen == last && now() - begun_at < CHECK_TRUSTED_FOR
    }

    /// Checks the settings now. Concurrent callers share a check.
    pub(crate) async fn ensure(&self, transport: &Transport) -> Result<(), Error> {
        let called_at = now();
        let _turn = timeout(TURN_TIMEOUT, self.turn.lock()).await;
        match &*self.last.lock() {
            Some(Check { begun_at, result: Ok(_), .. }) if *begun_at > called_at => return Ok(()),
            // In an outage, each caller would otherwise wait for the retries of all before it.
            Some(Check { ended_at, result: Err(error), .. }) if *ended_at > called_at => {
                return Err(error.clone());
            }
            _ => {}
        }
        let begun_at = now();
        let result = Box::pin(self.set_up(transport)).await;
        *self.last.lock() = Some(Check { begun_at, ended_at: now(), result: result.clone() });
        result.map(drop)
    }

    /// Reads first, because QSET writes to the disks.
    async fn set_up(&self, transport: &Transport) -> Result<Retention, Error> {
        let mut found = self.read(transport).await?;
        let suffice = found.as_ref().is_some_and(|settings| settings.suffice);
        let shows_retention =
            found.as_ref().is_some_and(|settings| settings.retention != Retention::default());
        if !suffice || !shows_retention {
            match self.write(transport).await {
                Ok(()) => found = self.read(transport).await?,
                Err(error) if suffice && (error.code() == Some(Code::NoPerm) || is_full(&error)) => {}
                Err(error) => return Err(error),
            }
        }
        let Some(settings) = found else { return Ok(Retention::default()) };
        self.warn_of_history(settings.events);
        Ok(settings.retention)
    }

    /// Returns `None` also for a sender that may only write.
    async fn read(&self, transport: &Transport) -> Result<Option<Settings>, Error> {
        let request = Request::new("QINFO", vec![self.task.topic.clone()], RetryPolicy::Read);
        let mut info = match transport.send(request).await {
            Ok(Reply::Nil) => return Ok(None),
            Err(error) if error.code() == Some(Code::NoPerm) => return Ok(None),
            reply => Fields::of(reply?)?,
        };
        let keep_ms = millis(self.task.keep);
        let [events, history_ms] = pair(info.take("history"));
        let needs_history = self.task.has_history && info.take("history_off") != Reply::Int(1);
        let suffice = number(info.take("dedup"))? >= keep_ms
            && bytes(info.take("on_expiry")).is_ok_and(|action| action == "dead")
            && (!needs_history || history_ms >= keep_ms);
        Ok(Some(Settings { retention: Retention::take_from(&mut info), events, suffice }))
    }

    async fn write(&self, transport: &Transport) -> Result<(), Error> {
        let keep_ms = millis(self.task.keep);
        let history =
            if self.task.has_history { format!(" HISTORY {EVENTS_MAX} {keep_ms}") } else { String::new() };
        let options = format!("DEDUP {keep_ms}{history} ONEXPIRY DEAD ATLEAST");
        let mut args = vec![self.task.topic.clone()];
        args.extend(options.split(' ').map(|word| Bytes::from(word.to_owned())));
        let request =
            Request { reports_full_disk: true, ..Request::new("QSET", args, RetryPolicy::Repeatable) };
        match transport.send(request).await {
            // The caller would take this doubt for that of its job, which was not even sent.
            Err(Error::InDoubt(_)) => Err(Error::Timeout),
            Err(Error::Refused(mut failure)) if failure.code == Code::NoPerm => {
                let topic = String::from_utf8_lossy(&self.task.topic).replace('\'', r"'\''");
                failure.text += &format!(
                    "; to set up the task's topic, ask an admin to run: quorate QSET '{topic}' {options}"
                );
                Err(Error::Refused(failure))
            }
            result => result.map(drop),
        }
    }

    fn warn_of_history(&self, events: u64) {
        let problem = match (self.task.has_history, events) {
            (false, 1..) => {
                "is declared without a history, but its topic has one, which keeps the bodies of its jobs"
            }
            (true, 0) => {
                "keeps no history, because an operator has switched it off; results stay in memory instead"
            }
            (true, _) if events < EVENTS_MAX.into() => {
                "may lose results early, because its history holds few events"
            }
            _ => return,
        };
        self.warning.call_once(|| warn!(events, "the task \"{}\" {problem}", self.task.topic.escape_ascii()));
    }
}

/// Returns whether a node or a shard has refused a write for a lack of memory or disk space.
pub(crate) fn is_full(error: &Error) -> bool {
    [Cause::MemoryFull, Cause::DiskFull, Cause::ShardFull].into_iter().any(|cause| error.has_cause(cause))
}

/// The topics that a spawn, or a transaction with commands of tasks, must check.
#[derive(Debug, Clone, Default)]
pub(crate) struct Preparation {
    topics: Vec<UsedTopic>,
    /// Why a command could not be added.
    pub(crate) error: Option<Error>,
}

#[derive(Debug, Clone)]
struct UsedTopic {
    setup: Arc<TopicSetup>,
    /// Until its repair, the topic would drop a job that expires.
    has_job_with_ttl: bool,
}

impl Preparation {
    pub(crate) fn add(&mut self, setup: Arc<TopicSetup>, has_job_with_ttl: bool) {
        match self.topics.iter_mut().find(|known| known.setup.task == setup.task) {
            Some(known) => known.has_job_with_ttl |= has_job_with_ttl,
            None => self.topics.push(UsedTopic { setup, has_job_with_ttl }),
        }
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.error = self.error.take().or(other.error);
        other.topics.into_iter().for_each(|topic| self.add(topic.setup, topic.has_job_with_ttl));
    }

    /// Runs a write with the checks of its topics. After an error, the write has not started.
    pub(crate) async fn around<T>(
        &self,
        transport: &Transport,
        write: impl Future<Output = T> + Unpin,
    ) -> Result<T, Error> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        let mut before = Vec::new();
        let mut beside = Vec::new();
        for UsedTopic { setup, has_job_with_ttl } in &self.topics {
            if *has_job_with_ttl || !setup.is_set_up() {
                before.push(setup.ensure(transport));
            } else {
                beside.push(setup.repair(transport));
            }
        }
        try_join_all(before).await?;
        // A read that follows the write would wait for its commit.
        let (Ok(()), result) = tokio::join!(biased; try_join_all(beside), write);
        Ok(result)
    }
}
