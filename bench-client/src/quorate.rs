//! Quorate as a system under test. Requests are sent as binary frames or in RESP.

use std::convert::Infallible;
use std::fmt::Write;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use quorate_protocol::reply::{Code, Reply};
use quorate_security::Dialer;

use crate::clock::now_ns;
use crate::connection::{Connection, Connector};
use crate::encoding::{Protocol, Verb};
use crate::system_under_test::{
    Disconnected, KeyRequest, LockMode, Outcome, ReplicaStatus, RespServers, Session, Target,
};

const LOCK: Verb = Verb("LOCK", 1);
const UNLOCK: Verb = Verb("UNLOCK", 2);
const PUB: Verb = Verb("PUB", 16);
const FETCH: Verb = Verb("FETCH", 17);
const ACK: Verb = Verb("ACK", 18);
const QDEL: Verb = Verb("QDEL", 31);
const GET: Verb = Verb("GET", 32);
const SET: Verb = Verb("SET", 33);
const DEL: Verb = Verb("DEL", 34);
const HGET: Verb = Verb("HGET", 142);
const HSET: Verb = Verb("HSET", 154);
const PING: Verb = Verb("PING", 78);
const LEADER: Verb = Verb("LEADER", 66);
const STATUS: Verb = Verb("STATUS", 64);
const PUBLISH: Verb = Verb("PUBLISH", 106);
const EVAL: Verb = Verb("EVAL", 114);
const GETPREFIX: Verb = Verb("GETPREFIX", 173);
const RATELIMIT: Verb = Verb("RATELIMIT", 174);

const INCREMENT_SCRIPT: &str = "return redis.call('incr', KEYS[1])";

/// The maximum number of messages that one FETCH requests.
const FETCH_MAX: usize = 1024;
/// How long a client waits for a lock, in milliseconds.
const LOCK_WAIT_MS: &str = "30000";
/// The lease that the client libraries request for a lock by default, in milliseconds.
const LOCK_TTL_MS: &str = "30000";
/// How long FETCH waits for a message, in milliseconds.
const FETCH_BLOCK_MS: &str = "200";
/// How long GETPREFIX waits for a change, in milliseconds.
const PREFIX_WAIT_MS: &str = "30000";

/// A number that is different for each run of this program. It is part of the names of lock owners.
/// The process id is not sufficient, because programs in different containers may have the same
/// one.
static PROCESS_ID: LazyLock<u64> = LazyLock::new(now_ns);

/// A Quorate cluster; the clients are spread over its nodes.
#[derive(Debug, Clone)]
pub(crate) struct Quorate {
    pub(crate) servers: Vec<String>,
    connector: Connector,
}

impl Quorate {
    /// All clients together use `connections` connections; each has its own if this is `None`.
    pub(crate) fn new(
        servers: Vec<String>,
        dialer: Dialer,
        protocol: Protocol,
        connections: Option<usize>,
    ) -> Self {
        Self { servers, connector: Connector::new(dialer, protocol, connections) }
    }

    /// A cluster without TLS and logins, to which each client has its own binary connection.
    pub(crate) fn open_cluster(servers: Vec<String>) -> Self {
        Self::new(servers, Dialer::default(), Protocol::Binary, None)
    }

    /// Returns the same cluster with only these nodes.
    pub(crate) fn with_servers(&self, servers: Vec<String>) -> Self {
        Self { servers, connector: self.connector.renewed() }
    }

    /// Returns the index of the server that leads shard 0, or the number of servers if it is not
    /// among them. This shard has all keys, unless the cluster was created with more than one.
    pub(crate) async fn leader(&self) -> Result<Option<usize>, Disconnected> {
        let mut connection = self.connector.open(&self.servers[0]).await?;
        let Reply::Array(leader) = connection.call(LEADER, &[]).await? else { return Ok(None) };
        let [id, Reply::Bulk(address)] = &leader[..] else { return Ok(None) };
        // Behind forwarded ports, the advertised address may be that of another node.
        let field = (Reply::text("node"), id.clone());
        let mut is_refused = false;
        for (index, server) in self.servers.iter().enumerate() {
            let status = async { self.connector.open(server).await?.call(STATUS, &[]).await };
            match status.await {
                Ok(Reply::Map(fields)) if fields.contains(&field) => return Ok(Some(index)),
                Ok(reply) => is_refused |= reply.failure().is_some(),
                Err(_) => {}
            }
        }
        // The user may lack the right to STATUS.
        let known = self.servers.iter().position(|server| server.as_bytes() == &address[..]);
        Ok(Some(known.filter(|_| is_refused).unwrap_or(self.servers.len())))
    }

