//! redis or Valkey as a system under test, with the usual recipes for locks and queues.
//!
//! The requests are sent by the same code as those to Quorate, not by the crate `redis`. That crate
//! needed a third more CPU time for a GET, and two thirds more in a pipeline of 16. On a small
//! machine, the server would lack this CPU time and look slower than it is.

use std::sync::LazyLock;

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use quorate_security::Dialer;

use crate::clock::now_ns;
use crate::connection::{Connection, Connector};
use crate::encoding::{Protocol, Verb};
use crate::quorate::{access_keys, increment_by_script, outcome, publish_live};
use crate::redis_load::{LIMITER_SCRIPT, load_script};
use crate::system_under_test::{Disconnected, KeyRequest, LockMode, Outcome, RespServers, Session, Target};

const fn verb(name: &'static str) -> Verb {
    Verb(name, 0)
}

/// A number that is different for each run of this program. It is part of the names of consumers
/// and lock owners, so that two runs do not use the same names.
static PROCESS_ID: LazyLock<u64> = LazyLock::new(now_ns);

/// A redis server.
#[derive(Debug, Clone)]
pub(crate) struct Redis {
    server: String,
    connector: Connector,
    /// True if `call` waits until a replica has synced a write too.
    awaits_replica: bool,
}

impl Redis {
    /// All clients together use `connections` connections; each has its own if this is `None`.
    pub(crate) fn new(server: String, dialer: Dialer, connections: Option<usize>) -> Self {
        Self { server, connector: Connector::new(dialer, Protocol::Resp, connections), awaits_replica: false }
    }

    pub(crate) fn awaiting_replica(self) -> Self {
        Self { awaits_replica: true, ..self }
    }
}

impl Target for Redis {
    type Session = RedisSession;

    fn for_runtime(&self) -> Self {
        Self { connector: self.connector.renewed(), ..self.clone() }
    }

    fn resp_servers(&self) -> Option<RespServers> {
        Some(self.connector.resp_servers(std::slice::from_ref(&self.server)))
    }

    async fn connect(&self, client: usize) -> Result<RedisSession, Disconnected> {
        let connection = self.connector.connect(std::slice::from_ref(&self.server), client).await?;
        let name = format!("{:x}:{client}", *PROCESS_ID).into();
        Ok(RedisSession {
            connection,
            awaits_replica: self.awaits_replica,
            name,
            fetched: Vec::new(),
            limiter: Bytes::new(),
        })
    }
}

pub(crate) struct RedisSession {
    connection: Connection,
    awaits_replica: bool,
    /// The name under which this client holds locks and consumes messages.
    name: Bytes,
    /// The ids of the messages that were fetched last.
    fetched: Vec<Bytes>,
    /// The SHA-1 of the rate limiter's script. Empty until it is loaded.
    limiter: Bytes,
}

