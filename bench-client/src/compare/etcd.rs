//! etcd as a system under test.

use std::convert::Infallible;

use bytes::Bytes;
use etcd_client::{Client, DeleteOptions, Error, Event, GetOptions, LockOptions, WatchOptions};
use futures_util::future::join_all;

use super::shared_clients::SharedClients;
use crate::failover::Cluster;
use crate::system_under_test::{Disconnected, KeyRequest, LockMode, Outcome, ReplicaStatus, Session, Target};

/// The lease of a client in etcd, in seconds. When it ends, etcd releases the locks of the client.
/// So it must be longer than a measurement.
const LEASE_SECONDS: i64 = 30 * 24 * 3600;

/// An etcd cluster.
#[derive(Clone)]
pub(crate) struct Etcd {
    servers: Vec<String>,
    shared: SharedClients<Client>,
}

impl Etcd {
    pub(crate) fn new(servers: Vec<String>, connections: usize) -> Self {
        Self { servers, shared: SharedClients::new(connections) }
    }

    /// Returns the index of the last log entry that the first server has applied.
    pub(super) async fn applied_index(&self) -> Result<u64, Disconnected> {
        let status = self.connect(0).await?.client.status().await;
        Ok(status.map_err(|error| disconnected(&error))?.raft_applied_index())
    }
}

impl Target for Etcd {
    type Session = EtcdSession;

    fn for_runtime(&self) -> Self {
        Self::new(self.servers.clone(), self.shared.connections())
    }

    async fn connect(&self, client: usize) -> Result<EtcdSession, Disconnected> {
        let connected = self.shared.get(&self.servers, client, |server| Client::connect([server], None));
        let client = connected.await.map_err(|error| disconnected(&error))?;
        Ok(EtcdSession { client, lease: None, held: Vec::new() })
    }
}

pub(crate) struct EtcdSession {
    client: Client,
    /// The id of this client's lease in etcd. All locks of the client belong to this lease.
    lease: Option<i64>,
    /// The key that etcd created for the lock that this client holds. It is needed to release the
    /// lock.
    held: Vec<u8>,
}

fn disconnected(error: &Error) -> Disconnected {
    Disconnected(error.to_string())
}

fn outcome<T>(result: Result<T, Error>, is_empty: impl Fn(&T) -> bool) -> Outcome {
    match result {
        Ok(response) if is_empty(&response) => Outcome::Empty,
        Ok(_) => Outcome::Done,
        Err(error) => Outcome::Refused(error.to_string()),
    }
}

async fn access_key(mut client: Client, request: &KeyRequest, value: &Bytes) -> Outcome {
    match request {
        KeyRequest::Get(key) => outcome(client.get(&key[..], None).await, |found| found.kvs().is_empty()),
        KeyRequest::Set(key) => outcome(client.put(&key[..], &value[..], None).await, |_| false),
    }
}

impl Session for EtcdSession {
    async fn replicas(&mut self) -> Result<Vec<ReplicaStatus>, Disconnected> {
        let status = self.client.status().await.map_err(|error| disconnected(&error))?;
        let applied_index = status.raft_applied_index();
        Ok(vec![ReplicaStatus { shard: 0, term: status.raft_term(), applied_index, snapshot_index: None }])
    }

    async fn access_keys(
        &mut self,
        requests: &[KeyRequest],
        value: &Bytes,
        mut done: impl FnMut(usize, Outcome),
    ) -> Result<(), Disconnected> {
        if let [request] = requests {
            done(0, access_key(self.client.clone(), request, value).await);
            return Ok(());
        }
        let calls = requests.iter().map(|request| access_key(self.client.clone(), request, value));
        join_all(calls).await.into_iter().enumerate().for_each(|(index, outcome)| done(index, outcome));
        Ok(())
    }

    async fn remove_keys(&mut self, keys: &[Bytes]) -> Result<(), Disconnected> {
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(()) };
        // When etcd deletes a range of keys, it does not delete the key at which the range ends. So
        // the range must end directly after the last key.
        let range = DeleteOptions::new().with_range([last, &b"\0"[..]].concat());
        self.client.delete(&first[..], Some(range)).await.map_err(|error| disconnected(&error))?;
        Ok(())
    }

    async fn follow(
        &mut self,
        prefix: &Bytes,
        mut value: impl FnMut(&[u8]),
    ) -> Result<Infallible, Disconnected> {
        let listed = self.client.get(&prefix[..], Some(GetOptions::new().with_prefix())).await;
        let listed = listed.map_err(|error| disconnected(&error))?;
        listed.kvs().iter().for_each(|key| value(key.value()));
        let next_revision = listed.header().map_or(0, |header| header.revision() + 1);
        let options = WatchOptions::new().with_prefix().with_start_revision(next_revision);
        let mut watch =
            self.client.watch(&prefix[..], Some(options)).await.map_err(|error| disconnected(&error))?;
        while let Some(response) = watch.message().await.map_err(|error| disconnected(&error))? {
            response.events().iter().filter_map(Event::kv).for_each(|key| value(key.value()));
        }
        Err(Disconnected("the watch has ended".to_owned()))
    }

    async fn lock(&mut self, name: &Bytes, _: LockMode) -> Result<Outcome, Disconnected> {
        let lease = match self.lease {
            Some(lease) => lease,
            None => {
                let granted = self.client.lease_grant(LEASE_SECONDS, None).await;
                *self.lease.insert(granted.map_err(|error| disconnected(&error))?.id())
            }
        };
        let locked = self.client.lock(&name[..], Some(LockOptions::new().with_lease(lease))).await;
        if let Ok(response) = &locked {
            self.held = response.key().to_vec();
        }
        Ok(outcome(locked, |_| false))
    }

    async fn unlock(&mut self, _: &Bytes) -> Result<Outcome, Disconnected> {
        let held = std::mem::take(&mut self.held);
        Ok(outcome(self.client.unlock(held).await, |_| false))
    }
}

impl Cluster for Etcd {
    fn with_servers(&self, servers: Vec<String>) -> Self {
        Self::new(servers, 1)
    }

    async fn leader(&self) -> Result<Option<usize>, Disconnected> {
        for (index, server) in self.servers.iter().enumerate() {
            let mut client = Client::connect([server], None).await.map_err(|error| disconnected(&error))?;
            let status = client.status().await.map_err(|error| disconnected(&error))?;
            if status.header().is_some_and(|header| header.member_id() == status.leader()) {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    async fn write(session: &mut EtcdSession, name: &Bytes) -> Result<Outcome, Disconnected> {
        Ok(access_key(session.client.clone(), &KeyRequest::Set(name.clone()), name).await)
    }
}