    /// Returns the index of the last log entry that the first server has applied in shard 0.
    #[cfg(feature = "compare")]
    pub(crate) async fn applied_index(&self) -> Result<u64, Disconnected> {
        let replicas = self.connect(0).await?.replicas().await?;
        replicas
            .first()
            .map(|replica| replica.applied_index)
            .ok_or_else(|| Disconnected("STATUS shows no replica".to_owned()))
    }
}

impl Target for Quorate {
    type Session = QuorateSession;

    fn for_runtime(&self) -> Self {
        self.with_servers(self.servers.clone())
    }

    fn resp_servers(&self) -> Option<RespServers> {
        Some(self.connector.resp_servers(&self.servers))
    }

    async fn connect(&self, client: usize) -> Result<QuorateSession, Disconnected> {
        let connection = self.connector.connect(&self.servers, client).await?;
        let owner = format!("bench:{:x}:{client}", *PROCESS_ID).into();
        let is_library = self.connector.protocol == Protocol::Library;
        Ok(QuorateSession { connection, is_library, owner, token: 0, fetched: Vec::new() })
    }
}

pub(crate) struct QuorateSession {
    connection: Connection,
    /// True if LOCK, UNLOCK and ACK have the further arguments that the client libraries send.
    is_library: bool,
    /// The owner name with which this client acquires locks.
    owner: Bytes,
    /// The fencing token of the last lock that this client has acquired.
    token: i64,
    /// The id and the attempt of each message that the last FETCH returned.
    fetched: Vec<(i64, i64)>,
}

/// Converts a reply of the server to the outcome of an operation.
pub(crate) fn outcome(reply: &Reply) -> Outcome {
    match reply {
        Reply::Nil => Outcome::Empty,
        // In a reply in RESP, the error code is the first word of the text, not a separate field.
        // So the text already contains it.
        Reply::Error(failure) if failure.code == Code::Err && is_code(&failure.text) => {
            Outcome::Refused(failure.text.clone())
        }
        Reply::Error(failure) => Outcome::Refused(failure.to_string()),
        _ => Outcome::Done,
    }
}

fn is_code(text: &str) -> bool {
    text.split(' ').next().is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_uppercase()))
}

fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Map(fields) = map else { return None };
    fields.iter().find(|(key, _)| matches!(key, Reply::Bulk(key) if key == name)).map(|(_, value)| value)
}

/// Returns the values of a map. In RESP, a map is an array in which names and values alternate.
fn map_values(map: &Reply) -> impl Iterator<Item = &Reply> {
    let (pairs, items) = match map {
        Reply::Map(pairs) => (&pairs[..], &[][..]),
        Reply::Array(items) => (&[][..], &items[..]),
        _ => Default::default(),
    };
    pairs.iter().map(|(_, value)| value).chain(items.iter().skip(1).step_by(2))
}

/// Reads a row of `shards` in the reply to STATUS.
fn replica_status(row: &Reply) -> Option<ReplicaStatus> {
    let number = |name| match field(row, name)? {
        Reply::Int(number) => Some(number.cast_unsigned()),
        _ => None,
    };
    Some(ReplicaStatus {
        shard: number("shard")?,
        term: number("term")?,
        applied_index: number("applied")?,
        snapshot_index: number("snapshot"),
    })
}

impl Session for QuorateSession {
    /// The connection must not use RESP, whose replies have no maps.
    async fn replicas(&mut self) -> Result<Vec<ReplicaStatus>, Disconnected> {
        let status = self.connection.call(STATUS, &[]).await?;
        if let Some(failure) = status.failure() {
            return Err(Disconnected(format!("STATUS is refused: {failure}")));
        }
        let Some(Reply::Array(rows)) = field(&status, "shards") else { return Ok(Vec::new()) };
        Ok(rows.iter().filter_map(replica_status).collect())
    }

    async fn ping(&mut self) -> Result<Outcome, Disconnected> {
        Ok(outcome(&self.connection.call(PING, &[]).await?))
    }

    async fn access_keys(
        &mut self,
        requests: &[KeyRequest],
        value: &Bytes,
        mut done: impl FnMut(usize, Outcome),
    ) -> Result<(), Disconnected> {
        access_keys(&mut self.connection, [GET, SET], requests, value, &mut done).await
    }

