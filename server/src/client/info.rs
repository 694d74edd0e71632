//! The reply to INFO, with the sections and field names of Redis.

use std::fmt::{Display, Write as _};

use bytes::Bytes;
use quorate_protocol::command::REDIS_VERSION;

use super::registry::ClientRegistry;
use crate::memory;
use crate::os::clock;
use crate::shared_state::Shared;

/// The title of a section, and the function that writes its fields.
type Section = (&'static str, fn(&mut Info<'_>));

const SECTIONS: [Section; 12] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", |info| info.field("loading", 0)),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Commandstats", command_stats),
    ("Errorstats", error_stats),
    ("Cluster", |info| info.field("cluster_enabled", 0)),
    ("Security", security),
    ("Keyspace", keyspace),
];

struct Info<'a> {
    shared: &'a Shared,
    client_registry: &'a ClientRegistry,
    text: String,
}

impl Info<'_> {
    fn field(&mut self, name: impl Display, value: impl Display) {
        // The result is ignored, because writing to a string cannot fail.
        let _ = write!(self.text, "{name}:{value}\r\n");
    }
}

/// Returns the sections with these names. As in Redis, Commandstats is no default section.
pub(super) fn text(names: &[Bytes], shared: &Shared, client_registry: &ClientRegistry) -> String {
    let is_named = |word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
    let (wants_all, wants_default) =
        (is_named("all") || is_named("everything"), names.is_empty() || is_named("default"));
    let mut info = Info { shared, client_registry, text: String::new() };
    for (title, write_fields) in SECTIONS {
        if wants_all || wants_default && title != "Commandstats" || is_named(title) {
            info.text += &format!("# {title}\r\n");
            write_fields(&mut info);
            info.text += "\r\n";
        }
    }
    info.text
}

fn server(info: &mut Info<'_>) {
    let description = &info.shared.description;
    info.field("redis_version", REDIS_VERSION);
    info.field("redis_mode", "standalone");
    info.field("server_name", "quorate");
    info.field("quorate_version", env!("CARGO_PKG_VERSION"));
    info.field("quorate_node", description.node.0);
    let directories = info.shared.peers.address_book.directory_ids();
    let directories: Vec<String> = directories.iter().map(|id| format!("{:032x}", id.0)).collect();
    info.field("quorate_directory_ids", directories.join(","));
    info.field("process_id", std::process::id());
    info.field("run_id", description.run_id());
    info.field("tcp_port", description.port);
    info.field("uptime_in_seconds", description.uptime_seconds());
}

fn clients(info: &mut Info<'_>) {
    info.field("connected_clients", info.client_registry.len());
    info.field("maxclients", info.shared.description.clients_max);
    info.field("blocked_clients", info.shared.traffic.sum(|thread| &thread.blocked_clients));
}

fn memory(info: &mut Info<'_>) {
    let shared = info.shared;
    let counts = *shared.counts.lock();
    let policy = shared.description.settings.iter().find(|(name, _)| name == "maxmemory-policy");
    info.field("used_memory", counts.store_bytes);
    info.field("used_memory_rss", memory::resident_bytes());
    info.field("maxmemory", counts.store_max);
    info.field("maxmemory_policy", policy.map_or("noeviction", |(_, value)| value));
    // Redis has it in Stats, but programs may expect it here.
    info.field("evicted_keys", counts.evicted);
    info.field("mem_clients_normal", shared.client_memory.usage().bytes);
}

fn stats(info: &mut Info<'_>) {
    let (traffic, counts) = (&info.shared.traffic, *info.shared.counts.lock());
    let [accepted, rejected] = traffic.connections();
    let commands =
        traffic.commands().into_iter().map(|command| command.received.saturating_sub(command.rejected));
    info.field("total_connections_received", accepted);
    info.field("total_commands_processed", commands.sum::<u64>());
    info.field("rejected_connections", rejected);
    info.field("expired_keys", counts.activity.expired_keys);
    info.field("keyspace_hits", traffic.sum(|thread| &thread.key_hits));
    info.field("keyspace_misses", traffic.sum(|thread| &thread.key_misses));
    info.field("total_error_replies", traffic.totals().errors);
}

fn replication(info: &mut Info<'_>) {
    info.field("role", "master");
    info.field("connected_slaves", 0);
}

fn cpu(info: &mut Info<'_>) {
    let [user, system] = clock::process_cpu_us();
    // A node starts no other process.
    for (name, micros) in [("sys", system), ("user", user), ("sys_children", 0), ("user_children", 0)] {
        let seconds = micros as f64 / 1e6;
        info.field(format_args!("used_cpu_{name}"), format_args!("{seconds:.6}"));
    }
}

fn command_stats(info: &mut Info<'_>) {
    for command in info.shared.traffic.commands() {
        let (calls, usec) = (command.received.saturating_sub(command.rejected), command.duration_us);
        let value = format!(
            "calls={calls},usec={usec},usec_per_call={:.2},rejected_calls={},failed_calls={}",
            usec as f64 / calls.max(1) as f64,
            command.rejected,
            command.failed
        );
        info.field(format_args!("cmdstat_{}", command.name), value);
    }
}

fn error_stats(info: &mut Info<'_>) {
    for (code, count) in info.shared.traffic.errors().filter(|(_, count)| *count > 0) {
        info.field(format_args!("errorstat_{code}"), format_args!("count={count}"));
    }
}

fn security(info: &mut Info<'_>) {
    let security = &info.shared.security;
    info.field("tls", if security.has_secret() { "yes" } else { "no" });
    info.field("open_to", security.open_to());
    info.field(
        "secret_fingerprints",
        security.keys().map(|keys| keys.fingerprints.join(",")).unwrap_or_default(),
    );
    info.field("key_file_broken", u8::from(security.has_broken_file()));
}

/// Counts the keys of all local replicas, as a replica of Redis does. So a follower shows them too,
/// and INFO needs no other node.
fn keyspace(info: &mut Info<'_>) {
    let sizes = info.shared.counts.lock().database_keys;
    for (number, (keys, expiring)) in sizes.into_iter().enumerate().filter(|(_, (keys, _))| *keys > 0) {
        info.field(format_args!("db{number}"), format_args!("keys={keys},expires={expiring},avg_ttl=0"));
    }
}
