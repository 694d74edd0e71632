//! Compares keys with those of the cluster, and writes them.
//!
//! Invariant: a key and its deadline are written in one transaction. Without `--replace`, that
//! transaction fails if another client has created the key in the meantime.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Code, Error, Transaction};
use quorate_protocol::limits::{FIELDS_PER_COMMAND_MAX, MULTI_MAX, REQUEST_MAX, WATCH_MAX};
use quorate_protocol::op::shard_of;

use super::key::{DEADLINE_TOLERANCE_MS, Key, Outcomes, Reason, Value, now};
use super::nodes::Clock;
use crate::cells;

const BATCH_KEYS: usize = WATCH_MAX;
const _: () = assert!(
    3 * BATCH_KEYS + REQUEST_MAX / FIELDS_PER_COMMAND_MAX < MULTI_MAX,
    "a key needs up to three commands, and a large hash needs further ones"
);

/// The cluster shortens later deadlines, so they all count as equal.
const DISTANT_UNIX_MS: i64 = 1 << 49;
/// How often a batch starts again after a failure that the client could not resolve.
const RESTARTS_MAX: usize = 2;

#[derive(Debug, Clone)]
pub(super) struct Writer {
    pub(super) client: Client,
    pub(super) clock: Clock,
    pub(super) replaces: bool,
    pub(super) is_dry_run: bool,
}

/// What the cluster has under the name of a key.
#[derive(Debug, Clone)]
enum Found {
    Nothing,
    Equal,
    Other(Reason),
}

impl Writer {
    /// Divides keys into batches for `write`.
    pub(super) fn batches(&self, keys: Vec<Key>) -> Vec<Vec<Key>> {
        let (shards, mut open, mut full) =
            (self.client.shard_count(), BTreeMap::<_, (Vec<Key>, usize)>::new(), Vec::new());
        for key in keys {
            let (batch, bytes) = open.entry(shard_of(&key.name, shards)).or_default();
            if batch.len() == BATCH_KEYS || *bytes + key.transaction_bytes() > REQUEST_MAX {
                full.push(std::mem::take(batch));
                *bytes = 0;
            }
            *bytes += key.transaction_bytes();
            batch.push(key);
        }
        full.extend(open.into_values().map(|(batch, _)| batch));
        full
    }

    /// Writes keys of one shard. If some of them fail the batch, it is halved until they are alone.
    pub(super) async fn write(&self, batch: &[Key], outcomes: &mut Outcomes) -> Result<(), Error> {
        let (mut parts, mut restarts) = (vec![batch], 0);
        while let Some(keys) = parts.pop() {
            let mut result = self.attempt(keys, outcomes).await;
            if result == Ok(false) {
                result = self.attempt(keys, outcomes).await;
            }
            let reason = match result {
                Ok(true) => continue,
                Ok(false) => Reason::Changing,
                Err(Error::Refused(failure))
                    if matches!(failure.code, Code::NoPerm | Code::TooBig)
                        || (failure.code == Code::ExecAbort && needs_strict_transaction(keys)) =>
                {
                    Reason::Refused(cells::text(failure.to_string().as_bytes()))
                }
                Err(Error::InDoubt(_) | Error::Lost(_)) if restarts < RESTARTS_MAX => {
                    restarts += 1;
                    parts.push(keys);
                    continue;
                }
                Err(error) => return Err(error),
            };
            match keys {
                [key] => outcomes.skipped.push((key.name.clone(), reason)),
                _ => parts.extend(keys.chunks(keys.len().div_ceil(2))),
            }
        }
        Ok(())
    }

    /// Returns false, and writes nothing, if another client has created one of the keys.
    async fn attempt(&self, keys: &[Key], outcomes: &mut Outcomes) -> Result<bool, Error> {
        let found = self.compare(keys).await?;
        let (mut transaction, mut planned) = (self.client.transaction(), Outcomes::default());
        if !needs_strict_transaction(keys) {
            transaction = transaction.as_in_redis();
        }
        let now_ms = self.clock.unix_ms(now());
        for (key, found) in keys.iter().zip(found) {
            match found {
                _ if self.deadline(key).is_some_and(|deadline| deadline <= now_ms) => planned.gone += 1,
                Found::Equal => planned.equal += 1,
                Found::Other(reason) if !self.replaces => planned.skipped.push((key.name.clone(), reason)),
                Found::Other(_) => {
                    planned.replaced += 1;
                    transaction = self.add(transaction.del([key.name.clone()]), key);
                }
                Found::Nothing => {
                    planned.copied += 1;
                    transaction = self.add(transaction.watch(key.name.clone(), 0), key);
                }
            }
        }
        if planned.copied + planned.replaced > 0 && !self.is_dry_run {
            let Some(replies) = transaction.exec().await? else { return Ok(false) };
            if let Some(failure) = replies.iter().find_map(Reply::failure) {
                return Err(Error::Refused(failure.clone()));
            }
        }
        outcomes.add(planned);
        Ok(true)
    }

