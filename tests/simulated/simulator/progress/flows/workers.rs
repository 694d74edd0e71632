//! Runs the flows as a library does: a handler repeats a command that finds no room for one lease,
//! and then returns its job without a failure.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use quorate_protocol::reply::{Code, Reply};

use super::jobs::{Action, Job};
use crate::history::message_of;
use crate::parts::programs::{Connection, Stop, command, unless_error};
use crate::progress::client::{Client, ENDLESS_MS, RETRY_US, Task, race};
use crate::progress::locks;
use crate::progress::seen::Sight;
use crate::replies::elements;

const LEASE_MS: u64 = 3000;
/// Nodes measure their memory once in this time. Real steps are small against a reserve, so the
/// steps between two measurements must be that here too.
const STEP_US: u64 = 20_000;

/// Why a handler stops before the end of its job.
enum Halt {
    /// The job waits, or has another delivery.
    DeliveryEnded,
    NoRoom,
}

struct Worker<'a> {
    client: &'a Client,
    jobs: &'a [Job],
    connection: RefCell<Connection>,
    is_subscribed: bool,
}

/// Serves a topic for ever, with a new connection after each fault.
pub(super) async fn run(client: Rc<Client>, jobs: Rc<[Job]>, topic: String) -> Result<(), Stop> {
    let (is_subscribed, handlers) = (client.chance(50), client.host.pick(&[2, 4, 6]));
    loop {
        let life = async {
            let connection = RefCell::new(client.host.connect()?);
            let worker = Worker { client: &client, jobs: &jobs, connection, is_subscribed };
            if is_subscribed {
                worker.ask(&format!("SUB {topic} PREFETCH {handlers} LEASE {LEASE_MS}")).await?;
            }
            let mut handlers: Vec<Task<'_>> =
                Vec::from_iter((0..handlers).map(|_| Box::pin(worker.serve(&topic)) as _));
            poll_fn(|cx| {
                let ended = handlers.iter_mut().map(|it| it.as_mut().poll(cx)).find(Poll::is_ready);
                ended.unwrap_or(Poll::Pending)
            })
            .await
        };
        if let violation @ Err(Stop::Violation(_)) = life.await {
            return violation;
        }
        client.host.sleep(RETRY_US).await;
    }
}

impl Worker<'_> {
    /// Returns `None` if the command has found no room for a whole lease.
    async fn ask_for_a_lease(&self, line: &str) -> Result<Option<Reply>, Stop> {
        let host = &self.client.host;
        let end_us = host.time_us() + LEASE_MS * 1000;
        while host.time_us() < end_us {
            let request = self.connection.borrow_mut().send(command(line), None);
            let reply = self.connection.borrow().reply_or_error(request);
            match reply.await? {
                Reply::Error(failure) if [Code::Oom, Code::Busy, Code::TryAgain].contains(&failure.code) => {
                    host.sleep(RETRY_US).await;
                }
                reply => return unless_error(reply).map(Some),
            }
        }
        Ok(None)
    }

    async fn ask(&self, line: &str) -> Result<Reply, Stop> {
        self.ask_for_a_lease(line).await?.ok_or(Stop::Fault)
    }

    async fn serve(&self, topic: &str) -> Result<(), Stop> {
        loop {
            let (id, attempt, body) = if self.is_subscribed {
                let delivery = self.connection.borrow().delivery(topic, "default");
                let delivery = delivery.await?;
                (delivery.id, delivery.attempt, delivery.body)
            } else {
                let reply = self.ask(&format!("FETCH {topic} BLOCK {ENDLESS_MS} LEASE {LEASE_MS}")).await?;
                let (id, attempt, body) = elements(&reply).first().and_then(message_of).ok_or(Stop::Fault)?;
                (id, attempt, body.clone())
            };
            let index: usize = String::from_utf8_lossy(&body).parse().expect("a body is an index");
            let (job, receipt) = (&self.jobs[index], format!("{topic} {id}@{attempt}"));
            if let Some(earlier) = job.follows.filter(|at| !self.jobs[*at].may_have_ended.get()) {
                return Err(Stop::Violation(format!(
                    "job {index} runs before job {earlier} of its key has ended"
                )));
            }
            let extensions = async {
                loop {
                    self.client.host.sleep(LEASE_MS * 1000 / 3).await;
                    self.ask(&format!("EXTEND {receipt} LEASE {LEASE_MS}")).await?;
                }
            };
            if let Err(Halt::NoRoom) = race(self.handle(job, &receipt), extensions).await? {
                self.client.note(Sight::JobWithoutRoom);
                self.ask(&format!("NACK {receipt} KEEP DELAY 1000")).await?;
            }
        }
    }

    async fn handle(&self, job: &Job, receipt: &str) -> Result<Result<(), Halt>, Stop> {
        for (at, action) in job.actions.iter().enumerate().skip(job.position.get()) {
            if let Err(halt) = self.perform(job, receipt, at, action).await? {
                return Ok(Err(halt));
            }
            job.position.set(job.position.get().max(at + 1));
        }
        let mut commit = format!("ACK {receipt}");
        if let Some(waiting) = job.signals.map(|at| &self.jobs[at]) {
            commit += &format!("; QSIGNAL {} {} go v", waiting.topic, waiting.id.get());
        }
        job.may_have_ended.set(true);
        Ok(self.ask_for_a_lease(&commit).await?.map(drop).ok_or(Halt::NoRoom))
    }

    async fn perform(
        &self,
        job: &Job,
        receipt: &str,
        at: usize,
        action: &Action,
    ) -> Result<Result<(), Halt>, Stop> {
        let line = match action {
            Action::Step(bytes) => {
                self.client.host.sleep(STEP_US + self.client.host.random_below(STEP_US)).await;
                format!("QSTEP {receipt} s{at} v{}", "v".repeat(usize::try_from(*bytes).unwrap_or(0)))
            }
            Action::Sleep(ms) => format!("QWAIT {receipt} SLEEP s{at} {ms}"),
            Action::Lock => {
                format!("LOCK {} OWNER {} TTL 500 WAIT {ENDLESS_MS}", job.topic, self.client.new_name())
            }
            Action::AwaitSignal | Action::AwaitNothing => format!("QWAIT {receipt} SIGNAL go"),
            Action::Spawn(child) => {
                format!("PUB {} {child} PARENT {receipt} c{child}", self.jobs[*child].topic)
            }
            Action::Join(children) => {
                let names: Vec<_> = children.iter().map(|child| format!("c{child}")).collect();
                format!("QWAIT {receipt} CHILDREN {}", names.join(" "))
            }
        };
        // A fault may lose the reply to a wait.
        if *action == Action::AwaitSignal {
            job.is_waiting_for_signal.set(true);
        }
        Ok(match self.ask_for_a_lease(&line).await? {
            None => Err(Halt::NoRoom),
            Some(Reply::Nil | Reply::Int(0)) => Err(Halt::DeliveryEnded),
            Some(Reply::Int(token)) if *action == Action::Lock => {
                // The lock may have expired, and then UNLOCK gets an error.
                self.connection.borrow_mut().send(command(&locks::unlock(&job.topic, token)), None);
                Ok(())
            }
            Some(_) => Ok(()),
        })
    }
}
