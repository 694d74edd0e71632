//! A part of the checked load: jobs with an inbox, whose results stay in the history.
//!
//! Each round begins a job, and ends that of the round before. So whenever a node restarts, a job
//! has a received message and an unread one. Every second job has read both
//! instead, and has closed its inbox.

use quorate_client::reply::Reply;
use quorate_client::{Client, Error};

use crate::named_jobs::{elements, field, number};

pub(crate) struct InboxJobs {
    client: Client,
    topic: String,
    /// The ID of the job of each round. The last one is leased.
    jobs: Vec<i64>,
}

impl InboxJobs {
    pub(crate) async fn start(client: Client, prefix: &str) -> Result<Self, Error> {
        let jobs = Self { client, topic: format!("{prefix}inboxes"), jobs: Vec::new() };
        jobs.call("QSET $ HISTORY 1000000 3600000 DEDUP 3600000 LEASE 600000").await?;
        // If this lowered the retention, `finish` would find no names and no results.
        jobs.call("QSET $ HISTORY 1 1 DEDUP 1 ATLEAST").await?;
        Ok(jobs)
    }

    /// In the line, `$` stands for the topic.
    async fn call(&self, line: &str) -> Result<Reply, Error> {
        self.client.call(Vec::from_iter(line.split(' ').map(|word| word.replace('$', &self.topic)))).await
    }

    pub(crate) async fn play_round(&mut self) -> Result<(), Error> {
        let id = number(&self.call(&format!("PUB $ job NAME round{}", self.jobs.len())).await?);
        self.call("FETCH $ DETACHED").await?;
        for message in ["first", "second"] {
            assert_eq!(self.call(&format!("QSIGNAL $ {id} {message} {message} INBOX")).await?, Reply::Int(1));
        }
        self.receive(id, "first").await?;
        self.end_last_job().await?;
        self.jobs.push(id);
        if self.last_job_closes() {
            self.receive(id, "second").await?;
            self.call(&format!("QWAIT $ {id}@1 INBOX last CLOSE")).await?;
        }
        Ok(())
    }

    fn last_job_closes(&self) -> bool {
        self.jobs.len().is_multiple_of(2)
    }

    async fn receive(&self, id: i64, message: &'static str) -> Result<(), Error> {
        let entries = self.call(&format!("QWAIT $ {id}@1 INBOX {message}")).await?;
        let [entry] = elements(&entries) else { panic!("QWAIT returns {entries:?}") };
        assert_eq!(*field(entry, "value"), Reply::text(message));
        Ok(())
    }

    async fn end_last_job(&self) -> Result<(), Error> {
        let Some(&id) = self.jobs.last() else { return Ok(()) };
        assert_eq!(self.call(&format!("QSIGNAL $ {id} first again INBOX")).await?, Reply::Int(0));
        self.receive(id, "first").await?;
        self.receive(id, "second").await?;
        if self.last_job_closes() {
            assert_eq!(self.call(&format!("QSIGNAL $ {id} late late INBOX")).await?, Reply::Nil);
        }
        assert_eq!(self.call(&format!("ACK $ {id}@1 RESULT {id} HISTORY")).await?, Reply::Int(1));
        Ok(())
    }

    pub(crate) async fn finish(self) -> Result<(), Error> {
        self.end_last_job().await?;
        for (round, &id) in self.jobs.iter().enumerate() {
            assert_eq!(self.call(&format!("PUB $ again NAME round{round}")).await?, Reply::Int(id));
            let page = self.call(&format!("QHISTORY $ NAME round{round}")).await?;
            let [done] = elements(&elements(&page)[1]) else { panic!("job {id} has {page:?}") };
            assert_eq!(*field(done, "result"), Reply::Bulk(id.to_string().into()));
        }
        Ok(())
    }
}
