//! The metrics about the process of a node, its memory, its disk and its security.

use std::sync::atomic::Ordering;

use quorate_engine::engine::{CapacityCause, Counts, Health};
use quorate_engine::usage::Kind;

use super::family::Family;
use crate::memory;
use crate::os::output::STDERR;
use crate::shared_state::Shared;

pub(super) fn process(shared: &Shared) -> Vec<Family> {
    let mut node_info = Family::gauge("node_info", "Always 1; the labels identify the node");
    let (cluster_id, node_id) = (shared.description.cluster_id(), shared.description.node.0.to_string());
    node_info.add(&[("cluster_id", cluster_id.as_bytes()), ("node_id", node_id.as_bytes())], true);
    vec![
        Family::gauge("build_info", "Always 1; the label is the release")
            .by("version", [(env!("CARGO_PKG_VERSION"), true)]),
        node_info,
        Family::gauge(
            "last_backup_timestamp_seconds",
            "Unix time of the last backup reported to this process",
        )
        .by("cluster_id", [(cluster_id.as_str(), shared.last_backup_unix_s.load(Ordering::Relaxed))]),
        Family::histogram("event_loop_turn_seconds", "Durations of the turns of the engine")
            .of(shared.turn_durations.buckets()),
        Family::counter("log_lines_dropped", "Lines that standard error did not accept")
            .of(STDERR.dropped_lines()),
    ]
}

pub(super) fn resources(shared: &Shared, counts: &Counts, health: &Health) -> Vec<Family> {
    let disk_size_bytes = Some(shared.disk_size_bytes.load(Ordering::Relaxed)).filter(|&bytes| bytes > 0);
    vec![
        Family::gauge("memory_used_bytes", "Resident memory of this node, without mapped files")
            .of(memory::resident_bytes()),
        Family::gauge("memory_free_bytes", "Memory that new data may still take on this node")
            .of(counts.free_memory),
        Family::gauge("memory_limit_bytes", "Smallest memory limit of this node")
            .if_known(memory::limit_bytes()),
        Family::gauge("memory_usage_bytes", "Resident memory of this node, by what takes it")
            .by("kind", Kind::IN_MEMORY.map(|kind| (kind.name(), counts.usage.memory[kind]))),
        Family::gauge("disk_usage_bytes", "Disk space of the data directory, by what takes it")
            .by("kind", Kind::ON_DISK.map(|kind| (kind.name(), counts.usage.disk[kind]))),
        Family::gauge("disk_free_bytes", "Free space on the disk of this node")
            .if_known(health.disk_free_bytes),
        Family::gauge("disk_size_bytes", "Used and free space on the disk of this node")
            .if_known(disk_size_bytes),
        Family::gauge("disk_full", "1 if the disk of this node has no space for new data")
            .of(counts.is_disk_full),
        Family::gauge(
            "capacity_warning",
            "1 if a lack of memory or disk space costs data or a replica, or soon will",
        )
        .by("cause", CapacityCause::LABELS.map(|(_, label)| label).into_iter().zip(counts.capacity_warnings)),
        Family::counter("journal_commits", "Journal commits on stable storage, each with one or more syncs")
            .of(shared.commits.load(Ordering::Relaxed)),
        Family::histogram(
            "journal_sync_duration_seconds",
            "Durations of writing and syncing a journal commit",
        )
        .of(shared.commit_durations.buckets()),
    ]
}

pub(super) fn security(shared: &Shared) -> Vec<Family> {
    let security = &shared.security;
    let (failed_logins, denials) = shared.logins.refusals().totals();
    vec![
        Family::gauge("insecure", "1 if this node is not fully protected for this reason")
            .by("reason", security.exposures()),
        Family::counter("auth_failures", "Logins with a wrong password or an unknown user").of(failed_logins),
        Family::counter("refused_noperm", "Commands refused with -NOPERM").of(denials),
        Family::gauge("tls_expiry_timestamp_seconds", "Unix time at which the chain of --tls-cert expires")
            .if_known(security.keys().and_then(|keys| keys.certificate_end_unix_s)),
        Family::counter("key_file_reloads", "Times that this node took a changed secret or certificate")
            .of(security.reloads()),
        Family::gauge(
            "key_file_broken",
            "1 if this node cannot use the present file of its secret, certificate or key",
        )
        .of(security.has_broken_file()),
    ]
}
