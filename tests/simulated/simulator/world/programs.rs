//! Runs each of the `programs` again and again, until the load stops.
//!
//! A fault may interrupt a program. One that was never complete runs again after the last fault. If
//! it does not reach its end then either, the run is undecided.

use std::task::{Context, Poll, Waker};

use quorate_engine::effect::SentinelView;
use quorate_engine::effect::{Input, Request};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::peer::Push;
use quorate_protocol::reply::Reply;

use super::World;
use crate::check::deletions;
use crate::check::verdicts::Verdict;
use crate::parts::event::Event;
use crate::parts::programs::{Host, NodeLife, Program, Stop};
use crate::programs::{
    batch_reader, cancelled_wait, crashing_worker, deleter, durable_hash, expired_job, pipeline,
    resubmitted_job, steered_jobs, strict_job, throttles,
};

/// Starts a program for a cluster with this number of shards.
type Start = fn(Host, u16) -> Program;

const PROPERTIES: [(&str, Start); 12] = [
    ("a strict transaction is whole or has no effect", |host, _| Box::pin(strict_job::run(host))),
    ("a duplicate is shown, and FORGET frees its ID", |host, _| Box::pin(resubmitted_job::run(host))),
    ("an expired job becomes a dead letter", |host, _| Box::pin(expired_job::run(host))),
    ("a hash in a durable database stays whole", |host, _| Box::pin(durable_hash::run(host))),
    ("a removed job never commits", |host, _| Box::pin(steered_jobs::remove(host))),
    ("a retried job is neither lost nor doubled", |host, _| Box::pin(steered_jobs::retry(host))),
    (pipeline::RETRY, |host, _| Box::pin(pipeline::retry(host))),
    (pipeline::REMOVAL, |host, _| Box::pin(pipeline::remove(host))),
    ("rates and pauses hold", |host, _| Box::pin(throttles::run(host))),
    ("only the guilty job dies", |host, _| Box::pin(crashing_worker::run(host))),
    ("a cancelled wait ends", |host, shards| Box::pin(cancelled_wait::run(host, shards))),
    ("a batch of reads caches no stale value", |host, _| Box::pin(batch_reader::run(host))),
];
/// The programs for `Plan::deletions`.
const DELETIONS: [(&str, Start); 1] = [(deletions::PROPERTY, |host, _| Box::pin(deleter::run(host)))];
/// After the last fault, the programs have this time to end.
const END_TIMEOUT_US: u64 = 60_000_000;
const LAST_ATTEMPTS: usize = 10;
/// A cluster that restarts serves clients again within this time.
const RESTART_US: u64 = 5_000_000;

impl World {
    pub fn schedule_programs(&mut self) {
        if self.planned_programs().next().is_some() {
            self.schedule(1_000_000, Event::Programs);
        }
    }

    fn planned_programs(&self) -> impl Iterator<Item = (&'static str, Start)> + use<> {
        let lists =
            [self.plan.programs.then_some(&PROPERTIES[..]), self.plan.deletions.then_some(&DELETIONS[..])];
        lists.into_iter().flatten().flatten().copied()
    }

    pub(crate) fn still_runs(&self, (at, life): NodeLife) -> bool {
        self.nodes[at].is_up() && self.nodes[at].life == life
    }

    pub(crate) fn update_host(&self) {
        let mut host = self.host.0.borrow_mut();
        let level = |at: usize| Some(self.nodes[at].engine.as_ref()?.feature_level());
        let usable = (0..self.nodes.len()).filter(|at| level(*at) == Some(FeatureLevel::NEWEST));
        host.nodes = usable.map(|at| (at, self.nodes[at].life)).collect();
        host.have_all_risen = host.nodes.len() == self.nodes.len();
        host.open.retain(|_, node| self.still_runs(*node));
        host.time_us = self.time;
    }

