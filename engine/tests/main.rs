//! Tests of the engine from the outside. All are in one program, because each further program would
//! have to be linked with the whole engine.

mod activity;
mod catching_up;
mod client_sessions;
mod cluster;
#[cfg(feature = "bugs")]
mod crowds;
mod delayed_appends;
mod elections;
mod eviction;
mod failing_jobs;
#[cfg(feature = "bugs")]
mod full_histories;
mod generated_requests;
mod getv_fill;
mod health;
mod held_jobs;
mod idle_writes;
#[cfg(feature = "bugs")]
mod job_pairs;
#[cfg(feature = "bugs")]
mod key_count;
#[cfg(feature = "bugs")]
mod key_expiry;
#[cfg(feature = "bugs")]
mod leader_leases;
mod live_messages;
mod long_pipelines;
mod partial_partitions;
#[cfg(feature = "bugs")]
mod quorum_reads;
mod rejected_requests;
mod reservations;
mod router;
#[cfg(feature = "bugs")]
mod separate_groups;
mod shortages;
mod simulated_cluster;
#[cfg(feature = "bugs")]
mod single_shard;
mod snapshot_commands;
mod snapshots_and_compaction;
#[cfg(feature = "bugs")]
mod stopping_leaders;
#[cfg(feature = "bugs")]
mod stops_after_restarts;
mod users;
mod waiting_reads;
mod zones;

/// The allocator of the server, which makes these tests quicker.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
