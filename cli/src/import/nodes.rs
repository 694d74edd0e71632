//! What the import asks the nodes of the cluster: the time and the evictions.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{Connector, Error};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::key::now;
use crate::connection::{Cluster, NODE_TIMEOUT};
use crate::error::CliError;
use crate::fields::{info_field, unix_ms};

/// A node renews the numbers of INFO only in its ticks.
const INFO_DELAY: Duration = Duration::from_millis(500);

/// The wall clock of the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    start: Instant,
    start_unix_ms: i64,
}

impl Clock {
    pub(super) fn unix_ms(self, at: Instant) -> i64 {
        self.start_unix_ms.saturating_add((at - self.start).as_millis().try_into().unwrap_or(i64::MAX))
    }
}

#[derive(Debug)]
pub(super) struct Nodes {
    connector: Connector,
    addresses: Vec<String>,
    /// For each node that may evict: its count before the import.
    evicted: BTreeMap<String, u64>,
    pub(super) knows_evictions: bool,
}

impl Nodes {
    pub(super) async fn find(cluster: &mut Cluster) -> Result<Self, CliError> {
        cluster.client().await?;
        // A user without the right to ask gets by with the given addresses.
        _ = cluster.learn_addresses().await;
        let addresses = cluster.servers().to_vec();
        let connector = cluster.connector().clone();
        let mut nodes = Self { connector, addresses, evicted: BTreeMap::new(), knows_evictions: false };
        // A node may have several addresses, and some may be unreachable from here.
        let mut found = BTreeMap::new();
        for (address, info) in nodes.infos().await {
            nodes.evicted.extend(evicted_keys(&info).map(|count| (address.clone(), count)));
            found.insert(info_field(&info, "quorate_node").map(str::to_owned), address);
        }
        if !found.is_empty() {
            (nodes.addresses, nodes.knows_evictions) = (found.into_values().collect(), true);
        }
        Ok(nodes)
    }

    /// Returns the replies of the nodes that answer, with their addresses and times of arrival.
    async fn ask(&self, command: &'static str) -> Vec<(String, Reply, Instant)> {
        let mut calls = JoinSet::new();
        for address in self.addresses.clone() {
            let connector = self.connector.clone();
            calls.spawn(async move {
                let reply = connector.connect_node(&address, NODE_TIMEOUT).await?.call([command]).await?;
                Ok::<_, Error>((address, reply, now()))
            });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }

    async fn infos(&self) -> Vec<(String, String)> {
        let text = |(address, reply, _)| match reply {
            Reply::Bulk(text) => Some((address, String::from_utf8_lossy(&text).into_owned())),
            _ => None,
        };
        self.ask("INFO").await.into_iter().filter_map(text).collect()
    }

    /// Takes the median of the clocks, as the cluster does for deadlines.
    pub(super) async fn clock(&self) -> Result<Clock, Error> {
        let clock = |(_, time, start)| Some(Clock { start, start_unix_ms: unix_ms(&time)?.try_into().ok()? });
        let mut clocks: Vec<Clock> = self.ask("TIME").await.into_iter().filter_map(clock).collect();
        let now = now();
        clocks.sort_by_key(|clock| clock.unix_ms(now));
        clocks.get(clocks.len().saturating_sub(1) / 2).copied().ok_or(Error::Timeout)
    }

    /// Returns whether a node has evicted keys since `find`.
    pub(super) async fn have_evicted(&self) -> bool {
        if self.evicted.is_empty() {
            return false;
        }
        tokio::time::sleep(INFO_DELAY).await;
        // After a restart, a node counts from 0.
        self.infos().await.iter().any(|(address, info)| {
            evicted_keys(info).is_some_and(|count| count > 0 && self.evicted.get(address) != Some(&count))
        })
    }
}

/// Returns `None` for a node that never evicts.
fn evicted_keys(info: &str) -> Option<u64> {
    info_field(info, "maxmemory_policy").filter(|&policy| policy != "noeviction")?;
    info_field(info, "evicted_keys")?.parse().ok()
}
