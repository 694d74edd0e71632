//! A workflow continues as a new job whenever it has closed its inbox. No message is accepted after
//! a close, and each confirmed one is received once and in order. Meanwhile replies get lost, jobs
//! die between their close and their commit, and all nodes restart.

use std::collections::VecDeque;

use quorate_protocol::reply::Reply;

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

pub(crate) const PROPERTY: &str = "an endless workflow loses no message";

const JOBS: u64 = 4;
const TIMEOUT_MS: u64 = 200;

/// The model of one job of the workflow.
struct Job<'a> {
    cluster: &'a mut Cluster,
    id: u64,
    delivery: String,
    /// The ID of a message is also its value.
    unread: VecDeque<String>,
    /// For each receive, its message, or `None` if it has found the inbox closed.
    received: Vec<Option<String>>,
    /// The messages that the senders must take to the successor.
    refused: Vec<String>,
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.wait_for_preferred_leaders()?;
    cluster.ask("PUB t job NAME job0")?;
    let restarted = cluster.rng.below(JOBS);
    let mut refused = Vec::new();
    for generation in 0..JOBS {
        let id = number(&cluster.ask(&format!("QFIND t job{generation}"))?);
        let mut job = Job {
            cluster,
            id,
            delivery: String::new(),
            unread: VecDeque::new(),
            received: Vec::new(),
            refused: Vec::new(),
        };
        job.resume()?;
        job.miss_deadline()?;
        refused.into_iter().try_for_each(|message| job.send(message))?;
        while !job.is_closed() {
            match job.cluster.rng.below(10) {
                0 => job.die()?,
                1..4 => job.send_new()?,
                _ => job.receive()?,
            }
        }
        if generation == restarted {
            job.cluster.restart_all(0)?;
        }
        job.finish(generation + 1)?;
        refused = job.refused;
    }
    Ok(())
}

impl Job<'_> {
    fn is_closed(&self) -> bool {
        self.received.contains(&None)
    }

    fn wait_line(&self, receive: usize, options: &str) -> String {
        format!("QWAIT t {} INBOX r{receive} {options}", self.delivery)
    }

    fn send_line(&self, message: &str) -> String {
        format!("QSIGNAL t {} {message} {message} INBOX", self.id)
    }

    fn ask_despite_fault(&mut self, line: &str) -> Result<Reply, String> {
        if self.cluster.rng.chance(40) {
            self.cluster.lose_reply("t", line)?;
        }
        self.cluster.ask(line)
    }

    fn send_new(&mut self) -> CheckResult {
        let message = self.cluster.random_text();
        self.send(message)
    }

    fn send(&mut self, message: String) -> CheckResult {
        let line = self.send_line(&message);
        let is_confirmed = if self.cluster.rng.chance(300) {
            // A transaction.
            elements(&self.ask_despite_fault(&format!("{line}; {line}"))?) != [Reply::Nil, Reply::Nil]
        } else {
            self.ask_despite_fault(&line)? != Reply::Nil
        };
        match (is_confirmed, self.is_closed()) {
            (true, true) => return Err("a message is accepted after a close".into()),
            (false, false) => return Err("an open inbox refuses a message".into()),
            (true, false) => self.unread.push_back(message),
            (false, true) => self.refused.push(message),
        }
        Ok(())
    }

    /// Lets the first message come after the deadline of the first receive.
    fn miss_deadline(&mut self) -> CheckResult {
        self.cluster.expect(&self.wait_line(0, &format!("TIMEOUT {TIMEOUT_MS} CLOSE")), &Reply::Nil)?;
        self.cluster.run_for(2000 * TIMEOUT_MS)?;
        self.send_new()?;
        self.resume()?;
        if self.cluster.rng.chance(500) {
            // A handler without CLOSE stores the timeout.
            self.cluster.ask(&self.wait_line(0, "TIMEOUT 0"))?;
        }
        Ok(())
    }

    fn receive(&mut self) -> CheckResult {
        let options = if self.is_closed() {
            "TIMEOUT 60000"
        } else {
            self.cluster.rng.pick(&["CLOSE", "TIMEOUT 0 CLOSE"])
        };
        let reply = self.ask_despite_fault(&self.wait_line(self.received.len(), options))?;
        let expected = self.unread.pop_front();
        check_receive(&reply, expected.as_deref())?;
        self.received.push(expected);
        Ok(())
    }

    /// Fetches the job, and repeats its receives as a handler does.
    fn resume(&mut self) -> CheckResult {
        self.delivery = self.cluster.next_delivery("t", 1000)?.ok_or("the workflow does not continue")?;
        let lines = (0..self.received.len()).map(|receive| self.wait_line(receive, "CLOSE")).collect();
        let replies = self.cluster.pipeline(lines)?;
        replies
            .iter()
            .zip(&self.received)
            .try_for_each(|(reply, first)| check_receive(reply, first.as_deref()))
    }

    fn die(&mut self) -> CheckResult {
        self.cluster.expect(&format!("NACK t {} DEAD", self.delivery), &Reply::Int(1))?;
        self.send_new()?;
        self.cluster.expect(&format!("QRETRY t {}", self.id), &Reply::Int(1))?;
        self.resume()
    }

    fn finish(&mut self, successor: u64) -> CheckResult {
        if self.cluster.rng.chance(500) {
            self.die()?;
        }
        self.send_new()?;
        self.receive()?;
        for message in self.received.iter().flatten() {
            self.cluster.expect(&self.send_line(message), &Reply::Int(0))?;
        }
        self.cluster.ask(&format!("ACK t {}; PUB t job NAME job{successor}", self.delivery)).map(drop)
    }
}

fn check_receive(reply: &Reply, expected: Option<&str>) -> CheckResult {
    let is_right = match (elements(reply), expected) {
        ([entry], Some(message)) => *field(entry, "value") == Reply::text(message.to_owned()),
        ([entry], None) => *field(entry, "closed") == Reply::Int(1),
        _ => false,
    };
    if is_right {
        Ok(())
    } else {
        Err(format!("the next message is {expected:?}, but the receive gets {reply:?}"))
    }
}