    /// A deadline is absolute, as in Redis. So a retry or an outage does not move it.
    fn deadline(&self, key: &Key) -> Option<i64> {
        key.ttl_ms.map(|ttl_ms| self.clock.unix_ms(key.read_at).saturating_add(ttl_ms))
    }

    fn add(&self, transaction: Transaction, key: &Key) -> Transaction {
        let name = || key.name.clone();
        match (&key.value, self.deadline(key).map(|deadline| Bytes::from(deadline.to_string()))) {
            (Value::String(value), None) => transaction.command(["SET".into(), name(), value.clone()]),
            (Value::String(value), Some(deadline)) => {
                transaction.command(["SET".into(), name(), value.clone(), "PXAT".into(), deadline])
            }
            (Value::Hash(fields), deadline) => {
                let parts = fields.chunks(FIELDS_PER_COMMAND_MAX);
                let written = parts.fold(transaction, |sum, part| sum.set_fields(name(), part.to_vec()));
                match deadline {
                    Some(deadline) => written.command(["PEXPIREAT".into(), name(), deadline]),
                    None => written,
                }
            }
        }
    }

    async fn compare(&self, keys: &[Key]) -> Result<Vec<Found>, Error> {
        let names: Vec<Bytes> = keys.iter().map(|key| key.name.clone()).collect();
        if self.client.exists(names).await? == 0 {
            return Ok(vec![Found::Nothing; keys.len()]);
        }
        let reads = keys.iter().fold(self.client.transaction().as_in_redis(), |reads, key| {
            let read = if matches!(key.value, Value::Hash(_)) { "HGETALL" } else { "GET" };
            reads.command([read.into(), key.name.clone()]).command(["PEXPIRETIME".into(), key.name.clone()])
        });
        let replies = reads.exec().await?.unwrap_or_default();
        if let Some(failure) =
            replies.iter().filter_map(Reply::failure).find(|failure| failure.code != Code::WrongType)
        {
            return Err(Error::Refused(failure.clone()));
        }
        if replies.len() != 2 * keys.len() {
            return Err(Error::Unexpected(Box::new(Reply::Nil)));
        }
        let is_near = |one: i64, other: i64| {
            one.abs_diff(other) <= DEADLINE_TOLERANCE_MS || one.min(other) > DISTANT_UNIX_MS
        };
        let found = |(key, replies): (&Key, &[Reply])| match replies[1] {
            Reply::Int(-2) => Found::Nothing,
            _ if !is_equal(&key.value, &replies[0]) => Found::Other(Reason::OtherValue),
            Reply::Int(deadline) if is_near(deadline, self.deadline(key).unwrap_or(-1)) => Found::Equal,
            _ => Found::Other(Reason::OtherDeadline),
        };
        Ok(keys.iter().zip(replies.chunks(2)).map(found).collect())
    }
}

/// A hash that needs several HSETs must not be written in part.
fn needs_strict_transaction(keys: &[Key]) -> bool {
    keys.iter().any(|key| key.value.fields().len() > FIELDS_PER_COMMAND_MAX)
}

/// The order of fields does not count, because Redis changes it.
fn is_equal(value: &Value, stored: &Reply) -> bool {
    match (value, stored) {
        (Value::String(value), Reply::Bulk(stored)) => value == stored,
        (Value::Hash(fields), Reply::Map(stored)) if fields.len() == stored.len() => {
            let fields: BTreeMap<_, _> = fields.iter().map(|(field, value)| (field, value)).collect();
            stored.iter().all(|pair| match pair {
                (Reply::Bulk(field), Reply::Bulk(value)) => fields.get(field) == Some(&value),
                _ => false,
            })
        }
        _ => false,
    }
}
