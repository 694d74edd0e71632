//! Runs one search among the jobs, the dead letters and the events of many topics.
//!
//! Invariants:
//! - The topics take turns page by page, so a large one does not use up the time of the others.
//! - A topic that was not read to its end is in `Found::unfinished`.
//! - A job is on one page only: on that of the newest of its times.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_protocol::op::holds_dead_letters;
use quorate_protocol::reply::{Failure, Reply};

use super::reader::{Reader, add_option, bytes_in, field, number_in, page, read_all, rows_of, words};
use super::search::{Found, Hit, STATES, Search, SearchCursor, shown_as};
use super::topic_list::TopicList;

const JOB_STATES: &[&str] = STATES.split_at(4).0;

const CONCURRENT_READS: usize = 16;
const PAGE_ROWS: &[u8] = b"250";
/// PEEK lists the oldest jobs first. A search follows it for this many, to find the newest.
const PEEKED_MAX: usize = 1000;
const TOO_MANY: &str = "over 1,000 jobs match, so the newest may be missing; narrow the search";
const NO_TIME: &str = "the time of the search is over";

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
    },
    /// Whether a job has a newer event, by which an earlier page has listed it.
    NewerEvent {
        first_id: u64,
        cursor: Bytes,
    },
}

/// A topic, with one of the readings of the search.
#[derive(Clone)]
struct Source<'a> {
    topic: Bytes,
    search: &'a Search,
}

/// The topic and the first id of a job.
type JobKey = (Bytes, u64);

