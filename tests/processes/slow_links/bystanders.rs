//! Clients that must not suffer from what a test does: one on each running node, which holds a lock
//! with a short lease and writes a small key.

use std::fmt;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_harness::millis;
use quorate_harness::resp::{RespClient, Value};

use super::linked_cluster::{LinkedCluster, errors_in};

pub(super) const SHORT_LEASE_MS: u64 = 2000;
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Harm {
    pub(super) lost_locks: usize,
    errors: Vec<String>,
    new_terms: u64,
    slowest_ms: u64,
}

impl Harm {
    pub(super) fn assert_none(&self) {
        assert!(self.lost_locks == 0 && self.errors.is_empty() && self.new_terms == 0, "{self}");
    }
}

impl fmt::Display for Harm {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lost_locks, errors, new_terms, slowest_ms } = self;
        write!(out, "{new_terms} new terms; bystanders: {lost_locks} lost locks, ")?;
        write!(out, "slowest reply {slowest_ms} ms, {} errors", errors.len())?;
        errors.first().map_or(Ok(()), |first| write!(out, " ({first})"))
    }
}

pub(super) struct Bystanders {
    /// A thread ends when its sender is dropped.
    threads: Vec<(Sender<()>, JoinHandle<Harm>)>,
    first_term: u64,
}

impl Bystanders {
    /// Returns when all of them hold their locks.
    pub(super) fn start(linked: &LinkedCluster, lease_ms: u64) -> Self {
        let start = |node| {
            let (mut client, name, lease) =
                (linked.client(node), format!("bystander:{node}"), lease_ms.to_string());
            let token = client.ask(["LOCK", &name, "TTL", &lease, "WAIT", "30000"]);
            assert!(matches!(token, Value::Int(_)), "{token}");
            let (running, end) = channel();
            (running, std::thread::spawn(move || run(client, &name, &lease, &end)))
        };
        Self { threads: linked.running_nodes().map(start).collect(), first_term: linked.term() }
    }

    pub(super) fn finish(self, linked: &LinkedCluster) -> Harm {
        let threads: Vec<_> = self.threads.into_iter().map(|(_, thread)| thread).collect();
        let mut total = Harm::default();
        for thread in threads {
            let harm = thread.join().expect("the bystander does not panic");
            total.lost_locks += harm.lost_locks;
            total.errors.extend(harm.errors);
            total.slowest_ms = total.slowest_ms.max(harm.slowest_ms);
        }
        Harm { new_terms: linked.term() - self.first_term, ..total }
    }
}

fn run(mut client: RespClient, name: &str, lease: &str, end: &Receiver<()>) -> Harm {
    let mut harm = Harm::default();
    let mut is_running = true;
    while is_running {
        // One round follows the end, and shows that the lock is still held.
        is_running = end.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout);
        for command in [&["SET", name, "small"][..], &["RENEW", name, "TTL", lease]] {
            let start = millis();
            let reply = client.try_ask(command);
            harm.slowest_ms = harm.slowest_ms.max(millis() - start);
            match reply {
                None | Some(Value::Nil(_)) => return Harm { lost_locks: 1, ..harm },
                Some(reply) => harm.errors.extend(errors_in(vec![reply])),
            }
        }
    }
    harm
}
