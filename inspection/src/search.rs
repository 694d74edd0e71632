//! One search among the jobs, the dead letters and the events of many topics.
//!
//! Invariants:
//! - The topics take turns page by page, so a large one does not use up the time of the others.
//! - A topic that was not read to its end is in `Found::unfinished`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_protocol::op::holds_dead_letters;
use quorate_protocol::reply::{Failure, Reply};

use super::reader::{Reader, add_option, bytes_in, field, number_in, page, read_all, rows_of, words};
use super::topic_list::TopicList;

/// The states of a job that exists, and then the outcomes that only an event has.
pub const STATES: [&str; 8] = ["ready", "delayed", "leased", "dead", "done", "failed", "removed", "expired"];
const JOB_STATES: &[&str] = STATES.split_at(4).0;

const CONCURRENT_READS: usize = 16;
const PAGE_ROWS: &[u8] = b"250";
/// PEEK lists the oldest jobs first. A search follows it for this many, to find the newest.
const PEEKED_MAX: usize = 1000;
const TOO_MANY: &str = "over 1,000 jobs match, so the newest may be missing; narrow the search";
const NO_TIME: &str = "the time of the search is over";

/// What to search for. A job must match all that is given.
#[derive(Debug, Default)]
pub struct Search {
    /// A pattern for the names of the topics.
    pub topics: Bytes,
    /// The NAME of the job.
    pub name: Option<Bytes>,
    /// Its TENANT.
    pub tenant: Option<Bytes>,
    /// Its KEY.
    pub key: Option<Bytes>,
    /// A text in its body or reason.
    pub text: Option<Bytes>,
    /// One of `STATES`.
    pub state: Option<&'static str>,
    /// Only hits from this time on, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Only hits before this time.
    pub until_ms: Option<u64>,
    /// The last hit of the page before.
    pub after: Option<SearchCursor>,
    /// The most hits to return.
    pub count: usize,
    /// The most bytes of each body to return.
    pub max_body: usize,
    /// The present time in milliseconds since 1970.
    pub now_ms: u64,
}

/// The place of a hit in the order of a search. Many hits can have the same time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SearchCursor {
    time_ms: u64,
    first_id: u64,
    topic: Bytes,
}

impl SearchCursor {
    /// The inverse of `to_bytes`.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let number = |digits: &[u8]| str::from_utf8(digits).ok()?.parse::<u64>().ok();
        let mut parts = text.splitn(3, |byte| *byte == b'-');
        let time_ms = number(parts.next()?)?;
        let first_id = number(parts.next()?)?;
        Some(Self { time_ms, first_id, topic: Bytes::copy_from_slice(parts.next()?) })
    }

    /// The form that users pass on.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        [format!("{}-{}-", self.time_ms, self.first_id).as_bytes(), &self.topic[..]].concat()
    }
}

/// A job that matches. If it has neither `job` nor `event`, only its name is still known.
#[derive(Debug)]
pub struct Hit {
    /// The topic under which it was found.
    pub topic: Bytes,
    /// The id that its publisher got.
    pub first_id: u64,
    /// The last known time at which it was published, failed or ended.
    pub time_ms: Option<u64>,
    /// The map of QGET, if the job matches as it is now.
    pub job: Option<Reply>,
    /// Its newest event that matches.
    pub event: Option<Reply>,
}

impl Hit {
    /// The map with the name, tenant, key, body and reason.
    #[must_use]
    pub fn fields(&self) -> &Reply {
        self.job.as_ref().or(self.event.as_ref()).unwrap_or(&Reply::Nil)
    }

    /// Its state for people. After an event `dead` or `failed`, a job may have run again.
    #[must_use]
    pub fn state(&self) -> &[u8] {
        match (&self.job, self.event.as_ref().map(|event| bytes_in(event, "outcome"))) {
            (Some(job), _) => bytes_in(job, "state"),
            (None, Some(b"dead")) => b"was dead",
            (None, Some(b"failed")) => b"had failed",
            (None, Some(outcome)) => outcome,
            (None, None) => b"ended",
        }
    }

