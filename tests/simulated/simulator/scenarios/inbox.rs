//! A job receives each message of its inbox once and in order, and each replay sees the same. It
//! never waits beside an unread message. Meanwhile replies get lost, the job dies and is retried,
//! and all nodes restart.

use quorate_protocol::reply::Reply;

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::clock::ClockRates;
use crate::replies::{elements, field, number};

pub(crate) const PROPERTY: &str = "a job receives its inbox once and in order";

const TIMEOUT_MS: u64 = 1000;
const AFTER_TIMEOUT_US: u64 = ClockRates::ANY.longest_us(TIMEOUT_MS * 1000) + 100_000;

struct Job<'a> {
    cluster: &'a mut Cluster,
    id: u64,
    delivery: String,
    /// The IDs of the messages in their order. Each is also the value of its message.
    sent: Vec<String>,
    /// For each receive, the position of its message in `sent`, or `None` for a timeout.
    received: Vec<Option<usize>>,
    /// The number of sends and receives before the one whose reply gets lost.
    calm_commands: u64,
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.wait_for_preferred_leaders()?;
    cluster.ask("QSET t HISTORY 100 3600000")?;
    let id = number(&cluster.ask("PUB t job NAME job")?);
    let calm_commands = cluster.rng.below(20);
    let mut job =
        Job { cluster, id, delivery: String::new(), sent: Vec::new(), received: Vec::new(), calm_commands };
    job.send()?;
    job.resume("its publication")?;
    let mut rounds: Vec<fn(&mut _) -> CheckResult> =
        vec![Job::queue_up, Job::wake, Job::miss_deadline, Job::meet_deadline, Job::die];
    while !rounds.is_empty() {
        rounds.swap_remove(job.cluster.rng.index(rounds.len()))(&mut job)?;
    }
    job.finish()
}

impl Job<'_> {
    fn queue_up(&mut self) -> CheckResult {
        (0..6).try_for_each(|_| self.send())?;
        (0..3).try_for_each(|_| self.receive_message())
    }

    fn wake(&mut self) -> CheckResult {
        self.begin_wait("")?;
        if self.cluster.rng.chance(500) {
            self.cluster.restart_all(0)?;
            self.send()?;
        } else {
            self.send()?;
            self.cluster.restart_all(0)?;
        }
        self.resume("a message has reached its inbox")?;
        self.receive_message()
    }

    fn miss_deadline(&mut self) -> CheckResult {
        self.begin_wait(&format!("TIMEOUT {TIMEOUT_MS}"))?;
        self.cluster.run_for(AFTER_TIMEOUT_US)?;
        self.send()?;
        self.resume("its deadline")?;
        self.receive(None)?;
        if self.cluster.rng.chance(500) { self.die() } else { Ok(()) }
    }

    /// The message is in time, but no worker is.
    fn meet_deadline(&mut self) -> CheckResult {
        self.begin_wait(&format!("TIMEOUT {TIMEOUT_MS}"))?;
        let line = self.new_message();
        self.cluster.expect(&line, &Reply::Int(1))?;
        self.cluster.run_for(AFTER_TIMEOUT_US)?;
        self.resume("its deadline")?;
        self.receive_message()
    }

    fn die(&mut self) -> CheckResult {
        self.send()?;
        self.cluster.expect(&format!("NACK t {} DEAD", self.delivery), &Reply::Int(1))?;
        self.send()?;
        self.cluster.expect(&format!("QRETRY t {}", self.id), &Reply::Int(1))?;
        self.resume("QRETRY")
    }

    fn finish(&mut self) -> CheckResult {
        self.receive_all()?;
        for id in &self.sent {
            self.cluster.expect(&format!("QSIGNAL t {} {id} again INBOX", self.id), &Reply::Int(0))?;
        }
        self.send()?;
        self.cluster.expect(&format!("ACK t {}", self.delivery), &Reply::Int(1))?;
        let events = self.cluster.events("t", "OUTCOME done")?;
        if !events.iter().map(|event| field(event, "unread")).eq([&Reply::Int(1)]) {
            return Err(format!("one message is unread, but the events are {events:?}"));
        }
        let line = self.new_message();
        self.cluster.expect(&line, &Reply::Nil)
    }

    fn read_count(&self) -> usize {
        self.received.iter().flatten().count()
    }

    fn ask_despite_fault(&mut self, line: &str) -> Result<Reply, String> {
        if self.calm_commands == 0 {
            self.cluster.lose_reply("t", line)?;
        }
        self.calm_commands = self.calm_commands.wrapping_sub(1);
        self.cluster.ask(line)
    }

    /// Notes a message as sent, and returns the command that sends it.
    fn new_message(&mut self) -> String {
        let id = self.cluster.random_text();
        let line = format!("QSIGNAL t {} {id} {id} INBOX", self.id);
        self.sent.push(id);
        line
    }

    fn send(&mut self) -> CheckResult {
        let mut line = self.new_message();
        if self.cluster.rng.chance(300) {
            // A transaction, in which the repetition must add nothing either.
            line = format!("{line}; {line}");
        }
        self.ask_despite_fault(&line).map(drop)
    }

    /// Fetches the job, and repeats its receives as a handler does.
    fn resume(&mut self, event: &str) -> CheckResult {
        let delivery = self.cluster.next_delivery("t", 1000)?;
        self.delivery = delivery.ok_or_else(|| format!("the job does not run after {event}"))?;
        let lines = (0..self.received.len()).map(|receive| self.wait_line(receive)).collect();
        let replies = self.cluster.pipeline(lines)?;
        let replayed = replies.iter().map(|reply| self.result_of(reply)).collect::<Result<Vec<_>, _>>()?;
        if replayed != self.received {
            return Err(format!("a replay sees {replayed:?}, not {:?}", self.received));
        }
        Ok(())
    }

    fn wait_line(&self, receive: usize) -> String {
        format!("QWAIT t {} INBOX r{receive}", self.delivery)
    }

    /// Converts a reply to QWAIT to an element of `received`.
    fn result_of(&self, reply: &Reply) -> Result<Option<usize>, String> {
        let [entry] = elements(reply) else {
            return Err(format!("a message or a timeout is skipped: its receive gets {reply:?}"));
        };
        if *field(entry, "state") == Reply::text("timeout") {
            return Ok(None);
        }
        let position = self.sent.iter().position(|id| *field(entry, "value") == Reply::text(id.clone()));
        position.map(Some).ok_or_else(|| format!("nobody has sent {entry:?}"))
    }

    fn receive(&mut self, expected: Option<usize>) -> CheckResult {
        let reply = self.ask_despite_fault(&self.wait_line(self.received.len()))?;
        let found = self.result_of(&reply)?;
        if let Some(position) = found.filter(|_| self.received.contains(&found)) {
            return Err(format!("message {position} is received twice"));
        }
        if found != expected {
            return Err(format!("after {:?}, the job receives {found:?}, not {expected:?}", self.received));
        }
        self.received.push(found);
        Ok(())
    }

    fn receive_message(&mut self) -> CheckResult {
        self.receive(Some(self.read_count()))
    }

    fn receive_all(&mut self) -> CheckResult {
        (self.read_count()..self.sent.len()).try_for_each(|_| self.receive_message())
    }

    fn begin_wait(&mut self, options: &str) -> CheckResult {
        self.receive_all()?;
        match self.cluster.ask(&format!("{} {options}", self.wait_line(self.received.len())))? {
            Reply::Nil => Ok(()),
            reply => Err(format!("a message is received twice: an empty inbox gives {reply:?}")),
        }
    }
}
