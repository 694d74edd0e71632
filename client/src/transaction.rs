//! Transactions: commands that run as one step.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::command::{Command, ExecArgs, parse};
use quorate_protocol::id::ShardId;
use quorate_protocol::op::{Op, shard_of};
use quorate_protocol::reply::Reply;

use crate::arguments::{millis, option};
use crate::client::Client;
use crate::decode::{list, optional};
use crate::error::Error;
use crate::hashes::{field_args, pair_args};
use crate::held_lock::token_args;
use crate::jobs::{RemoveJobs, id_args};
use crate::keys::Set;
use crate::locks::Lock;
use crate::message::Message;
use crate::mistakes::{self, Grant};
use crate::queues::{Nack, Publish};
use crate::raw_command::retry_policy;
use crate::transport::{Request, RetryPolicy, first_shard};

/// A transaction: commands that run as one step. They take effect together or not at all.
/// [`Client::transaction`] begins one, and [`Transaction::exec`] sends it.
///
/// All locks, topics and keys must belong to one shard. If the cluster has several shards, use the
/// same `{tag}` in all their names.
///
/// ```no_run
/// # use quorate_client::{Connector, Error, Message, Publish, Set};
/// # async fn example(job: Message, token: u64) -> Result<(), Error> {
/// let client = Connector::from_env()?.connect().await?;
/// let replies = client
///     .transaction()
///     .ack(&job)
///     .set("result:jobs:17", "done", Set::default().fenced("jobs/17", token))
///     .publish("emails", "job 17 is done", Publish::default())
///     .unlock("jobs/17", token)
///     .exec()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a transaction does nothing until it is sent with exec()"]
pub struct Transaction {
    pub(crate) client: Client,
    pub(crate) watched: Vec<(Bytes, u64)>,
    /// The name and the arguments of each command.
    pub(crate) commands: Vec<Vec<Bytes>>,
    /// The locks of a client that a handler held while it added commands.
    pub(crate) under_locks: Vec<Grant>,
    pub(crate) is_strict: bool,
    /// True if a worker sends it, and so decides how long it waits for room.
    pub(crate) is_of_worker: bool,
    pub(crate) preparation: crate::topic_setup::Preparation,
}

impl Client {
    /// Begins a transaction. Nothing is sent before [`Transaction::exec`].
    pub fn transaction(&self) -> Transaction {
        Transaction {
            client: self.clone(),
            watched: Vec::new(),
            commands: Vec::new(),
            under_locks: Vec::new(),
            is_strict: true,
            is_of_worker: false,
            preparation: crate::topic_setup::Preparation::default(),
        }
    }
}

impl Transaction {
    /// Makes the transaction depend on a key: if the key does not have this version any more, the
    /// transaction has no effect. [`Client::get_versioned`] and [`Client::get_hash_versioned`]
    /// return the version. 0 means that the key does not exist.
    pub fn watch(mut self, key: impl Into<Bytes>, version: u64) -> Self {
        self.watched.push((key.into(), version));
        self
    }

    /// Adds a command that the manual allows in a transaction. The first word is its name, the
    /// others are its arguments. The cluster rejects a command that may wait, and EVAL, which
    /// [`Client::call`] runs.
    pub fn command<W: Into<Bytes>>(mut self, words: impl IntoIterator<Item = W>) -> Self {
        mistakes::note_write(&mut self.under_locks);
        self.commands.push(words.into_iter().map(Into::into).collect());
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.watched.is_empty() && self.commands.is_empty() && self.preparation.error.is_none()
    }

    /// Adds all that another transaction has.
    pub(crate) fn append(&mut self, other: Self) {
        self.watched.extend(other.watched);
        self.commands.extend(other.commands);
        self.under_locks.extend(other.under_locks);
        self.preparation.append(other.preparation);
    }

    fn add(self, name: &'static str, args: Vec<Bytes>) -> Self {
        self.command([Bytes::from_static(name.as_bytes())].into_iter().chain(args))
    }

    /// SET. The reply is OK, or nil if the condition does not hold. With [`Set::fenced`], the
    /// transaction is aborted if the lock is not held with this token.
    pub fn set(self, key: impl Into<Bytes>, value: impl Into<Bytes>, options: Set) -> Self {
        self.add("SET", options.args(key.into(), value.into()))
    }

