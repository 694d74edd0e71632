//! Tests with real clusters, clients and files, and tests of the source text itself. Each module
//! tests one subject.

mod backup_and_restore;
mod bench_client;
mod cache_hits;
mod check_subcommand;
mod cli;
mod client_libraries;
mod client_memory;
mod client_protocols;
mod client_tracking;
mod commands_to_any_node;
mod crash;
mod decoder_fuzzing;
mod dev_subcommand;
mod failover;
mod fencing_tokens;
mod functional;
mod getv_fill;
mod live_messages;
mod lock_holder_failures;
mod locks;
mod loom_read_cache;
mod memory_limit;
mod metrics;
mod old_kernel;
mod peer_port;
mod protocol_test_vectors;
mod queues;
mod redis_comparison;
mod rust_client;
mod rust_client_retries;
mod scripts;
mod startup;
mod third_party_tools;
mod tidy;
