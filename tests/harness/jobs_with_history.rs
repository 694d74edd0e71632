//! Runs the jobs of a topic whose history has the count that the libraries give it.

use crate::resp::{RespClient, Value};

pub struct JobsWithHistory {
    topic: String,
    body: String,
    /// The number of jobs that have ended.
    pub finished: usize,
}

fn first_error(replies: &[Value]) -> Option<String> {
    replies.iter().map(Value::text).find(|text| text.starts_with('-'))
}

impl JobsWithHistory {
    pub fn new(client: &mut RespClient, topic: &str, body_bytes: usize) -> Self {
        assert_eq!(client.ask(["QSET", topic, "HISTORY", "67108864", "86400000"]).text(), "OK");
        Self { topic: topic.into(), body: "m".repeat(body_bytes), finished: 0 }
    }

    /// Returns the first refusal.
    pub fn publish(&self, client: &mut RespClient, count: usize) -> Option<String> {
        first_error(&client.pipeline(vec![["PUB", &self.topic, &self.body]; count]))
    }

    /// Finishes up to `count` queued jobs. Returns the first refusal.
    pub fn try_finish(&mut self, client: &mut RespClient, count: usize, result: &str) -> Option<String> {
        let jobs = match client.ask(["FETCH", &self.topic, "COUNT", &count.to_string()]) {
            Value::Array(jobs) => jobs,
            other => return first_error(&[other]),
        };
        let ids = Vec::from_iter(jobs.iter().map(|job| job.elements()[0].text()));
        let replies =
            client.pipeline(ids.iter().map(|id| ["ACK", &self.topic, id, "RESULT", result, "HISTORY"]));
        self.finished += replies.iter().filter(|reply| **reply == Value::Int(1)).count();
        first_error(&replies)
    }

    pub fn finish(&mut self, client: &mut RespClient, count: usize, result: &str) {
        assert_eq!(self.try_finish(client, count, result), None);
    }

    /// Checks that each finished job has its event.
    pub fn assert_all_events(&self, client: &mut RespClient) {
        let info = client.ask(["QINFO", &self.topic]).text();
        assert!(
            info.contains(&format!(" events {} ", self.finished)),
            "not {} events: {info}",
            self.finished
        );
    }
}
