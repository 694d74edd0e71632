//! The metrics of a node in the text format of Prometheus (`/metrics`).
//!
//! Here are the names, help texts and kinds of all metrics. docs/operating/monitoring.md explains
//! them. The node always updates the counters, and a request for metrics only reads them.
//!
//! Invariant: a request for metrics keeps each mutex locked only for a few additions. So it does
//! not delay the engine or the clients.

use core::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use quorate_engine::engine::Counts;

use crate::aliases;
use crate::client::local_commands::ClientRegistry;
use crate::os::output::STDERR;
use crate::security::Security;
use crate::shared_state::Shared;

/// The value of the HTTP header `Content-Type` for the text format of Prometheus.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The kind and the value of a metric.
enum Value {
    Counter(u64),
    Gauge(u64),
    /// Several gauges with the same name that differ in the value of one label, for example
    /// `cache_lines{state="M"}`. Contains the name of the label, and for each gauge the value of
    /// the label and the value of the gauge.
    Gauges(&'static str, Vec<(&'static str, u64)>),
}

/// The name, the help text and the value of a metric.
type Metric = (&'static str, &'static str, Value);

fn client_metrics(shared: &Shared, client_registry: &ClientRegistry) -> Vec<Metric> {
    use Value::{Counter, Gauge};
    let memory = shared.client_memory.usage();
    let (failed_logins, denials) = shared.logins.refusals().totals();
    vec![
        ("connections", "Connected clients", Gauge(client_registry.len() as u64)),
        (
            "client_bytes",
            "Memory of client connections beyond the allowance of each connection, in bytes",
            Gauge(memory.bytes as u64),
        ),
        ("client_max_bytes", "Limit of client_bytes (client-max-memory)", Gauge(memory.max as u64)),
        (
            "client_refused",
            "Requests and replies of clients refused because client memory was full",
            Counter(memory.refused),
        ),
        (
            "client_cut",
            "Client connections closed because other clients needed their memory",
            Counter(memory.disconnected),
        ),
        ("refused_logins", "Logins with a wrong password or an unknown user", Counter(failed_logins)),
        ("refused_noperm", "Commands refused with -NOPERM", Counter(denials)),
    ]
}

/// Returns the metrics about the keys that this node stores.
fn key_metrics(counts: &Counts) -> Vec<Metric> {
    use Value::{Counter, Gauge};
    let [fill_leads, fill_waiters] = counts.fills.map(|n| n as u64);
    vec![
        ("store_keys", "Keys in all replicas on this node", Gauge(counts.store_keys)),
        ("store_bytes", "Memory of these keys, in bytes", Gauge(counts.store_bytes)),
        ("store_max_bytes", "Limit of store_bytes (store-max-memory)", Gauge(counts.store_max)),
        ("store_evictions", "Keys evicted from replicas on this node", Counter(counts.evicted)),
        (
            "refused_oom",
            "Writes refused with -OOM by shards led by this node",
            Counter(counts.refused_for_room),
        ),
        (
            "fill_leads",
            "Keys that a GETV FILL client has to write, in shards led by this node",
            Gauge(fill_leads),
        ),
        ("fill_waiters", "GETV FILL requests that wait for these keys", Gauge(fill_waiters)),
    ]
}

/// Returns the metrics that warn of a full disk and of full memory.
fn resource_metrics(counts: &Counts) -> Vec<Metric> {
    use Value::Gauge;
    vec![
        ("memory_free_bytes", "Memory that new data may still take on this node", Gauge(counts.free_memory)),
        (
            "disk_full",
            "1 if the disk of this node has no space for new data",
            Gauge(counts.is_disk_full.into()),
        ),
    ]
}

/// Returns the metrics that show whether all replicas follow the same rules.
fn level_metrics(counts: &Counts) -> Vec<Metric> {
    use Value::{Counter, Gauge};
    vec![
        ("feature_level", "Feature level of the cluster", Gauge(counts.feature_level.0.into())),
        (
            "diverged_replicas",
            "Replicas on other nodes whose state differs from that on this node",
            Gauge(counts.diverged_replicas as u64),
        ),
        ("divergences", "Times that such a difference began", Counter(counts.divergences)),
    ]
}

/// Returns the metrics about the files of --secret-file, --tls-cert and --tls-key.
fn key_file_metrics(security: &Security) -> Vec<Metric> {
    use Value::{Counter, Gauge};
    vec![
        (
            "key_file_reloads",
            "Times that this node took a changed secret or certificate",
            Counter(security.reloads()),
        ),
        (
            "key_file_broken",
            "1 if this node cannot use the present file of its secret, certificate or key",
            Gauge(security.has_broken_file().into()),
        ),
    ]
}

