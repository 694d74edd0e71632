//! Joins the rows that the shards have for each worker, and finds who uses a lock.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::reply::{Failure, Reply};

use super::lists::{ListReader, Scope};
use super::reader::{Reader, bytes_in, field, number_in, rows_of};

/// The libraries end the owner of a job's lock with so many hexadecimal digits.
const RANDOM_DIGITS: usize = 32;
/// A lock may be read this much later than the workers.
const READS_APART_MS: u64 = 5000;
const TICKS: &[u8] = b":ticks:";

/// What one connection does under one name, in all shards.
#[derive(Debug, Clone, Default)]
pub struct Worker {
    /// `None` if the consumer has not sent one.
    pub name: Option<Bytes>,
    /// The node of its connection.
    pub node: Option<u64>,
    /// Its ID in CLIENT LIST.
    pub client: Option<u64>,
    /// `None` without QSERVE.
    pub slots: Option<u64>,
    /// The number of its jobs, also of those that it has fetched ahead.
    pub leased: u64,
    /// In the order of their names.
    pub topics: Vec<Bytes>,
    /// Some of its jobs, the oldest first.
    pub jobs: Vec<LeasedJob>,
}

/// A job that a worker has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeasedJob {
    /// Its topic.
    pub topic: Bytes,
    /// Its present ID.
    pub id: u64,
    /// The time since its delivery, if the shard has stored it.
    pub age_ms: Option<u64>,
}

/// The workers of a cluster. Those with the oldest jobs come first.
#[derive(Debug, Default)]
pub struct Workers {
    /// The workers.
    pub all: Vec<Worker>,
    /// True if workers, or topics and jobs of them, may be missing.
    pub has_more: bool,
    /// Why the list has ended early.
    pub failure: Option<Failure>,
}

/// Who holds a lock, or waits for it.
#[derive(Debug, Clone, Copy, Default)]
pub struct LockUser<'a> {
    /// The worker of the job, or else of the connection.
    pub worker: Option<&'a Worker>,
    /// The ID in the owner, for the lock of a job.
    pub job_id: Option<u64>,
    /// The topic of that job, if the worker still has it.
    pub topic: Option<&'a Bytes>,
}

impl Worker {
    /// Returns true if it has a job for each slot.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.slots.is_some_and(|slots| self.leased >= slots)
    }

    /// The age of its oldest job.
    #[must_use]
    pub fn age_ms(&self) -> Option<u64> {
        self.jobs.first()?.age_ms
    }

    pub(super) fn serves(&self, topic: &[u8]) -> bool {
        self.topics.binary_search_by(|own| own[..].cmp(topic)).is_ok()
    }

    /// `row` has the fields `node` and `client`.
    pub(super) fn has_connection_of(&self, row: &Reply) -> bool {
        self.client.is_some()
            && (self.node, self.client) == (number_in(row, "node"), number_in(row, "client"))
    }
}

impl Workers {
    /// Reads the workers of the topics in `scope`.
    pub async fn read(reader: &impl Reader, scope: &Scope) -> Self {
        let list = scope.pages(reader, b"QWORKERS").await;
        let mut by_key = BTreeMap::<_, Worker>::new();
        for row in &list.rows {
            let (name, node, client) =
                (text(field(row, "worker")), number_in(row, "node"), number_in(row, "client"));
            let new = || Worker { name: name.clone(), node, client, ..Worker::default() };
            let worker = by_key.entry((name.clone(), node, client)).or_insert_with(new);
            worker.slots = worker.slots.max(number_in(row, "slots"));
            worker.leased += number_in(row, "leased").unwrap_or(0);
            worker.topics.extend(rows_of(field(row, "topics")).iter().filter_map(text));
            worker.jobs.extend(rows_of(field(row, "jobs")).iter().filter_map(|job| {
                let (topic, id) = (text(field(job, "topic"))?, number_in(job, "id")?);
                Some(LeasedJob { topic, id, age_ms: number_in(job, "age") })
            }));
        }
        let mut all = Vec::from_iter(by_key.into_values());
        for worker in &mut all {
            worker.topics.sort();
            worker.jobs.sort_by_key(|job| Reverse(job.age_ms));
        }
        omit_schedules(&mut all);
        all.retain(|worker| worker.topics.iter().any(|topic| scope.wants(topic)));
        // Steps of ten seconds keep the order of busy, healthy workers steady.
        all.sort_by_key(|worker| Reverse(worker.age_ms().unwrap_or(0) / 10_000));
        Self { all, has_more: list.has_more, failure: list.failure }
    }

    /// Takes a holder or a waiter of LOCKINFO, LOCKS or LOCKWAITS.
    #[must_use]
    pub fn lock_user(&self, row: &Reply) -> LockUser<'_> {
        let job_id = job_in_owner(row);
        let mut of_connection = self.all.iter().filter(|worker| worker.has_connection_of(row));
        // The library for Go has further connections for locks. A delivery that is younger than the
        // lock is not the one that has asked for it.
        let asked_ms = number_in(row, "held").or(number_in(row, "waited")).unwrap_or(0);
        let is_user = |job: &&LeasedJob| {
            Some(job.id) == job_id && job.age_ms.is_none_or(|age_ms| age_ms + READS_APART_MS >= asked_ms)
        };
        let node = number_in(row, "node");
        let of_node = self.all.iter().filter(|worker| job_id.is_some() && worker.node == node);
        let with_job = of_connection
            .clone()
            .chain(of_node)
            .find_map(|worker| Some((worker, &worker.jobs.iter().find(is_user)?.topic)));
        let worker = with_job.map(|(worker, _)| worker).or_else(|| of_connection.next());
        LockUser { worker, job_id, topic: with_job.map(|(_, topic)| topic) }
    }

    /// Adds the fields `worker`, `job` and `topic` to each holder and waiter in a reply to
    /// LOCKINFO, or to a row of LOCKS or LOCKWAITS. Each is nil if it is unknown.
    pub fn add_lock_users(&self, reply: &mut Reply) {
        let user = (*field(reply, "mode") != Reply::Nil).then(|| self.lock_user(reply));
        match reply {
            Reply::Array(rows) => rows.iter_mut().for_each(|row| self.add_lock_users(row)),
            Reply::Map(fields) => match user {
                None => fields.iter_mut().for_each(|(_, value)| self.add_lock_users(value)),
                Some(LockUser { worker, job_id, topic }) => {
                    let name = |name: Option<&Bytes>| name.cloned().map_or(Reply::Nil, Reply::Bulk);
                    fields.extend([
                        (Reply::text("worker"), name(worker.and_then(|worker| worker.name.as_ref()))),
                        (Reply::text("job"), job_id.map_or(Reply::Nil, Reply::int)),
                        (Reply::text("topic"), name(topic)),
                    ]);
                }
            },
            _ => {}
        }
    }
}

