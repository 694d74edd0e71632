//! Starts all clients of the soak test.

use std::sync::Arc;

use clap::ValueEnum;
use quorate_harness::rng::Rng;
use tokio::task::JoinHandle;

use super::counters::Counters;
use super::faults::Soak;
use super::locks::Locks;
use super::queues::Queues;
use super::registers::Registers;
use super::{availability_probe, health};

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum FalseAck {
    Register,
    Counter,
    Token,
    Message,
}

/// The clients of the soak test, and what they have recorded for the final audit.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) registers: Arc<Registers>,
    pub(super) counters: Arc<Counters>,
    pub(super) locks: Arc<Locks>,
    pub(super) queues: Arc<Queues>,
    pub(super) tasks: Vec<JoinHandle<()>>,
    pub(super) threads: Vec<std::thread::JoinHandle<()>>,
    false_ack: Option<FalseAck>,
}

impl Load {
    /// Records the false acknowledgement that `--false-ack` requests, to show that the audit
    /// detects it. This happens after the load has ended and before the audit. The exception is a
    /// false token: it is recorded at the start, because tokens are checked as soon as they are
    /// granted.
    pub(super) fn record_false_ack(&self) {
        match self.false_ack {
            Some(FalseAck::Register) => self.registers.record_false_ack(),
            Some(FalseAck::Counter) => self.counters.record_false_ack(),
            Some(FalseAck::Message) => self.queues.record_false_ack(),
            Some(FalseAck::Token) | None => {}
        }
    }

    pub(super) fn new(shards: u16, false_ack: Option<FalseAck>) -> Self {
        let this = Self {
            registers: Arc::new(Registers::new(shards)),
            counters: Arc::new(Counters::new()),
            locks: Arc::default(),
            queues: Arc::new(Queues::new(shards)),
            tasks: Vec::new(),
            threads: Vec::new(),
            false_ack,
        };
        if let Some(FalseAck::Token) = false_ack {
            this.locks.record_false_ack();
        }
        this
    }

    /// Starts the clients. They continue with what earlier clients have recorded.
    pub(super) fn start(&mut self, soak: &Soak, seed: u64) {
        let runtime = &soak.handle;
        let (clients, ledger) = (&soak.clients, &soak.ledger);
        let mut part = 1000;
        let mut rng = || {
            part += 1;
            Rng::new(seed, part)
        };
        let tasks = &mut self.tasks;
        tasks.push(runtime.spawn(Arc::clone(clients).renew(Arc::clone(ledger))));
        for at in 0..self.registers.len() {
            let (clients, ledger) = (Arc::clone(clients), Arc::clone(ledger));
            tasks.push(runtime.spawn(Arc::clone(&self.registers).write(at, clients, ledger, rng())));
        }
        for id in 1..=soak.extra_node {
            let address = soak.cluster.address(id).to_string();
            let reader = Arc::clone(&self.registers).read(address.clone(), Arc::clone(ledger), rng());
            tasks.push(runtime.spawn(reader));
            let digests = health::compare_digests(id as u64, address.clone(), Arc::clone(ledger));
            tasks.push(runtime.spawn(digests));
            if id < soak.extra_node {
                tasks.push(runtime.spawn(availability_probe::probe(id, address, Arc::clone(ledger), rng())));
            }
        }
        for worker in 0..9 {
            let (clients, ledger) = (Arc::clone(clients), Arc::clone(ledger));
            tasks.push(runtime.spawn(Arc::clone(&self.locks).acquire_and_release(
                worker,
                clients,
                ledger,
                rng(),
            )));
            let (clients, ledger) = (Arc::clone(&soak.clients), Arc::clone(&soak.ledger));
            tasks.push(runtime.spawn(Arc::clone(&self.counters).increment(worker, clients, ledger, rng())));
        }
        for at in 0..self.queues.len() {
            let (clients, ledger) = (Arc::clone(clients), Arc::clone(ledger));
            tasks.push(runtime.spawn(Arc::clone(&self.queues).publish(at, clients, ledger, rng())));
            let consumers = [(0, Some(0)), (1, Some(0)), (1, Some(1)), (2, Some(1)), (2, None)];
            for (offset, group) in consumers {
                let (clients, ledger) = (Arc::clone(&soak.clients), Arc::clone(&soak.ledger));
                let consumer =
                    Arc::clone(&self.queues).consume(at, group, at + offset, clients, ledger, rng());
                tasks.push(runtime.spawn(consumer));
            }
        }
        let nodes: Vec<_> = (1..soak.extra_node).map(|id| soak.cluster.address(id)).collect();
        for nth in 0..3 {
            let (counters, ledger) = (Arc::clone(&self.counters), Arc::clone(ledger));
            let (nodes, rng) = (nodes.clone(), rng());
            let work = move || counters.increment_plainly(nth, &nodes, &ledger, rng);
            self.threads.push(std::thread::spawn(work));
        }
    }
}