    /// Lets each program continue, and schedules the next step.
    pub fn programs_step(&mut self) {
        self.update_host();
        let may_start = !self.load_stopped && !self.host.0.borrow().nodes.is_empty();
        for (property, start) in self.planned_programs() {
            if may_start && self.host.random_below(10) == 0 {
                self.programs.entry(property).or_insert_with(|| start(self.host.clone(), self.plan.shards));
            }
            let Some(mut program) = self.programs.remove(property) else { continue };
            match program.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Pending => _ = self.programs.insert(property, program),
                Poll::Ready(Err(Stop::Violation(text))) => self.fail(property, text),
                Poll::Ready(Ok(())) => self.attempts.entry(property).or_default().complete += 1,
                Poll::Ready(Err(Stop::Fault)) => self.attempts.entry(property).or_default().interrupted += 1,
            }
        }
        self.post_program_inputs();
        if !self.load_stopped || !self.programs.is_empty() {
            self.schedule(self.time + 1 + self.host.random_below(8000), Event::Programs);
        }
    }

    /// Passes to the nodes what the programs have sent.
    pub(crate) fn post_program_inputs(&mut self) {
        let inputs = std::mem::take(&mut self.host.0.borrow_mut().inputs);
        for (node, input) in inputs {
            if self.still_runs(node) && self.answer_from_cache(node.0, &input).is_none() {
                self.note(node.0, &[95], || format!("gets {input:?}"));
                self.post(node.0, input);
            }
        }
    }

    fn answer_from_cache(&mut self, at: usize, input: &Input) -> Option<()> {
        let Input::Requests { conn, requests } = input else { return None };
        let [Request { id, kind, .. }] = &requests[..] else { return None };
        let op = kind.op()?;
        let node = &self.nodes[at];
        let reply = node.read_cache.reply(op, |_| true, || node.clock.read(self.time).mono)?;
        self.reply_to_program(at, *conn, *id, reply);
        Some(())
    }

    pub fn reply_to_program(&mut self, at: usize, conn: u64, request: u64, reply: Reply) {
        self.note(at, &[96, conn, request], || format!("replies to {request} on {conn}: {reply:?}"));
        self.host.0.borrow_mut().replies.insert((conn, request), reply);
    }

    pub fn push_to_program(&mut self, at: usize, conn: u64, push: Push) {
        self.note(at, &[97, conn], || format!("pushes to {conn}: {push:?}"));
        let mut host = self.host.0.borrow_mut();
        match push {
            Push::Message(delivery) => host.deliveries.entry(conn).or_default().push(delivery),
            Push::Removed(job) => host.removals.entry(conn).or_default().push(job),
            Push::Live(_) => *host.live_messages.entry(conn).or_default() += 1,
            _ => {}
        }
    }

    /// Performs `Effect::Sentinel`. Only scenarios have Sentinels, so all clients are programs.
    pub fn set_sentinel_view(&mut self, at: usize, view: &SentinelView) {
        self.note(at, &[98], || format!("{view:?}"));
        if !view.is_ready {
            self.host.0.borrow_mut().open.retain(|_, (node, _)| *node != at);
        }
    }

    /// Performs `Effect::MessagesMissed`.
    pub fn close_subscribers(&mut self, at: usize, conns: Vec<u64>) {
        for conn in conns {
            self.close_connection(at, conn, "it may have missed a message".into());
        }
    }

    /// Repeats the programs that were never complete, and records the verdicts of all. Returns
    /// false if a check fails.
    pub fn conclude_programs(&mut self) -> bool {
        self.planned_programs().all(|(property, start)| {
            let verdict = self.repeat_until_complete(property, start);
            self.record_verdict(property, verdict)
        })
    }

    fn repeat_until_complete(&mut self, property: &'static str, start: Start) -> Verdict {
        let mut remaining = LAST_ATTEMPTS;
        while self.attempts.get(property).is_none_or(|attempts| attempts.complete == 0) {
            self.update_host();
            if self.host.0.borrow().nodes.is_empty() {
                // The upgrade is not finished.
                return Verdict::NotApplicable;
            }
            if remaining == 0 || !self.lift_limits() {
                return Verdict::Undecided;
            }
            remaining -= 1;
            self.programs.insert(property, start(self.host.clone(), self.plan.shards));
            self.programs_step();
            self.programs_end();
        }
        Verdict::Passed
    }

    /// Restarts the nodes without the low limits under which some programs can never be complete.
    /// Returns false if a check fails.
    fn lift_limits(&mut self) -> bool {
        if !self.plan.lift_limits() {
            return self.checks.violation.is_none();
        }
        for at in 0..self.nodes.len() {
            self.crash(at, false, false);
            self.schedule(self.time + 1000, Event::Start { node: at });
        }
        self.run_until(self.time + RESTART_US)
    }

    /// Called after the last fault. Returns false if a check fails.
    pub fn programs_end(&mut self) -> bool {
        let deadline = self.time + END_TIMEOUT_US;
        while let Some(&property) = self.programs.keys().next() {
            if self.time > deadline {
                self.fail(property, "a request has no reply a minute after the last fault".into());
            }
            if !self.run_until(self.time + 100_000) {
                return false;
            }
        }
        true
    }
}