/// An app reads the ticks of its schedules without its name, which would look like a second worker.
/// Their topic is `TOPIC:ticks:NAME`, or `TOPIC{TOPIC}:ticks:NAME` if TOPIC has no tag.
fn omit_schedules(workers: &mut [Worker]) {
    let (apps, others): (Vec<_>, Vec<_>) = workers.iter_mut().partition(|worker| worker.slots.is_some());
    let holds_ticks = |topic: &[u8]| {
        let ends = topic.windows(TICKS.len()).enumerate().filter(|(_, part)| *part == TICKS);
        ends.map(|(end, _)| &topic[..end]).filter(|base| base.contains(&b'}')).any(|base| {
            let half = &base[..base.len().saturating_sub(2) / 2];
            let task = if base == [half, b"{", half, b"}"].concat() { half } else { base };
            apps.iter().any(|app| app.serves(task))
        })
    };
    for worker in others {
        worker.topics.retain(|topic| !holds_ticks(topic));
        let ticks = worker.jobs.extract_if(.., |job| holds_ticks(&job.topic)).count();
        worker.leased = worker.leased.saturating_sub(ticks as u64);
    }
}

fn text(reply: &Reply) -> Option<Bytes> {
    if let Reply::Bulk(text) = reply { Some(text.clone()) } else { None }
}

/// Reads the ID from an owner such as `shop/job-17-5f0c…`.
pub(super) fn job_in_owner(row: &Reply) -> Option<u64> {
    let owner =
        [bytes_in(row, "owner"), bytes_in(row, "waiter")].into_iter().find(|owner| !owner.is_empty())?;
    let own_part = str::from_utf8(owner).ok()?.rsplit('/').next()?;
    let (id, random) = own_part.strip_prefix("job-")?.split_once('-')?;
    let is_random = random.len() == RANDOM_DIGITS && random.bytes().all(|digit| digit.is_ascii_hexdigit());
    id.parse().ok().filter(|_| is_random)
}

/// Reads the lock from the reason of a job that has used up its `lock_wait`. Each library quotes
/// the name in the way of its language.
pub(super) fn lock_in_reason(reason: &[u8]) -> Option<Bytes> {
    let [_, quoted @ .., _] = reason.strip_prefix(b"the lock ")?.strip_suffix(b" is busy")? else {
        return None;
    };
    unescape(quoted)
}

/// Reads a name whose backslashes begin escapes.
pub(super) fn unescape(quoted: &[u8]) -> Option<Bytes> {
    let (mut name, mut rest) = (Vec::new(), quoted);
    while let [byte, after @ ..] = rest {
        let hex = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let (byte, after) = match (byte, after) {
            (b'\\', [b'x', high, low, after @ ..]) => (hex(&[*high, *low])?, after),
            (b'\\', [b'n', after @ ..]) => (b'\n', after),
            (b'\\', [b'r', after @ ..]) => (b'\r', after),
            (b'\\', [b't', after @ ..]) => (b'\t', after),
            (b'\\', [sign @ (b'\\' | b'"' | b'\''), after @ ..]) => (*sign, after),
            (b'\\', _) => return None,
            _ => (*byte, after),
        };
        name.push(byte);
        rest = after;
    }
    Some(name.into())
}

/// Returns the lock that a job waits for, in its handler or between two deliveries. `job` is a
/// reply to QGET.
pub async fn awaited_lock(reader: &impl ListReader, scope: &Scope, job: &Reply) -> Option<Bytes> {
    let groups = rows_of(field(job, "groups"));
    let in_state =
        |state: &'static [u8]| groups.iter().filter(move |group| bytes_in(group, "state") == state);
    if in_state(b"leased").next().is_none() {
        return in_state(b"delayed").find_map(|group| lock_in_reason(bytes_in(group, "reason")));
    }
    let is_own = |wait: &&Reply| {
        in_state(b"leased").any(|group| {
            number_in(group, "node") == number_in(wait, "node")
                && number_in(group, "id") == job_in_owner(wait)
        })
    };
    text(field(scope.lock_waits(reader).await.rows.iter().find(is_own)?, "name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_in_a_reason_is_read_as_each_library_quotes_it() {
        let name = Some(Bytes::from("größe \"1\""));
        for quoted in [r#"'größe "1"'"#, r#""größe \"1\"""#, r#""gr\xc3\xb6\xc3\x9fe \"1\"""#] {
            assert_eq!(lock_in_reason(format!("the lock {quoted} is busy").as_bytes()), name);
        }
        for other in ["the lock  is busy", r#"the lock "\x" is busy"#, "the database is busy", ""] {
            assert_eq!(lock_in_reason(other.as_bytes()), None, "{other}");
        }
    }
}