    /// With this in `Search::after`, a search continues after this hit.
    #[must_use]
    pub fn cursor(&self) -> SearchCursor {
        SearchCursor {
            time_ms: self.time_ms.unwrap_or(0),
            first_id: self.first_id,
            topic: self.topic.clone(),
        }
    }

    /// The topics that hold its dead letters.
    fn dlqs(&self) -> impl Iterator<Item = &[u8]> {
        let groups = rows_of(field(self.fields(), "groups"));
        groups.iter().map(|group| bytes_in(group, "dlq")).filter(|dlq| !dlq.is_empty())
    }
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct Found {
    /// The newest first.
    pub hits: Vec<Hit>,
    /// True if more than `Search::count` jobs match.
    pub has_more: bool,
    /// The number of topics that the search has asked.
    pub topics: usize,
    /// True if further topics may match the pattern.
    pub has_more_topics: bool,
    /// The topics that may have further hits, and why they were not read to their end.
    pub unfinished: BTreeMap<Bytes, String>,
    /// The topics that forget a job when it ends.
    pub without_history: BTreeSet<Bytes>,
}

/// The next request to a topic.
enum Read {
    /// QINFO tells whether there are events to search.
    Settings,
    Name,
    /// QGET of the job that has the name.
    Named(u64),
    Jobs {
        state: Option<&'static str>,
        cursor: Bytes,
        peeked: usize,
    },
    Events {
        cursor: Bytes,
        /// The time of each hit so far, by its first id.
        times: BTreeMap<u64, u64>,
    },
}

struct Progress<'a> {
    search: &'a Search,
    queue: VecDeque<(Bytes, Read)>,
    hits: BTreeMap<(Bytes, u64), Hit>,
    found: Found,
}

impl Search {
    /// Runs the search until it is complete, or the time of the reader is over.
    ///
    /// # Errors
    /// If the topics cannot be listed, or none of them can be searched.
    pub async fn run(&self, reader: &impl Reader) -> Result<Found, Failure> {
        let topics = TopicList::read(reader, &self.topics).await?;
        let found =
            Found { topics: topics.names.len(), has_more_topics: topics.has_more, ..Found::default() };
        let mut progress = Progress { search: self, queue: VecDeque::new(), hits: BTreeMap::new(), found };
        for topic in topics.names {
            for read in self.first_reads(&topic) {
                progress.queue.push_back((topic.clone(), read));
            }
        }
        let (mut has_searched, mut first_failure) = (false, None);
        while !progress.queue.is_empty() && reader.has_time() {
            let reads = Vec::from_iter(progress.queue.drain(..progress.queue.len().min(CONCURRENT_READS)));
            let requests = Vec::from_iter(reads.iter().map(|(topic, read)| self.request(topic, read)));
            let replies = read_all(reader, requests).await;
            for ((topic, read), reply) in reads.into_iter().zip(replies) {
                let is_search = !matches!(read, Read::Settings);
                match progress.take(&topic, read, reply) {
                    Ok(()) => has_searched |= is_search,
                    Err(failure) => {
                        progress.found.unfinished.insert(topic, failure.text.clone());
                        first_failure.get_or_insert(failure);
                    }
                }
            }
            progress.drop_old_hits();
        }
        match first_failure {
            Some(failure) if !has_searched => Err(failure),
            _ => Ok(progress.finish()),
        }
    }

    fn first_reads(&self, topic: &[u8]) -> Vec<Read> {
        let jobs = |state| Read::Jobs { state, cursor: "0".into(), peeked: 0 };
        let mut reads = match self.state {
            Some(outcome) if !JOB_STATES.contains(&outcome) => return vec![Read::Settings],
            _ if self.name.is_some() => vec![Read::Name],
            None if !holds_dead_letters(topic) => vec![jobs(None), jobs(Some("dead"))],
            state => vec![jobs(state)],
        };
        if self.state.is_none() {
            reads.push(Read::Settings);
        }
        reads
    }

