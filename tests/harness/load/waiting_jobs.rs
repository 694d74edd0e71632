//! A part of the checked load: jobs of tenants that wait in a step while the nodes restart.
//!
//! Each job has two deliveries. The first stores a step and begins a wait, and the second ends the
//! job. Both count in a hash, in the transaction of their step or ACK.
//!
//! Invariant: from `start` to `finish`, one job of each kind waits. Others begin and end in each
//! round, so that some waits also end in the middle of an upgrade.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{Client, Code, Error, Fetch, Message, Publish};
use quorate_harness::millis;

const LEASE: Duration = Duration::from_secs(600);
const SHORT_SLEEP_MS: u64 = 1000;
/// This outlasts the test, which ends it with a signal.
const LONG_SLEEP_MS: u64 = 3_600_000;
const PATIENCE_MS: u64 = 60_000;
const PAUSED_TENANT: &str = "paused";
/// A job waits for its signal or its last child for this number of rounds.
const WAITING_ROUNDS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    Sleep(u64),
    Signal,
    Children,
}

#[derive(Debug)]
struct Job {
    wait: Wait,
    tenant: String,
    /// The second delivery must not come before this time.
    due_ms: u64,
}

pub(crate) struct WaitingJobs {
    client: Client,
    topic: String,
    open: BTreeMap<u64, Job>,
    /// These wait until `finish`. The last one belongs to the paused tenant.
    lasting: Vec<u64>,
    /// The job of each round.
    rounds: Vec<u64>,
}

impl WaitingJobs {
    /// `prefix` must have a `{tag}`.
    pub(crate) async fn start(client: Client, prefix: &str) -> Result<Self, Error> {
        let topic = format!("{prefix}flows");
        let mut jobs = Self { client, topic, open: BTreeMap::new(), lasting: Vec::new(), rounds: Vec::new() };
        for line in
            ["QSET $ TENANT * RATE 100000 1000", "QSET $ TENANT paused MAXLEN 1", "QPAUSE $ TENANT paused"]
        {
            assert_eq!(jobs.call(&line.replace('$', &jobs.topic)).await?, Reply::OK);
        }
        for (wait, tenant) in [
            (Wait::Sleep(LONG_SLEEP_MS), "a"),
            (Wait::Signal, "b"),
            (Wait::Children, "c"),
            (Wait::Sleep(SHORT_SLEEP_MS), PAUSED_TENANT),
        ] {
            let id = jobs.publish(wait, tenant).await?;
            jobs.lasting.push(id);
        }
        jobs.serve(Duration::ZERO).await?;
        jobs.check_lasting().await?;
        Ok(jobs)
    }

    pub(crate) async fn play_round(&mut self) -> Result<(), Error> {
        let round = self.rounds.len();
        let wait = [Wait::Sleep(SHORT_SLEEP_MS), Wait::Signal, Wait::Children][round % 3];
        let id = self.publish(wait, ["a", "b"][round % 2]).await?;
        self.rounds.push(id);
        if let Some(earlier) = round.checked_sub(WAITING_ROUNDS) {
            self.release(self.rounds[earlier]).await?;
        }
        self.serve(Duration::ZERO).await
    }

    /// Ends all waits, and checks that each job has stored its step and has ended exactly once.
    pub(crate) async fn finish(mut self) -> Result<(), Error> {
        self.check_lasting().await?;
        assert_eq!(self.call(&format!("QRESUME {} TENANT {PAUSED_TENANT}", self.topic)).await?, Reply::OK);
        let unreleased = &self.rounds[self.rounds.len().saturating_sub(WAITING_ROUNDS)..];
        for id in [&self.lasting, unreleased].concat() {
            self.release(id).await?;
        }
        let deadline_ms = millis() + PATIENCE_MS;
        while !self.open.is_empty() {
            assert!(millis() < deadline_ms, "these jobs do not go on: {:?}", self.open);
            self.serve(Duration::from_secs(1)).await?;
        }
        let counts = self.client.get_hash(self.counts()).await?;
        for id in self.lasting.iter().chain(&self.rounds) {
            for event in ["step", "end"] {
                assert_eq!(counts[format!("{event}:{id}").as_bytes()], "1", "the {event} of job {id}");
            }
        }
        assert_eq!(field(&self.call(&format!("QINFO {}", self.topic)).await?, "messages"), Reply::Int(0));
        Ok(())
    }

    /// Checks that the lasting jobs still wait, and that the tenants still have their limits.
    async fn check_lasting(&self) -> Result<(), Error> {
        for (&id, reason) in self.lasting.iter().zip(["sleep", "signal", "children", "tenant_pause"]) {
            let info = self.client.job_info(self.topic.clone(), id).await?.expect("the job is stored");
            assert_eq!((info.waits_for, info.failures), (Some(reason.into()), 0));
            if reason == "sleep" {
                let rest = info.groups[0].due_in.expect("a sleep has an end");
                let whole = Duration::from_millis(LONG_SLEEP_MS);
                assert!(whole / 2 < rest && rest <= whole + Duration::from_secs(1), "{rest:?} are left");
            }
        }
        let refusal =
            self.client.publish(self.topic.clone(), "", Publish::default().tenant(PAUSED_TENANT)).await;
        assert!(
            matches!(&refusal, Err(Error::Refused(failure)) if failure.code == Code::QFull),
            "{refusal:?}"
        );
        let topic = self.call(&format!("QINFO {}", self.topic)).await?;
        assert_eq!(field(&topic, "tenant_rate"), Reply::Array(vec![Reply::Int(100_000), Reply::Int(1000)]));
        Ok(())
    }