    async fn access_field(
        &mut self,
        requests: &[KeyRequest],
        field: &Bytes,
        value: &Bytes,
        mut done: impl FnMut(usize, Outcome),
    ) -> Result<(), Disconnected> {
        for request in requests {
            match request {
                KeyRequest::Get(key) => self.connection.push(HGET, &[key.clone(), field.clone()]),
                KeyRequest::Set(key) => {
                    self.connection.push(HSET, &[key.clone(), field.clone(), value.clone()])
                }
            }
        }
        self.connection.exchange(|index, reply| done(index, outcome(&reply))).await
    }

    async fn remove_keys(&mut self, keys: &[Bytes]) -> Result<(), Disconnected> {
        self.connection.call(DEL, keys).await.map(drop)
    }

    async fn lock(&mut self, name: &Bytes, mode: LockMode) -> Result<Outcome, Disconnected> {
        let word = Bytes::from_static;
        let mut args = [const { Bytes::new() }; 9];
        args[..3].clone_from_slice(&[name.clone(), word(b"OWNER"), self.owner.clone()]);
        let mut count = 3;
        if mode.shared {
            args[count] = word(b"SHARED");
            count += 1;
        }
        if self.is_library {
            args[count..count + 3].clone_from_slice(&["TTL".into(), LOCK_TTL_MS.into(), "NOTIFY".into()]);
            count += 3;
        }
        if mode.waits {
            args[count] = word(b"WAIT");
            args[count + 1] = word(LOCK_WAIT_MS.as_bytes());
            count += 2;
        }
        let reply = self.connection.call(LOCK, &args[..count]).await?;
        if let Reply::Int(token) = reply {
            self.token = token;
        }
        Ok(outcome(&reply))
    }

    async fn unlock(&mut self, name: &Bytes) -> Result<Outcome, Disconnected> {
        let mut args = [name.clone(), "OWNER".into(), self.owner.clone(), "TOKEN".into(), Bytes::new()];
        let args = if self.is_library {
            args[4] = self.token.to_string().into();
            &args[..]
        } else {
            &args[..3]
        };
        Ok(match self.connection.call(UNLOCK, args).await? {
            Reply::Int(0) => Outcome::Refused("LOST the lock was not held any more".to_owned()),
            reply => outcome(&reply),
        })
    }

    async fn remove_topic(&mut self, topic: &Bytes) -> Result<(), Disconnected> {
        self.connection.call(QDEL, std::slice::from_ref(topic)).await.map(drop)
    }

    async fn publish(
        &mut self,
        topic: &Bytes,
        message: &Bytes,
        count: usize,
        mut done: impl FnMut(Outcome),
    ) -> Result<(), Disconnected> {
        for _ in 0..count {
            self.connection.push(PUB, &[topic.clone(), message.clone()]);
        }
        self.connection.exchange(|_, reply| done(outcome(&reply))).await
    }