    fn request(&self, topic: &[u8], read: &Read) -> Vec<Bytes> {
        let mut request = match read {
            Read::Settings => return words(&[b"QINFO", topic]),
            Read::Name => return words(&[b"QFIND", topic, self.name.as_deref().unwrap_or_default()]),
            Read::Named(id) => return words(&[b"QGET", topic, id.to_string().as_bytes(), b"MAXBODY", b"0"]),
            Read::Jobs { state, cursor, .. } => {
                let mut request = words(&[b"PEEK", topic, b"CURSOR", cursor]);
                add_option(&mut request, "STATE", state.map(str::as_bytes));
                request
            }
            Read::Events { cursor, .. } => {
                let mut request = words(&[b"QHISTORY", topic, b"CURSOR", cursor]);
                add_option(&mut request, "OUTCOME", self.state.map(str::as_bytes));
                add_option(&mut request, "NAME", self.name.as_deref());
                let page_end = self.after.as_ref().map(|after| after.time_ms.saturating_add(1));
                let until_ms = self.until_ms.into_iter().chain(page_end).min();
                for (option, ms) in [("SINCE", self.since_ms), ("UNTIL", until_ms)] {
                    let ms = ms.map(|ms| ms.to_string());
                    add_option(&mut request, option, ms.as_deref().map(str::as_bytes));
                }
                request
            }
        };
        request.extend(words(&[b"COUNT", PAGE_ROWS, b"MAXBODY", self.max_body.to_string().as_bytes()]));
        add_option(&mut request, "TENANT", self.tenant.as_deref());
        add_option(&mut request, "KEY", self.key.as_deref());
        add_option(&mut request, "CONTAINS", self.text.as_deref());
        request
    }

    /// Returns true if a hit is in the range of time, and after the page before.
    fn includes(&self, hit: &Hit) -> bool {
        let Some(time_ms) = hit.time_ms else { return self.since_ms.is_none() && self.until_ms.is_none() };
        self.since_ms.is_none_or(|since_ms| since_ms <= time_ms)
            && self.until_ms.is_none_or(|until_ms| time_ms < until_ms)
            && self.after.as_ref().is_none_or(|after| hit.cursor() < *after)
    }

    fn has_only_a_name(&self) -> bool {
        self.tenant.is_none() && self.key.is_none() && self.text.is_none() && self.state.is_none()
    }
}

/// When a job last failed, or else when it was published. Each search gets the same time, so that
/// no job falls between two pages.
fn last_change_ms(job: &Reply, now_ms: u64) -> Option<u64> {
    let age = number_in(job, "age");
    let change_age = number_in(job, "reason_age").or(age)?;
    let now_ms = number_in(job, "published_at").zip(age).map_or(now_ms, |(published, age)| published + age);
    Some(now_ms.saturating_sub(change_age))
}