/// Returns all metrics with their present values.
fn all_metrics(shared: &Shared, client_registry: &ClientRegistry) -> Vec<Metric> {
    use Value::{Counter, Gauge, Gauges};
    let (counts, cache) = (*shared.counts.lock(), shared.read_cache.counts());
    let size = |n: usize| n as u64;
    let [modified, exclusive, in_shared] = counts.cached_keys.map(size);
    let states = vec![("M", modified), ("E", exclusive), ("S", in_shared)];
    let commits = shared.commits.load(Ordering::Relaxed);
    let engine = vec![
        ("requests", "Client requests that reached the engine, without cache hits", Counter(counts.requests)),
        (
            "refused_busy",
            "Requests refused with -BUSY because a shard led by this node was at a limit",
            Counter(counts.refused_busy),
        ),
        ("replicas", "Shards with a replica on this node", Gauge(size(counts.replicas))),
        ("leader_shards", "Shards led by this node", Gauge(size(counts.leads))),
        ("elections_won", "Elections won by this node", Counter(counts.led)),
        (
            "applied_entries",
            "Sum of the applied log indexes of all replicas on this node",
            Gauge(counts.applied),
        ),
        ("log_bytes", "Log entries in memory, in bytes", Gauge(size(counts.log_bytes))),
        (
            "queue_memory_bytes",
            "Queue messages in memory, without those in files, in bytes",
            Gauge(size(counts.message_bytes)),
        ),
        ("dropped_log_lines", "Lines that standard error did not accept", Counter(STDERR.dropped_lines())),
        (
            "journal_commits",
            "Journal commits on stable storage, each with one or more syncs",
            Counter(commits),
        ),
    ];
    let cache = vec![
        ("cache_hits", "GET requests answered from the cache of this node", Counter(cache.hits)),
        ("cache_misses", "GET requests that the cache of this node could not answer", Counter(cache.misses)),
        ("cache_evictions", "Lines evicted from the cache of this node", Counter(cache.evictions)),
        ("cache_entries", "Lines in the cache of this node, valid or not", Gauge(size(cache.keys))),
        ("cache_bytes", "Memory of these lines, in bytes", Gauge(size(cache.bytes))),
        ("cache_max_bytes", "Limit of cache_bytes (cache-max-memory)", Gauge(size(shared.read_cache.max()))),
        ("cache_lines", "Lines under valid leases, by state", Gauges("state", states)),
        (
            "cache_directory_keys",
            "Keys of shards led by this node that some node may cache",
            Gauge(size(counts.directory)),
        ),
        (
            "cache_invalidations_sent",
            "Invalidations that this node sent as the home of keys",
            Counter(counts.invalidations_sent),
        ),
        (
            "cache_invalidations_received",
            "Invalidations that this node received for its lines",
            Counter(counts.invalidations_received),
        ),
    ];
    let clients = client_metrics(shared, client_registry);
    [clients, engine, key_metrics(&counts), cache, level_metrics(&counts), resource_metrics(&counts)]
        .into_iter()
        .flatten()
        .chain(key_file_metrics(&shared.security))
        .chain(aliases::counters().map(|(name, help, n)| (name, help, Counter(n))))
        .chain(aliases::gauges(&counts).map(|(name, help, n)| (name, help, Gauge(n))))
        .collect()
}

/// The values of all metrics at one moment. The Prometheus library reads them from here.
#[derive(Debug)]
struct Sample(Arc<Vec<Metric>>);

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Counter(n) | Self::Gauge(n) => n.fmt(f),
            Self::Gauges(label, all) => (label, all).fmt(f),
        }
    }
}

/// Converts a value to a gauge, which needs a signed number.
fn gauge(n: u64) -> ConstGauge<i64> {
    ConstGauge::new(i64::try_from(n).unwrap_or(i64::MAX))
}

impl Collector for Sample {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, value) in self.0.iter() {
            match value {
                Value::Counter(n) => {
                    let counter = ConstCounter::new(*n);
                    let metric = encoder.encode_descriptor(name, help, None, counter.metric_type())?;
                    counter.encode(metric)?;
                }
                Value::Gauge(n) => {
                    let gauge = gauge(*n);
                    gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
                }
                Value::Gauges(label, all) => {
                    let mut metric = encoder.encode_descriptor(name, help, None, gauge(0).metric_type())?;
                    for (label_value, n) in all {
                        gauge(*n).encode(metric.encode_family(&[(*label, *label_value)])?)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns all metrics as text.
#[must_use]
pub fn text(shared: &Shared, client_registry: &ClientRegistry) -> String {
    let mut registry = Registry::with_prefix("quorate");
    registry.register_collector(Box::new(Sample(Arc::new(all_metrics(shared, client_registry)))));
    let mut text = String::new();
    // The result is ignored, because writing to a string cannot fail.
    let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
    text
}
