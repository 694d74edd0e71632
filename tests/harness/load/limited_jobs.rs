//! A part of the checked load: a worker that announces itself, and dead letters with a lifetime.
//!
//! In each round, one job dies. So each round must leave exactly one `expired` event in the
//! dead-letter queue, whichever leader removes the dead letter.

use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{Client, Error};

use crate::named_jobs::{field, number};

/// How often `finish` looks for the last removal before it gives up.
const LOOKS_MAX: usize = 600;
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct LimitedJobs {
    client: Client,
    topic: String,
    deaths: i64,
}

impl LimitedJobs {
    pub(crate) async fn start(client: Client, prefix: &str) -> Result<Self, Error> {
        let jobs = Self { client, topic: format!("{prefix}limited"), deaths: 0 };
        jobs.call("QSET $ MAXCRASHES 3 LEASE 600000").await?;
        jobs.call("QSET $.dlq DEADTTL 1000 HISTORY 1000000 3600000").await?;
        Ok(jobs)
    }

    /// In the line, `$` stands for the topic.
    async fn call(&self, line: &str) -> Result<Reply, Error> {
        self.client.call(Vec::from_iter(line.split(' ').map(|word| word.replace('$', &self.topic)))).await
    }

    pub(crate) async fn play_round(&mut self) -> Result<(), Error> {
        // A declaration ends with its connection, so each round repeats it.
        self.call("QSERVE $ load 1").await?;
        let id = number(&self.call("PUB $ job").await?);
        self.call("FETCH $ DETACHED").await?;
        assert_eq!(self.call(&format!("NACK $ {id}@1 DEAD")).await?, Reply::Int(1));
        self.deaths += 1;
        Ok(())
    }

    pub(crate) async fn finish(self) -> Result<(), Error> {
        assert_eq!(number(field(&self.call("QINFO $").await?, "maxcrashes")), 3);
        for _ in 0..LOOKS_MAX {
            let info = self.call("QINFO $.dlq").await?;
            if number(field(&info, "messages")) == 0 {
                assert_eq!(number(field(&info, "events")), self.deaths);
                return Ok(());
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        panic!("{}.dlq keeps dead letters beyond their lifetime", self.topic);
    }
}
