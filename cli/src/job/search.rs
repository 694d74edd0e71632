//! Finds the jobs that the flags of a command describe.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_inspection::{has_reason, shown_as};
use quorate_protocol::limits::FETCH_MAX;

use crate::fields::{bytes_in, field, items};
use crate::job_arguments::JobFilter;
use crate::pages::Pages;
use crate::progress::Progress;

impl JobFilter {
    /// The flags that were given, with their values.
    pub(super) fn flags(&self) -> Vec<(&'static str, &[u8])> {
        let all = [
            ("state", self.state.as_deref().map(str::as_bytes)),
            ("group", self.group.as_deref()),
            ("tenant", self.tenant.as_deref()),
            ("key", self.key.as_deref()),
            ("contains", self.contains.as_deref()),
            ("reason", self.reason.as_deref()),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    pub(super) fn has_state(&self, name: &str) -> bool {
        self.state.as_ref().is_some_and(|state| state.eq_ignore_ascii_case(name))
    }

    pub(super) fn for_dead_letters(&self) -> Self {
        Self { state: Some("dead".into()), ..self.clone() }
    }

    fn as_shown(&self) -> Self {
        let read = |text: &Option<Bytes>, may_be_cut| shown_as(text.as_ref()?, may_be_cut).or(text.clone());
        let [tenant, key, reason] = [&self.tenant, &self.key, &self.reason].map(|text| read(text, false));
        Self { tenant, key, reason, contains: read(&self.contains, true), ..self.clone() }
    }
}

pub(super) struct Search<'a> {
    reading: Reading<'a>,
    /// It takes over if `reading` has found nothing.
    as_shown: Option<Reading<'a>>,
}

struct Reading<'a> {
    pages: Pages<'a>,
    reason: Option<Bytes>,
}

impl<'a> Reading<'a> {
    fn new(client: &'a Client, topic: &Bytes, filter: &JobFilter, max_body: usize) -> Self {
        let pages =
            Pages::new(client, "PEEK", topic).option("MAXBODY", Some(max_body.to_string().as_bytes()));
        let options = filter.flags().into_iter().filter(|(name, _)| *name != "reason");
        let pages =
            options.fold(pages, |pages, (name, value)| pages.option(&name.to_uppercase(), Some(value)));
        Self { pages, reason: filter.reason.clone() }
    }

    async fn next(&mut self, count: usize) -> Result<Option<Vec<Reply>>, Error> {
        let Some(reason) = &self.reason else { return self.pages.next(count).await };
        let is_wanted = |job: &Reply| {
            items(field(job, "groups")).iter().any(|group| has_reason(bytes_in(group, "reason"), reason))
        };
        Ok(self.pages.next(count).await?.map(|jobs| jobs.into_iter().filter(is_wanted).collect()))
    }
}

impl<'a> Search<'a> {
    pub(super) fn new(client: &'a Client, topic: &Bytes, filter: &JobFilter, max_body: usize) -> Self {
        Self { reading: Reading::new(client, topic, filter, max_body), as_shown: None }
    }

    /// If no job matches the flags as they are, this search reads them as texts from a table. That
    /// is not for actions: a repeated one would go on to other jobs.
    pub(super) fn for_list(client: &'a Client, topic: &Bytes, filter: &JobFilter, max_body: usize) -> Self {
        let shown = Some(filter.as_shown()).filter(|shown| shown.flags() != filter.flags());
        let as_shown = shown.map(|shown| Reading::new(client, topic, &shown, max_body));
        Self { as_shown, ..Self::new(client, topic, filter, max_body) }
    }

    pub(super) fn continue_at(&mut self, cursor: &Bytes) {
        for reading in [&mut self.reading].into_iter().chain(&mut self.as_shown) {
            reading.pages.cursor = Some(cursor.clone());
        }
    }

    /// `None` after the last page.
    pub(super) fn cursor(self) -> Option<Bytes> {
        self.reading.pages.cursor
    }

    /// Like `Pages::next`.
    pub(super) async fn next(&mut self, count: usize) -> Result<Option<Vec<Reply>>, Error> {
        let jobs = self.reading.next(count).await?;
        if jobs.as_ref().is_some_and(|jobs| !jobs.is_empty()) {
            self.as_shown = None;
        } else if let Some(reading) = self.as_shown.take_if(|_| self.reading.pages.cursor.is_none()) {
            self.reading = reading;
        }
        Ok(jobs)
    }

    /// Visits all jobs that are there at its start, and shows its progress.
    pub(super) async fn for_each(mut self, mut visit: impl FnMut(&Reply)) -> Result<(), Error> {
        let progress = Progress::start();
        progress.count("searching".into(), "jobs", None);
        while let Some(jobs) = self.next(FETCH_MAX as usize).await? {
            jobs.iter().for_each(&mut visit);
            progress.advance(jobs.len());
        }
        Ok(())
    }
}