impl Progress<'_> {
    /// Takes the reply to a read, and queues the reads that follow from it.
    fn take(&mut self, topic: &Bytes, read: Read, reply: Reply) -> Result<(), Failure> {
        let mut next = Vec::new();
        match (read, reply) {
            (Read::Settings, info) if info.failure().is_none() && *field(&info, "history") == Reply::Nil => {
                if !holds_dead_letters(topic) {
                    self.found.without_history.insert(topic.clone());
                }
            }
            // A user without the right to QINFO may still have that to QHISTORY.
            (Read::Settings, _) => next.push(Read::Events { cursor: "0".into(), times: BTreeMap::new() }),
            (_, Reply::Error(failure)) => return Err(*failure),
            (Read::Name, Reply::Int(id)) => next.extend(u64::try_from(id).ok().map(Read::Named)),
            (Read::Name, _) => {}
            (Read::Named(id), Reply::Nil) if self.search.has_only_a_name() && self.search.after.is_none() => {
                self.hit(topic, id, None);
            }
            (Read::Named(_), job) => next = self.reads_of_job(&job),
            (Read::Jobs { state, peeked, .. }, reply) => {
                let (jobs, cursor) = page(reply)?;
                let peeked = peeked + jobs.len();
                for job in jobs {
                    self.add_job(topic, job);
                }
                match cursor {
                    Some(cursor) if peeked < PEEKED_MAX => next.push(Read::Jobs { state, cursor, peeked }),
                    Some(_) => drop(self.found.unfinished.insert(topic.clone(), TOO_MANY.to_owned())),
                    None => {}
                }
            }
            (Read::Events { mut times, .. }, reply) => {
                let (events, cursor) = page(reply)?;
                let mut oldest_ms = u64::MAX;
                for event in events {
                    let first_id = number_in(&event, "first_id").unwrap_or(0);
                    oldest_ms = number_in(&event, "ended_at").unwrap_or(0);
                    if let Some(hit) = self.hit(topic, first_id, Some(oldest_ms)) {
                        hit.event.get_or_insert(event);
                        times.entry(first_id).or_insert(oldest_ms);
                    }
                }
                // An unread event of the same millisecond may still come before a hit.
                let certain = times.values().filter(|time_ms| **time_ms > oldest_ms).count();
                let cursor = cursor.filter(|_| certain <= self.search.count);
                next.extend(cursor.map(|cursor| Read::Events { cursor, times }));
            }
        }
        self.queue.extend(next.into_iter().map(|read| (topic.clone(), read)));
        Ok(())
    }

    /// PEEK applies the other filters to the messages of a job. Its cursor is a range of ids.
    fn reads_of_job(&self, job: &Reply) -> Vec<Read> {
        let groups = rows_of(field(job, "groups")).iter();
        let messages: BTreeSet<(u64, bool)> = groups
            .filter_map(|group| Some((number_in(group, "id")?, bytes_in(group, "state") == b"dead")))
            .collect();
        let read = |(id, is_dead): (u64, bool)| Read::Jobs {
            state: self.search.state.or(is_dead.then_some("dead")),
            cursor: format!("{id}-{id}").into(),
            peeked: 0,
        };
        messages.into_iter().map(read).collect()
    }

    fn add_job(&mut self, topic: &Bytes, job: Reply) {
        let time_ms = last_change_ms(&job, self.search.now_ms);
        let Some(hit) = self.hit(topic, number_in(&job, "first_id").unwrap_or(0), time_ms) else { return };
        // As in QGET, a job is dead only if no group can still run it.
        if hit.job.is_none() || bytes_in(&job, "state") != b"dead" {
            hit.job = Some(job);
        }
    }

    /// Returns `None` if the search does not include this time.
    fn hit(&mut self, topic: &Bytes, first_id: u64, time_ms: Option<u64>) -> Option<&mut Hit> {
        let new = Hit { topic: topic.clone(), first_id, time_ms, job: None, event: None };
        if !self.search.includes(&new) {
            return None;
        }
        let hit = self.hits.entry((topic.clone(), first_id)).or_insert(new);
        hit.time_ms = hit.time_ms.max(time_ms);
        Some(hit)
    }

    /// Limits the memory. More than `count` hits stay, because a dead letter may be there twice.
    fn drop_old_hits(&mut self) {
        let kept = 2 * self.search.count + PEEKED_MAX;
        if self.hits.len() > 2 * kept {
            let mut hits = Vec::from_iter(std::mem::take(&mut self.hits));
            hits.sort_by_key(|(_, hit)| Reverse(hit.cursor()));
            self.hits = hits.into_iter().take(kept).collect();
        }
    }

    fn finish(self) -> Found {
        let mut found = self.found;
        for (topic, _) in self.queue {
            found.unfinished.entry(topic).or_insert_with(|| NO_TIME.to_owned());
        }
        // A dead letter is also found under the topic that holds it. Its first topic says more.
        let mut hits = self.hits;
        let mut repeated = Vec::new();
        for hit in hits.values() {
            let others = hit.dlqs().filter(|dlq| hit.topic != *dlq);
            repeated.extend(others.map(|dlq| (Bytes::copy_from_slice(dlq), hit.first_id)));
        }
        for key in &repeated {
            hits.remove(key);
        }
        found.hits = hits.into_values().collect();
        found.hits.sort_by_key(|hit| Reverse(hit.cursor()));
        found.has_more = found.hits.len() > self.search.count;
        found.hits.truncate(self.search.count);
        found
    }
}