    async fn publish(&mut self, wait: Wait, tenant: &str) -> Result<u64, Error> {
        let options = Publish::default().tenant(tenant.to_owned());
        let id = self.client.publish(self.topic.clone(), "job", options).await?;
        // Shard time may be a little ahead of the publisher's clock.
        let due_ms =
            if wait == Wait::Sleep(SHORT_SLEEP_MS) { millis() + SHORT_SLEEP_MS / 2 } else { u64::MAX };
        self.open.insert(id, Job { wait, tenant: tenant.into(), due_ms });
        Ok(id)
    }

    /// Lets the wait of a job end, unless it ends by itself.
    async fn release(&mut self, id: u64) -> Result<(), Error> {
        let Some(job) = self.open.get_mut(&id).filter(|job| job.due_ms == u64::MAX) else { return Ok(()) };
        job.due_ms = 0;
        if job.wait == Wait::Children {
            return self.end_child(id, "second").await;
        }
        assert_eq!(self.call(&format!("QSIGNAL {} {id} go value", self.topic)).await?, Reply::Int(1));
        Ok(())
    }

    async fn serve(&mut self, block: Duration) -> Result<(), Error> {
        let options = Fetch::default().count(100).block(block).detached(LEASE);
        for delivery in self.client.fetch(self.topic.clone(), options).await? {
            let job = self.open.get(&delivery.id).unwrap_or_else(|| panic!("{delivery:?} has ended before"));
            assert_eq!((&delivery.tenant, delivery.failures), (&Some(job.tenant.clone().into()), 0));
            match delivery.attempt {
                1 => self.begin(&delivery, job.wait).await?,
                2 if millis() >= job.due_ms => self.end(&delivery, job.wait).await?,
                _ => panic!("{job:?} is not due: {delivery:?}"),
            }
        }
        Ok(())
    }

    async fn begin(&self, delivery: &Message, wait: Wait) -> Result<(), Error> {
        let step =
            self.client.transaction().command(words(&format!("QSTEP {} first v", self.name_of(delivery))));
        step.incr_field(self.counts(), format!("step:{}", delivery.id), 1)
            .exec()
            .await?
            .expect("nothing is watched");
        if wait == Wait::Children {
            for child in ["first", "second"] {
                let (topic, parent) = (self.children_of(delivery.id), self.name_of(delivery));
                self.call(&format!("PUB {topic} {child} PARENT {parent} {child}")).await?;
            }
            self.end_child(delivery.id, "first").await?;
        }
        assert_eq!(self.wait(delivery, wait).await?, Reply::Nil);
        Ok(())
    }

    async fn end(&mut self, delivery: &Message, wait: Wait) -> Result<(), Error> {
        let step = self.call(&format!("QSTEP {} first again", self.name_of(delivery))).await?;
        assert_eq!(step, Reply::Int(2), "the step is stored");
        let Reply::Array(entries) = self.wait(delivery, wait).await? else {
            panic!("{delivery:?} waits again")
        };
        let values = match wait {
            Wait::Sleep(SHORT_SLEEP_MS) => vec![Reply::Nil],
            Wait::Sleep(_) | Wait::Signal => vec![Reply::text("value")],
            Wait::Children => vec![Reply::text("first"), Reply::text("second")],
        };
        assert_eq!(entries.iter().map(|entry| field(entry, "value")).collect::<Vec<_>>(), values);
        assert!(entries.iter().all(|entry| field(entry, "state") == Reply::text("done")), "{entries:?}");
        let end = self.client.transaction().ack(delivery);
        end.incr_field(self.counts(), format!("end:{}", delivery.id), 1)
            .exec()
            .await?
            .expect("nothing is watched");
        self.open.remove(&delivery.id);
        Ok(())
    }

    async fn wait(&self, delivery: &Message, wait: Wait) -> Result<Reply, Error> {
        let entries = match wait {
            Wait::Sleep(ms) => format!("SLEEP go {ms}"),
            Wait::Signal => format!("SIGNAL go TIMEOUT {LONG_SLEEP_MS}"),
            Wait::Children => "CHILDREN first second".into(),
        };
        self.call(&format!("QWAIT {} {entries}", self.name_of(delivery))).await
    }

    /// Acknowledges the next child of a job, with its name as the result.
    async fn end_child(&self, parent: u64, name: &str) -> Result<(), Error> {
        let topic = self.children_of(parent);
        let children = self.client.fetch(topic.clone(), Fetch::default().detached(LEASE)).await?;
        let [child] = &children[..] else { panic!("job {parent} has lost its {name} child") };
        assert_eq!((&child.body[..], child.attempt), (name.as_bytes(), 1));
        assert_eq!(self.call(&format!("ACK {topic} {}@1 RESULT {name}", child.id)).await?, Reply::Int(1));
        Ok(())
    }

    async fn call(&self, line: &str) -> Result<Reply, Error> {
        self.client.call(words(line)).await
    }

    fn name_of(&self, delivery: &Message) -> String {
        format!("{} {}@{}", self.topic, delivery.id, delivery.attempt)
    }

    fn children_of(&self, parent: u64) -> String {
        format!("{}:children:{parent}", self.topic)
    }

    fn counts(&self) -> String {
        format!("{}:counts", self.topic)
    }
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn field(reply: &Reply, name: &str) -> Reply {
    let Reply::Map(fields) = reply else { panic!("{reply:?} is no map") };
    let found = fields.iter().find(|(key, _)| *key == Reply::text(name));
    found.unwrap_or_else(|| panic!("{reply:?} has no {name}")).1.clone()
}
