//! Load and audit of registers: keys that one writer sets to rising numbers, and that clients read
//! on every node.
//!
//! With one writer, linearizability is simple. A read returns no value older than one that was
//! acknowledged or read before the read began, and no value newer than the last one sent.
//!
//! Subtlety: if the client session of a write ends before the reply arrives, the write may still
//! take effect later, and overwrite a newer value. So the writer continues with a new key.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_client::{Client, Options, Set};
use quorate_harness::rng::Rng;

use super::clients::at_any_level;
use super::clients::{Clients, pause};
use super::results::{Ledger, Operation, Phase, lock};
use crate::shards::key_among;

/// The number of writers for each shard. Each writer uses a different client and writes its own
/// key.
const WRITERS: usize = 3;
/// The size of large values, in bytes. Some values are large, so that logs grow and snapshots are
/// taken.
const LARGE_VALUE_BYTES: usize = 64 << 10;
/// A few values have up to this size, so that they occupy a slow link for a while.
const HUGE_VALUE_BYTES: usize = 4 << 20;

/// The value of write number `n`. A part of another value cannot pass as a part of this one.
fn value_of(n: u64, padding_bytes: usize) -> String {
    let word = format!("{n}-{padding_bytes}-");
    word.repeat(1 + padding_bytes / word.len())
}

/// Returns the number of the write, or `None` if the value is damaged.
fn number_of(value: &[u8]) -> Option<u64> {
    let mut words = str::from_utf8(value).ok()?.split('-');
    let (n, padding_bytes) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    (padding_bytes <= value.len() && value == value_of(n, padding_bytes).as_bytes()).then_some(n)
}

/// What is known about the current key of a writer: the highest numbers that were sent (`tried`),
/// acknowledged and read. `epoch` rises when the writer changes to a new key.
#[derive(Debug, Default)]
struct Known {
    epoch: u64,
    tried: u64,
    acknowledged: u64,
    read: u64,
}

/// A key and its writer.
#[derive(Debug)]
struct Register {
    shard: u16,
    client_index: usize,
    tag: String,
    known: Mutex<Known>,
}

impl Register {
    fn key(&self, epoch: u64) -> String {
        format!("{{{}}}-register-{}-{epoch}", self.tag, self.client_index)
    }

    async fn write(&self, clients: &Clients, ledger: &Ledger, rng: &mut Rng) {
        let (epoch, n) = {
            let mut known = lock(&self.known);
            known.tried += 1;
            (known.epoch, known.tried)
        };
        let padding_bytes = match self.shard % 3 {
            1 if rng.chance(5) => rng.index(HUGE_VALUE_BYTES),
            1 if rng.chance(150) => LARGE_VALUE_BYTES,
            _ => 0,
        };
        let value = value_of(n, padding_bytes);
        ledger.sends(value.len());
        let key = self.key(epoch);
        match clients.at(self.client_index).set(key.clone(), value, Set::default()).await {
            Ok(true) => {
                lock(&self.known).acknowledged = n;
                ledger.served(self.shard);
                ledger.acknowledged(if padding_bytes > LARGE_VALUE_BYTES {
                    Operation::HugeSet
                } else {
                    Operation::Set
                });
            }
            Ok(false) => ledger.violation(&format!("SET {key} {n} has no condition, but returned nil")),
            Err(error) => {
                if ledger.failed("SET", &error) {
                    let mut known = lock(&self.known);
                    *known = Known { epoch: epoch + 1, tried: known.tried, ..Known::default() };
                }
            }
        }
    }

    /// Reads the key, and checks that the value is neither older than a value known before nor
    /// newer than the last one sent. Returns false if the read failed.
    async fn read(&self, client: &Client, node: &str, ledger: &Ledger) -> bool {
        let (epoch, known) = {
            let known = lock(&self.known);
            (known.epoch, known.acknowledged.max(known.read))
        };
        let key = self.key(epoch);
        let value = match client.get(key.clone()).await {
            Ok(value) => value,
            Err(error) => {
                ledger.failed("GET", &error);
                return false;
            }
        };
        let Some(value_number) = value.map_or(Some(0), |value| number_of(&value)) else {
            ledger.violation(&format!("{node} returned a damaged value for {key}"));
            return true;
        };
        let mut now = lock(&self.known);
        if now.epoch != epoch {
            return true;
        }
        let tried = now.tried;
        now.read = now.read.max(value_number);
        drop(now);
        if value_number < known || value_number > tried {
            ledger.violation(&format!(
                "{node} returned {value_number} for {key}, but {known} was acknowledged or read before, and {tried} is the \
                 last value sent"
            ));
        }
        ledger.acknowledged(Operation::Get);
        true
    }
}

/// All registers.
#[derive(Debug)]
pub(super) struct Registers(Vec<Register>);

impl Registers {
    pub(super) fn new(shards: u16) -> Self {
        let pairs = (0..shards).flat_map(|shard| (0..WRITERS).map(move |client_index| (shard, client_index)));
        let register = |(shard, client_index)| Register {
            shard,
            client_index,
            tag: key_among(shard, shards),
            known: Mutex::default(),
        };
        Self(pairs.map(register).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Writes rising numbers to the key of one register until the load ends.
    pub(super) async fn write(
        self: Arc<Self>,
        at: usize,
        clients: Arc<Clients>,
        ledger: Arc<Ledger>,
        mut rng: Rng,
    ) {
        while ledger.phase() == Phase::Work {
            self.0[at].write(&clients, &ledger, &mut rng).await;
            pause(&mut rng, 60..240).await;
        }
    }

    /// Reads the keys of random registers through one node, and checks the values.
    pub(super) async fn read(self: Arc<Self>, address: String, ledger: Arc<Ledger>, mut rng: Rng) {
        let options = Options {
            timeout: Some(Duration::from_secs(5)),
            retry: Duration::ZERO,
            silence: Duration::from_secs(2),
            connect: Duration::from_secs(2),
        };
        let mut client = None;
        while ledger.phase() == Phase::Work {
            if client.is_none() {
                client = at_any_level(vec![address.clone()], options.clone()).connect().await.ok();
            }
            let register = &self.0[rng.index(self.0.len())];
            let went_well = match &client {
                Some(client) => register.read(client, &address, &ledger).await,
                None => false,
            };
            let wait = if went_well { 2..8 } else { 50..150 };
            pause(&mut rng, wait).await;
        }
    }

    /// Reads every register once more at the end of the test, and checks the values.
    pub(super) async fn audit(&self, client: &Client, ledger: &Ledger) {
        for register in &self.0 {
            if !register.read(client, "the final audit", ledger).await {
                ledger.violation("a key cannot be read in the final audit");
            }
        }
    }

    /// To test the audit, records a write as acknowledged although it was never sent. The audit
    /// must report it as lost.
    pub(super) fn record_false_ack(&self) {
        let mut known = lock(&self.0[0].known);
        known.acknowledged = known.tried + 1000;
        known.tried += 1000;
    }
}
