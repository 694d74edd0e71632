//! A job that waits must come again when its signal, its deadline or the end of its last child has
//! come, and not before. The leader restarts during one of these.

use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, RECOVERY_US};
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

const TIMEOUT_MS: u64 = 3000;

struct Job<'a> {
    cluster: &'a mut Cluster,
    id: u64,
    delivery: String,
    /// The number of events before the one with the restart.
    calm_events: u64,
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.ask("QSET t MAXDELIVER 1")?;
    cluster.run_for(RECOVERY_US)?;
    let (id, calm_events) = (number(&cluster.ask("PUB t job")?), cluster.rng.below(4));
    let mut job = Job { cluster, id, delivery: String::new(), calm_events };
    job.resume("its publication")?;
    job.receive_signals()?;
    job.time_out()?;
    job.join_children()
}

impl Job<'_> {
    fn resume(&mut self, event: &str) -> CheckResult {
        let delivery = self.cluster.next_delivery("t", 1000)?;
        self.delivery = delivery.ok_or_else(|| format!("the job does not run after {event}"))?;
        Ok(())
    }

    fn still_waits(&mut self) -> CheckResult {
        self.cluster.next_delivery("t", 100)?.map_or(Ok(()), |_| Err("the job runs too early".into()))
    }

    /// Without `states`, the job must begin to wait.
    fn wait(&mut self, what: &str, states: &[&'static str]) -> CheckResult {
        let reply = self.cluster.ask(&format!("QWAIT t {} {what}", self.delivery))?;
        let found = elements(&reply).iter().map(|entry| field(entry, "state").clone());
        let is_right = if states.is_empty() {
            reply == Reply::Nil
        } else {
            found.eq(states.iter().copied().map(Reply::text))
        };
        if is_right { Ok(()) } else { Err(format!("the wait for {what} gives {reply:?}, not {states:?}")) }
    }

    fn cause(&mut self, event: &str) -> CheckResult {
        if self.calm_events == 0 {
            self.cluster.lose_reply("t", event)?;
        }
        self.calm_events = self.calm_events.wrapping_sub(1);
        self.cluster.ask(event).map(drop)
    }

    fn receive_signals(&mut self) -> CheckResult {
        self.cluster.ask(&format!("QSIGNAL t {} early v", self.id))?;
        self.wait("SIGNAL early", &["done"])?;
        self.wait("SIGNAL late", &[])?;
        if self.cluster.ask(&format!("ACK t {}", self.delivery))? != Reply::Int(0) {
            return Err("a delivery that has waited can acknowledge its job".into());
        }
        self.cluster.ask(&format!("QSIGNAL t {} other v", self.id))?;
        self.still_waits()?;
        self.cause(&format!("QSIGNAL t {} late v", self.id))?;
        self.resume("its signal")?;
        self.wait("SIGNAL late", &["done"])
    }

    /// The job is woken in the middle, and waits again.
    fn time_out(&mut self) -> CheckResult {
        let wait = format!("SIGNAL never TIMEOUT {TIMEOUT_MS}");
        self.wait(&wait, &[])?;
        self.cluster.run_for(TIMEOUT_MS * 500)?;
        self.cluster.ask(&format!("QRETRY t {}", self.id))?;
        self.resume("QRETRY")?;
        self.wait(&wait, &[])?;
        self.cluster.run_for(TIMEOUT_MS * 500)?;
        self.resume("its deadline")?;
        self.wait(&wait, &["timeout"])
    }

    fn join_children(&mut self) -> CheckResult {
        let mut ends = Vec::new();
        for (name, end) in
            [("a", "ACK {t}c # RESULT v"), ("b", "NACK {t}c #@1 DEAD"), ("c", "QREMOVE {t}c #")]
        {
            let spawn = format!("PUB {{t}}c job PARENT t {} {name}", self.delivery);
            let id = self.cluster.ask(&spawn)?;
            if self.cluster.ask(&spawn)? != id {
                return Err(format!("the child {name} was stored twice"));
            }
            self.cluster.next_delivery("{t}c", 1000)?.ok_or("a child is not delivered")?;
            ends.push(end.replace('#', &number(&id).to_string()));
        }
        self.wait("CHILDREN a b c", &[])?;
        while !ends.is_empty() {
            self.still_waits()?;
            let end = ends.swap_remove(self.cluster.rng.index(ends.len()));
            self.cause(&end)?;
        }
        self.resume("the end of its last child")?;
        self.wait("CHILDREN a b c", &["done", "failed", "failed"])
    }
}