    /// GET. The reply is the value or nil.
    pub fn get(self, key: impl Into<Bytes>) -> Self {
        self.add("GET", vec![key.into()])
    }

    /// INCRBY. The reply is the new number.
    pub fn incr(self, key: impl Into<Bytes>, by: i64) -> Self {
        self.add("INCRBY", vec![key.into(), Bytes::from(by.to_string())])
    }

    /// DEL. The reply is the number of keys that existed.
    pub fn del<K: Into<Bytes>>(self, keys: impl IntoIterator<Item = K>) -> Self {
        self.add("DEL", keys.into_iter().map(Into::into).collect())
    }

    /// PEXPIRE. The reply is 1, or 0 if the key does not exist.
    pub fn expire(self, key: impl Into<Bytes>, time: Duration) -> Self {
        self.add("PEXPIRE", vec![key.into(), Bytes::from(millis(time).to_string())])
    }

    /// HSET. The reply is the number of new fields. Without fields, no command is added. After
    /// [`Transaction::del`] of the same key, this replaces a hash.
    pub fn set_fields<F: Into<Bytes>, V: Into<Bytes>>(
        self,
        key: impl Into<Bytes>,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Self {
        let Some(args) = pair_args(key.into(), fields) else { return self };
        self.add("HSET", args)
    }

    /// HDEL. The reply is the number of fields that existed. Without fields, no command is added.
    pub fn del_fields<F: Into<Bytes>>(
        self,
        key: impl Into<Bytes>,
        fields: impl IntoIterator<Item = F>,
    ) -> Self {
        let Some(args) = field_args(key.into(), fields) else { return self };
        self.add("HDEL", args)
    }

    /// HINCRBY. The reply is the new number.
    pub fn incr_field(self, key: impl Into<Bytes>, field: impl Into<Bytes>, by: i64) -> Self {
        self.add("HINCRBY", vec![key.into(), field.into(), Bytes::from(by.to_string())])
    }

    /// PUB. The reply is the id of the message.
    pub fn publish(self, topic: impl Into<Bytes>, body: impl Into<Bytes>, options: Publish) -> Self {
        self.add("PUB", options.args(topic.into(), body.into()))
    }

    /// ACK of one delivery. If the message is already acknowledged or was delivered again, the
    /// transaction is aborted.
    pub fn ack(self, message: &Message) -> Self {
        self.add("ACK", message.args())
    }

    /// NACK of one delivery, as in [`Client::nack`]. If the lease of the delivery has ended, the
    /// transaction is aborted.
    pub fn nack(self, message: &Message, delay: Option<Duration>) -> Self {
        self.add("NACK", message.nack_args(delay))
    }

    /// Like [`Transaction::nack`], with the options of [`Client::nack_with`].
    pub fn nack_with(self, message: &Message, options: Nack) -> Self {
        self.add("NACK", options.args(message))
    }

    /// QRETRY of 1 to 1024 jobs, as in [`Client::retry_jobs`]. The reply is the number of retried
    /// jobs.
    pub fn retry_jobs(self, topic: impl Into<Bytes>, ids: &[u64]) -> Self {
        self.add("QRETRY", id_args(topic.into(), ids))
    }

    /// QREMOVE of 1 to 1024 jobs, as in [`Client::remove_jobs`]. The reply is the number of removed
    /// jobs.
    pub fn remove_jobs(self, topic: impl Into<Bytes>, ids: &[u64]) -> Self {
        self.add("QREMOVE", id_args(topic.into(), ids))
    }

    /// Like [`Transaction::remove_jobs`], with the options of [`Client::remove_jobs_with`].
    pub fn remove_jobs_with(self, topic: impl Into<Bytes>, ids: &[u64], options: RemoveJobs) -> Self {
        self.add("QREMOVE", options.args(topic.into(), ids))
    }

    /// EXTEND of one delivery. If its lease has ended, the transaction is aborted.
    pub fn extend(self, message: &Message, lease: Duration) -> Self {
        self.add("EXTEND", message.extend_args(lease))
    }

    /// LOCK. The reply is the fencing token. If the lock is not free, the transaction is aborted. A
    /// transaction cannot wait, so [`Lock::wait`] is rejected. The lock has no guard: it ends with
    /// its lease, or with [`Transaction::unlock`].
    pub fn lock(self, name: impl Into<Bytes>, options: Lock) -> Self {
        self.add("LOCK", options.with_owner().request(name.into()).args)
    }

    /// FENCE: aborts the transaction unless the lock is held with this token. The reply is 1.
    pub fn fence(self, lock: impl Into<Bytes>, token: u64) -> Self {
        self.add("FENCE", vec![lock.into(), token.to_string().into()])
    }

    /// UNLOCK of the lock that is held with this token. If the lock was lost, the transaction is
    /// aborted.
    pub fn unlock(self, name: impl Into<Bytes>, token: u64) -> Self {
        self.add("UNLOCK", token_args(name.into(), None, token))
    }

    /// RENEW of the lock that is held with this token. If the lock was lost, the transaction is
    /// aborted.
    pub fn renew(self, name: impl Into<Bytes>, token: u64, ttl: Duration) -> Self {
        let mut args = token_args(name.into(), None, token);
        option(&mut args, "TTL", Some(millis(ttl)));
        self.add("RENEW", args)
    }

    /// Gives a transaction that has only commands of Redis the rule of Redis: if one fails, its
    /// reply is the error, and the others take effect.
    pub fn as_in_redis(self) -> Self {
        Self { is_strict: false, ..self }
    }

    /// Sends the transaction. Returns the replies in the order of the commands, or `None` if a
    /// watched key has changed.
    ///
    /// A command fails if it does not fit the stored value, for example INCR if the value is a
    /// text. This aborts the transaction.
    ///
    /// The transaction is sent in the client session of its shard, so it takes effect once. If it
    /// contains FETCH without DETACHED, or a lock that belongs to the connection, then it is sent
    /// without a session. After a lost reply, the messages of PUBLISH may arrive twice.
    ///
    /// # Errors
    /// `Refused` with the code `ExecAbort` if a check has failed: the text names the command and
    /// the reason, and nothing was done. After `InDoubt` the transaction may have taken effect. If
    /// it contains an ACK, you can safely call `exec` again: if the first attempt took effect, then
    /// the message is already acknowledged, so the ACK aborts the second attempt.
    pub async fn exec(&self) -> Result<Option<Vec<Reply>>, Error> {
        self.commands.iter().try_for_each(|words| mistakes::check_words(self.client.transport(), words))?;
        self.preparation.around(self.client.transport(), std::pin::pin!(self.send_exec())).await?
    }

    async fn send_exec(&self) -> Result<Option<Vec<Reply>>, Error> {
        let transport = self.client.transport();
        let (shard, retry_policy) = self.shard_and_policy(transport.shards());
        // STRICT comes last, so that errors have the numbers of the program's commands.
        let strict = self.is_strict.then(|| vec![Bytes::from_static(b"STRICT")]);
        let commands = self.commands.iter().chain(&strict).map(Vec::as_slice).collect();
        let args = ExecArgs { watched: self.watched.clone(), commands }.encode();
        let request = Request {
            shard,
            reports_full_disk: self.is_of_worker,
            is_of_job: self.is_of_worker || mistakes::is_in_job(),
            ..Request::new("EXEC", args, retry_policy)
        };
        optional(transport.send(request).await?, |replies| {
            let mut replies = list(replies, Ok)?;
            replies.truncate(self.commands.len());
            Ok(replies)
        })
    }

    /// Returns the shard of the first key, lock or topic in the transaction, and whether the
    /// transaction may be resent. If another key, lock or topic belongs to another shard, the node
    /// rejects the transaction.
    fn shard_and_policy(&self, shards: u16) -> (ShardId, RetryPolicy) {
        let mut shard = self.watched.first().map(|(key, _)| shard_of(key, shards));
        let mut policy = RetryPolicy::InSession;
        for words in &self.commands {
            // A command that the client cannot parse is skipped here, because it is still sent: the
            // node then rejects it and explains the error.
            let Ok(Command::Op(op)) = parse(words) else { continue };
            shard = shard.or_else(|| first_shard(op.clone(), shards));
            if matches!(&op, Op::Fetch(fetch) if !fetch.detached) || retry_policy(&op) == RetryPolicy::Never {
                policy = RetryPolicy::IfRefused;
            }
        }
        (shard.unwrap_or(ShardId(0)), policy)
    }
}