    async fn fetch(
        &mut self,
        topic: &Bytes,
        (count, waits): (usize, bool),
        message: impl FnMut(&[u8]),
    ) -> Result<Outcome, Disconnected> {
        let word = Bytes::from_static;
        let count = count.min(FETCH_MAX).to_string().into();
        let args = [topic.clone(), word(b"COUNT"), count, word(b"BLOCK"), word(FETCH_BLOCK_MS.as_bytes())];
        let args = if waits { &args[..] } else { &args[..3] };
        let reply = self.connection.call(FETCH, args).await?;
        self.take_messages(&reply, message);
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

    async fn increment_by_script(&mut self, key: Bytes) -> Result<Outcome, Disconnected> {
        increment_by_script(&mut self.connection, key).await
    }

    async fn follow(
        &mut self,
        prefix: &Bytes,
        mut value: impl FnMut(&[u8]),
    ) -> Result<Infallible, Disconnected> {
        let mut args = vec![prefix.clone()];
        loop {
            let reply = self.connection.call(GETPREFIX, &args).await?;
            let mut fields = map_values(&reply);
            let (Some(Reply::Bulk(revision)), Some(values)) = (fields.next(), fields.nth(1)) else {
                return Err(Disconnected(format!("GETPREFIX has failed: {:?}", outcome(&reply))));
            };
            for changed in map_values(values) {
                if let Reply::Bulk(changed) = changed {
                    value(changed);
                }
            }
            args =
                vec![prefix.clone(), "AFTER".into(), revision.clone(), "WAIT".into(), PREFIX_WAIT_MS.into()];
        }
    }

    async fn rate_limit(&mut self, key: Bytes, burst: usize) -> Result<Outcome, Disconnected> {
        let args = [key, "1".into(), "60000ms".into(), "BURST".into(), burst.to_string().into()];
        Ok(match self.connection.call(RATELIMIT, &args).await? {
            Reply::Array(verdict) if verdict.first() == Some(&Reply::Int(0)) => Outcome::Empty,
            reply => outcome(&reply),
        })
    }

    async fn acknowledge(&mut self, topic: &Bytes) -> Result<Outcome, Disconnected> {
        let mut args = Vec::with_capacity(self.fetched.len() + 1);
        args.push(topic.clone());
        let mut ids = BytesMut::new();
        for (id, attempt) in self.fetched.drain(..) {
            let _ = if self.is_library { write!(ids, "{id}@{attempt}") } else { write!(ids, "{id}") };
            args.push(ids.split().freeze());
        }
        Ok(outcome(&self.connection.call(ACK, &args).await?))
    }
}

impl QuorateSession {
    /// Reads the reply to a FETCH, `[[id, attempt, body], ...]`. Stores the ids for the
    /// acknowledgement, and calls `message` with each body.
    fn take_messages(&mut self, reply: &Reply, mut message: impl FnMut(&[u8])) {
        self.fetched.clear();
        let Reply::Array(messages) = reply else { return };
        for one in messages {
            if let Reply::Array(fields) = one
                && let [Reply::Int(id), Reply::Int(attempt), Reply::Bulk(body)] = &fields[..]
            {
                self.fetched.push((*id, *attempt));
                message(body);
            }
        }
    }
}

/// Sends GET and SET requests. It is used for Quorate and for redis, because both have these
/// commands.
pub(crate) async fn access_keys(
    connection: &mut Connection,
    [get, set]: [Verb; 2],
    requests: &[KeyRequest],
    value: &Bytes,
    done: &mut impl FnMut(usize, Outcome),
) -> Result<(), Disconnected> {
    for request in requests {
        match request {
            KeyRequest::Get(key) => connection.push(get, std::slice::from_ref(key)),
            KeyRequest::Set(key) => connection.push(set, &[key.clone(), value.clone()]),
        }
    }
    connection.exchange(|index, reply| done(index, outcome(&reply))).await
}

/// Sends PUBLISH `count` times, to Quorate or to redis.
pub(crate) async fn publish_live(
    connection: &mut Connection,
    args: &[Bytes],
    count: usize,
    mut done: impl FnMut(Outcome, usize),
) -> Result<(), Disconnected> {
    (0..count).for_each(|_| connection.push(PUBLISH, args));
    let receivers = |reply: &Reply| match reply {
        Reply::Int(receivers) => usize::try_from(*receivers).unwrap_or_default(),
        _ => 0,
    };
    connection.exchange(|_, reply| done(outcome(&reply), receivers(&reply))).await
}

/// Sends EVAL to Quorate or to redis. The connection must use RESP.
pub(crate) async fn increment_by_script(
    connection: &mut Connection,
    key: Bytes,
) -> Result<Outcome, Disconnected> {
    Ok(outcome(&connection.call(EVAL, &[INCREMENT_SCRIPT.into(), "1".into(), key]).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_of_commands_are_those_of_the_command_table() {
        for Verb(name, number) in [
            LOCK, UNLOCK, PUB, FETCH, ACK, QDEL, GET, SET, DEL, HGET, HSET, PING, LEADER, STATUS, PUBLISH,
            EVAL, GETPREFIX, RATELIMIT,
        ] {
            let spec = quorate_protocol::command::find(name.as_bytes()).unwrap();
            assert_eq!(spec.number, number, "{name}");
        }
    }

    #[test]
    fn a_refusal_starts_with_its_code_in_both_protocols() {
        let refused = |code, text: &str| outcome(&Reply::error(code, text));
        let busy = Outcome::Refused("BUSY retry later".to_owned());
        assert_eq!(refused(Code::Busy, "retry later"), busy);
        assert_eq!(refused(Code::Err, "BUSY retry later"), busy);
        assert_eq!(refused(Code::Err, "no such option"), Outcome::Refused("ERR no such option".to_owned()));
    }
}
