//! Load and audit of counters: an acknowledged increment takes effect exactly once.
//!
//! Clients with a session resend an increment until its outcome is known. Clients without a session
//! use the Redis protocol and do not resend. If such a client loses its connection, the increment
//! may have taken effect or not, and the audit accepts both.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_client::Client;
use quorate_harness::Client as Plain;
use quorate_harness::rng::Rng;

use super::clients::{Clients, pause};
use super::results::{Ledger, Operation, Phase};

/// The number of counters that are incremented in client sessions. The others (`PLAIN`) are
/// incremented by clients without a session.
const IN_SESSIONS: usize = 6;
const PLAIN: usize = 3;

#[derive(Debug)]
struct Counter {
    key: String,
    sent: AtomicU64,
    acknowledged: AtomicU64,
    in_doubt: AtomicU64,
}

impl Counter {
    fn new(key: String) -> Self {
        let [sent, acknowledged, in_doubt] = [(); 3].map(|()| AtomicU64::new(0));
        Self { key, sent, acknowledged, in_doubt }
    }

    /// Records that an increment is about to be sent. Returns the number of increments that were
    /// acknowledged before. The value in the reply must be higher.
    fn begin(&self) -> u64 {
        let known = self.acknowledged.load(Ordering::SeqCst);
        self.sent.fetch_add(1, Ordering::SeqCst);
        known
    }

    /// Checks the new value that an increment returned. It must be higher than `known`, the number
    /// of increments that were acknowledged before the request, and not higher than the number of
    /// increments that were sent.
    fn answered(&self, known: u64, value: u64, ledger: &Ledger) {
        self.acknowledged.fetch_add(1, Ordering::SeqCst);
        let sent = self.sent.load(Ordering::SeqCst);
        if value <= known || value > sent {
            let key = &self.key;
            ledger.violation(&format!(
                "INCR {key} returned {value}, but {known} increments were acknowledged before and {sent} were sent"
            ));
        }
        ledger.served(ledger.shard_of(&self.key));
    }
}

/// All counters.
#[derive(Debug)]
pub(super) struct Counters(Vec<Counter>);

impl Counters {
    pub(super) fn new() -> Self {
        let in_sessions = (0..IN_SESSIONS).map(|n| format!("counter-{n}"));
        let plain = (0..PLAIN).map(|n| format!("plain-counter-{n}"));
        Self(in_sessions.chain(plain).map(Counter::new).collect())
    }

    /// Increments random counters in a client session until the load ends.
    pub(super) async fn increment(
        self: Arc<Self>,
        client_index: usize,
        clients: Arc<Clients>,
        ledger: Arc<Ledger>,
        mut rng: Rng,
    ) {
        while ledger.phase() == Phase::Work {
            let counter = &self.0[rng.index(IN_SESSIONS)];
            let known = counter.begin();
            match clients.at(client_index).incr(counter.key.clone(), 1).await {
                Ok(value) => {
                    counter.answered(known, u64::try_from(value).unwrap_or(0), &ledger);
                    ledger.acknowledged(Operation::Incr);
                }
                Err(error) => {
                    if ledger.failed("INCRBY", &error) {
                        counter.in_doubt.fetch_add(1, Ordering::SeqCst);
                    }
                }
            }
            pause(&mut rng, 20..80).await;
        }
    }

    /// Increments a counter on connections without a client session. This function blocks, so it
    /// runs on its own thread.
    pub(super) fn increment_plainly(&self, nth: usize, nodes: &[SocketAddr], ledger: &Ledger, mut rng: Rng) {
        let counter = &self.0[IN_SESSIONS + nth % PLAIN];
        let mut connection = None;
        let mut at = nth;
        while ledger.phase() == Phase::Work {
            std::thread::park_timeout(Duration::from_millis(rng.between(20..80)));
            if connection.is_none() {
                at += 1;
                connection = Plain::try_new(nodes[at % nodes.len()]);
            }
            let Some(open) = connection.as_mut() else { continue };
            let known = counter.begin();
            let answer = open.try_ask_line(&format!("INCR {}", counter.key));
            let never = ["-CLUSTERDOWN", "-TRYAGAIN", "-BUSY", "-LOADING"];
            match answer {
                Some(answer) if answer.starts_with("-ERR the session of") => {
                    // The node was cut off from the cluster for so long that its session ended. The
                    // increment had no effect, and the client must connect again.
                    ledger.plain_failure(false);
                    connection = None;
                }
                Some(answer) if never.iter().any(|code| answer.starts_with(code)) => {
                    ledger.plain_failure(false)
                }
                Some(answer) if answer.starts_with("-OOM") => ledger.out_of_memory("INCR"),
                Some(answer) if answer.starts_with("-INDOUBT") => {
                    counter.in_doubt.fetch_add(1, Ordering::SeqCst);
                    ledger.plain_failure(true);
                }
                Some(answer) => match answer.parse() {
                    Ok(value) => {
                        counter.answered(known, value, ledger);
                        ledger.acknowledged(Operation::PlainIncr);
                    }
                    Err(_) => {
                        ledger.violation(&format!("INCR {}: {answer}", counter.key));
                        return;
                    }
                },
                None => {
                    counter.in_doubt.fetch_add(1, Ordering::SeqCst);
                    ledger.plain_failure(true);
                    connection = None;
                }
            }
        }
    }

    /// Checks that the value of each counter is at least the number of acknowledged increments, and
    /// at most this number plus the number of increments with an unknown outcome.
    pub(super) async fn audit(&self, client: &Client, ledger: &Ledger) {
        for counter in &self.0 {
            let value = match client.get(counter.key.clone()).await {
                Ok(value) => {
                    value.and_then(|value| String::from_utf8_lossy(&value).parse().ok()).unwrap_or(0)
                }
                Err(error) => {
                    ledger.violation(&format!("{} cannot be read in the final audit: {error}", counter.key));
                    continue;
                }
            };
            let acknowledged = counter.acknowledged.load(Ordering::SeqCst);
            let doubt = counter.in_doubt.load(Ordering::SeqCst);
            if !(acknowledged..=acknowledged + doubt).contains(&value) {
                let key = &counter.key;
                ledger.violation(&format!(
                    "{key} is {value}, but {acknowledged} increments were acknowledged and {doubt} are in doubt"
                ));
            }
        }
    }

    /// To test the audit, records an increment as acknowledged although it was never sent. The
    /// audit must report it as lost.
    pub(super) fn record_false_ack(&self) {
        self.0[0].sent.fetch_add(1, Ordering::SeqCst);
        self.0[0].acknowledged.fetch_add(1, Ordering::SeqCst);
    }
}
