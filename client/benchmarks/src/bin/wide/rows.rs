//! The calls of both libraries.

use std::collections::{BTreeMap, HashMap};
use std::future::pending;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_client::tasks::{App, Submit, Task, TaskJob};
use quorate_client::{Client, Fetch, Lock, Publish, Rate, Set};
use redis::aio::MultiplexedConnection;
use redis::{AsyncCommands, AsyncConnectionConfig, Value, cmd, from_redis_value};
use serde::{Deserialize, Serialize};

use crate::{Family, SMALL};

const KEEP: Duration = Duration::from_secs(10);
const LOCK_TIME: Duration = Duration::from_secs(30);

/// The id, the attempt and the body of each message.
type Fetched = Vec<(u64, u32, Vec<u8>)>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Line {
    sku: String,
    count: u32,
    price: f64,
    note: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    id: String,
    lines: Vec<Line>,
}

fn entries(prefix: &str, count: usize) -> BTreeMap<Bytes, Bytes> {
    (0..count).map(|index| (format!("{prefix}{index}").into(), SMALL.clone())).collect()
}

fn borrowed(entries: &BTreeMap<Bytes, Bytes>) -> Vec<(&[u8], &[u8])> {
    entries.iter().map(|(name, value)| (&name[..], &value[..])).collect()
}

fn owned(entries: &BTreeMap<Bytes, Bytes>) -> HashMap<Vec<u8>, Vec<u8>> {
    entries.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect()
}

