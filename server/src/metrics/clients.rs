//! The metrics about the connections and the commands of a node's clients.

use quorate_engine::engine::{Counts, WriteWait};

use super::family::Family;
use crate::client::registry::ClientRegistry;
use crate::shared_state::Shared;

pub(super) fn connections(shared: &Shared, client_registry: &ClientRegistry) -> Vec<Family> {
    let (memory, [accepted, rejected]) = (shared.client_memory.usage(), shared.traffic.connections());
    vec![
        Family::gauge("connections", "Connected clients").of(client_registry.len()),
        Family::gauge("connections_max", "Limit of connections").of(shared.description.clients_max),
        Family::gauge("connections_blocked", "Connected clients with a command that waits")
            .of(shared.traffic.sum(|thread| &thread.blocked_clients)),
        Family::counter("connections_accepted", "Client connections that this node has accepted")
            .of(accepted),
        Family::counter("connections_rejected", "Client connections rejected at the limit").of(rejected),
        Family::gauge(
            "client_bytes",
            "Memory of client connections beyond the allowance of each connection, in bytes",
        )
        .of(memory.bytes),
        Family::gauge("client_max_bytes", "Limit of client_bytes (client-max-memory)").of(memory.max),
        Family::counter(
            "client_refused",
            "Requests and replies of clients refused because client memory was full",
        )
        .of(memory.refused),
        Family::counter(
            "client_cut",
            "Client connections closed because other clients or data needed their memory",
        )
        .of(memory.disconnected),
    ]
}

pub(super) fn commands(shared: &Shared, counts: &Counts) -> Vec<Family> {
    let (traffic, totals) = (&shared.traffic, shared.traffic.totals());
    vec![
        Family::counter("commands", "Commands that clients have sent to this node")
            .by("command", traffic.commands().into_iter().map(|command| (command.name, command.received))),
        Family::counter("errors", "Error replies to the clients of this node").by("code", traffic.errors()),
        Family::histogram(
            "request_duration_seconds",
            "Times from a request to its reply, without commands that wait",
        )
        .by("kind", [("read", totals.read_latency), ("write", totals.write_latency)]),
        Family::counter("slow_commands", "Commands that took at least 0.5 s, without commands that wait")
            .of(traffic.sum(|thread| &thread.very_slow_commands)),
        Family::counter("requests", "Client requests that reached the engine, without cache hits")
            .of(counts.requests),
        Family::counter(
            "refused_busy",
            "Requests refused with -BUSY because a shard led by this node was at a limit",
        )
        .of(counts.refused_busy),
        Family::counter("refused_oom", "Writes refused with -OOM by shards led by this node")
            .of(counts.refused_for_room),
        Family::counter(
            "write_waits",
            "Writes that waited for memory or disk space in shards led by this node",
        )
        .by("reason", WriteWait::LABELS.into_iter().zip(counts.write_waits)),
    ]
}