fn words<const N: usize>(words: [&'static str; N]) -> [Bytes; N] {
    words.map(|word| Bytes::from_static(word.as_bytes()))
}

impl Session for RedisSession {
    async fn access_keys(
        &mut self,
        requests: &[KeyRequest],
        value: &Bytes,
        mut done: impl FnMut(usize, Outcome),
    ) -> Result<(), Disconnected> {
        access_keys(&mut self.connection, [verb("GET"), verb("SET")], requests, value, &mut done).await
    }

    async fn remove_keys(&mut self, keys: &[Bytes]) -> Result<(), Disconnected> {
        self.connection.call(verb("DEL"), keys).await.map(drop)
    }

    async fn lock(&mut self, name: &Bytes, _: LockMode) -> Result<Outcome, Disconnected> {
        let [absent, ttl, ttl_ms] = words(["NX", "PX", "30000"]);
        let args = [name.clone(), self.name.clone(), absent, ttl, ttl_ms];
        Ok(outcome(&self.connection.call(verb("SET"), &args).await?))
    }

    async fn unlock(&mut self, name: &Bytes) -> Result<Outcome, Disconnected> {
        Ok(outcome(&self.connection.call(verb("DEL"), std::slice::from_ref(name)).await?))
    }

    async fn create_topic(&mut self, topic: &Bytes) -> Result<(), Disconnected> {
        let [create, group, start, make] = words(["CREATE", "bench", "0", "MKSTREAM"]);
        self.connection.call(verb("XGROUP"), &[create, topic.clone(), group, start, make]).await.map(drop)
    }

    async fn remove_topic(&mut self, topic: &Bytes) -> Result<(), Disconnected> {
        self.connection.call(verb("DEL"), std::slice::from_ref(topic)).await.map(drop)
    }

    async fn publish(
        &mut self,
        topic: &Bytes,
        message: &Bytes,
        count: usize,
        mut done: impl FnMut(Outcome),
    ) -> Result<(), Disconnected> {
        let [any_id, field] = words(["*", "m"]);
        for _ in 0..count {
            let args = [topic.clone(), any_id.clone(), field.clone(), message.clone()];
            self.connection.push(verb("XADD"), &args);
        }
        self.connection.exchange(|_, reply| done(outcome(&reply))).await
    }

    async fn fetch(
        &mut self,
        topic: &Bytes,
        (count, _): (usize, bool),
        mut message: impl FnMut(&[u8]),
    ) -> Result<Outcome, Disconnected> {
        let [group, name, count_word, block, block_ms, streams, new] =
            words(["GROUP", "bench", "COUNT", "BLOCK", "200", "STREAMS", ">"]);
        let count = count.to_string().into();
        let consumer = self.name.clone();
        let args = [group, name, consumer, count_word, count, block, block_ms, streams, topic.clone(), new];
        let reply = self.connection.call(verb("XREADGROUP"), &args).await?;
        self.fetched.clear();
        for_each_entry(&reply, |id, body| {
            self.fetched.push(id.clone());
            message(body);
        });
        Ok(outcome(&reply))
    }

    async fn publish_live(
        &mut self,
        channel: &Bytes,
        message: &Bytes,
        count: usize,
        done: impl FnMut(Outcome, usize),
    ) -> Result<(), Disconnected> {
        publish_live(&mut self.connection, &[channel.clone(), message.clone()], count, done).await
    }

    async fn call(&mut self, command: &'static str, args: &[Bytes]) -> Result<Reply, Disconnected> {
        self.connection.push(verb(command), args);
        if self.awaits_replica && !matches!(command, "GET" | "SCRIPT") {
            // Without a timeout, each reply that is no error confirms both syncs.
            self.connection.push(verb("WAITAOF"), &words(["1", "1", "0"]));
        }
        let mut answer = Reply::Nil;
        let keep = |index, reply: Reply| {
            if index == 0 || reply.failure().is_some() {
                answer = reply;
            }
        };
        self.connection.exchange(keep).await?;
        Ok(answer)
    }

    async fn increment_by_script(&mut self, key: Bytes) -> Result<Outcome, Disconnected> {
        increment_by_script(&mut self.connection, key).await
    }

    async fn rate_limit(&mut self, key: Bytes, burst: usize) -> Result<Outcome, Disconnected> {
        if self.limiter.is_empty() {
            self.limiter = load_script(self, LIMITER_SCRIPT).await?;
        }
        Ok(match self.call("EVALSHA", &[self.limiter.clone(), "1".into(), key, "60000".into()]).await? {
            Reply::Int(calls) if calls.cast_unsigned() > burst as u64 => Outcome::Empty,
            reply => outcome(&reply),
        })
    }

    async fn acknowledge(&mut self, topic: &Bytes) -> Result<Outcome, Disconnected> {
        let mut args = vec![topic.clone(), Bytes::from_static(b"bench")];
        args.append(&mut self.fetched);
        Ok(outcome(&self.connection.call(verb("XACK"), &args).await?))
    }
}

/// Calls `entry` with the id and body of each message in a reply to XREADGROUP. Its format is
/// `[[stream, [[id, [field, body]], ...]]]`.
fn for_each_entry(reply: &Reply, mut entry: impl FnMut(&Bytes, &Bytes)) {
    let items = |reply: &Reply| if let Reply::Array(items) = reply { items.clone() } else { Vec::new() };
    for stream in items(reply) {
        for one in items(&stream).get(1).map(items).unwrap_or_default() {
            if let [Reply::Bulk(id), Reply::Array(fields)] = &items(&one)[..]
                && let [_, Reply::Bulk(body)] = &fields[..]
            {
                entry(id, body);
            }
        }
    }
}