impl Family<'_> {
    async fn parts(&self) -> Result<(&Client, MultiplexedConnection, &String)> {
        Ok((&self.bench.ours, self.connect_peer(AsyncConnectionConfig::new()).await?, &self.name))
    }

    pub async fn values(&self, value: &Bytes) -> Result<()> {
        let (q, mut r, key) = self.parts().await?;
        let ours = async || Ok(q.set(key.clone(), value.clone(), Set::default()).await?);
        self.row("set", (true, ours), (true, async || Ok(r.set(key, &value[..]).await?))).await?;
        let ours = (Some(value.clone()), async || Ok(q.get(key.clone()).await?));
        self.row("get", ours, (value.to_vec(), async || Ok(r.get(key).await?))).await
    }

    pub async fn live_messages(&self, body: &Bytes) -> Result<()> {
        let (q, channel, peer_channel) = (&self.bench.ours, &self.name, format!("{}peer", self.name));
        let mut subscription = q.subscribe_channels([channel.clone()]).await?;
        let ours = async || {
            q.publish_live(channel.clone(), body.clone()).await?;
            Ok(subscription.next().await?.body)
        };
        let (sender, mut pushes) = tokio::sync::mpsc::unbounded_channel();
        let mut r = self.connect_peer(AsyncConnectionConfig::new().set_push_sender(sender)).await?;
        r.subscribe(&peer_channel).await?;
        pushes.recv().await.context("the subscription was not confirmed")?;
        let peer = async || {
            let _: u64 = r.publish(&peer_channel, &body[..]).await?;
            Ok(pushes.recv().await.and_then(|mut push| push.data.pop()))
        };
        let expected = Some(Value::BulkString(body.to_vec()));
        self.row("publish and receive live", (body.clone(), ours), (expected, peer)).await
    }

    pub async fn counters(&self) -> Result<()> {
        let (q, mut r, key) = self.parts().await?;
        let ours = (0, async || Ok(q.incr(key.clone(), 0).await?));
        self.row("increment", ours, (0_i64, async || Ok(r.incr(key, 0).await?))).await?;

        let (limiter, rate) = (format!("{key}limiter"), Rate::new(1_000_000, Duration::from_secs(1)));
        let ours = async || Ok(q.rate_limit(limiter.clone(), rate).await?.allowed);
        let peer = async || {
            let words = (&limiter, 1_000_000, "1s");
            Ok(cmd("RATELIMIT").arg(words).query_async::<(bool, u64, u64)>(&mut r).await?.0)
        };
        self.row("rate limit", (true, ours), (true, peer)).await?;

        let ours = async || {
            let lock = q.lock(key.clone(), Lock::default().ttl(LOCK_TIME).wait(LOCK_TIME)).await?;
            lock.context("the lock was not granted")?.unlock().await?;
            Ok(())
        };
        let peer = async || {
            let words = (key, "OWNER", "peer", "TTL", 30_000, "WAIT", 30_000);
            let token: u64 = cmd("LOCK").arg(words).query_async(&mut r).await?;
            Ok(cmd("UNLOCK").arg((key, "TOKEN", token)).query_async(&mut r).await?)
        };
        self.row("lock and unlock", ((), ours), (true, peer)).await
    }

    pub async fn many_keys(&self, count: usize) -> Result<()> {
        let (q, mut r, prefix) = self.parts().await?;
        let all = entries(prefix, count);
        let pairs = borrowed(&all);
        let keys: Vec<&[u8]> = pairs.iter().map(|pair| pair.0).collect();
        let ours =
            async || Ok(q.set_many(all.iter().map(|(key, value)| (key.clone(), value.clone()))).await?);
        self.row("set many", ((), ours), (true, async || Ok(r.mset(&pairs).await?))).await?;

        let ours = (vec![Some(SMALL.clone()); count], async || Ok(q.get_many(all.keys().cloned()).await?));
        self.row("get many", ours, (vec![SMALL.to_vec(); count], async || Ok(r.mget(&keys).await?))).await?;

        let ours = (all.clone(), async || Ok(q.get_prefix(prefix.clone()).await?));
        let peer = async || {
            let mut reply: HashMap<String, Value> = cmd("GETPREFIX").arg(prefix).query_async(&mut r).await?;
            Ok(from_redis_value(reply.remove("values").context("the reply has no values")?)?)
        };
        self.row("get prefix", ours, (owned(&all), peer)).await?;

        let ours = async || {
            let sets = all
                .keys()
                .fold(q.transaction(), |sets, key| sets.set(key.clone(), SMALL.clone(), Set::default()));
            Ok(sets.exec().await?.map(|replies| replies.len()))
        };
        let peer = async || {
            let mut sets = redis::pipe();
            for (key, value) in &pairs {
                sets.set(key, value);
            }
            Ok(sets.atomic().query_async(&mut r).await?)
        };
        self.row("transaction", (Some(count), ours), (vec![true; count], peer)).await
    }

    pub async fn hashes(&self, count: usize) -> Result<()> {
        let (q, mut r, key) = self.parts().await?;
        let fields = entries("field:", count);
        let pairs = borrowed(&fields);
        let cloned = || fields.iter().map(|(name, value)| (name.clone(), value.clone()));
        let ours = async || Ok(q.set_fields(key.clone(), cloned()).await?);
        let peer = async || Ok(cmd("HSET").arg(key).arg(&pairs).query_async(&mut r).await?);
        self.row("set fields", (0, ours), (0_u64, peer)).await?;
        let ours = (fields.clone(), async || Ok(q.get_hash(key.clone()).await?));
        self.row("get hash", ours, (owned(&fields), async || Ok(r.hgetall(key).await?))).await?;
        let ours = (Some(SMALL.clone()), async || Ok(q.get_field(key.clone(), "field:1").await?));
        self.row("get field", ours, (SMALL.to_vec(), async || Ok(r.hget(key, "field:1").await?))).await
    }

    pub async fn messages(&self, count: u32, body: &Bytes) -> Result<()> {
        let (q, mut r, topic) = self.parts().await?;
        let ours = async || {
            if count == 1 {
                q.publish(topic.clone(), body.clone(), Publish::default()).await?;
            } else {
                let publish = |all: quorate_client::Transaction, _| {
                    all.publish(topic.clone(), body.clone(), Publish::default())
                };
                (0..count).fold(q.transaction(), publish).exec().await?;
            }
            Ok(q.ack_all(&q.fetch(topic.clone(), Fetch::default().count(count)).await?).await?)
        };
        let peer = async || {
            let mut all = redis::pipe();
            for _ in 0..count {
                all.cmd("PUB").arg(topic).arg(&body[..]);
            }
            if count > 1 {
                all.atomic();
            }
            all.exec_async(&mut r).await?;
            let fetched: Fetched = cmd("FETCH").arg((topic, "COUNT", count)).query_async(&mut r).await?;
            let receipts: Vec<_> = fetched.iter().map(|(id, attempt, _)| format!("{id}@{attempt}")).collect();
            Ok(cmd("ACK").arg(topic).arg(receipts).query_async(&mut r).await?)
        };
        self.row("publish, fetch and ack", (u64::from(count), ours), (count, peer)).await
    }

    /// The peer has no worker: it sends a job's four requests in a row, and checks what it reads.
    pub async fn tasks(&self, lines: u32) -> Result<()> {
        let (q, mut r, topic) = self.parts().await?;
        let line =
            |count| Line { sku: format!("sku-{count}"), count, price: f64::from(count) + 0.5, note: None };
        let order = Order { id: "order-1".into(), lines: (0..lines).map(line).collect() };
        let task: Task<Order, Order> = Task::with_topic(topic, KEEP);
        let app = App::new().handler(&task, async |_: TaskJob, order: Order| anyhow::Ok(order));
        let ours = async || Ok(q.task(&task).submit(&order, Submit::default()).await?.result().await?);
        let queue = format!("{{{topic}}}peer");
        let peer = async || {
            cmd("PUB").arg(&queue).arg(serde_json::to_vec(&order)?).exec_async(&mut r).await?;
            let mut fetched: Fetched = cmd("FETCH").arg(&queue).query_async(&mut r).await?;
            let (id, attempt, body) = fetched.pop().context("the job is missing")?;
            let (key, result) = (format!("{queue}{id}"), serde_json::from_slice::<Order>(&body)?);
            let mut commit = redis::pipe();
            commit.atomic().set_ex(&key, serde_json::to_vec(&result)?, KEEP.as_secs());
            commit.cmd("ACK").arg(&queue).arg(format!("{id}@{attempt}")).exec_async(&mut r).await?;
            Ok(serde_json::from_slice::<Order>(&r.get::<_, Vec<u8>>(&key).await?)?)
        };
        tokio::select! {
            ended = app.run_until(q, pending::<()>()) => Ok(ended?),
            measured = self.row("typed task", (order.clone(), ours), (order.clone(), peer)) => measured,
        }
    }
}