struct Progress<'a> {
    search: &'a Search,
    queue: VecDeque<(Source<'a>, Read)>,
    /// The sources that have a history, by their topic.
    histories: BTreeMap<Bytes, Vec<Source<'a>>>,
    /// The next page of each history, after the time of its oldest event so far.
    older_events: Vec<(u64, Source<'a>, Read)>,
    hits: BTreeMap<JobKey, Hit>,
    /// The hits for which `Read::NewerEvent` was queued.
    checked: BTreeSet<JobKey>,
    /// The jobs that are listed on an earlier page, or under another topic.
    listed: BTreeSet<JobKey>,
    /// The newest hit that was dropped for lack of memory. The page ends before it.
    dropped: Option<SearchCursor>,
    found: Found,
}

impl Search {
    /// Runs the search until it is complete, or the time of the reader is over.
    ///
    /// # Errors
    /// If the topics cannot be listed, or none of them can be searched.
    pub async fn run(&self, reader: &impl Reader) -> Result<Found, Failure> {
        let (topics, readings) = (TopicList::read(reader, &self.topics).await?, self.readings());
        let mut progress = Progress::new(self, &topics);
        for topic in topics.names {
            for search in &readings {
                progress.add_reads(&Source { topic: topic.clone(), search }, self.first_reads(&topic));
            }
        }
        let (mut has_searched, mut first_failure) = (false, None);
        while !progress.queue.is_empty() && reader.has_time() {
            let reads = Vec::from_iter(progress.queue.drain(..progress.queue.len().min(CONCURRENT_READS)));
            let requests = reads.iter().map(|(source, read)| source.search.request(&source.topic, read));
            let replies = read_all(reader, requests.collect()).await;
            for ((source, read), reply) in reads.into_iter().zip(replies) {
                let is_search = !matches!(read, Read::Settings);
                match progress.take(&source, read, reply) {
                    Ok(()) => has_searched |= is_search,
                    Err(failure) => {
                        progress.found.unfinished.insert(source.topic, failure.text.clone());
                        first_failure.get_or_insert(failure);
                    }
                }
            }
            progress.drop_old_hits();
            if progress.queue.is_empty() {
                progress.complete_page();
            }
        }
        match first_failure {
            Some(failure) if !has_searched => Err(failure),
            _ => Ok(progress.finish()),
        }
    }

    /// The search as it is given, and with what its pasted texts may stand for.
    fn readings(&self) -> Vec<Self> {
        let both = |text: &Option<Bytes>, may_be_cut| {
            let shown = text.as_ref().and_then(|text| shown_as(text, may_be_cut));
            Vec::from_iter([text.clone()].into_iter().chain(shown.map(Some)))
        };
        let mut readings = Vec::new();
        for name in both(&self.name, false) {
            for tenant in both(&self.tenant, false) {
                for key in both(&self.key, false) {
                    for text in both(&self.text, true) {
                        let (name, tenant, key) = (name.clone(), tenant.clone(), key.clone());
                        readings.push(Self { name, tenant, key, text, ..self.clone() });
                    }
                }
            }
        }
        readings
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
            Read::Events { cursor } => {
                let page_end = self.after.as_ref().map(|after| after.time_ms.saturating_add(1));
                self.events(topic, cursor, self.since_ms, self.until_ms.into_iter().chain(page_end).min())
            }
            Read::NewerEvent { first_id, cursor } => {
                let page_start = self.after.as_ref().map(|after| after.time_ms);
                let mut request = self.events(topic, cursor, page_start, self.until_ms);
                add_option(&mut request, "JOB", Some(first_id.to_string().as_bytes()));
                request
            }
        };
        request.extend(words(&[b"COUNT", PAGE_ROWS, b"MAXBODY", self.max_body.to_string().as_bytes()]));
        add_option(&mut request, "TENANT", self.tenant.as_deref());
        add_option(&mut request, "KEY", self.key.as_deref());
        add_option(&mut request, "CONTAINS", self.text.as_deref());
        request
    }

    fn events(
        &self,
        topic: &[u8],
        cursor: &[u8],
        since_ms: Option<u64>,
        until_ms: Option<u64>,
    ) -> Vec<Bytes> {
        let mut request = words(&[b"QHISTORY", topic, b"CURSOR", cursor]);
        add_option(&mut request, "OUTCOME", self.state.map(str::as_bytes));
        add_option(&mut request, "NAME", self.name.as_deref());
        for (option, ms) in [("SINCE", since_ms), ("UNTIL", until_ms)] {
            let ms = ms.map(|ms| ms.to_string());
            add_option(&mut request, option, ms.as_deref().map(str::as_bytes));
        }
        request
    }

    fn includes(&self, time_ms: Option<u64>) -> bool {
        let Some(time_ms) = time_ms else { return self.since_ms.is_none() && self.until_ms.is_none() };
        self.since_ms.is_none_or(|since_ms| since_ms <= time_ms)
            && self.until_ms.is_none_or(|until_ms| time_ms < until_ms)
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

impl<'a> Progress<'a> {
    fn new(search: &'a Search, topics: &TopicList) -> Self {
        let found =
            Found { topics: topics.names.len(), has_more_topics: topics.has_more, ..Found::default() };
        let (queue, histories, older_events, hits, checked, listed) = Default::default();
        Self { search, queue, histories, older_events, hits, checked, listed, dropped: None, found }
    }

    fn add_reads(&mut self, source: &Source<'a>, reads: Vec<Read>) {
        self.queue.extend(reads.into_iter().map(|read| (source.clone(), read)));
    }

    /// Takes the reply to a read, and queues the reads that follow from it.
    fn take(&mut self, source: &Source<'a>, read: Read, reply: Reply) -> Result<(), Failure> {
        let (topic, mut next) = (&source.topic, Vec::new());
        match (read, reply) {
            (Read::Settings, info) if info.failure().is_none() && *field(&info, "history") == Reply::Nil => {
                if !holds_dead_letters(topic) {
                    self.found.without_history.insert(topic.clone());
                }
            }
            // A user without the right to QINFO may still have that to QHISTORY.
            (Read::Settings, _) => {
                self.histories.entry(topic.clone()).or_default().push(source.clone());
                next.push(Read::Events { cursor: "0".into() });
            }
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
            (Read::Events { .. }, reply) => {
                let (events, cursor) = page(reply)?;
                self.found.has_searched_history |= self.search.text.is_some();
                let oldest_ms = events.last().and_then(|event| number_in(event, "ended_at"));
                self.add_events(topic, events);
                match (cursor.map(|cursor| Read::Events { cursor }), oldest_ms) {
                    (Some(read), Some(oldest_ms)) => {
                        self.older_events.push((oldest_ms, source.clone(), read))
                    }
                    (read, _) => next.extend(read),
                }
            }
            (Read::NewerEvent { first_id, .. }, reply) => {
                let (events, cursor) = page(reply)?;
                next.extend(
                    cursor.filter(|_| events.is_empty()).map(|cursor| Read::NewerEvent { first_id, cursor }),
                );
                self.add_events(topic, events);
            }
        }
        self.add_reads(source, next);
        Ok(())
    }

    /// Queues the reads that may still change the page, or tell whether another one follows.
    fn complete_page(&mut self) {
        let mut newest = Vec::from_iter(self.hits.iter().map(|(key, hit)| (hit.cursor(), key)));
        newest.sort_by(|one, other| other.cmp(one));
        newest.truncate(self.search.count + 1);
        for (_, key @ (topic, first_id)) in &newest {
            if self.search.after.is_some() && self.checked.insert((*key).clone()) {
                for source in self.histories.get(topic).into_iter().flatten() {
                    let read = Read::NewerEvent { first_id: *first_id, cursor: "0".into() };
                    self.queue.push_back((source.clone(), read));
                }
            }
        }
        let page_end = newest.get(self.search.count).map(|(cursor, _)| cursor).max(self.dropped.as_ref());
        let end_ms = page_end.map_or(0, |cursor| cursor.time_ms);
        // An unread event of the same millisecond may still come before a hit.
        let needed = self.older_events.extract_if(.., |(oldest_ms, ..)| *oldest_ms >= end_ms);
        self.queue.extend(needed.map(|(_, source, read)| (source, read)));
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

    fn add_events(&mut self, topic: &Bytes, events: Vec<Reply>) {
        for event in events {
            let [first_id, time_ms] = ["first_id", "ended_at"].map(|name| number_in(&event, name));
            if let Some(hit) = self.hit(topic, first_id.unwrap_or(0), time_ms)
                && hit.event.as_ref().is_none_or(|known| number_in(known, "ended_at") < time_ms)
            {
                hit.event = Some(event);
            }
        }
    }

    fn add_job(&mut self, topic: &Bytes, job: Reply) {
        let time_ms = last_change_ms(&job, self.search.now_ms);
        let first_id = number_in(&job, "first_id").unwrap_or(0);
        // A dead letter is also found under the topic that holds it. Its first topic says more.
        for dlq in rows_of(field(&job, "groups")).iter().map(|group| bytes_in(group, "dlq")) {
            if !dlq.is_empty() && topic != dlq && self.search.includes(time_ms) {
                self.leave_out((Bytes::copy_from_slice(dlq), first_id));
            }
        }
        let Some(hit) = self.hit(topic, first_id, time_ms) else { return };
        // As in QGET, a job is dead only if no group can still run it.
        if hit.job.is_none() || bytes_in(&job, "state") != b"dead" {
            hit.job = Some(job);
        }
    }

    /// Returns `None` if the job does not belong on this page with this time.
    fn hit(&mut self, topic: &Bytes, first_id: u64, time_ms: Option<u64>) -> Option<&mut Hit> {
        let key = (topic.clone(), first_id);
        if !self.search.includes(time_ms) || self.listed.contains(&key) {
            return None;
        }
        let new = Hit { topic: topic.clone(), first_id, time_ms, job: None, event: None };
        if self.search.after.as_ref().is_some_and(|after| new.cursor() >= *after) {
            self.leave_out(key);
            return None;
        }
        let hit = self.hits.entry(key).or_insert(new);
        hit.time_ms = hit.time_ms.max(time_ms);
        Some(hit)
    }

    fn leave_out(&mut self, key: JobKey) {
        self.hits.remove(&key);
        self.listed.insert(key);
    }

    /// Limits the memory. More than `count` hits stay, because some may turn out to be listed.
    fn drop_old_hits(&mut self) {
        let kept = 2 * self.search.count + PEEKED_MAX;
        if self.hits.len() > 2 * kept {
            let mut hits = Vec::from_iter(std::mem::take(&mut self.hits));
            hits.sort_by_key(|(_, hit)| Reverse(hit.cursor()));
            self.dropped = self.dropped.take().max(Some(hits[kept].1.cursor()));
            self.hits = hits.into_iter().take(kept).collect();
        }
    }

    fn finish(mut self) -> Found {
        self.complete_page();
        let mut found = self.found;
        for (source, _) in self.queue {
            found.unfinished.entry(source.topic).or_insert_with(|| NO_TIME.to_owned());
        }
        found.hits = self.hits.into_values().filter(|hit| Some(hit.cursor()) > self.dropped).collect();
        found.hits.sort_by_key(|hit| Reverse(hit.cursor()));
        found.has_more = found.hits.len() > self.search.count;
        match self.dropped {
            Some(dropped) if found.hits.is_empty() => {
                drop(found.unfinished.insert(dropped.topic, TOO_MANY.to_owned()))
            }
            dropped => found.has_more |= dropped.is_some(),
        }
        found.hits.truncate(self.search.count);
        found
    }
}
